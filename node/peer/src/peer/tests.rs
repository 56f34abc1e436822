//! Runs the links of node 1 against the listener of node 2, over a slow network with large buffers.
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use futures::future::try_join_all;
use model::StoreId;
use node_base::config::Limits;
use node_base::memory::Charge;
use node_base::metrics::Metrics;
use node_base::platform::formats::Formats;
use node_base::platform::{Listener, Stopper, Stream};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex, join};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Sleep, sleep};

use super::directory::Member;
use super::listener::{Server, Services};
use super::messages::{Heartbeat, Outlook};
use super::rejection::RemoteError;
use super::requests::PeerCallError;
use super::*;

const OTHER: NodeId = NodeId(2);
const SECOND: Duration = Duration::from_secs(1);
const BUDGET_BYTES: usize = 16 << 20;
/// Takes 16 s in each direction, and fits into the network's buffers.
const LARGE: usize = 4 << 20;
/// A node first opens its append, control and queue lanes, and then the bulk connections of two of them.
const MAIN_CONNECTIONS: usize = 3;
/// The requests of this group are never answered, like those of a log without a quorum.
const OFFLINE: u32 = 9;

type Reply<T> = BoxFuture<'static, Result<T, RemoteError>>;

/// The group and the size of each `Echo` that has arrived.
type Arrivals = Arc<Mutex<Vec<(u32, usize)>>>;

struct OnlyProbes;

impl Services for OnlyProbes {
    fn probe(&self) -> Bytes {
        Bytes::from_static(b"verdict")
    }
    fn raft(&self, _: NodeId, _: GroupId, _: raft::Frame) -> Reply<raft::Frame> {
        unreachable!()
    }
    fn control(&self, _: NodeId, _: Bytes) -> Reply<Bytes> {
        unreachable!()
    }
    fn heartbeat(&self, _: NodeId, _: Heartbeat, _: Outlook) {}
    fn bootstrap(&self, _: Hello, _: BootstrapRequest) -> Reply<BootstrapResponse> {
        unreachable!()
    }
}

/// The requests that node 2 serves.
#[allow(dead_code)]
mod known {
    use bytes::Bytes;
    use model::GroupId;
    use node_base::platform::formats::NEWEST;

    use crate::call::encoding::payloads;
    use crate::call::{Lane, declare_requests};

    declare_requests! {
        Greet { name: String } -> String, Reads within 2_000 ms {
            const SINCE: u16 = NEWEST;
            const BYTES_MAX: usize = 64 << 10;
        };
        Echo { log: GroupId, #[serde(skip)] bytes: Bytes } as WithPayload -> Bytes as Raw, Reads {
            const LANE: Lane = Lane::Queue;

            fn group(&self) -> GroupId {
                self.log
            }
        };
    }

    payloads! {
        Echo.bytes: Bytes;
    }
}

/// The requests of a later build.
#[allow(dead_code)]
mod later {
    use model::named::is_default;

    use crate::call::declare_requests;

    declare_requests! {
        Greet { name: String, #[serde(default, skip_serializing_if = "is_default")] is_loud: bool }
            -> String, Reads within 2_000 ms;
        Wave {} -> (), Reads within 2_000 ms;
    }
}

fn handlers(arrivals: Arrivals) -> Handlers {
    let mut handlers = Handlers::default();
    handlers.add::<known::Greet>(|from, greet| Box::pin(async move { Ok(format!("{} on {}", greet.name, from.0)) }));
    handlers.add::<known::Echo>(move |_from, known::Echo { log, bytes }| {
        arrivals.lock().push((log.0, bytes.len()));
        Box::pin(async move {
            if log.0 == OFFLINE {
                std::future::pending::<()>().await;
            }
            Ok(bytes)
        })
    });
    handlers
}

fn address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 1))
}

