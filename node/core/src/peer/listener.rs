//! The listener for other nodes: hello first, then frames; requests are started in arrival order and answered as they
//! end. Owns the byte budget of append frames: it is taken before a frame is read and given back when it is answered.
//! One task serves both connections of a lane that has a bulk connection, and keeps each group's order (`bulk`).
//! Invariant: without an accepted hello nothing but a short hello is read.
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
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

use super::bulk::{HELD_BYTES_MAX, Placeholders, SMALL_RESPONSE_BYTES_MAX};
use super::directory::Directory;
use super::frame::{BOOTSTRAP_FRAME_BYTES_MAX, FRAME_BYTES_MAX, Frame, Kind, Service, Slices, read_length, read_rest};
use super::hello::{self, Hello, Lane};
use super::keepalive::{self, Activity};
use super::messages::{BootstrapRequest, BootstrapResponse, Heartbeat, Outlook};
use super::refusal::RemoteError;
use crate::log_limit::LogLimit;
use crate::metrics::{ListenerLabel, Metrics};
use crate::rpc::questions::{Answered, Question};
use crate::rpc::subjects;
use crate::seams::files::Files;
use crate::seams::formats::V19;
use crate::seams::{Listener, Stop, Stream};

/// Limits concurrent bootstrap connections. A refused node retries.
pub const BOOTSTRAP_CONNECTIONS_MAX: usize = 64;
/// The time limit of a bootstrap connection.
const BOOTSTRAP_TIME_MAX: Duration = Duration::from_secs(10);
/// How often a connection checks whether the disk can take entries again.
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(20);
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
    /// Whether the listener must wait before it reads more entries or snapshots. The byte budgets do not cover this,
    /// because a closed connection returns its share while its entries still wait for the disk.
    fn is_disk_backlogged(&self) -> bool {
        false
    }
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
    /// The response to a probe. It must be small, and must not wait for the disk.
    fn probe(&self) -> Bytes;
    fn heartbeat(&self, from: NodeId, heartbeat: Heartbeat, outlook: Option<Outlook>);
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
    newest: BTreeMap<(NodeId, Lane), oneshot::Sender<Infallible>>,
    /// The bulk connections that main connections are waiting for.
    expected: BTreeMap<(NodeId, Lane), oneshot::Sender<BulkConnection>>,
}

struct BulkConnection {
    stream: Stream,
    /// Keeps the task that accepted the connection alive, so that the connection counts toward the limit.
    in_use: oneshot::Sender<Infallible>,
}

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
    let lanes = Arc::new(Mutex::new(OpenLanes::default()));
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
                    connections.spawn(connection(server.clone(), lanes.clone(), refusals.clone(), stream));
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

