//! What the publishers and the handlers of the Rust library did. A job is known by its number in the log.

use std::collections::BTreeSet;
use std::time::Duration;

use super::streams::Log;

/// One call of a handler of the ordered queue.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub pool: usize,
    /// How often the pool had dialled by then.
    pub connection: usize,
    pub number: usize,
    pub from: Duration,
    /// When the handler returned or was cancelled.
    pub until: Option<Duration>,
}

#[derive(Default)]
pub struct Library {
    /// The jobs of both queues. A job counts as acknowledged when a handler ends in a way that allows no retry.
    pub log: Log,
    /// In the order in which they began.
    pub calls: Vec<Call>,
    /// The jobs with which a handler has succeeded, in their queue or in its dead-letter queue.
    pub handled: BTreeSet<usize>,
    /// The jobs in the topics of both queues at the end.
    pub stored: Vec<usize>,
    /// Whether the workload ran out of time.
    pub is_given_up: bool,
}

impl Library {
    /// The first confirmed job with which no handler has succeeded.
    pub fn open(&self) -> Option<usize> {
        self.log.confirmed().find(|number| !self.handled.contains(number))
    }
}
