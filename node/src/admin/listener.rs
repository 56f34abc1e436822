//! The seam's listener as axum wants it. A connection holds a permit; further ones wait in the system's queue.
//! Invariant: a client has `CLIENT_TIME` to take a response and send its next request, however slowly it trickles, so
//! that idle or hostile connections cannot keep health checks out. The time in which the node works on a request does
//! not count.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::extract::connect_info::{ConnectInfo, Connected};
use axum::http::{HeaderValue, header};
use axum::middleware::Next;
use axum::response::Response;
use axum::serve::IncomingStream;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, Sleep, sleep};

use crate::metrics::{ListenerLabel, Metrics};
use crate::seams::files::Files;
use crate::seams::{Listener, Stream};

const CLIENT_TIME: Duration = Duration::from_secs(30);
/// An older connection ends with its next response, so that waiting ones get their turn.
const CONNECTION_LIFE: Duration = Duration::from_secs(30);
/// How long open connections may finish after a stop.
pub const GRACE: Duration = Duration::from_millis(500);
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);
const LABEL: ListenerLabel = ListenerLabel { listener: "admin" };

pub struct Connections {
    listener: Box<dyn Listener>,
    room: Arc<Semaphore>,
    metrics: Arc<Metrics>,
}

impl Connections {
    pub fn new(listener: Box<dyn Listener>, metrics: Arc<Metrics>) -> Self {
        let room = Arc::new(Semaphore::new(Files::allowed().for_http() as usize));
        Self { listener, room, metrics }
    }
}

impl axum::serve::Listener for Connections {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        loop {
            let permit = match self.room.clone().acquire_owned().await {
                Ok(permit) => permit,
                Err(_never_closed) => std::future::pending().await,
            };
            match self.listener.accept().await {
                Ok(stream) => {
                    let address = stream.peer_addr();
                    self.metrics.connections.get_or_create(&LABEL).inc();
                    let metrics = self.metrics.clone();
                    let timer = Box::pin(sleep(CLIENT_TIME));
                    let deadline = Arc::new(Mutex::new(Some(timer.deadline())));
                    let peer = Peer { address, accepted: Instant::now(), deadline };
                    return (Connection { stream, peer, timer, metrics, _permit: permit }, address);
                }
                Err(error) => {
                    tracing::debug!(%error, "a connection could not be accepted");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// What a request knows of its connection.
#[derive(Clone, Debug)]
pub struct Peer {
    pub address: SocketAddr,
    accepted: Instant,
    /// When the connection is cut; none while the node works.
    deadline: Arc<Mutex<Option<Instant>>>,
}

impl Peer {
    /// Stops the client's time while the node makes its request wait.
    pub async fn without_deadline<T>(&self, wait: impl Future<Output = T>) -> T {
        let began = Instant::now();
        let deadline = self.deadline.lock().take();
        let result = wait.await;
        *self.deadline.lock() = deadline.map(|deadline| deadline + began.elapsed());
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
            *peer.deadline.lock() = None;
            work.await
        }
    };
    *peer.deadline.lock() = Some(Instant::now() + CLIENT_TIME);
    if peer.accepted.elapsed() >= CONNECTION_LIFE {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// A connection with its permit and its deadline.
pub struct Connection {
    stream: Stream,
    peer: Peer,
    timer: Pin<Box<Sleep>>,
    metrics: Arc<Metrics>,
    _permit: OwnedSemaphorePermit,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.metrics.connections.get_or_create(&LABEL).dec();
    }
}

impl Connection {
    fn is_over(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(deadline) = *self.peer.deadline.lock() else { return false };
        if self.timer.deadline() != deadline {
            self.timer.as_mut().reset(deadline);
        }
        self.timer.as_mut().poll(cx).is_ready()
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.is_over(cx) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.is_over(cx) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::middleware::from_fn;
    use futures::future::{BoxFuture, FutureExt, pending};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, join, split};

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
        let (mut client, server) = duplex(4096);
        let (reader, writer) = split(server);
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let listener = Once(Some(Stream::new(join(reader, writer), address, address)));
        let work = async |seconds: String| sleep(Duration::from_secs(seconds.parse().unwrap())).await;
        let pages = Router::new().fallback(work).layer(from_fn(pause_deadline));
        let connections = Connections::new(Box::new(listener), Arc::new(Metrics::new()));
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
