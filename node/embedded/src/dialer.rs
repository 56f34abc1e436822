//! Opens links to the nodes in turn, and retries short requests. Knows no transport but through `Transport`.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use wire::amqp::Method;

use crate::error::{Error, Result};
use crate::limits::{CONNECT_TIME, MISSES_MAX, PAUSE_MAX, PAUSE_MIN, REQUEST_TIME};
use crate::link::{Io, Link, Login};

/// Connects to one node.
pub type Transport = Box<dyn Fn() -> BoxFuture<'static, Result<Box<dyn Io>>> + Send + Sync>;

/// Ready when the requests of one call have had their time. It must not be awaited again after that.
pub type Deadline = BoxFuture<'static, ()>;

pub struct Dialer {
    transports: Vec<Transport>,
    login: Login,
    /// Counts connections, so that each tries the next node first.
    turn: AtomicUsize,
    /// Set by `close`, once the pools have ended.
    pub closed: SetOnce<()>,
    /// The runtime of an embedded node, which keeps the deadlines: a host's paused clock would end them at once.
    pub node_runtime: Option<Handle>,
}

impl Dialer {
    pub fn new(transports: Vec<Transport>, login: Login) -> Self {
        Self { transports, login, turn: AtomicUsize::new(0), closed: SetOnce::new(), node_runtime: None }
    }

    /// A link for `queue` to the first node that answers. Tries each node once.
    pub async fn dial(&self, queue: &str) -> Result<Link> {
        let first = self.turn.fetch_add(1, Ordering::Relaxed) % self.transports.len();
        let mut failure = Error::Closed;
        for transport in self.transports[first..].iter().chain(&self.transports[..first]) {
            if self.closed.initialized() {
                return Err(Error::Closed);
            }
            let opening = async { Link::open(transport().await?, &self.login, queue).await };
            let opened = match self.login.heartbeat_seconds > 0 {
                true => {
                    timeout(CONNECT_TIME, opening).await.unwrap_or(Err(Error::lost("timed out connecting to a node")))
                }
                false => opening.await,
            };
            match opened {
                Err(error) if error.is_lost() => failure = error,
                opened => return opened,
            }
        }
        Err(failure)
    }

    /// Sends one request on a link of its own.
    pub async fn ask_once(&self, queue: &str, request: Method) -> Result<Method> {
        let mut link = self.dial(queue).await?;
        let response = link.call(request).await;
        if !response.as_ref().is_err_and(Error::is_lost) {
            link.close().await;
        }
        response
    }

    /// The end of [`REQUEST_TIME`] from now on.
    pub fn deadline(&self) -> Deadline {
        let Some(runtime) = &self.node_runtime else { return Box::pin(sleep(REQUEST_TIME)) };
        let mut timer = JoinSet::new();
        timer.spawn_on(async { sleep(REQUEST_TIME).await }, runtime);
        Box::pin(async move {
            // A node that has ended takes its timer with it, and its transport says why.
            if timer.join_next().await.is_some_and(|ended| ended.is_err()) {
                std::future::pending::<()>().await;
            }
        })
    }

    /// Repeats a request until a node answers it. The deadline also ends a try that is under way.
    pub async fn ask(&self, queue: &str, request: impl Into<Method>, deadline: &mut Deadline) -> Result<Method> {
        let request = request.into();
        let mut failure = Error::lost("no node responded before the timeout");
        let tries = async {
            let mut pause = Pause::default();
            loop {
                match self.ask_once(queue, request.clone()).await {
                    Err(error) if pause.may_mend(&error) => failure = error,
                    response => return response,
                }
                sleep(pause.next(PAUSE_MAX)).await;
            }
        };
        let response = tokio::select! {
            biased;
            response = tries => Some(response),
            () = deadline => None,
        };
        response.unwrap_or(Err(failure))
    }
}

/// The time between two tries, which doubles.
#[derive(Default)]
pub struct Pause {
    last: Duration,
    /// The tries that did not find the queue.
    misses: u32,
}

impl Pause {
    pub fn next(&mut self, max: Duration) -> Duration {
        self.last = (self.last * 2).clamp(PAUSE_MIN, max);
        self.last
    }

    /// Whether to try again after `error`.
    pub fn may_mend(&mut self, error: &Error) -> bool {
        if !matches!(error, Error::Missing(_)) {
            return error.is_lost();
        }
        self.misses += 1;
        self.misses < MISSES_MAX
    }
}

/// Plain TCP to `address`, which is `host:port`.
pub fn tcp(address: String) -> Transport {
    Box::new(move || {
        let address = address.clone();
        Box::pin(async move {
            let failed = |error| Error::lost(format!("{address}: {error}"));
            let stream = tokio::net::TcpStream::connect(&address).await.map_err(failed)?;
            stream.set_nodelay(true).map_err(failed)?;
            Ok(Box::new(stream) as Box<dyn Io>)
        })
    })
}
