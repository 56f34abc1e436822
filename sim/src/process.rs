//! The process of a simulated node: the product's node on its own tokio runtime, whose time only the world advances.
//! Dropping it kills it without a clean shutdown.
//! Never uses turmoil: the kernel owns its sockets.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use model::GroupId;
use node_base::config::{Config, Extras};
use node_base::platform::Platform;
use node_server::Node;
use node_services::Protocols;
use node_services::handles::NodeHandles;
use parking_lot::Mutex;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// No workload uses the admin port. The lifecycle simulation calls its routes in memory.
const PROTOCOLS: Protocols = Protocols {
    admin: None,
    kafka: Some(node_kafka::run_listener),
    redis: Some(node_redis::run_listener),
    nats: Some(node_nats::run_listener),
    amqp: Some(node_amqp::run_listener),
};

/// An order from the world to a running node.
pub enum Order {
    /// Shut down cleanly, as on SIGTERM.
    Stop,
    /// One partition's actor panics.
    Panic(GroupId),
}

/// Orders that wait for the process.
const ORDERS: usize = 16;

/// A running node.
pub struct Process {
    runtime: Runtime,
    main: JoinHandle<Result<(), String>>,
    handles: Arc<Mutex<Option<NodeHandles>>>,
    orders: mpsc::Sender<Order>,
    started: Instant,
    /// How long it has run, on its own clock.
    elapsed: Duration,
}

impl Process {
    /// Starts the node; it does something at the next tick.
    pub fn start(config: Config, extras: Extras, platform: Platform) -> Self {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build().expect("a runtime without sockets");
        let handles: Arc<Mutex<Option<NodeHandles>>> = Arc::default();
        let (orders, told) = mpsc::channel(ORDERS);
        let main = runtime.spawn(run(config, extras, platform, handles.clone(), told));
        let started = runtime.block_on(async { Instant::now() });
        Self { runtime, main, handles, orders, started, elapsed: Duration::ZERO }
    }

    /// Runs the process for `passed` on its own clock. Timers count whole milliseconds; the remainder carries over.
    pub fn tick(&mut self, passed: Duration) {
        self.elapsed += passed;
        let whole = Duration::from_millis(u64::try_from(self.elapsed.as_millis()).unwrap_or(u64::MAX));
        let until = self.started + whole;
        self.runtime.block_on(async { tokio::time::sleep_until(until).await });
    }

    /// Skips the time `missed` during a pause, so that overdue timers fire at once.
    pub fn wake(&mut self, missed: Duration) {
        self.elapsed += missed;
        let whole = Duration::from_millis(u64::try_from(missed.as_millis()).unwrap_or(u64::MAX));
        self.runtime.block_on(tokio::time::advance(whole));
    }

    /// Returns false if the queue of orders is full.
    pub fn order(&self, order: Order) -> bool {
        self.orders.try_send(order).is_ok()
    }

    /// Spawns a task on the process's runtime.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(work);
    }

    /// The node's handles, once it has started. The simulation only reads them.
    pub fn handles(&self) -> Option<NodeHandles> {
        self.handles.lock().clone()
    }

    /// The runtime, whose clock is the process's.
    pub fn runtime(&self) -> Handle {
        self.runtime.handle().clone()
    }

    /// How the process ended, if it did.
    pub fn ended(&mut self) -> Option<Result<(), String>> {
        let ended = self.main.is_finished().then(|| (&mut self.main).now_or_never()).flatten()?;
        Some(ended.unwrap_or_else(|panic| Err(panic.to_string())))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        *self.handles.lock() = None;
    }
}

async fn run(
    config: Config,
    extras: Extras,
    platform: Platform,
    handles: Arc<Mutex<Option<NodeHandles>>>,
    mut orders: mpsc::Receiver<Order>,
) -> Result<(), String> {
    let mut node = Node::start(config, extras, platform, PROTOCOLS).await.map_err(|error| error.to_string())?;
    *handles.lock() = Some(node.handles().clone());
    let ended = loop {
        tokio::select! { biased;
            error = node.failed() => break Err(error.to_string()),
            order = orders.recv() => match order {
                Some(Order::Panic(group)) => node.panic(group).await,
                Some(Order::Stop) | None => break Ok(()),
            },
        }
    };
    // As `node::run` does.
    match &ended {
        Ok(()) => node.stop().await,
        Err(_) => node.kill().await,
    }
    ended
}
