//! One node from start to stop: opens the store, binds the listeners, finds its cluster, runs the actors, serves.
//! Owns the order of starting and of stopping. A future without statics: the simulation runs many in one process.
#[cfg(test)]
mod archive_tests;
mod background;
#[cfg(test)]
mod handler_tests;
mod listeners;
mod membership;
#[cfg(test)]
mod migration_tests;
mod parts;
#[cfg(test)]
mod queue_rule_tests;
#[cfg(test)]
mod quota_tests;
mod recheck;
#[cfg(test)]
mod share_member_tests;
#[cfg(test)]
mod share_tests;
#[cfg(test)]
mod supervision_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod transaction_tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use model::GroupId;
use node_base::config::{Config, Extras};
use node_base::platform::{Platform, Stop, Stopper};
use node_base::tasks::Tasks;
use node_cluster::bootstrap::{Ports, SecondCluster};
use node_peer::peer::memory;
use node_services::Protocols;
use node_services::handles::NodeHandles;
use tokio::sync::{Mutex, oneshot};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use crate::actors::Tree;

/// How often a stopping node transfers leaderships again while it answers its last requests.
const LEAVE_AGAIN: Duration = Duration::from_millis(100);

/// How long a stopping node waits for the disk to record the clean shutdown.
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(15);

/// Why a node does not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The data directory cannot be used; the text says what to do.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// A listener cannot be bound.
    #[error("cannot listen for {what} on {address}: {error}")]
    Bind { what: &'static str, address: SocketAddr, error: std::io::Error },
    /// Founding or joining failed for good.
    #[error("cannot bootstrap or join a cluster: {0}")]
    Bootstrap(String),
    /// The disk failed while running: nothing was acknowledged that is not on a majority.
    #[error("the node stopped because its storage failed: {0}")]
    StoreFailed(String),
    /// A background task has panicked or ended, or found that the node cannot go on. The text names it.
    #[error("{0}")]
    Internal(String),
    #[error("cannot load tls.certificate, tls.key or tls.client_ca: {0}")]
    Certificate(node_base::platform::tls::Error),
}

/// Not by `#[from]`: as a source, the cause would be printed twice.
impl From<node_base::platform::tls::Error> for Error {
    fn from(error: node_base::platform::tls::Error) -> Self {
        Self::Certificate(error)
    }
}

impl From<SecondCluster> for Error {
    fn from(error: SecondCluster) -> Self {
        Self::Bootstrap(error.to_string())
    }
}

/// Where a running node listens.
#[derive(Clone, Copy, Debug)]
pub struct Addresses {
    pub kafka: SocketAddr,
    pub admin: SocketAddr,
    pub peer: SocketAddr,
    pub amqp: Option<SocketAddr>,
}

impl Addresses {
    fn log_start(&self, config: &Config, extras: &Extras) {
        let Self { kafka, admin, peer, amqp } = self;
        let amqp = amqp.map(tracing::field::display);
        let redis = extras.redis.bind.map(tracing::field::display);
        let nats = extras.nats.bind.map(tracing::field::display);
        let version = env!("CARGO_PKG_VERSION");
        tracing::info!(version, node = config.node_id, data = ?config.data, %kafka, amqp, redis, nats, %admin, %peer, "starting flotilla");
    }

    fn ports(&self) -> Ports {
        Ports {
            kafka: self.kafka.port(),
            admin: self.admin.port(),
            peer: self.peer.port(),
            amqp: self.amqp.map(|at| at.port()),
        }
    }
}

/// A node that runs. Dropping it without [`Node::stop`] is a crash.
pub struct Node {
    handles: NodeHandles,
    addresses: Addresses,
    redis_address: Option<SocketAddr>,
    nats_address: Option<SocketAddr>,
    /// Stops the client listeners; the peer listener must run longer.
    stopper: Stopper,
    peers_stopper: Stopper,
    serving: JoinSet<()>,
    background: JoinSet<()>,
    membership: AbortHandle,
    /// Why `membership` has ended.
    membership_error: oneshot::Receiver<Error>,
    engine: Arc<dyn storage::Engine>,
    tree: Arc<Mutex<Option<Tree>>>,
}

impl Node {
    /// Starts a node; it finds its cluster in the background and serves HTTP meanwhile. A recheck
    /// ([`Extras::recheck`]) runs before this returns.
    ///
    /// # Errors
    /// The data directory, a listener or a certificate cannot be used.
    pub fn start(
        config: Config,
        mut extras: Extras,
        platform: Platform,
        protocols: Protocols,
    ) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            let listeners::Listeners { clients, mut peer, addresses } =
                listeners::bind(&config, &mut extras, platform.net.as_ref()).await?;
            let redis_address = extras.redis.bind;
            let nats_address = extras.nats.bind;
            addresses.log_start(&config, &extras);
            let tasks = Tasks::default();
            let (stopper, stop) = Stop::channel();
            let (peers_stopper, peers_stop) = Stop::channel();

