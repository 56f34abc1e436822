//! Adapts the platform's `Listener` to axum. A connection holds a permit. A client has `CLIENT_TIME` to take a response
//! and send its next request, however slowly it trickles; the time in which the node works on a request does not count.
//! Invariant: probes get in. Without a free permit, the connection that has waited longest for its client is cut, and
//! the node never works on the requests of all connections at once.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::extract::connect_info::{ConnectInfo, Connected};
use axum::http::{HeaderValue, header};
use axum::middleware::Next;
use axum::response::Response;
use axum::serve::IncomingStream;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use http_body_util::BodyExt;
use node_base::metrics::{ListenerLabel, Metrics};
use node_base::platform::files::Files;
use node_base::platform::{Listener, Stream};
use node_cluster::access::Caller;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, Sleep, sleep, timeout};

const CLIENT_TIME: Duration = Duration::from_secs(30);
/// An older connection ends with its next response, so that waiting ones get their turn.
const CONNECTION_LIFE: Duration = Duration::from_secs(30);
/// What is left of `CLIENT_TIME` while other connections wait for a permit.
const CROWDED_TIME: Duration = Duration::from_millis(200);
/// The routes that are answered at once, and may use every permit.
const PROBES: [&str; 2] = ["/livez", "/readyz"];
/// How long open connections may finish after a stop.
pub const GRACE: Duration = Duration::from_millis(500);
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);
pub const LABEL: ListenerLabel = ListenerLabel { listener: "admin" };

/// A connection whose TLS handshake, if it has one, is not over.
pub type Opening = BoxFuture<'static, io::Result<(Stream, Caller)>>;

pub struct Connections {
    listener: Box<dyn Listener>,
    opener: Box<dyn Fn(Stream) -> Opening + Send>,
    room: Arc<Semaphore>,
    /// The requests that the node may work on, probes aside.
    working: Arc<Semaphore>,
    open: Vec<Weak<Deadline>>,
    metrics: Arc<Metrics>,
}

impl Connections {
    pub fn new(
        listener: Box<dyn Listener>,
        opener: impl Fn(Stream) -> Opening + Send + 'static,
        metrics: Arc<Metrics>,
    ) -> Self {
        let permits = Files::allowed().for_http() as usize;
        let room = Arc::new(Semaphore::new(permits));
        let working = Arc::new(Semaphore::new(permits - permits / 8));
        Self { listener, opener: Box::new(opener), room, working, open: Vec::new(), metrics }
    }

    async fn make_room(&mut self) -> OwnedSemaphorePermit {
        loop {
            self.open.retain(|deadline| deadline.strong_count() > 0);
            if self.room.available_permits() == 0 {
                self.cut_idlest();
            }
            if let Ok(Ok(permit)) = timeout(ACCEPT_PAUSE, self.room.clone().acquire_owned()).await {
                return permit;
            }
        }
    }

    fn cut_idlest(&self) {
        let now = Instant::now();
        let running = self.open.iter().filter_map(Weak::upgrade).filter_map(|one| Some((one.get()?, one)));
        let idle = running.filter(|(at, _)| now < *at && *at + CROWDED_TIME <= now + CLIENT_TIME);
        if let Some((_, idlest)) = idle.min_by_key(|(at, _)| *at) {
            idlest.set(Some(now));
            idlest.connection.wake();
        }
    }
}

