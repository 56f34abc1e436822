//! The listener for other nodes: hello first, then frames; requests are started in arrival order and answered as they
//! end. A frame is charged to the node's memory budget from before it is read until it is answered (`lane`).
//! Invariant: without an accepted hello nothing but a short hello is read.
mod lane;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use model::{GroupId, NodeId};
use node_base::log_limit::LogLimit;
use node_base::memory::{Charge, Memory};
use node_base::metrics::{ListenerLabel, Metrics};
use node_base::platform::files::Files;
use node_base::platform::{Listener, Stop, Stream};
use node_base::retry::Retry;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;

use self::lane::converse;
use super::adapter::Adapter;
use super::bulk::SMALL_REQUEST_BYTES_MAX;
use super::directory::Directory;
use super::frame::{Frame, Kind, Service};
use super::handlers::Handlers;
use super::hello::{self, Hello, Lane, Testimony};
use super::messages::{BootstrapRequest, BootstrapResponse, Heartbeat, Outlook};
use super::rejection::RemoteError;

/// Limits concurrent bootstrap connections. A rejected node retries.
pub const BOOTSTRAP_CONNECTIONS_MAX: usize = 64;
/// The time limit of a bootstrap connection.
const BOOTSTRAP_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a forwarded request keeps its charge while it is served.
const FORWARDED_CHARGE_TIMEOUT: Duration = Duration::from_millis(250);

/// What the node does for its peers.
pub trait Services: Send + Sync + 'static {
    /// A Raft request; polled at once, in arrival order.
    fn raft(
        &self,
        from: NodeId,
        group: GroupId,
        request: raft::Frame,
    ) -> BoxFuture<'static, Result<raft::Frame, RemoteError>>;
    /// Whether the listener must wait before it reads more entries or snapshots. The memory budget does not cover
    /// this, because a closed connection releases its charges while its entries still wait for the disk.
    fn is_disk_backlogged(&self) -> bool {
        false
    }
    /// An encoded controller command for the leader, and its encoded outcome.
    fn control(&self, from: NodeId, command: Bytes) -> BoxFuture<'static, Result<Bytes, RemoteError>>;
    /// The response to a probe. It must be small, and must not wait for the disk.
    fn probe(&self) -> Bytes;
    fn heartbeat(&self, from: NodeId, heartbeat: Heartbeat, outlook: Outlook);
    /// Makes an inquiry at `address` ([`hello::inquire`]).
    fn inquire(&self, address: String) -> BoxFuture<'static, io::Result<Testimony>> {
        hello::nobody(address)
    }
    /// A request to found or join the cluster.
    fn bootstrap(
        &self,
        from: Hello,
        request: BootstrapRequest,
    ) -> BoxFuture<'static, Result<BootstrapResponse, RemoteError>>;
}

#[derive(Default)]
struct OpenLanes {
    /// The newest connection of each node and lane. Replacing an entry ends the previous connection, which a node that
    /// lost power or was cut off cannot close itself.
    newest: BTreeMap<(NodeId, Lane), oneshot::Sender<!>>,
    /// The bulk connections that main connections are waiting for.
    expected: BTreeMap<(NodeId, Lane), oneshot::Sender<BulkConnection>>,
}

struct BulkConnection {
    stream: Stream,
    /// Keeps the task that accepted the connection alive, so that the connection counts toward the limit.
    in_use: oneshot::Sender<!>,
}

/// What all connections share.
pub struct Server {
    pub directory: Arc<Directory>,
    pub services: Arc<dyn Services>,
    pub handlers: Arc<Handlers>,
    /// Serves the requests on connections that have its peer format.
    pub adapter: Option<&'static dyn Adapter>,
    pub memory: Memory,
    /// A permit for each open bootstrap connection.
    pub bootstrap_slots: Arc<Semaphore>,
    /// Counts connections.
    pub metrics: Arc<Metrics>,
}

/// Serves nodes until `stop`.
pub async fn serve(server: Arc<Server>, mut listener: Box<dyn Listener>, stop: Stop) {
    let mut connections = JoinSet::new();
    let lanes = Arc::new(Mutex::new(OpenLanes::default()));
    let rejections = Arc::new(LogLimit::default());
    let gauge = server.metrics.connections.get_or_create_owned(&ListenerLabel { listener: "peer" });
    let connections_max = Files::allowed().for_nodes();
    loop {
        tokio::select! {
            biased;
            () = stop.stopped() => return,
            Some(_ended) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok(stream) if (connections.len() as u64) < connections_max => {
                    connections.spawn(connection(server.clone(), lanes.clone(), rejections.clone(), stream));
                }
                Ok(_one_too_many) => tracing::warn!("too many connections from nodes, closing the new one"),
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection from a node");
                    tokio::time::sleep(Retry::STANDARD.delay()).await;
                }
            },
        }
        gauge.set(i64::try_from(connections.len()).unwrap_or(i64::MAX));
    }
}

