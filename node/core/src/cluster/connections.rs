//! The client connections of this node: the limit across all protocols, and the list that operators see and close
//! connections from.
//! A connection takes a permit first, and is listed as long as its [`RegisteredConnection`] lives.
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use model::{GroupId, NodeId};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::Cluster;
use super::ClusterAdmin;
use super::channels::{ChannelList, ListedChannel};
use crate::base::Gathered;
use crate::peer::channels::ChannelReport;
use crate::peer::questions::ConnectionReport;
use crate::peer::requests;

/// How often connections are checked for deleted virtual hosts.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Connections {
    places: Arc<Semaphore>,
    last: AtomicU64,
    open: Mutex<BTreeMap<u64, Open>>,
}

struct Open {
    report: ConnectionReport,
    channels: ChannelList,
    has_published: bool,
    close: oneshot::Sender<String>,
}

/// A client that has logged in.
pub struct ClientInfo {
    pub peer: SocketAddr,
    /// The address that the client connected to.
    pub local: SocketAddr,
    pub user: String,
    pub vhost: String,
    /// The client properties.
    pub client: BTreeMap<String, String>,
}

/// A connection on the list.
pub struct RegisteredConnection {
    cluster: Cluster,
    number: u64,
    closed: oneshot::Receiver<String>,
}

impl RegisteredConnection {
    /// Lists a channel of the connection.
    pub fn list_channel(&self, number: u16) -> ListedChannel {
        let mut open = self.cluster.0.connections.open.lock();
        open.get_mut(&self.number).map(|open| open.channels.add(number)).unwrap_or_default()
    }

    /// Records the connection's first publish, from which on a disk alarm blocks it.
    pub fn note_publish(&self) {
        if let Some(open) = self.cluster.0.connections.open.lock().get_mut(&self.number) {
            open.has_published = true;
        }
    }

    /// Waits until the node closes the connection, and returns the reason. Call it once.
    pub fn closed(&mut self) -> impl Future<Output = String> + use<> {
        let closed = std::mem::replace(&mut self.closed, oneshot::channel().1);
        async move { closed.await.unwrap_or_default() }
    }
}

impl Drop for RegisteredConnection {
    fn drop(&mut self) {
        self.cluster.0.connections.open.lock().remove(&self.number);
    }
}

impl Connections {
    pub(super) fn new(max: usize) -> Self {
        let places = Arc::new(Semaphore::new(max.min(Semaphore::MAX_PERMITS)));
        Self { places, last: AtomicU64::default(), open: Mutex::default() }
    }
}

impl ClusterAdmin {
    /// Closes the named connection on whichever node has it. Returns whether it existed.
    pub async fn close_connection(&self, name: &str, why: &str) -> bool {
        let request = requests::CloseConnection { name: name.to_owned(), why: why.to_owned() };
        self.ask_all(request).await.contains(&true)
    }
}

impl Cluster {
    /// How many connections this node has had, and how many are open.
    pub fn connections_made(&self) -> (u64, u64) {
        let open = self.0.connections.open.lock().len() as u64;
        (self.0.connections.last.load(Ordering::Relaxed).max(open), open)
    }

    /// A permit for one more client connection; `None` at `limits.connections_max`.
    pub fn place_for_client(&self) -> Option<OwnedSemaphorePermit> {
        self.0.connections.places.clone().try_acquire_owned().ok()
    }

    /// Puts a connection on the list.
    pub fn register_connection(&self, connected: ClientInfo) -> RegisteredConnection {
        let ClientInfo { peer, local, user, vhost, client } = connected;
        let report = ConnectionReport {
            name: format!("{peer} -> {local}"),
            node: self.node_id(),
            user,
            vhost,
            peer_host: peer.ip().to_canonical().to_string(),
            peer_port: peer.port(),
            host: local.ip().to_canonical().to_string(),
            port: local.port(),
            connected_ms: self.clock().wall_ms(),
            client,
            channels: 0,
        };
        let connections = &self.0.connections;
        let number = connections.last.fetch_add(1, Ordering::Relaxed);
        let (close, closed) = oneshot::channel();
        connections
            .open
            .lock()
            .insert(number, Open { report, channels: ChannelList::default(), has_published: false, close });
        RegisteredConnection { cluster: self.clone(), number, closed }
    }

    /// The connections of this node.
    pub(crate) fn connections_here(&self) -> Vec<ConnectionReport> {
        let open = self.0.connections.open.lock();
        let report = |open: &Open| ConnectionReport { channels: open.channels.count(), ..open.report.clone() };
        open.values().map(report).collect()
    }

    pub(crate) fn publishers_here(&self) -> Vec<String> {
        let open = self.0.connections.open.lock();
        open.values().filter(|open| open.has_published).map(|open| open.report.name.clone()).collect()
    }

    /// The names of the connections that a disk alarm blocks, because they have published; `None` without an alarm.
    pub async fn blocked_connections(&self) -> Option<BTreeSet<String>> {
        if self.disk_alarms().is_empty() {
            return None;
        }
        Some(self.ask_all(requests::Publishers {}).await.into_iter().flatten().collect())
    }

    pub(crate) fn channels_here(&self, queue: Option<GroupId>) -> Vec<(ConnectionReport, Vec<ChannelReport>)> {
        let mut by_connection = Vec::new();
        for open in self.0.connections.open.lock().values() {
            let channels = open.channels.reports(queue);
            if !channels.is_empty() {
                by_connection.push((open.report.clone(), channels));
            }
        }
        by_connection
    }

    /// Closes the connections to deleted virtual hosts. Never returns.
    pub async fn end_lost_connections(&self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let image = self.image();
            let is_lost = |_: &u64, open: &mut Open| image.topology.vhost(&open.report.vhost).is_none();
            for (_, Open { report, close, .. }) in self.0.connections.open.lock().extract_if(.., is_lost) {
                let _gone = close.send(format!("vhost '{}' is deleted", report.vhost));
            }
        }
    }

    /// The connections of all nodes that answer, by name.
    pub async fn connections(&self) -> Vec<ConnectionReport> {
        self.gather_connections().await.rows
    }

    /// Like [`Self::connections`], and names the nodes that do not answer.
    pub async fn gather_connections(&self) -> Gathered<ConnectionReport> {
        let by_node = self.ask_each(requests::Connections {}).await;
        let lacks = self.lacking_clients(|node| by_node.contains_key(&node));

        let mut rows: Vec<ConnectionReport> = by_node.into_values().flatten().collect();
        rows.sort_by(|one, other| one.name.cmp(&other.name));
        Gathered { rows, lacks }
    }

    /// Says whose clients are missing from a list, unless all nodes have answered.
    pub fn lacking_clients(&self, has_answered: impl Fn(NodeId) -> bool) -> Option<String> {
        let image = self.image();
        let silent: Vec<_> = image.nodes.keys().filter(|node| !has_answered(**node)).map(NodeId::to_string).collect();
        match &silent[..] {
            [] => None,
            [node] => Some(format!("node {node} does not answer, so its clients are not listed")),
            nodes => Some(format!("nodes {} do not answer, so their clients are not listed", nodes.join(", "))),
        }
    }

    /// Closes the named connection if this node has it.
    pub(crate) fn close_connection_here(&self, name: &str, why: &str) -> bool {
        let mut open = self.0.connections.open.lock();
        let number = open.iter().find(|(_, open)| open.report.name == name).map(|(number, _)| *number);
        let Some(found) = number.and_then(|number| open.remove(&number)) else { return false };
        found.close.send(why.to_owned()).is_ok()
    }
}