/// The writing end and the reading end of one direction of a connection, which carries 256 KiB per second.
fn slow_pipe(is_cut: Arc<AtomicBool>) -> (DuplexStream, DuplexStream) {
    let (writer, mut source) = duplex(BUDGET_BYTES);
    let (mut sink, reader) = duplex(BUDGET_BYTES);
    tokio::spawn(async move {
        let mut chunk = vec![0; 4 << 10];
        while let Ok(length @ 1..) = source.read(&mut chunk).await {
            sleep(SECOND / 64).await;
            if !is_cut.load(Ordering::Relaxed) && sink.write_all(&chunk[..length]).await.is_err() {
                return;
            }
        }
    });
    (writer, reader)
}

/// Sends at once, but returns from a flush only after `delay`, as if the writing thread had been preempted.
struct LateFlush {
    writer: DuplexStream,
    delay: Duration,
    timer: Option<Pin<Box<Sleep>>>,
}

impl AsyncWrite for LateFlush {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.writer).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let delay = self.delay;
        ready!(self.timer.get_or_insert_with(|| Box::pin(sleep(delay))).as_mut().poll(cx));
        self.timer = None;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_shutdown(cx)
    }
}

struct SlowNet {
    accepted: mpsc::UnboundedSender<Stream>,
    /// How long a flush takes on the listener's side of the main connections.
    flush_delay: Duration,
    drops_requests: Arc<AtomicBool>,
    connections: AtomicUsize,
}

impl Net for SlowNet {
    fn bind<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        unreachable!()
    }

    fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        let is_main = self.connections.fetch_add(1, Ordering::Relaxed) < MAIN_CONNECTIONS;
        let delay = if is_main { self.flush_delay } else { Duration::ZERO };
        let (near_writer, far_reader) = slow_pipe(self.drops_requests.clone());
        let (far_writer, near_reader) = slow_pipe(Arc::default());
        let far_writer = LateFlush { writer: far_writer, delay, timer: None };
        let _stopped = self.accepted.send(Stream::new(join(far_reader, far_writer), address(), address()));
        Box::pin(async { Ok(Stream::new(join(near_reader, near_writer), address(), address())) })
    }
}

struct Accepted(mpsc::UnboundedReceiver<Stream>);

impl Listener for Accepted {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move { self.0.recv().await.ok_or_else(|| io::Error::other("the test has ended")) })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(address())
    }
}

fn directory_of(node: u32, formats: Formats) -> Arc<Directory> {
    let directory = Directory::new(NodeId(node), StoreId(node.into()), 1).with_formats(formats);
    directory.set_cluster("c".to_owned());
    let member = |node: u32| Member { node: NodeId(node), store: StoreId(node.into()), address: format!("n{node}:1") };
    directory.learn([1, 2].map(member));
    Arc::new(directory)
}

struct TwoNodes {
    peers: Peers,
    net: Arc<SlowNet>,
    arrivals: Arrivals,
    /// The budget of node 2.
    memory: Memory,
    _stopper: Stopper,
}

impl TwoNodes {
    async fn connect(formats_of_other: Formats) -> Self {
        Self::connect_with_flush_delay(formats_of_other, Duration::ZERO).await
    }

    async fn connect_with_flush_delay(formats_of_other: Formats, flush_delay: Duration) -> Self {
        let (accepted, incoming) = mpsc::unbounded_channel();
        let connections = AtomicUsize::new(0);
        let net = Arc::new(SlowNet { accepted, flush_delay, drops_requests: Arc::default(), connections });
        let arrivals = Arrivals::default();
        let limits = Limits { peer_append_bytes: BUDGET_BYTES, ..Limits::default() };
        let memory = Memory::new(&limits);
        let server = Server {
            directory: directory_of(2, formats_of_other),
            services: Arc::new(OnlyProbes),
            handlers: Arc::new(handlers(arrivals.clone())),
            adapter: None,
            memory: memory.clone(),
            bootstrap_slots: Arc::new(Semaphore::new(1)),
            metrics: Arc::new(Metrics::new()),
        };
        let (stopper, stop) = Stop::channel();
        tokio::spawn(listener::serve(Arc::new(server), Box::new(Accepted(incoming)), stop.clone()));

        let peers =
            Peers::new(directory_of(1, Formats::OURS), net.clone(), Memory::new(&limits), Tasks::default(), stop);
        let nodes = Self { peers, net, arrivals, memory, _stopper: stopper };
        nodes.send(0, 0).await.expect_err("the first request only opens the lane");
        sleep(SECOND).await;
        nodes
    }

