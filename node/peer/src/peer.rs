//! Transports messages between nodes. A node has one listener and up to six outgoing connections, called *lanes*, to
//! each other node. Each request to bootstrap or join a cluster uses a separate connection. This module implements
//! `raft::Transport`, and never decodes or retries Raft's messages.
//!
//! # Slow links
//! The append lane and the queue lane each have a second connection for large frames, so that these do not delay the
//! small requests of other groups (`bulk`). A connection stays open for as long as bytes move (`keepalive`, ADR 040).
//!
//! # Handshake
//! Two nodes negotiate a *peer format*, the version of their protocol (ADR 016). They encrypt the connection without
//! certificates, and bind the encryption to the cluster's secret (`hello`, ADR 020). A node rejects a peer whose data
//! directory is an old copy, however much that copy has written since (`identity`, ADR 065). A majority that was
//! started from old copies therefore cannot overwrite this node's data.
//!
//! # Requests
//! `requests` sends the typed requests of [`crate::call`], and `handlers` serves them. On a connection to the previous
//! release, an `adapter` translates both directions (ADR 079).
//!
//! # Heartbeats
//! A heartbeat says which process is running, which groups it leads, and how far its disk is synced (`heartbeat`). It
//! also lists the nodes that its sender hears, which distinguishes a broken link from a dead node (`router::links`).
//!
//! # Time
//! Heartbeats carry each node's clock, so that a majority can outvote a wrong clock (`clock`). Until a node has heard
//! from a majority, it may know the time only as a range. It then uses the latest possible time for timestamps and the
//! earliest for expiry, so that nothing expires early.
pub mod adapter;
mod bulk;
pub mod callers;
pub mod clock;
pub mod connector;
pub mod directory;
pub mod frame;
pub mod handlers;
pub mod heartbeat;
pub mod hello;
pub mod identity;
mod keepalive;
pub mod link;
pub mod listener;
pub mod memory;
pub mod messages;
mod opening;
mod proof;
pub mod rejection;
pub mod requests;
mod round_trips;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use model::{GroupId, NodeId};
use node_base::memory::{Holder, Memory, Share};
use node_base::platform::{Net, Stop};
use node_base::tasks::Tasks;
use parking_lot::Mutex;
use raft::{Lane, TransportError};
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout, timeout_at};

use adapter::Adapter;
use connector::Connector;
use directory::Directory;
use frame::{BOOTSTRAP_FRAME_BYTES_MAX, Frame, Kind, Service, Slices};
use handlers::Handlers;
use hello::Hello;
use link::{Failure, Link};
use messages::{BootstrapRequest, BootstrapResponse};
use round_trips::RoundTrips;

/// How long a bootstrap request waits for its response: a join includes a controller commit.
const BOOTSTRAP_DEADLINE: Duration = Duration::from_secs(5);
/// How long a starting node waits for the first heartbeat of a running node, which has to connect anew.
const FIRST_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);
/// How much longer an overdue request waits each time that its link is found to be receiving a response.
const DEADLINE_EXTENSION: Duration = Duration::from_secs(5);
/// Limits the extensions, because the responses on a busy link may all belong to other requests.
const DEADLINE_EXTENSIONS_MAX: u32 = 60;
/// Makes a probe larger than a jumbo frame, so that it fails on a path that drops full-size packets.
static PROBE_PADDING: [u8; 9 << 10] = [0; 9 << 10];

/// The links to other nodes. A link is created on first use and never removed.
pub struct Peers {
    connector: Arc<Connector>,
    memory: Memory,
    tasks: Tasks,
    stop: Stop,
    /// Weak, because the handlers hold the node's handles, which hold the peers.
    own_handlers: OnceLock<Weak<Handlers>>,
    adapter: Option<&'static dyn Adapter>,
    links: Mutex<BTreeMap<NodeId, Arc<Pair>>>,
    /// Set by the first heartbeat. Until then nothing has checked this machine's clock.
    heard: Arc<SetOnce<()>>,
    pub round_trips: RoundTrips,
}

struct Pair {
    append: Link,
    control: Link,
    /// This lane and those that follow are created on first use.
    queue: OnceLock<Link>,
    snapshot: OnceLock<Link>,
    subjects: OnceLock<Link>,
    probe: OnceLock<Link>,
}

/// The state of the requests to one node. Two samples show whether the requests make progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The id of the oldest append that waits for its response.
    pub oldest_append: Option<u64>,
    /// How many requests of several packets have had a response, on the append, queue and snapshot lanes.
    pub large_requests_answered: u64,
}

