//! Lets `async` procedures share the world, wait in simulated time, and send requests to nodes.
//!
//! There is no executor: the run polls every procedure once per tick, so nothing here registers a waker.
//! Invariant: the world is borrowed only inside [`SharedWorld::with`], and therefore never across an `await`.

use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::{OnceLock, Weak};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use node_admin::LocalApi;
use node_cluster::access::Caller;
use node_services::handles::NodeHandles;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::tuning::{POLL_INTERVAL, REQUEST_TIMEOUT};
use super::world::World;

pub struct SharedWorld(RefCell<World>);

/// A request to the admin API.
pub struct Request {
    pub method: &'static str,
    pub path: String,
    pub body: Value,
    /// `None` stands for the node that the operator usually asks.
    pub host: Option<u32>,
    pub timeout: Duration,
}

impl Request {
    pub fn new(method: &'static str, path: &str, body: Value) -> Self {
        Self { method, path: path.to_owned(), body, host: None, timeout: REQUEST_TIMEOUT }
    }
}

impl SharedWorld {
    pub fn new(world: World) -> Self {
        Self(RefCell::new(world))
    }

    pub fn with<T>(&self, access: impl FnOnce(&mut World) -> T) -> T {
        access(&mut self.0.borrow_mut())
    }

    pub fn now(&self) -> Duration {
        self.with(|world| world.now())
    }

    pub fn tell(&self, line: impl AsRef<str>) {
        self.with(|world| world.tell(line));
    }

    pub fn violate(&self, violation: String) {
        self.with(|world| world.violate(violation));
    }

    /// Calls `check` in every tick, until it returns a value.
    pub async fn until<T>(&self, mut check: impl FnMut(&mut World) -> Option<T>) -> T {
        poll_fn(|_| self.with(&mut check).map_or(Poll::Pending, Poll::Ready)).await
    }

    pub async fn sleep(&self, time: Duration) {
        let end = self.now() + time;
        self.until(|world| (world.now() >= end).then_some(())).await;
    }

    /// Calls `check` at once and then at intervals, until it returns a value or the time is over.
    pub async fn wait_for<T>(&self, timeout: Duration, mut check: impl FnMut(&mut World) -> Option<T>) -> Option<T> {
        let deadline = self.now() + timeout;
        loop {
            let result = self.with(&mut check);
            if result.is_some() || self.now() >= deadline {
                return result;
            }
            self.sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether `holds` became true in time.
    pub async fn wait_until(&self, timeout: Duration, holds: impl Fn(&World) -> bool) -> bool {
        self.wait_for(timeout, |world| holds(world).then_some(())).await.is_some()
    }

    /// Runs `work` in the process of `host`. The timeout cancels the work, as closing a connection does.
    pub async fn call<T, F>(
        &self,
        host: u32,
        timeout: Duration,
        work: impl FnOnce(NodeHandles) -> F,
    ) -> Result<T, String>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, String>> + Send + 'static,
    {
        let (mut reply, mut response) = oneshot::channel::<Result<T, String>>();
        self.with(move |world| {
            let Some(working) = world.handles(host).map(work) else { return };
            world.host(host).machine.spawn(async move {
                let result = tokio::select! { biased;
                    () = reply.closed() => return,
                    result = working => result,
                };
                let _received_or_too_late = reply.send(result);
            });
        });

        let deadline = self.now() + timeout;
        let receive = |world: &mut World| match response.try_recv() {
            Ok(result) => Some(result),
            Err(TryRecvError::Empty) if world.now() < deadline => None,
            Err(TryRecvError::Empty) => Some(Err(format!("no response within {timeout:?}"))),
            Err(TryRecvError::Closed) => Some(Err("the process is not running".to_owned())),
        };
        self.until(receive).await
    }

    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, String> {
        self.send(Request::new("GET", path, Value::Null)).await
    }

    pub async fn post(&self, path: &str, body: Value) -> Result<Value, String> {
        self.send(Request::new("POST", path, body)).await
    }

    /// Sends a request through the real admin routes. The story shows every request but a `GET`, with its response.
    pub async fn send<T: DeserializeOwned>(&self, request: Request) -> Result<T, String> {
        let Request { method, path, body, host, timeout } = request;
        let host = host.or_else(|| self.with(|world| usual_gateway(world))).ok_or("no gateway is running")?;
        let api = self.with(|world| world.host(host).run.as_ref().map(|run| run.api.clone())).unwrap_or_default();

        let description = format!("host {host}: {method} {path} {body}");
        let response = self.call(host, timeout, |handles| exchange(api, handles, method, path, body)).await;
        match &response {
            _ if method == "GET" => {}
            Ok(body) => self.tell(format!("{description} -> {}", String::from_utf8_lossy(body))),
            Err(error) => self.tell(format!("{description} -> ERROR {error}")),
        }
        serde_json::from_slice(&response?).map_err(|error| format!("{description}: unexpected response: {error}"))
    }
}

/// Prefers a ready node. The seed decides among the candidates, so that a run builds few admin routers.
fn usual_gateway(world: &World) -> Option<u32> {
    let gateways = world.gateways();
    let ready: Vec<u32> = gateways.iter().copied().filter(|host| world.unready_reason(*host).is_none()).collect();
    let candidates = if ready.is_empty() { gateways } else { ready };
    Some(candidates[(world.seed as usize).checked_rem(candidates.len())?])
}

async fn exchange(
    api: Weak<OnceLock<LocalApi>>,
    handles: NodeHandles,
    method: &'static str,
    path: String,
    body: Value,
) -> Result<Bytes, String> {
    let api = api.upgrade().ok_or("the process has ended")?;
    let routes = api.get_or_init(|| LocalApi::new(handles, Caller::owner()));
    let response = routes.request(method, &path, body.to_string()).await;
    response.map_err(|problem| problem.to_string().replace('\n', ";"))
}

/// Runs `procedures` concurrently. `join_all` would rely on wakers if there are many.
pub async fn run_all(mut procedures: Vec<LocalBoxFuture<'_, ()>>) {
    poll_fn(|context| {
        procedures.retain_mut(|procedure| procedure.as_mut().poll(context).is_pending());
        if procedures.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}