            let store = parts::open_store(&config, &platform, extras.recheck)?;
            if store.is_marked {
                Box::pin(recheck::run(&config, &platform, &store, peer.as_mut())).await?;
            }
            let peers = parts::connect_peers(&config, &platform, &store, &tasks, &peers_stop)?;
            let parts = parts::build_handles(config, extras.clone(), &platform, store, peers, &tasks, addresses)?;
            let background = background::spawn_tasks(&parts, peer, &stop, &peers_stop);
            let serving = listeners::serve(protocols, clients, &parts.handles, &extras, &stop);

            let handles = parts.handles.clone();
            let engine = parts.engine.clone();
            let tree = Arc::default();
            let (report, membership_error) = oneshot::channel();
            let living = membership::live(parts, Arc::clone(&tree), stop, report);
            let membership = tokio::spawn(tasks.endless("membership", living)).abort_handle();

            Ok(Self {
                handles,
                addresses,
                redis_address,
                nats_address,
                stopper,
                peers_stopper,
                serving,
                background,
                membership,
                membership_error,
                engine,
                tree,
            })
        })
    }

    /// Runs until `stop` ends, then stops cleanly.
    ///
    /// # Errors
    /// The store or one of the background tasks failed.
    pub async fn run_until(mut self, stop: impl Future<Output = ()>) -> Result<(), Error> {
        let ended = tokio::select! {
            biased;
            error = self.failed() => Err(error),
            () = stop => Ok(()),
        };

        match &ended {
            Ok(()) => self.stop().await,
            // A clean shutdown would wait for the store or the task that has failed.
            Err(_) => self.kill().await,
        }
        ended
    }

    /// Where the Redis listener is bound, if there is one.
    pub fn redis_address(&self) -> Option<SocketAddr> {
        self.redis_address
    }

    /// Where the NATS listener is bound, if there is one.
    pub fn nats_address(&self) -> Option<SocketAddr> {
        self.nats_address
    }

    pub fn handles(&self) -> &NodeHandles {
        &self.handles
    }

    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// The counters of the node's store, which stay readable during and after the shutdown.
    pub fn storage_stats(&self) -> Arc<storage::Stats> {
        self.handles.storage_stats()
    }

    /// Makes one partition's actor panic: fault drills and tests.
    pub async fn panic(&self, group: GroupId) {
        if let Some(tree) = &*self.tree.lock().await {
            tree.panic(group);
        }
    }

    /// Ends when the node cannot go on, and says why. Cancel safe.
    pub async fn failed(&mut self) -> Error {
        let reason = self.handles.tasks.failed().await;
        self.membership_error.try_recv().unwrap_or_else(|_| Error::Internal(reason.to_owned()))
    }

    /// Ends at once, as a crash would: no request is answered and nothing is closed.
    pub async fn kill(mut self) {
        self.peers_stopper.stop();
        self.stopper.stop();
        self.membership.abort();
        if let Some(tree) = self.tree.lock().await.take() {
            tree.kill();
        }
        self.serving.shutdown().await;
        self.background.shutdown().await;
    }

    /// Stops cleanly, in this order: readiness, leaderships, client connections, Raft groups, the store.
    pub fn stop(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.handles.stop();
            // Wait for a round of heartbeats. If the other nodes are stopping too, no leadership is transferred, and
            // the same leaders are elected after the restart.
            sleep(self.handles.config().raft.node_heartbeat * 3 / 2).await;
            self.let_clients_go().await;

            self.membership.abort();
            let tree = self.tree.lock().await.take();
            let led = match tree {
                Some(tree) => tree.stop().await,
                None => None,
            };
            self.peers_stopper.stop();
            self.background.shutdown().await;

            let in_order = led.is_some();
            if let Some(led) = led
                && let Err(error) = record_clean_shutdown(&self.handles, &self.engine, led).await
            {
                tracing::warn!(
                    %error,
                    "cannot record the clean shutdown in the data directory: this node's partitions will need \
                     leader elections"
                );
            }
            tracing::info!(in_order, "the node has stopped");
        })
    }

    /// Transfers leaderships, closes the listeners and answers the requests already read. Leaderships won meanwhile are
    /// transferred too, since clients cannot reach this node.
    async fn let_clients_go(&mut self) {
        let tree = self.tree.lock().await;
        let leave = async || {
            if let Some(tree) = &*tree {
                tree.leave().await;
            }
        };
        leave().await;
        self.stopper.stop();

        let answered = async { while self.serving.join_next().await.is_some() {} };
        let leaving = async {
            loop {
                sleep(LEAVE_AGAIN).await;
                leave().await;
            }
        };
        tokio::select! {
            biased;
            () = answered => {}
            () = leaving => {}
        }
    }
}

async fn record_clean_shutdown(
    handles: &NodeHandles,
    engine: &Arc<dyn storage::Engine>,
    led: raft::Terms,
) -> Result<(), storage::Error> {
    let directory = handles.peers.directory().clone();
    let recording = storage::engine::housekeeping(engine, move |engine| {
        memory::write(&directory, engine)?;
        storage::identity::note_clean_shutdown(engine, led)
    });
    let in_time = tokio::time::timeout(LAST_WRITE_TIMEOUT, recording).await;
    in_time.map_err(|_| storage::Error::Io("the disk does not complete writes".to_owned()))?
}

impl Drop for Node {
    fn drop(&mut self) {
        self.membership.abort();
    }
}