impl Peers {
    pub fn new(directory: Arc<Directory>, net: Arc<dyn Net>, memory: Memory, tasks: Tasks, stop: Stop) -> Self {
        let connector = Arc::new(Connector::new(net, directory));
        Self {
            connector,
            memory,
            tasks,
            stop,
            own_handlers: OnceLock::new(),
            adapter: None,
            links: Mutex::default(),
            heard: Arc::new(SetOnce::new()),
            round_trips: RoundTrips::default(),
        }
    }

    /// Translates the requests on connections that have the peer format of `adapter`.
    #[must_use]
    pub fn with_adapter(self, adapter: &'static dyn Adapter) -> Self {
        Self { adapter: Some(adapter), ..self }
    }

    pub fn adapter(&self) -> Option<&'static dyn Adapter> {
        self.adapter
    }

    /// A heartbeat has arrived, and the node's clock knows of it.
    pub fn note_heartbeat(&self) {
        let _set_once = self.heard.set(());
    }

    /// Waits until a heartbeat has arrived, or no other node seems to run. The time already `waited` counts.
    pub async fn first_heartbeat(&self, waited: Duration) {
        let _or_alone = timeout(FIRST_HEARTBEAT_TIMEOUT.saturating_sub(waited), self.heard.wait()).await;
    }

    /// Lets `handlers` serve the requests that this node sends to itself, for as long as the listener holds them.
    pub fn set_own_handlers(&self, handlers: &Arc<Handlers>) {
        let _set_once = self.own_handlers.set(Arc::downgrade(handlers));
    }

    pub fn directory(&self) -> &Arc<Directory> {
        self.connector.directory()
    }

    pub fn connector(&self) -> &Arc<Connector> {
        &self.connector
    }

    /// The node's memory budget, to which the links charge their queues.
    pub fn memory(&self) -> &Memory {
        &self.memory
    }

    fn link(&self, to: NodeId, lane: hello::Lane) -> Link {
        let queued = self.memory.account(Share::Outgoing, Holder::Node(to));
        Link::start(to, lane, self.connector.clone(), queued, &self.tasks, self.stop.clone())
    }

    fn pair(&self, to: NodeId) -> Arc<Pair> {
        let mut links = self.links.lock();
        let start = |lane| self.link(to, lane);
        let make = || {
            let append = start(hello::Lane::Append);
            let control = start(hello::Lane::Control);
            Arc::new(Pair {
                append,
                control,
                queue: OnceLock::new(),
                snapshot: OnceLock::new(),
                subjects: OnceLock::new(),
                probe: OnceLock::new(),
            })
        };
        links.entry(to).or_insert_with(make).clone()
    }

    /// Whether the control connection to `node` is up.
    pub fn is_connected(&self, node: NodeId) -> bool {
        let links = self.links.lock();
        links.get(&node).is_some_and(|pair| pair.control.is_up())
    }

    /// The nodes that refused a TCP connection, each with the time at which it last did so.
    pub fn refused_connections(&self) -> Vec<(NodeId, Instant)> {
        let links = self.links.lock();
        links.iter().filter_map(|(node, pair)| Some((*node, pair.control.refused_at()?))).collect()
    }

    /// Sends an encoded controller command to `to`, which leads the controller.
    pub fn control(&self, to: NodeId, command: Bytes) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let request = Frame {
            kind: Kind::Request,
            service: Service::Control,
            id: 0,
            group: GroupId::CONTROLLER.0,
            head: command,
            body: Vec::new(),
        };
        let answer = self.pair(to).control.request(request);
        Box::pin(async move { answer.await.map(|frame| frame.head) })
    }

    /// The peer format of the control connection to `node`, if that is up. A link that is down only knows the format
    /// of its last connection, and the next one may lead to an older build.
    pub fn format(&self, node: NodeId) -> Option<u16> {
        let link = &self.pair(node).control;
        link.is_up().then(|| link.format())
    }

    /// Waits for the `response` to a request on the queue lane to `node`. Returns `None` at `deadline`, unless a slow
    /// link is still carrying a response, which may be this one or one ahead of it.
    pub async fn await_queue_response<T>(
        &self,
        node: NodeId,
        mut deadline: Instant,
        mut response: impl Future<Output = T> + Unpin,
    ) -> Option<T> {
        for _ in 0..=DEADLINE_EXTENSIONS_MAX {
            if let Ok(response) = timeout_at(deadline, &mut response).await {
                return Some(response);
            }
            if !self.is_receiving_queue_response(node) {
                break;
            }
            deadline += DEADLINE_EXTENSION;
        }
        None
    }

    fn is_receiving_queue_response(&self, node: NodeId) -> bool {
        let links = self.links.lock();
        links.get(&node).and_then(|pair| pair.queue.get()).is_some_and(Link::is_receiving)
    }

    /// Whether the connection of the subjects lane to `node` is up. The lane's first request opens it.
    pub fn is_subjects_lane_up(&self, node: NodeId) -> bool {
        let links = self.links.lock();
        links.get(&node).and_then(|pair| pair.subjects.get()).is_some_and(Link::is_up)
    }

    pub fn traffic(&self, node: NodeId) -> Traffic {
        let Some(pair) = self.links.lock().get(&node).cloned() else { return Traffic::default() };
        let lanes = [Some(&pair.append), pair.queue.get(), pair.snapshot.get()];
        let large_requests_answered = lanes.into_iter().flatten().map(Link::large_requests_answered).sum();
        Traffic { oldest_append: pair.append.oldest_request(), large_requests_answered }
    }

    /// Sends a probe to `to`, and returns the result of its [`listener::Services::probe`]. The first call opens the
    /// connection, and probes fail as unreachable until that is up.
    pub fn probe(&self, to: NodeId) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let body = vec![Bytes::from_static(&PROBE_PADDING)];
        let request = Frame { kind: Kind::Request, service: Service::Probe, id: 0, group: 0, head: Bytes::new(), body };
        let pair = self.pair(to);
        let answer = pair.probe.get_or_init(|| self.link(to, hello::Lane::Probe)).request(request);
        Box::pin(async move { answer.await.map(|frame| frame.head) })
    }

    /// Sends one bootstrap request to `address` on a new connection. Also returns that connection's local address.
    ///
    /// # Errors
    /// The connection fails, the node rejects the request, or the deadline passes.
    pub async fn bootstrap(
        &self,
        address: &str,
        request: &BootstrapRequest,
    ) -> io::Result<(Hello, BootstrapResponse, IpAddr)> {
        let late = |_| io::Error::from(io::ErrorKind::TimedOut);
        let (mut stream, other) = self.connector.connect(address, hello::Lane::Bootstrap, None).await?;
        let mine = stream.local_addr().ip();
        let head = request.encode();
        let message =
            Frame { kind: Kind::Request, service: Service::Bootstrap, id: 1, group: 0, head, body: Vec::new() };
        let mut slices = Slices::default();
        slices.push(message.encode());
        let answered = async {
            slices.write_to(&mut stream).await?;
            let length = frame::read_length(&mut stream, BOOTSTRAP_FRAME_BYTES_MAX).await?;
            frame::read_rest(&mut stream, length.ok_or(io::ErrorKind::UnexpectedEof)?).await
        };
        let answer = timeout(BOOTSTRAP_DEADLINE, answered).await.map_err(late)??;
        match answer.kind {
            Kind::Answer => Ok((other, BootstrapResponse::decode(&answer.head)?, mine)),
            _ => Err(io::Error::other(String::from_utf8_lossy(&answer.head).into_owned())),
        }
    }
}

