//! One outgoing connection to one node, of one lane: dialled for ever with backoff, requests multiplexed by id.
//! Owns the queue of frames (bounded by the size of `Share::Outgoing`) and the requests that wait for a response.
//! A lane with a bulk connection opens it after the main connection, and closes both if either fails.
//! Invariant: the main connection carries the frames, or their placeholders, in the order of the calls. A link never
//! retries a request, because only the caller knows whether that is safe.
use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes};
use model::NodeId;
use model::pauses::Pauses;
use node_base::memory::{Account, Charge};
use node_base::platform::formats::OLDEST;
use node_base::platform::{Stop, Stream};
use node_base::tasks::Tasks;
use parking_lot::Mutex;
use rand::RngExt;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::bulk::{MAIN_WINDOW_BYTES, SMALL_REQUEST_BYTES_MAX, placeholder};
use super::connector::Connector;
use super::frame::{FRAME_BYTES_MAX, Frame, Kind, Slices, read_length, read_rest};
use super::hello::{Hello, Lane};
use super::keepalive::{self, Activity};
use super::rejection::RemoteError;

/// A queue that is full of bulk still takes this many bytes of small requests, such as acknowledgements.
const SMALL_RESERVE_BYTES: usize = 4 << 20;
/// Notices (heartbeats) are dropped while more bytes than this are queued. The next heartbeat replaces a dropped one.
const QUEUE_BYTES_FOR_NOTICES: usize = 4 << 20;
/// Queued frames share one write until they reach this size.
const WRITE_BYTES: usize = 1 << 20;
/// The pauses between attempts to connect. Jitter shortens each pause by up to half.
const BACKOFF: Pauses = Pauses::doubling(Duration::from_millis(20), Duration::from_millis(500));
/// How often the handshake of a bulk connection may time out before the main connection is closed too.
const BULK_ATTEMPTS_MAX: u32 = 4;
/// The id of frames that need no response; requests count from 1.
const NOTICE: u64 = 0;

/// How a request ended without a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The request was not sent.
    Unreachable(String),
    /// The request may have arrived.
    Broken(String),
    /// The other node answered with this error.
    Refused(RemoteError),
}

/// The handle of one connection; the task behind it ends with the last handle or the stop signal.
pub struct Link {
    state: Arc<State>,
    queue: mpsc::UnboundedSender<Outgoing>,
}

struct State {
    to: NodeId,
    lane: Lane,
    up: AtomicBool,
    /// When the other node last refused a TCP connection.
    refused: Mutex<Option<Instant>>,
    /// Counts the connections made. After a change the other node may have lost all state.
    generation: AtomicU64,
    /// The peer format of the newest connection.
    format: AtomicU16,
    next_id: AtomicU64,
    /// The bytes that wait to be written. Requests fail at once while these exceed the size of the share.
    queued: Account,
    /// How many responses have arrived only in part, at most one on each connection.
    partial_responses: AtomicUsize,
    /// How many requests above `SMALL_REQUEST_BYTES_MAX` have had a response.
    large_requests_answered: AtomicU64,
    /// The bytes that remain of `MAIN_WINDOW_BYTES`.
    main_window: Arc<Semaphore>,
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<Result<Frame, Failure>>>>,
    last_error: Mutex<String>,
}

struct Outgoing {
    id: u64,
    group: u32,
    /// Whether the frame takes the bulk connection, if the lane has one.
    is_bulk: bool,
    /// The only peer format in which the frame may be sent, if its bytes depend on the format.
    format: Option<u16>,
    slices: Vec<Bytes>,
    /// Held until the frame is written, or lost with its connection.
    queued: Charge,
}

impl Link {
    /// Starts dialling.
    pub fn start(
        to: NodeId,
        lane: Lane,
        connector: Arc<Connector>,
        queued: Account,
        tasks: &Tasks,
        stop: Stop,
    ) -> Self {
        let (link, task) = Self::new(to, lane, connector, queued);
        tokio::spawn(tasks.finite("peer link", async move {
            tokio::select! {
                () = stop.stopped() => {}
                () = task.run() => {}
            }
        }));
        link
    }

