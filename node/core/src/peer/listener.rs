//! The listener for other nodes: hello first, then frames; requests are started in arrival order and answered as they
//! end. Owns the byte budget of append frames: it is taken before a frame is read and given back when it is answered.
//! Invariant: without an accepted hello nothing but a short hello is read.
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use model::{GroupId, NodeId};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;

use super::directory::Directory;
use super::frame::{BOOTSTRAP_FRAME_BYTES_MAX, FRAME_BYTES_MAX, Frame, Kind, Service, Slices, read_length, read_rest};
use super::hello::{self, Hello, Lane};
use super::messages::{BootstrapRequest, BootstrapResponse, Heartbeat, Outlook};
use super::refusal::RemoteError;
use crate::log_limit::LogLimit;
use crate::metrics::{ListenerLabel, Metrics};
use crate::rpc::questions::{Answered, Question};
use crate::rpc::subjects;
use crate::seams::files::Files;
use crate::seams::{Listener, Stop, Stream};

/// Limits concurrent bootstrap connections. A refused node retries.
pub const BOOTSTRAP_CONNECTIONS_MAX: usize = 64;
/// The time limit of a bootstrap connection.
const BOOTSTRAP_TIME_MAX: Duration = Duration::from_secs(10);
/// After a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// What the node does for its peers.
pub trait Services: Send + Sync + 'static {
    /// A Raft request; polled at once, in arrival order.
    fn raft(
        &self,
        from: NodeId,
        group: GroupId,
        request: raft::Frame,
    ) -> BoxFuture<'static, Result<raft::Frame, RemoteError>>;
    /// An encoded controller command for the leader, and its encoded outcome.
    fn control(&self, from: NodeId, command: Bytes) -> BoxFuture<'static, Result<Bytes, RemoteError>>;
    /// A question of a member, and its answer.
    fn ask(&self, from: NodeId, question: Question) -> BoxFuture<'static, Result<Answered, RemoteError>>;
    /// A request about the queue in `group`. Requests are carried out in the order of the calls.
    fn queue(
        &self,
        from: NodeId,
        group: GroupId,
        head: Bytes,
        body: Vec<Bytes>,
    ) -> BoxFuture<'static, Result<(Bytes, Vec<Bytes>), RemoteError>>;
    /// Takes the interests and delivers the messages of a batch, whose bytes are in `part`.
    fn subjects(&self, from: NodeId, batch: subjects::Batch, part: &[u8]) -> subjects::Taken;
    fn heartbeat(&self, from: NodeId, heartbeat: Heartbeat, outlook: Option<Outlook>);
    /// A request to found or join the cluster.
    fn bootstrap(
        &self,
        from: Hello,
        request: BootstrapRequest,
    ) -> BoxFuture<'static, Result<BootstrapResponse, RemoteError>>;
}

/// The newest connection of each node and lane. Replacing an entry ends the previous connection, which a node that lost
/// power or was cut off cannot close itself.
type Newest = Mutex<BTreeMap<(NodeId, Lane), oneshot::Sender<Infallible>>>;

/// What all connections share.
pub struct Server {
    pub directory: Arc<Directory>,
    pub services: Arc<dyn Services>,
    /// Bytes of append frames being read or worked on, all connections together.
    pub append_budget: Arc<Semaphore>,
    /// A permit for each open bootstrap connection.
    pub bootstrap_slots: Arc<Semaphore>,
    /// The budget of queue frames. It is separate because they wait for commits, which need append frames.
    pub queue_budget: Arc<Semaphore>,
    /// The budget of snapshot frames, which a slow link holds for a long time.
    pub snapshot_budget: Arc<Semaphore>,
    /// The size of each budget.
    pub append_budget_bytes: usize,
    /// Counts connections.
    pub metrics: Arc<Metrics>,
}

/// Serves nodes until `stop`.
pub async fn serve(server: Arc<Server>, mut listener: Box<dyn Listener>, stop: Stop) {
    let mut connections = JoinSet::new();
    let newest = Arc::new(Newest::default());
    let refusals = Arc::new(LogLimit::default());
    let gauge = server.metrics.connections.get_or_create_owned(&ListenerLabel { listener: "peer" });
    let connections_max = Files::allowed().for_nodes();
    loop {
        tokio::select! {
            biased;
            () = stop.stopped() => return,
            Some(_ended) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok(stream) if (connections.len() as u64) < connections_max => {
                    connections.spawn(connection(server.clone(), newest.clone(), refusals.clone(), stream));
                }
                Ok(_one_too_many) => tracing::warn!("too many connections from nodes, closing the new one"),
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection from a node");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
        }
        gauge.set(i64::try_from(connections.len()).unwrap_or(i64::MAX));
    }
}

async fn connection(server: Arc<Server>, newest: Arc<Newest>, refusals: Arc<LogLimit>, mut stream: Stream) {
    let peer = stream.peer_addr();
    stream.notice_death();
    let hello = match hello::answer(&mut stream, &server.directory).await {
        Ok(hello) => hello,
        Err(error) => {
            if let Some(times) = refusals.count(&format!("{} {error}", peer.ip())) {
                tracing::info!(%peer, %error, times, "rejected a connection from a node");
            }
            return;
        }
    };
    let node = hello.node;
    let lane = hello.lane;
    let ended = match lane {
        Lane::Bootstrap => {
            let Ok(_place) = server.bootstrap_slots.clone().try_acquire_owned() else {
                tracing::info!(%peer, "too many bootstrap connections, closing the new one");
                return;
            };
            tokio::time::timeout(BOOTSTRAP_TIME_MAX, converse(server, hello, stream)).await.unwrap_or(Ok(()))
        }
        Lane::Append | Lane::Control | Lane::Queue | Lane::Snapshot | Lane::Subjects => {
            let (place, replaced) = oneshot::channel();
            newest.lock().insert((node, lane), place);
            tokio::select! {
                ended = converse(server, hello, stream) => ended,
                _ = replaced => Err(io::Error::other("the node opened a new connection that replaces this one")),
            }
        }
    };
    if let Err(error) = ended {
        tracing::info!(%peer, node = node.0, ?lane, %error, "a connection from a node ended");
    }
}