impl raft::Transport for Peers {
    fn call(
        &self,
        to: NodeId,
        lane: Lane,
        group: GroupId,
        request: raft::Frame,
    ) -> BoxFuture<'static, Result<raft::Frame, TransportError>> {
        let pair = self.pair(to);
        let link = match lane {
            Lane::Append => &pair.append,
            Lane::Control => &pair.control,
            Lane::Snapshot => pair.snapshot.get_or_init(|| self.link(to, hello::Lane::Snapshot)),
        };
        let answer = link.request(Frame {
            kind: Kind::Request,
            service: Service::Raft,
            id: 0,
            group: group.0,
            head: request.head,
            body: request.body,
        });
        // A leader stamps and expires by its clock, so no response may make this node lead before that is checked. The
        // controller expires nothing, and has to run for nodes to learn each other's addresses.
        let unheard = (group != GroupId::CONTROLLER && !self.heard.initialized()).then(|| self.heard.clone());
        Box::pin(async move {
            match answer.await {
                Ok(frame) => {
                    if let Some(heard) = unheard {
                        heard.wait().await;
                    }
                    Ok(raft::Frame { head: frame.head, body: frame.body })
                }
                Err(Failure::Unreachable(reason)) => Err(TransportError::Unreachable { node: to, reason }),
                Err(Failure::Broken(reason)) => Err(TransportError::Broken { node: to, reason }),
                Err(Failure::Refused(rejection)) => {
                    Err(TransportError::Broken { node: to, reason: rejection.to_string() })
                }
            }
        })
    }
}