    fn new(to: NodeId, lane: Lane, connector: Arc<Connector>, queued: Account) -> (Self, Dialler) {
        let (queue, frames) = mpsc::unbounded_channel();
        let state = Arc::new(State {
            to,
            lane,
            up: AtomicBool::new(false),
            refused: Mutex::default(),
            generation: AtomicU64::new(0),
            format: AtomicU16::new(OLDEST),
            next_id: AtomicU64::new(1),
            queued,
            partial_responses: AtomicUsize::new(0),
            large_requests_answered: AtomicU64::new(0),
            main_window: Arc::new(Semaphore::new(MAIN_WINDOW_BYTES)),
            waiting: Mutex::default(),
            last_error: Mutex::new("not connected yet".to_owned()),
        });
        let task = Dialler { state: state.clone(), connector, frames };
        (Self { state, queue }, task)
    }

    /// Counts the connections made so far; 0 while there was none.
    pub fn generation(&self) -> u64 {
        self.state.generation.load(Ordering::Acquire)
    }

    /// The peer format of the newest connection.
    pub fn format(&self) -> u16 {
        self.state.format.load(Ordering::Acquire)
    }

    pub fn is_up(&self) -> bool {
        self.state.up.load(Ordering::Acquire)
    }

    /// Whether a response is arriving. If its bytes stop, the connection is closed within seconds.
    pub(super) fn is_receiving(&self) -> bool {
        self.state.partial_responses.load(Ordering::Relaxed) > 0
    }

    /// The id of the oldest request that waits for its response.
    pub(super) fn oldest_request(&self) -> Option<u64> {
        self.state.waiting.lock().keys().next().copied()
    }

    pub(super) fn large_requests_answered(&self) -> u64 {
        self.state.large_requests_answered.load(Ordering::Relaxed)
    }

    /// When the other node last refused a TCP connection.
    pub fn refused_at(&self) -> Option<Instant> {
        *self.state.refused.lock()
    }

    /// Queues a frame that needs no response; dropped when there is no connection, or too much waits for it.
    pub fn notify(&self, frame: Frame) {
        if self.is_up() && self.state.queued.held() <= QUEUE_BYTES_FOR_NOTICES {
            self.push(NOTICE, frame, false, None);
        }
    }

    /// Queues a request at once and returns a future for its response. Dropping the future cancels a request that has
    /// not been sent yet.
    pub fn request(&self, frame: Frame) -> impl Future<Output = Result<Frame, Failure>> + Send + use<> {
        self.request_in(None, frame)
    }

    /// Like [`Self::request`]. With a `format`, the request fails as unreachable if the connection has another one.
    pub(super) fn request_in(
        &self,
        format: Option<u16>,
        mut frame: Frame,
    ) -> impl Future<Output = Result<Frame, Failure>> + Send + use<> {
        let id = self.state.next_id.fetch_add(1, Ordering::Relaxed);
        frame.id = id;
        let (sender, receiver) = oneshot::channel();
        let state = self.state.clone();

        let length = frame.length();
        let is_small = length <= SMALL_REQUEST_BYTES_MAX;
        let window = if is_small { None } else { state.main_window.clone().try_acquire_many_owned(length as u32).ok() };
        let is_bulk = !is_small && window.is_none();

        let queued = self.admit(is_small).map(|()| {
            state.waiting.lock().insert(id, sender);
            self.push(id, frame, is_bulk, format);
        });
        let forget = Forget { state, id };
        async move {
            let _until_answered = window;
            queued?;
            let response = receiver.await.unwrap_or_else(|_| Err(Failure::Broken(forget.state.last_error())));
            if !is_small && response.is_ok() {
                forget.state.large_requests_answered.fetch_add(1, Ordering::Relaxed);
            }
            response
        }
    }

    fn admit(&self, is_small: bool) -> Result<(), Failure> {
        if !self.is_up() {
            return Err(Failure::Unreachable(self.state.last_error()));
        }
        let reserve = if is_small { SMALL_RESERVE_BYTES } else { 0 };
        if self.state.queued.held() > self.state.queued.capacity() + reserve {
            return Err(Failure::Unreachable("the send buffer for the node is full".to_owned()));
        }
        Ok(())
    }

    fn push(&self, id: u64, frame: Frame, is_bulk: bool, format: Option<u16>) {
        let group = frame.group;
        let slices = frame.encode();
        let queued = self.state.queued.charge(slices.iter().map(Bytes::len).sum());
        if self.queue.send(Outgoing { id, group, is_bulk, format, slices, queued }).is_err() {
            self.state.waiting.lock().remove(&id);
        }
    }
}

/// Forgets a request whose caller went away.
struct Forget {
    state: Arc<State>,
    id: u64,
}

