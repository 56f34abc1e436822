//! Connects to other nodes and runs the handshake in the newest format that each supports.
//! Remembers the nodes that support only peer format 14, since they refuse any other hello.
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use model::NodeId;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::directory::Directory;
use super::hello::{self, HELLO_DEADLINE, Hello, Lane, OtherFormat};
use crate::seams::formats::{BASELINE, HELLO};
use crate::seams::{Net, Stream};

/// Makes the connections of one node to others.
pub struct Connector {
    net: Arc<dyn Net>,
    directory: Arc<Directory>,
    /// By address, the boot id of a process that supports only peer format 14. After a restart it may be a newer build.
    baseline: Mutex<BTreeMap<String, u64>>,
}

impl Connector {
    /// Connects through `net`, in the name of the node that `directory` describes.
    pub fn new(net: Arc<dyn Net>, directory: Arc<Directory>) -> Self {
        Self { net, directory, baseline: Mutex::default() }
    }

    pub fn directory(&self) -> &Arc<Directory> {
        &self.directory
    }

    /// Connects to `address` and returns the other node's hello. With `expected`, any other node is refused.
    ///
    /// # Errors
    /// The connection fails, or either side refuses (`PermissionDenied`).
    pub async fn connect(&self, address: &str, lane: Lane, expected: Option<NodeId>) -> io::Result<(Stream, Hello)> {
        if self.directory.formats().newest < HELLO {
            return self.connect_in(BASELINE, address, lane, expected).await;
        }
        let known = self.baseline.lock().get(address).copied();
        if let Some(boot) = known {
            let met = self.connect_in(BASELINE, address, lane, expected).await;
            if met.as_ref().is_ok_and(|(_, hello)| hello.boot == boot) {
                return met;
            }
            self.baseline.lock().remove(address);
        }
        match self.connect_in(HELLO, address, lane, expected).await {
            Err(error) if OtherFormat::of(&error) == Some(BASELINE) => {
                let met = self.connect_in(BASELINE, address, lane, expected).await?;
                self.baseline.lock().insert(address.to_owned(), met.1.boot);
                Ok(met)
            }
            met => met,
        }
    }

    async fn connect_in(
        &self,
        format: u16,
        address: &str,
        lane: Lane,
        expected: Option<NodeId>,
    ) -> io::Result<(Stream, Hello)> {
        let late = |_| io::Error::from(io::ErrorKind::TimedOut);
        let mut stream = timeout(HELLO_DEADLINE, self.net.connect(address)).await.map_err(late)??;
        stream.notice_death();
        let hello = hello::call(&mut stream, &self.directory, lane, expected, format).await?;
        Ok((stream, hello))
    }
}