type Job = BoxFuture<'static, Frame>;

/// Reads, works and writes at the same time, in one task.
async fn converse(server: Arc<Server>, hello: Hello, stream: Stream) -> io::Result<()> {
    let (reader, mut writer) = tokio::io::split(stream);
    let (answers, mut written) = mpsc::unbounded_channel();
    let (jobs, mut begun) = mpsc::unbounded_channel::<Job>();
    let work = async {
        let mut running = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(frame) = running.next() => drop(answers.send(frame)),
                job = begun.recv() => match job {
                    Some(job) => running.push(job),
                    None => return,
                },
            }
        }
    };
    tokio::select! {
        ended = read_requests(&server, &hello, reader, &jobs, &answers) => ended,
        () = work => Ok(()),
        ended = write_answers(&mut written, &mut writer) => ended,
        reason = server.directory.outgrown(&hello) => Err(io::Error::other(reason)),
    }
}

async fn read_requests(
    server: &Server,
    hello: &Hello,
    reader: impl AsyncRead + Unpin,
    jobs: &mpsc::UnboundedSender<Job>,
    answers: &mpsc::UnboundedSender<Frame>,
) -> io::Result<()> {
    let (max, buffer) = match hello.lane {
        Lane::Bootstrap => (BOOTSTRAP_FRAME_BYTES_MAX, 4 << 10),
        Lane::Append | Lane::Control | Lane::Queue | Lane::Snapshot | Lane::Subjects => (FRAME_BYTES_MAX, 64 << 10),
    };
    let mut reader = BufReader::with_capacity(buffer, reader);
    while let Some(length) = read_length(&mut reader, max).await? {
        let permit = match hello.lane {
            Lane::Append => server.take_budget(&server.append_budget, length).await,
            Lane::Queue => server.take_budget(&server.queue_budget, length).await,
            Lane::Snapshot => server.take_budget(&server.snapshot_budget, length).await,
            Lane::Control | Lane::Bootstrap | Lane::Subjects => None,
        };
        let frame = read_rest(&mut reader, length).await?;
        let Some(mut job) = server.begin(hello, frame, permit)? else { continue };
        // Polled once here, so that work starts in arrival order.
        match futures::poll!(&mut job) {
            std::task::Poll::Ready(frame) => drop(answers.send(frame)),
            std::task::Poll::Pending => drop(jobs.send(job)),
        }
    }
    Ok(())
}

async fn write_answers(
    answers: &mut mpsc::UnboundedReceiver<Frame>,
    writer: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut slices = Slices::default();
    while let Some(first) = answers.recv().await {
        slices.push(first.encode());
        for _ in 0..63 {
            let Ok(next) = answers.try_recv() else { break };
            slices.push(next.encode());
        }
        slices.write_to(writer).await?;
    }
    Ok(())
}

impl Server {
    async fn take_budget(&self, budget: &Arc<Semaphore>, length: usize) -> Option<OwnedSemaphorePermit> {
        let permits = u32::try_from(length.min(self.append_budget_bytes)).unwrap_or(u32::MAX);
        budget.clone().acquire_many_owned(permits).await.ok()
    }

    /// Starts the work of one frame; `None` if it wants no answer.
    fn begin(&self, hello: &Hello, frame: Frame, permit: Option<OwnedSemaphorePermit>) -> io::Result<Option<Job>> {
        let unexpected = || io::Error::new(io::ErrorKind::InvalidData, "unexpected frame type on this connection");
        let member = hello.lane != Lane::Bootstrap;
        let id = frame.id;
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
            (Service::Ask, Kind::Request) if member => {
                let done = services.ask(from, Question::decode(&frame.head)?);
                Box::pin(async move { done.await.map(|answer| (answer.encode(), Vec::new())) })
            }
            (Service::Queue, Kind::Request) if member => {
                services.queue(from, GroupId(frame.group), frame.head, frame.body)
            }
            (Service::Subjects, Kind::Request) if member => {
                let part = frame.body.first().ok_or_else(unexpected)?;
                let taken = services.subjects(from, subjects::Batch::decode(&frame.head)?, part);
                Box::pin(std::future::ready(Ok((storage::codec::encode(&taken), Vec::new()))))
            }
            (Service::Heartbeat, Kind::Notice) if member => {
                let heartbeat = Heartbeat::decode(&frame.head)?;
                self.directory.record_synced(from, hello.store, heartbeat.synced);
                let outlook = frame.body.first().map(|part| Outlook::decode(part)).transpose()?;
                services.heartbeat(from, heartbeat, outlook);
                return Ok(None);
            }
            (Service::Bootstrap, Kind::Request) => {
                let done = services.bootstrap(hello.clone(), BootstrapRequest::decode(&frame.head)?);
                let format = self.directory.format_with(hello);
                Box::pin(async move { done.await.map(|response| (response.encode(format), Vec::new())) })
            }
            _ => return Err(unexpected()),
        };
        let service = frame.service;
        let group = frame.group;
        Ok(Some(Box::pin(async move {
            let (kind, head, body) = match job.await {
                Ok((head, body)) => (Kind::Answer, head, body),
                Err(refusal) => (Kind::Failure, refusal.encode(), Vec::new()),
            };
            drop(permit);
            Frame { kind, service, id, group, head, body }
        })))
    }
}