impl Drop for Forget {
    fn drop(&mut self) {
        self.state.waiting.lock().remove(&self.id);
    }
}

impl State {
    async fn connect(&self, connector: &Connector, lane: Lane) -> io::Result<(Stream, Hello)> {
        let address = connector.directory().address(self.to).filter(|address| !address.is_empty());
        let address = address.ok_or_else(|| io::Error::other("the node's address is not known"))?;
        let met = Box::pin(connector.connect(&address, lane, Some(self.to))).await?;
        tracing::info!(node = self.to.0, ?lane, address, "connected to a node");
        Ok(met)
    }

    /// Retries after a timeout, which is common under packet loss, while the main connection keeps serving requests.
    async fn connect_bulk(&self, connector: &Connector, lane: Lane) -> io::Result<Stream> {
        let mut attempts = 1;
        loop {
            match self.connect(connector, lane).await {
                Err(error) if error.kind() == io::ErrorKind::TimedOut && attempts < BULK_ATTEMPTS_MAX => attempts += 1,
                connected => return connected.map(|(stream, _)| stream),
            }
        }
    }

    fn last_error(&self) -> String {
        self.last_error.lock().clone()
    }

    /// Fails the request of a frame that will not be sent.
    fn drop_frame(&self, lost: &Outgoing) {
        if let Some(sender) = self.waiting.lock().remove(&lost.id) {
            let _gone = sender.send(Err(Failure::Unreachable(self.last_error())));
        }
    }

    /// Notes why there is no connection; says so in the log when the reason is new.
    fn down(&self, reason: String) {
        self.up.store(false, Ordering::Release);
        self.partial_responses.store(0, Ordering::Relaxed);
        let mut last_error = self.last_error.lock();
        if *last_error != reason {
            tracing::info!(node = self.to.0, lane = ?self.lane, reason, "no connection to a node");
            last_error.clone_from(&reason);
        }
        drop(last_error);
        let waiting = std::mem::take(&mut *self.waiting.lock());
        for (_, sender) in waiting {
            let _gone = sender.send(Err(Failure::Broken(reason.clone())));
        }
    }
}

struct Dialler {
    state: Arc<State>,
    connector: Arc<Connector>,
    frames: mpsc::UnboundedReceiver<Outgoing>,
}

impl Dialler {
    async fn run(mut self) {
        let mut pauses = BACKOFF;
        loop {
            let connected = self.state.connect(&self.connector, self.state.lane).await;
            if connected.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
                *self.state.refused.lock() = Some(Instant::now());
            }
            let ended = match connected {
                Ok((stream, hello)) => {
                    pauses.reset();
                    self.drive(stream, &hello).await
                }
                Err(error) => Err(error),
            };
            let reason = ended.err().map_or_else(|| "closed by the other side".to_owned(), |error| error.to_string());
            self.state.down(reason);

            let pause = pauses.take();
            let drawn = rand::rng().random_range(pause / 2..=pause);
            if !self.rest(drawn).await {
                return;
            }
        }
    }

    /// Waits for `pause`, and fails the requests that were queued while the connection broke. Returns false once all
    /// handles of the link are dropped.
    async fn rest(&mut self, pause: Duration) -> bool {
        let until = Instant::now() + pause;
        loop {
            match tokio::time::timeout_at(until, self.frames.recv()).await {
                Ok(Some(lost)) => self.state.drop_frame(&lost),
                Ok(None) => return false,
                Err(_elapsed) => return true,
            }
        }
    }

    async fn drive(&mut self, stream: impl AsyncRead + AsyncWrite + Unpin, other: &Hello) -> io::Result<()> {
        while let Ok(lost) = self.frames.try_recv() {
            self.state.drop_frame(&lost);
        }
        let state = &*self.state;
        let connector = &*self.connector;
        let format = connector.directory().format_with(other).map_err(io::Error::other)?;
        state.format.store(format, Ordering::Release);
        state.generation.fetch_add(1, Ordering::AcqRel);
        state.up.store(true, Ordering::Release);

        let bulk_lane = state.lane.bulk();
        let (to_bulk, mut bulk_frames) = mpsc::unbounded_channel();
        let role = if bulk_lane.is_some() { Role::Main(to_bulk) } else { Role::Only };
        let bulk = async {
            let Some(lane) = bulk_lane else { return pending::<io::Result<()>>().await };
            let stream = state.connect_bulk(connector, lane).await?;
            exchange(state, stream, &mut bulk_frames, &Role::Bulk).await
        };
        tokio::select! {
            ended = exchange(state, stream, &mut self.frames, &role) => ended,
            ended = bulk => ended,
            reason = connector.directory().outgrown(other) => Err(io::Error::other(reason)),
        }
    }
}