async fn connection(server: Arc<Server>, lanes: Arc<Mutex<OpenLanes>>, refusals: Arc<LogLimit>, mut stream: Stream) {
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
            let bulk = lane.bulk(server.directory.format_with(&hello)).map(|bulk_lane| {
                let (sender, receiver) = oneshot::channel();
                lanes.lock().expected.insert((node, bulk_lane), sender);
                receiver
            });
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

type Job = BoxFuture<'static, Frame>;

/// A frame, and the memory budget that it holds until it is answered.
struct Received {
    frame: Frame,
    permit: Option<OwnedSemaphorePermit>,
}

/// The listener's side of one lane of one node.
struct IncomingLane {
    server: Arc<Server>,
    hello: Hello,
    has_keepalives: bool,
    has_bulk: bool,
    jobs: mpsc::UnboundedSender<Job>,
    main: IncomingConnection,
    bulk: IncomingConnection,
    placeholders: Placeholders<Received>,
    /// The budget of the requests that were held back behind a placeholder.
    held_budget: Arc<Semaphore>,
}

struct IncomingConnection {
    /// Encoded responses and keepalives.
    output: mpsc::UnboundedSender<Vec<Bytes>>,
    activity: Activity,
}

/// Reads, works and writes at the same time, in one task.
async fn converse(
    server: Arc<Server>,
    hello: Hello,
    stream: Stream,
    bulk: Option<oneshot::Receiver<BulkConnection>>,
) -> io::Result<()> {
    let (reader, mut writer) = tokio::io::split(stream);
    let (to_main, mut main_output) = mpsc::unbounded_channel();
    let (to_bulk, mut bulk_output) = mpsc::unbounded_channel();
    let (jobs, mut begun) = mpsc::unbounded_channel::<Job>();
    let lane = IncomingLane {
        has_keepalives: hello.lane != Lane::Bootstrap && server.directory.format_with(&hello) >= V19,
        has_bulk: bulk.is_some(),
        server,
        hello,
        jobs,
        main: IncomingConnection { output: to_main, activity: Activity::default() },
        bulk: IncomingConnection { output: to_bulk, activity: Activity::default() },
        placeholders: Placeholders::new(),
        held_budget: Arc::new(Semaphore::new(HELD_BYTES_MAX)),
    };

    let serve_bulk = async {
        let Some(expected) = bulk else { return pending::<io::Result<()>>().await };
        let BulkConnection { stream, in_use: _in_use } = expected.await.map_err(io::Error::other)?;
        let (reader, mut writer) = tokio::io::split(stream);
        tokio::select! {
            ended = lane.read_bulk(reader) => ended,
            ended = write_answers(&mut bulk_output, &mut writer) => ended,
            () = lane.bulk.send_keepalives() => Ok(()),
        }
    };
    let work = async {
        let mut running = FuturesUnordered::<Job>::new();
        loop {
            tokio::select! {
                Some(frame) = running.next() => lane.respond(frame),
                job = begun.recv() => match job {
                    Some(job) => running.push(job),
                    None => return,
                },
            }
        }
    };
    tokio::select! {
        ended = lane.read_main(reader) => ended,
        () = work => Ok(()),
        ended = write_answers(&mut main_output, &mut writer) => ended,
        () = lane.main.send_keepalives(), if lane.has_keepalives => Ok(()),
        ended = serve_bulk => ended,
        reason = lane.server.directory.outgrown(&lane.hello) => Err(io::Error::other(reason)),
    }
}

impl IncomingConnection {
    /// Never returns.
    async fn send_keepalives(&self) {
        loop {
            if self.activity.next_interval().await {
                let _closing = self.output.send(keepalive::encode());
            }
        }
    }
}

impl IncomingLane {
    async fn read_main(&self, reader: impl AsyncRead + Unpin) -> io::Result<()> {
        let (max, buffer) = match self.hello.lane {
            Lane::Bootstrap => (BOOTSTRAP_FRAME_BYTES_MAX, 4 << 10),
            _ => (FRAME_BYTES_MAX, 64 << 10),
        };
        let activity = &self.main.activity;
        let mut reader = BufReader::with_capacity(buffer, activity.observe(reader));
        while let Some(length) = read_length(&mut reader, max).await? {
            if length == 0 && self.has_keepalives {
                continue;
            }
            activity.set_paused(true);
            let permit = self.server.take_budget(self.hello.lane, length).await;
            activity.set_paused(false);

            let frame = read_rest(&mut reader, length).await?;
            if frame.service == Service::Placeholder && self.has_bulk {
                self.placeholders.push(frame.id, frame.group);
            } else if self.placeholders.blocks(frame.group) {
                // The large request that this one waits for may need the lane's whole budget.
                drop(permit);
                self.hold(frame).await?;
            } else {
                self.start(Received { frame, permit }).await?;
            }
        }
        Ok(())
    }

    /// Holds a request back until the earlier requests of its group have arrived on the bulk connection.
    async fn hold(&self, frame: Frame) -> io::Result<()> {
        let bytes = frame.length().min(HELD_BYTES_MAX) as u32;
        self.main.activity.set_paused(true);
        let permit = self.held_budget.clone().acquire_many_owned(bytes).await.ok();
        self.main.activity.set_paused(false);

        match self.placeholders.hold(frame.group, Received { frame, permit }) {
            Some(unblocked) => self.start(unblocked).await,
            None => Ok(()),
        }
    }

    async fn read_bulk(&self, reader: impl AsyncRead + Unpin) -> io::Result<()> {
        let activity = &self.bulk.activity;
        let mut reader = BufReader::with_capacity(64 << 10, activity.observe(reader));
        while let Some(length) = read_length(&mut reader, FRAME_BYTES_MAX).await? {
            if length == 0 {
                continue;
            }
            // The placeholder comes first, because the main connection needs budget to read up to it.
            activity.set_paused(true);
            self.placeholders.wait_for_one().await;
            let permit = self.server.take_budget(self.hello.lane, length).await;
            activity.set_paused(false);

            let frame = read_rest(&mut reader, length).await?;
            let held = self.placeholders.release(frame.id)?;
            if frame.service != Service::Placeholder {
                self.start(Received { frame, permit }).await?;
            }
            for request in held {
                self.start(request).await?;
            }
        }
        Ok(())
    }

    /// Polls the request's job once, so that work starts in the order of the calls. Never yields, so a request of the
    /// lane's other connection cannot start between two calls.
    async fn start(&self, request: Received) -> io::Result<()> {
        let Some(mut job) = self.server.begin(&self.hello, request.frame, request.permit)? else { return Ok(()) };
        match futures::poll!(&mut job) {
            std::task::Poll::Ready(frame) => self.respond(frame),
            std::task::Poll::Pending => drop(self.jobs.send(job)),
        }
        Ok(())
    }

    fn respond(&self, frame: Frame) {
        let is_bulk = self.has_bulk && frame.length() > SMALL_RESPONSE_BYTES_MAX;
        let connection = if is_bulk { &self.bulk } else { &self.main };
        let _closing = connection.output.send(frame.encode());
    }
}

async fn write_answers(
    answers: &mut mpsc::UnboundedReceiver<Vec<Bytes>>,
    writer: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut slices = Slices::default();
    while let Some(first) = answers.recv().await {
        slices.push(first);
        for _ in 0..63 {
            let Ok(next) = answers.try_recv() else { break };
            slices.push(next);
        }
        slices.write_to(writer).await?;
    }
    Ok(())
}

impl Server {
    async fn take_budget(&self, lane: Lane, length: usize) -> Option<OwnedSemaphorePermit> {
        while matches!(lane, Lane::Append | Lane::AppendBulk | Lane::Snapshot) && self.services.is_disk_backlogged() {
            tokio::time::sleep(DISK_CHECK_INTERVAL).await;
        }

        let budget = match lane {
            Lane::Append | Lane::AppendBulk => &self.append_budget,
            Lane::Queue | Lane::QueueBulk => &self.queue_budget,
            Lane::Snapshot => &self.snapshot_budget,
            Lane::Control | Lane::Bootstrap | Lane::Subjects | Lane::Probe => return None,
        };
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
            (Service::Probe, Kind::Request) if member => {
                Box::pin(std::future::ready(Ok((services.probe(), Vec::new()))))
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