impl axum::serve::Listener for Connections {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let stream = loop {
            match self.listener.accept().await {
                Ok(stream) => break stream,
                Err(error) => {
                    tracing::debug!(%error, "a connection could not be accepted");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        };
        let permit = self.make_room().await;

        let timer = Box::pin(sleep(CLIENT_TIME));
        let deadline = Arc::new(Deadline { at: Mutex::new(Some(timer.deadline())), connection: AtomicWaker::new() });
        self.open.push(Arc::downgrade(&deadline));
        self.metrics.connections.get_or_create(&LABEL).inc();

        let address = stream.peer_addr();
        let peer = Peer { caller: Arc::default(), accepted: Instant::now(), deadline, working: self.working.clone() };
        let state = State::Opening((self.opener)(stream));
        (Connection { state, peer, timer, metrics: self.metrics.clone(), _permit: permit }, address)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// What a request knows of its connection.
#[derive(Clone, Debug)]
pub struct Peer {
    caller: Arc<OnceLock<Caller>>,
    accepted: Instant,
    deadline: Arc<Deadline>,
    working: Arc<Semaphore>,
}

/// When a connection is cut.
#[derive(Debug)]
struct Deadline {
    /// None while the node works.
    at: Mutex<Option<Instant>>,
    connection: AtomicWaker,
}

impl Deadline {
    fn get(&self) -> Option<Instant> {
        *self.at.lock()
    }

    /// Returns the deadline that it replaces.
    fn set(&self, at: Option<Instant>) -> Option<Instant> {
        std::mem::replace(&mut self.at.lock(), at)
    }
}

impl Peer {
    /// The peer of one request that arrives without a connection.
    pub fn local(caller: Caller) -> Self {
        Self {
            caller: Arc::new(OnceLock::from(caller)),
            accepted: Instant::now(),
            deadline: Arc::new(Deadline { at: Mutex::new(None), connection: AtomicWaker::new() }),
            working: Arc::new(Semaphore::new(1)),
        }
    }

    /// The client, without a login. Known before the first byte of a request is read.
    pub fn caller(&self) -> Option<&Caller> {
        self.caller.get()
    }

    /// Stops the client's time while the node makes its request wait.
    pub async fn without_deadline<T>(&self, wait: impl Future<Output = T>) -> T {
        let began = Instant::now();
        let deadline = self.deadline.set(None);
        let result = wait.await;
        self.deadline.set(deadline.map(|deadline| deadline + began.elapsed()));
        result
    }
}

impl Connected<IncomingStream<'_, Connections>> for Peer {
    fn connect_info(stream: IncomingStream<'_, Connections>) -> Self {
        stream.io().peer.clone()
    }
}

/// Lifts the connection's deadline from the moment the handler is done with the request's body until it has a response.
pub async fn pause_deadline(ConnectInfo(peer): ConnectInfo<Peer>, request: Request, next: Next) -> Response {
    let is_probe = PROBES.contains(&request.uri().path());
    let _turn = if is_probe { None } else { peer.working.acquire().await.ok() };

    let (with_body, body_dropped) = oneshot::channel::<()>();
    let request = request.map(|body| {
        Body::new(body.map_frame(move |frame| {
            let _owned_by_the_body = &with_body;
            frame
        }))
    });
    let mut work = pin!(next.run(request));
    let mut response = tokio::select! {
        biased;
        response = &mut work => response,
        _ = body_dropped => {
            peer.deadline.set(None);
            work.await
        }
    };
    peer.deadline.set(Some(Instant::now() + CLIENT_TIME));
    if peer.accepted.elapsed() >= CONNECTION_LIFE {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// A connection with its permit and its deadline.
pub struct Connection {
    state: State,
    peer: Peer,
    timer: Pin<Box<Sleep>>,
    metrics: Arc<Metrics>,
    _permit: OwnedSemaphorePermit,
}

/// The handshake runs in the connection's task, under its deadline, so that accepting never waits for a client.
enum State {
    Opening(Opening),
    Open(Stream),
    Failed,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.metrics.connections.get_or_create(&LABEL).dec();
    }
}

impl Connection {
    /// The stream, once it is open and until its deadline.
    fn poll_stream(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Stream>>> {
        if self.is_over(cx) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        if let State::Opening(opening) = &mut self.state {
            let opened = ready!(opening.as_mut().poll(cx));
            self.state = State::Failed;
            let (stream, caller) = opened?;
            self.peer.caller.get_or_init(|| caller);
            self.state = State::Open(stream);
        }
        match &mut self.state {
            State::Open(stream) => Poll::Ready(Ok(Pin::new(stream))),
            State::Opening(_) | State::Failed => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }

    fn is_over(&mut self, cx: &mut Context<'_>) -> bool {
        self.peer.deadline.connection.register(cx.waker());
        let Some(deadline) = self.peer.deadline.get() else { return false };
        if self.timer.deadline() != deadline {
            self.timer.as_mut().reset(deadline);
        }
        self.timer.as_mut().poll(cx).is_ready()
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(cx))?.poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_stream(cx))?.poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(cx))?.poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(cx))?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::middleware::from_fn;
    use futures::future::{FutureExt, pending};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    struct Once(Option<Stream>);

    impl Listener for Once {
        fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
            self.0.take().map_or_else(|| pending().boxed(), |stream| async { Ok(stream) }.boxed())
        }

        fn local_addr(&self) -> io::Result<SocketAddr> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    /// Posts `body` as the start of a three-digit number: the seconds that the handler works. Returns the response, and
    /// the seconds until the connection ends.
    async fn exchange(body: &str) -> (String, u64) {
        let (mut client, server) = Stream::pair();
        let opener = |stream| async { Ok((stream, Caller::owner())) }.boxed();
        let work = async |seconds: String| sleep(Duration::from_secs(seconds.parse().unwrap())).await;
        let pages = Router::new().fallback(work).layer(from_fn(pause_deadline));
        let connections = Connections::new(Box::new(Once(Some(server))), opener, Arc::new(Metrics::new()));
        tokio::spawn(axum::serve(connections, pages.into_make_service_with_connect_info::<Peer>()).into_future());
        let started = Instant::now();
        client.write_all(format!("POST / HTTP/1.1\r\nContent-Length: 3\r\n\r\n{body}").as_bytes()).await.unwrap();
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        (response, started.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_time_of_the_client_is_limited() {
        let (response, seconds) = exchange("600").await;
        assert!(response.contains("200 OK") && response.contains("connection: close"), "{response}");
        assert_eq!(seconds, 600);
        let (response, seconds) = exchange("010").await;
        assert_eq!((response.contains("200 OK"), seconds), (true, 40), "idle after its response");
        let (response, seconds) = exchange("0").await;
        assert_eq!((response.contains("200 OK"), seconds), (false, 30), "the body never ends");
    }
}