/// Which of its lane's connections a connection is.
enum Role {
    Only,
    /// Passes large frames to the bulk connection through this channel.
    Main(mpsc::UnboundedSender<Outgoing>),
    Bulk,
}

/// Writes frames to one connection and reads responses from it, until it fails or falls silent.
async fn exchange(
    state: &State,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    frames: &mut mpsc::UnboundedReceiver<Outgoing>,
    role: &Role,
) -> io::Result<()> {
    let (reader, mut writer) = tokio::io::split(stream);
    let activity = Activity::default();
    tokio::select! {
        ended = read_answers(state, activity.observe(reader)) => ended,
        ended = write_frames(state, frames, role, &mut writer, &activity) => ended,
        error = activity.timed_out() => Err(error),
    }
}

async fn read_answers(state: &State, reader: impl AsyncRead + Unpin) -> io::Result<()> {
    let mut reader = BufReader::with_capacity(64 << 10, reader);
    while let Some(length) = read_length(&mut reader, FRAME_BYTES_MAX).await? {
        if length == 0 {
            continue;
        }
        state.partial_responses.fetch_add(1, Ordering::Relaxed);
        let frame = read_rest(&mut reader, length).await?;
        state.partial_responses.fetch_sub(1, Ordering::Relaxed);
        let Some(sender) = state.waiting.lock().remove(&frame.id) else { continue };
        let answer = match frame.kind {
            Kind::Failure => Err(Failure::Refused(RemoteError::decode(&frame.head))),
            _ => Ok(frame),
        };
        let _gone = sender.send(answer);
    }
    Ok(())
}

async fn write_frames(
    state: &State,
    frames: &mut mpsc::UnboundedReceiver<Outgoing>,
    role: &Role,
    writer: &mut (impl AsyncWrite + Unpin),
    activity: &Activity,
) -> io::Result<()> {
    let mut slices = Slices::default();
    let mut queued = Vec::new();
    let mut keepalives = interval_at(Instant::now() + keepalive::INTERVAL, keepalive::INTERVAL);
    keepalives.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let mut next = tokio::select! {
            biased;
            first = frames.recv() => {
                if first.is_none() {
                    return Ok(());
                }
                first
            }
            _ = keepalives.tick() => {
                slices.push(keepalive::encode());
                None
            }
        };
        while let Some(frame) = next {
            if frame.format.is_some_and(|format| format != state.format.load(Ordering::Acquire)) {
                state.drop_frame(&frame);
            }
            // Skip canceled requests, which would only delay later ones.
            let is_canceled = frame.id != NOTICE && !state.waiting.lock().contains_key(&frame.id);
            match role {
                Role::Bulk if is_canceled => slices.push(placeholder(frame.id, frame.group)),
                _ if is_canceled => {}
                Role::Main(to_bulk) if frame.is_bulk => {
                    slices.push(placeholder(frame.id, frame.group));
                    let _closing = to_bulk.send(frame);
                }
                _ => {
                    slices.push(frame.slices);
                    queued.push(frame.queued);
                }
            }
            next = if slices.remaining() < WRITE_BYTES { frames.try_recv().ok() } else { None };
        }
        while slices.has_remaining() {
            write_some(&mut slices, writer, activity).await?;
        }
        writer.flush().await?;
        queued.clear();
    }
}

