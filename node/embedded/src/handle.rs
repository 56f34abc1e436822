//! The entry of the library: opens a directory or connects to a cluster, names queues, and closes.

use std::sync::Arc;
use std::time::SystemTime;

use futures::future::join_all;
use tokio::time::timeout;

use crate::client::{Client, depth_in, depth_request};
use crate::declaration::Declaration;
use crate::dialer::{Dialer, Transport, tcp};
use crate::error::{Error, Result};
use crate::limits::CLOSE_TIME;
use crate::link::{Io, Login};
use crate::url::Url;

/// Queues in a directory of this process, or in a cluster; both behave alike. Cheap to clone.
///
/// It needs a tokio runtime with time and I/O enabled. Dropping the last handle, those of queues and pools included,
/// ends an embedded node as a crash would: nothing confirmed is lost, and finished jobs may run again.
#[derive(Clone)]
pub struct Flotilla(Arc<Client>);

impl Flotilla {
    /// Starts a node on `directory`, which is created if it is missing. The node has its own threads, and opens no
    /// port.
    ///
    /// # Errors
    /// `Locked`, `Folder` or `Failed`.
    #[cfg(feature = "lean")]
    pub async fn open(directory: impl AsRef<std::path::Path>) -> Result<Self> {
        Self::open_with(directory, "").await
    }

    /// Like [`open`](Self::open), with the text of a server's configuration file (docs/reference/settings.md). Only the
    /// listeners that it names are opened. The environment is not read.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let home = tempfile::tempdir()?;
    /// # let directory = home.path();
    /// let flotilla = flotilla::Flotilla::open_with(directory, r#"storage.disk_free_bytes_min = "64MiB""#).await?;
    /// # flotilla.close().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Invalid` for a wrong setting, `Failed` for a port that is taken, and those of `open`.
    #[cfg(feature = "lean")]
    pub async fn open_with(directory: impl AsRef<std::path::Path>, settings: &str) -> Result<Self> {
        let (host, dialer) = crate::directory::open(directory.as_ref(), settings).await?;
        Ok(Self(Arc::new(Client { host: Some(host), ..Client::new(dialer) })))
    }

    /// Connects to a cluster: `amqp://USER:PASSWORD@HOST:PORT,HOST:PORT/VHOST`. The defaults are `guest:guest`, 5672
    /// and the virtual host `/`. With the feature `tls`, `amqps://...?cacertfile=FILE` encrypts.
    ///
    /// One node must answer now. Later, the library goes from node to node for as long as it takes.
    ///
    /// # Errors
    /// `Invalid`, `Refused`, or `Failed` if no node answers.
    pub async fn connect(url: &str) -> Result<Self> {
        let Url { addresses, login, ca } = Url::parse(url)?;
        let transports = addresses.into_iter().map(|address| transport(address, ca.as_deref()));
        let dialer = Dialer::new(transports.collect::<Result<_>>()?, login);
        match dialer.dial("").await {
            Ok(link) => link.close().await,
            Err(Error::Unconfirmed(why)) => return Err(Error::Failed(format!("no node can be reached: {why}"))),
            Err(error) => return Err(error),
        }
        Ok(Self(Arc::new(Client::new(dialer))))
    }

    /// For the simulation: a client on its network and its clock, with heartbeats that fit a short run.
    #[doc(hidden)]
    pub fn simulated<C, F, S>(url: &str, connect: C, clock: fn() -> SystemTime) -> Result<Self>
    where
        C: Fn(String) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = std::io::Result<S>> + Send + 'static,
        S: Io + 'static,
    {
        let Url { addresses, login, .. } = Url::parse(url)?;
        let transport = |address: String| -> Transport {
            let connect = connect.clone();
            Box::new(move || {
                let stream = connect(address.clone());
                Box::pin(async { Ok(Box::new(stream.await.map_err(Error::lost)?) as Box<dyn Io>) })
            })
        };
        let transports = addresses.into_iter().map(transport).collect();
        let dialer = Dialer::new(transports, Login { heartbeat_seconds: 1, ..login });
        Ok(Self(Arc::new(Client { clock, ..Client::new(dialer) })))
    }

    /// The queue of this name. Await the result, after setting its options. `NAME.dead` holds the dead letters.
    /// Keep the `Queue` and clone it, since each declaration opens connections of its own.
    ///
    /// Awaiting fails with `Invalid`, `Conflict`, `Refused`, `Failed` or `Closed`, and with `Unconfirmed` after 30 s
    /// without an answer.
    pub fn queue(&self, name: &str) -> Declaration {
        Declaration::new(self.0.clone(), name)
    }

    /// The metrics of the queues that were declared through this `Flotilla`, as OpenMetrics text.
    pub async fn metrics(&self) -> String {
        let queues = self.0.queues.lock().clone();
        let depths = queues.iter().map(|queue| async move {
            let response = timeout(CLOSE_TIME, self.0.dialer.ask_once(queue, depth_request(queue))).await.ok()?;
            Some((&**queue, response.and_then(depth_in).ok()?))
        });
        let depths: Vec<_> = join_all(depths).await.into_iter().flatten().collect();
        self.0.metrics.encode(&depths)
    }

    /// Stops all pools and waits for them, then ends publishing and stops an embedded node. Handlers can publish until
    /// their [`grace`](crate::Workers::grace) ends. Afterwards every clone gives `Closed`, and the directory is free.
    /// A handler must not await it, since the handler would wait for itself.
    ///
    /// # Errors
    /// `Failed` if the embedded node had stopped by itself.
    pub async fn close(&self) -> Result<()> {
        self.0.closing.send_replace(true);
        self.0.closing.closed().await;
        let _closed_before = self.0.dialer.closed.set(());

        #[cfg(feature = "lean")]
        if let Some(host) = &self.0.host {
            return host.stop().await;
        }
        Ok(())
    }
}

fn transport(address: String, ca: Option<&std::path::Path>) -> Result<Transport> {
    match ca {
        None => Ok(tcp(address)),
        #[cfg(feature = "temporary")]
        Some(ca) => crate::encrypted::transport(address, ca),
        #[cfg(not(feature = "temporary"))]
        Some(_) => Err(Error::Invalid("amqps:// requires the Cargo feature `tls`".to_owned())),
    }
}

impl std::fmt::Debug for Flotilla {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Flotilla").finish_non_exhaustive()
    }
}
