//! Connections over the node's limit: a few at a time get an error in their protocol, the rest are closed at once.
//! All are counted, and logged at a limited rate.
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::throttle::Throttle;

/// How many connections may be getting an error response at a time. Each holds a file descriptor.
const IN_WORDS_MAX: usize = 16;

pub(super) struct Refusals {
    in_words: Arc<Semaphore>,
    logged: Throttle,
}

impl Refusals {
    pub(super) fn new() -> Self {
        Self { in_words: Arc::new(Semaphore::new(IN_WORDS_MAX)), logged: Throttle::default() }
    }

    /// Counts a refusal. If a log line is due, returns the number of refusals since the last one.
    pub(super) fn count(&self) -> Option<u64> {
        self.logged.count("refused")
    }

    /// A permit to send one connection an error response.
    pub(super) fn place(&self) -> Option<OwnedSemaphorePermit> {
        self.in_words.clone().try_acquire_owned().ok()
    }
}
