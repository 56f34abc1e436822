//! What the handles of one `Flotilla` share, and what the library knows of a queue.
//! No task holds a `Client`, so that dropping the last handle ends an embedded node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use tokio::sync::watch;
use wire::amqp::method::{Method, queue};
use wire::amqp::{ShortStr, Value};

use crate::dialer::Dialer;
use crate::error::{Error, Result};
use crate::link::table;
use crate::metrics::{Metrics, QueueMetrics};

/// Ends the name of a dead-letter queue.
pub const DEAD: &str = ".dead";

pub struct Client {
    pub dialer: Arc<Dialer>,
    /// True from `close` on. Each pool that runs holds a receiver.
    pub closing: watch::Sender<bool>,
    pub metrics: Metrics,
    pub clock: fn() -> SystemTime,
    /// The names of the queues that were declared.
    pub queues: Mutex<BTreeSet<Arc<str>>>,
    #[cfg(feature = "lean")]
    pub host: Option<crate::host::Host>,
}

impl Client {
    #[expect(clippy::disallowed_methods, reason = "the time is only shown, and the simulation replaces the clock")]
    pub fn new(dialer: Dialer) -> Self {
        Self {
            dialer: Arc::new(dialer),
            closing: watch::Sender::new(false),
            metrics: Metrics::default(),
            clock: SystemTime::now,
            queues: Mutex::default(),
            #[cfg(feature = "lean")]
            host: None,
        }
    }
}

/// A queue that is declared.
#[derive(Clone)]
pub struct Declared {
    pub client: Arc<Client>,
    pub name: Arc<str>,
    pub is_ordered: bool,
    pub deduplicates: bool,
    pub metrics: QueueMetrics,
}

/// The declaration of the dead-letter queue of `name`. Such a queue has none itself.
pub fn dead_letter_queue(name: &str) -> Option<queue::Declare> {
    (!name.ends_with(DEAD)).then(|| plain_queue(&format!("{name}{DEAD}")))
}

/// A queue with the default delays, and no other argument.
pub fn plain_queue(name: &str) -> queue::Declare {
    let arguments = table([("x-delayed-retry-min", Value::I64(1000))]);
    queue::Declare { queue: ShortStr::shortened(name), durable: true, arguments, ..Default::default() }
}

/// The request that [`depth_in`] reads the response of.
pub fn depth_request(name: &str) -> Method {
    queue::Declare { queue: ShortStr::shortened(name), passive: true, ..Default::default() }.into()
}

pub fn depth_in(response: Method) -> Result<u64> {
    match response {
        Method::Queue(queue::Method::DeclareOk(ok)) => Ok(ok.message_count.into()),
        other => Err(Error::lost(format!("unexpected response from the node: {}", other.name()))),
    }
}