/// Writes as much as the socket takes. If the write had to wait, the other node has read bytes and so is alive.
async fn write_some(
    slices: &mut Slices,
    writer: &mut (impl AsyncWrite + Unpin),
    activity: &Activity,
) -> io::Result<()> {
    let mut write = pin!(writer.write_buf(slices));
    let mut waited = false;
    let written = poll_fn(|context| {
        let polled = write.as_mut().poll(context);
        waited |= polled.is_pending();
        polled
    });
    written.await?;
    if waited {
        activity.note();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use model::StoreId;
    use node_base::config::Limits;
    use node_base::memory::{Holder, Memory, Share};
    use node_base::platform::TcpNet;
    use tokio::io::AsyncReadExt;
    use tokio::time::sleep;

    use super::super::directory::Directory;
    use super::super::frame::Service;
    use super::*;

    fn link() -> (Link, Dialler) {
        let directory = Arc::new(Directory::new(NodeId(1), StoreId(1), 1));
        let queued = Memory::new(&Limits::default()).account(Share::Outgoing, Holder::Node(NodeId(2)));
        Link::new(NodeId(2), Lane::Snapshot, Arc::new(Connector::new(Arc::new(TcpNet), directory)), queued)
    }

    fn other() -> Hello {
        Directory::new(NodeId(2), StoreId(2), 1).hello(Lane::Snapshot)
    }

    fn frame(bytes: usize) -> Frame {
        let body = vec![Bytes::from(vec![7; bytes])];
        Frame { kind: Kind::Request, service: Service::Raft, id: 0, group: 7, head: Bytes::new(), body }
    }

    #[tokio::test]
    async fn bytes_that_a_broken_connection_takes_along_do_not_wait_any_more() {
        let (link, mut task) = link();
        let (near, mut far) = tokio::io::duplex(1_000);
        let driven = tokio::spawn(async move { (task.drive(near, &other()).await, task) });
        tokio::task::yield_now().await;
        let _answers = [2_000, 3_000].map(|bytes| link.request(frame(bytes)));
        tokio::task::yield_now().await;
        assert!(link.state.queued.held() > 5_000, "the bytes are being written");
        far.shutdown().await.unwrap();
        let (ended, _task) = driven.await.unwrap();
        ended.expect("the other side has said its last");
        assert_eq!(link.state.queued.held(), 0);
    }

    #[test]
    fn a_full_queue_rejects_bulk_and_takes_small_requests() {
        let (link, _task) = link();
        link.state.up.store(true, Ordering::Release);
        let bulk = frame(1 << 20);
        let is_queued = |frame: Frame| link.request(frame).now_or_never().is_none();

        let queued = (0..1_000).take_while(|_| is_queued(bulk.clone())).count();
        assert_eq!(queued << 20, link.state.queued.capacity());
        assert!(is_queued(frame(100)));
    }

    #[tokio::test]
    async fn requests_that_were_given_up_do_not_leave_any_more() {
        let (link, mut task) = link();
        let (near, mut far) = tokio::io::duplex(1_000);
        let _driven = tokio::spawn(async move { task.drive(near, &other()).await });
        tokio::task::yield_now().await;
        drop(link.request(frame(2_000)));
        let _answer = link.request(frame(3));
        link.notify(frame(4));
        for bytes in [3, 4] {
            let length = read_length(&mut far, FRAME_BYTES_MAX).await.unwrap().unwrap();
            assert_eq!(read_rest(&mut far, length).await.unwrap().body[0].len(), bytes);
        }
        assert_eq!(link.state.queued.held(), 0);
    }

    #[tokio::test]
    async fn a_request_is_not_sent_on_a_connection_with_another_format() {
        let (link, mut task) = link();
        let (near, mut far) = tokio::io::duplex(1_000);
        let _driven = tokio::spawn(async move { task.drive(near, &other()).await });
        tokio::task::yield_now().await;
        let outdated = link.request_in(Some(link.format() - 1), frame(2));
        let _answer = link.request_in(Some(link.format()), frame(3));

        let length = read_length(&mut far, FRAME_BYTES_MAX).await.unwrap().unwrap();
        assert_eq!(read_rest(&mut far, length).await.unwrap().body[0].len(), 3);
        assert!(matches!(outdated.await, Err(Failure::Unreachable(_))));
    }

    /// 60 MB at 4 MB/s: three times as long as silence may last, and nothing can be answered meanwhile.
    #[tokio::test(start_paused = true)]
    async fn a_frame_that_takes_long_arrives() {
        let (link, mut task) = link();
        let (near, mut far) = tokio::io::duplex(1 << 20);
        let driven = tokio::spawn(async move { task.drive(near, &other()).await });
        tokio::task::yield_now().await;
        let _answer = link.request(frame(60 << 20));
        let mut taken = 0;
        while taken < 60 << 20 {
            sleep(Duration::from_millis(250)).await;
            let mut part = vec![0; 1 << 20];
            taken += far.read(&mut part).await.unwrap();
            assert!(!driven.is_finished(), "given up after {taken} bytes");
        }
        let ended = driven.await.unwrap().unwrap_err();
        assert_eq!(ended.kind(), io::ErrorKind::TimedOut, "the peer is silent: the timeout counts again");
    }
}