    /// Takes the overdraft and all memory of the share for forwarded requests.
    async fn take_all_memory(&self) -> [Charge; 2] {
        let account = self.memory.account(Share::Forwarded, Holder::Task("test"));
        [account.take(2 * BUDGET_BYTES).await, account.charge(BUDGET_BYTES)]
    }

    fn send(&self, group: u32, bytes: usize) -> BoxFuture<'static, Result<(), PeerCallError>> {
        let echo = known::Echo { log: GroupId(group), bytes: Bytes::from(vec![7; bytes]) };
        let response = self.peers.start_request(OTHER, echo);
        Box::pin(async move { response.await.map(drop) })
    }
}

#[tokio::test(start_paused = true)]
async fn bulk_requests_and_responses_do_not_delay_another_group() {
    for sizes in [vec![LARGE], vec![20_000; 100]] {
        let nodes = TwoNodes::connect(Formats::OURS).await;
        let requests: Vec<_> = sizes.into_iter().map(|bytes| nodes.send(1, bytes)).collect();
        let transfers: Vec<_> = requests.into_iter().map(tokio::spawn).collect();
        for transfer in transfers {
            while !transfer.is_finished() {
                timeout(SECOND, nodes.send(2, 10)).await.expect("the small request is fast").unwrap();
            }
            transfer.await.unwrap().expect("the slow connection stays open");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_deadline_is_extended_only_while_a_response_is_arriving() {
    let nodes = TwoNodes::connect(Formats::OURS).await;
    let deadline = Instant::now() + 20 * SECOND;
    assert_eq!(nodes.peers.await_queue_response(OTHER, deadline, nodes.send(1, LARGE)).await, Some(Ok(())));
    assert!(deadline.elapsed() > DEADLINE_EXTENSION);

    let _whole_budget = nodes.take_all_memory().await;
    let deadline = Instant::now() + 20 * SECOND;
    assert_eq!(nodes.peers.await_queue_response(OTHER, deadline, nodes.send(1, 1)).await, None);
    assert!(deadline.elapsed() < SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_group_keeps_its_order_across_both_connections() {
    let nodes = TwoNodes::connect(Formats::OURS).await;
    let requests = [120_000, 20_000, 1, 300_000, 2, 200_000, 3].map(|bytes| (1, bytes));
    try_join_all(requests.map(|(group, bytes)| nodes.send(group, bytes))).await.unwrap();
    assert_eq!(*nodes.arrivals.lock(), requests);
}

#[tokio::test(start_paused = true)]
async fn a_canceled_bulk_request_releases_the_requests_behind_it() {
    let nodes = TwoNodes::connect(Formats::OURS).await;
    let _fills_the_buffers = [12 << 20, 6 << 20].map(|bytes| nodes.send(1, bytes));
    let canceled = nodes.send(2, LARGE);
    let behind = nodes.send(2, 1);
    sleep(SECOND).await;
    drop(canceled);

    timeout(100 * SECOND, behind).await.unwrap().unwrap();
    assert_eq!(*nodes.arrivals.lock(), [(1, 12 << 20), (1, 6 << 20), (2, 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_waits_for_its_budget_keeps_its_connection() {
    let nodes = TwoNodes::connect(Formats::OURS).await;
    let whole_budget = nodes.take_all_memory().await;
    let responses = [1, 200_000].map(|bytes| nodes.send(1, bytes));
    sleep(30 * SECOND).await;
    drop(whole_budget);
    try_join_all(responses).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_requests_of_an_offline_log_do_not_stop_those_of_other_logs() {
    let nodes = TwoNodes::connect(Formats::OURS).await;
    let _unanswered = [LARGE; 5].map(|bytes| nodes.send(OFFLINE, bytes));
    timeout(100 * SECOND, nodes.send(1, 200_000)).await.expect("the lane is still read").unwrap();
    assert_eq!(nodes.memory.usage(Share::Forwarded).used, 0);
}

#[tokio::test(start_paused = true)]
async fn a_connection_without_requests_is_dropped_when_one_direction_fails() {
    let nodes = TwoNodes::connect(Formats::OURS).await;
    assert!(nodes.peers.is_connected(OTHER));
    nodes.net.drops_requests.store(true, Ordering::Relaxed);
    sleep(8 * SECOND).await;
    assert!(!nodes.peers.is_connected(OTHER));
}

#[tokio::test(start_paused = true)]
async fn this_build_and_the_previous_release_get_probe_and_bulk_connections() {
    for formats in [Formats::OURS, Formats::PREVIOUS] {
        let nodes = TwoNodes::connect(formats).await;
        nodes.peers.probe(OTHER).await.expect_err("the first probe only opens the lane");
        sleep(20 * SECOND).await;

        assert_eq!(nodes.peers.probe(OTHER).await, Ok(Bytes::from_static(b"verdict")));
        nodes.send(1, 200_000).await.unwrap();
        assert_eq!(nodes.net.connections.load(Ordering::Relaxed), 6);
        nodes.send(1, 100).await.unwrap();
        assert_eq!(nodes.peers.traffic(OTHER).large_requests_answered, 1, "probes and small requests do not count");
    }
}

#[tokio::test(start_paused = true)]
async fn a_bulk_connection_can_arrive_before_the_listener_has_finished_the_main_handshake() {
    let nodes = TwoNodes::connect_with_flush_delay(Formats::OURS, SECOND / 3).await;
    sleep(20 * SECOND).await;

    nodes.send(1, 200_000).await.unwrap();
    assert_eq!(nodes.net.connections.load(Ordering::Relaxed), MAIN_CONNECTIONS + 2, "no lane has reconnected");
}

#[tokio::test(start_paused = true)]
async fn a_request_can_gain_a_field_and_what_a_node_cannot_serve_gets_a_clear_error() {
    let nodes = TwoNodes::connect(Formats::OURS).await;
    let greet = |name: &str, is_loud| nodes.peers.request(OTHER, later::Greet { name: name.to_owned(), is_loud });
    let pair = nodes.peers.pair(OTHER);

    assert_eq!(greet("ann", false).await, Ok("ann on 1".to_owned()));
    let unknown_field = greet("ann", true).await.unwrap_err().to_string();
    assert!(unknown_field.contains("does not know the field is_loud"), "{unknown_field}");
    let too_long = greet(&"a".repeat(64 << 10), false).await.unwrap_err().to_string();
    assert!(too_long.starts_with("the request Greet is invalid") && too_long.contains("limit 65536"), "{too_long}");
    let unknown_name = nodes.peers.request(OTHER, later::Wave {}).await.unwrap_err();
    assert_eq!(unknown_name.to_string(), "the node does not know the request Wave; upgrade the node");
    assert_eq!(pair.control.generation(), 1, "no error closes the connection");
}

#[tokio::test(start_paused = true)]
async fn an_older_build_differs_from_a_node_that_is_down() {
    let nodes = TwoNodes::connect(Formats::PREVIOUS).await;
    let greet = || nodes.peers.request(OTHER, known::Greet { name: "ann".to_owned() });
    assert_eq!(greet().await, Err(PeerCallError::OlderBuild(OTHER)));

    nodes.net.drops_requests.store(true, Ordering::Relaxed);
    sleep(8 * SECOND).await;
    assert_eq!(greet().await, Err(PeerCallError::Unreachable(OTHER)));
}

#[test]
#[should_panic(expected = "the request Greet has two handlers")]
fn two_requests_cannot_share_a_name() {
    handlers(Arrivals::default()).on(&(), |(), later::Greet { name, .. }| async move { Ok(name) });
}
