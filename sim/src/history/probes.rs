//! What the probes of single rules of queues saw, for their checkers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The `x-max-length-bytes` of the probed queues.
pub const BYTES_MAX: usize = 2_000;
/// The `x-expires` of the queue that is declared again as it expires.
pub const EXPIRES: Duration = Duration::from_secs(1);

/// A queue's count of messages, taken after the confirm of the last of `bodies`.
#[derive(Clone, Debug)]
pub struct Counted {
    /// When the last publish began, and when the count came.
    pub from: Duration,
    pub at: Duration,
    /// The bytes of every body that the queue has got.
    pub bodies: Vec<usize>,
    pub count: usize,
}

/// A delivery that its consumer, whose prefetch is 1, left unanswered beyond the consumer timeout.
#[derive(Clone, Copy, Debug)]
pub struct Hang {
    pub node: u32,
    pub from: Duration,
    /// When the consumer got another message meanwhile.
    pub fed: Option<Duration>,
}

/// A consumer of the queue with a single active consumer.
#[derive(Clone, Debug)]
pub struct Waiter {
    pub node: u32,
    /// When it sent basic.consume, and when it got consume-ok.
    pub asked: Duration,
    pub admitted: Duration,
    /// When it was last known to be subscribed.
    pub heard: Duration,
    pub deliveries: Vec<Duration>,
}

/// An attempt to get a confirm through one node.
#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    pub node: u32,
    pub from: Duration,
    pub until: Duration,
    pub is_confirmed: bool,
}

/// A successful declaration, a confirmed publish and a passive declaration, in this order on one channel.
#[derive(Clone, Copy, Debug)]
pub struct Renewal {
    /// When the first declaration was sent, and when the passive one was answered.
    pub from: Duration,
    pub at: Duration,
    /// The ready messages; 0 if the queue does not exist.
    pub count: usize,
}

#[derive(Default)]
pub struct Probes {
    pub counts: Vec<Counted>,
    pub renewals: Vec<Renewal>,
    pub hangs: Vec<Hang>,
    pub waiters: Vec<Waiter>,
    pub attempts: Vec<Attempt>,
    /// Messages without a confirm whose channel was then closed in order, and those that a consumer got.
    pub closed_over: BTreeSet<usize>,
    pub arrived: BTreeSet<usize>,
    /// The bursts of pipelined publishes that were confirmed completely.
    pub confirmed_bursts: BTreeSet<u64>,
    /// For each burst, the positions of its messages in the order in which a consumer got them.
    pub bursts_read: BTreeMap<u64, Vec<u64>>,
}