async fn connection(server: Arc<Server>, lanes: Arc<Mutex<OpenLanes>>, rejections: Arc<LogLimit>, mut stream: Stream) {
    let peer = stream.peer_addr();
    stream.notice_death();
    let (hello, bulk) = match handshake(&server, &lanes, &mut stream).await {
        Ok(admitted) => admitted,
        Err(error) => {
            if let Some(times) = rejections.count(&format!("{} {error}", peer.ip())) {
                tracing::info!(%peer, %error, times, "rejected a connection from a node");
            }
            return;
        }
    };
    let node = hello.node;
    let lane = hello.lane;
    let ended = match lane {
        Lane::Inquiry => Ok(()),
        Lane::Bootstrap => {
            let Ok(_place) = server.bootstrap_slots.clone().try_acquire_owned() else {
                tracing::info!(%peer, "too many bootstrap connections, closing the new one");
                return;
            };
            tokio::time::timeout(BOOTSTRAP_TIME_MAX, converse(server, hello, stream, None)).await.unwrap_or(Ok(()))
        }
        Lane::AppendBulk | Lane::QueueBulk => {
            let Some(main) = lanes.lock().expected.remove(&(node, lane)) else { return };
            let (in_use, closed) = oneshot::channel();
            drop(main.send(BulkConnection { stream, in_use }));
            let _with_the_main_connection = closed.await;
            Ok(())
        }
        Lane::Append | Lane::Control | Lane::Queue | Lane::Snapshot | Lane::Subjects | Lane::Probe => {
            let (place, replaced) = oneshot::channel();
            lanes.lock().newest.insert((node, lane), place);
            tokio::select! {
                ended = converse(server, hello, stream, bulk) => ended,
                _ = replaced => Err(io::Error::other("the node opened a new connection that replaces this one")),
            }
        }
    };
    if let Err(error) = ended {
        tracing::info!(%peer, node = node.0, ?lane, %error, "a connection from a node ended");
    }
}

/// Returns the caller's hello, and the receiver of its bulk connection if its lane has one.
async fn handshake(
    server: &Server,
    lanes: &Mutex<OpenLanes>,
    stream: &mut Stream,
) -> io::Result<(Hello, Option<oneshot::Receiver<BulkConnection>>)> {
    let hello = hello::admit(stream, &server.directory, &|address| server.services.inquire(address)).await?;

    // Once the handshake ends, the bulk connection can arrive before this task runs again.
    let bulk = hello.lane.bulk().map(|bulk_lane| {
        let (sender, receiver) = oneshot::channel();
        lanes.lock().expected.insert((hello.node, bulk_lane), sender);
        receiver
    });
    hello::conclude(stream, &server.directory, &hello).await?;
    Ok((hello, bulk))
}

type Job = BoxFuture<'static, Frame>;

impl Server {
    fn adapter_for(&self, hello: &Hello) -> Option<&'static dyn Adapter> {
        self.adapter.filter(|adapter| self.directory.format_with(hello).is_ok_and(|format| format == adapter.format()))
    }

    /// Starts the work of one frame; `None` if it needs no response.
    fn begin(&self, hello: &Hello, frame: Frame, charge: Option<Charge>) -> io::Result<Option<Job>> {
        let unexpected = || io::Error::new(io::ErrorKind::InvalidData, "unexpected frame type on this connection");
        let member = hello.lane != Lane::Bootstrap;
        let Frame { service, id, group, .. } = frame;
        let from = hello.node;
        let services = &self.services;
        let job: BoxFuture<'static, Result<(Bytes, Vec<Bytes>), RemoteError>> = match (frame.service, frame.kind) {
            (Service::Raft, Kind::Request) if member => {
                let request = raft::Frame { head: frame.head, body: frame.body };
                let done = services.raft(from, GroupId(frame.group), request);
                Box::pin(async move { done.await.map(|answer| (answer.head, answer.body)) })
            }
            (Service::Control, Kind::Request) if member => {
                let done = services.control(from, frame.head);
                Box::pin(async move { done.await.map(|answer| (answer, Vec::new())) })
            }
            (Service::Call, Kind::Request) if member && self.adapter_for(hello).is_none() => {
                let done = self.handlers.serve_encoded(from, &frame.head, frame.body);
                Box::pin(async move { done.await.map(|parts| (Bytes::new(), parts)) })
            }
            (Service::Probe, Kind::Request) if member => {
                Box::pin(std::future::ready(Ok((services.probe(), Vec::new()))))
            }
            (Service::Heartbeat, Kind::Notice) if member => {
                let heartbeat = Heartbeat::decode(&frame.head)?;
                if !self.directory.record_heartbeat(hello, heartbeat.synced) {
                    return Err(io::Error::other("another process has replaced the node, or the node was removed"));
                }
                let outlook = Outlook::decode(frame.body.first().ok_or_else(unexpected)?)?;
                services.heartbeat(from, heartbeat, outlook);
                return Ok(None);
            }
            (Service::Bootstrap, Kind::Request) => {
                let done = services.bootstrap(hello.clone(), BootstrapRequest::decode(&frame.head)?);
                Box::pin(async move { done.await.map(|response| (response.encode(), Vec::new())) })
            }
            (_, Kind::Request) if member => {
                self.adapter_for(hello).ok_or_else(unexpected)?.serve(&self.handlers, from, frame)?
            }
            _ => return Err(unexpected()),
        };
        let lane = hello.lane;
        Ok(Some(Box::pin(async move {
            let (kind, head, body) = match run_charged(job, lane, charge).await {
                Ok((head, body)) => (Kind::Answer, head, body),
                Err(rejection) => (Kind::Failure, rejection.encode(), Vec::new()),
            };
            Frame { kind, service, id, group, head, body }
        })))
    }
}

/// Runs the `job` of a request, and releases the request's `charge`.
///
/// A forwarded request can wait for a log without a quorum, and its charge would then stop the whole lane. So it keeps
/// the charge only for a short time, and not at all if it is small. The log's own account in `Share::Appends` bounds
/// the bytes from then on.
async fn run_charged<T>(mut job: BoxFuture<'static, T>, lane: Lane, charge: Option<Charge>) -> T {
    if lane != Lane::Queue {
        return job.await;
    }

    let is_large = charge.as_ref().is_some_and(|charge| charge.bytes() > SMALL_REQUEST_BYTES_MAX);
    if is_large && let Ok(outcome) = tokio::time::timeout(FORWARDED_CHARGE_TIMEOUT, &mut job).await {
        return outcome;
    }
    drop(charge);
    job.await
}
