//! Connections over the node's limit: a few at a time get an error in their protocol, the rest are closed at once.
//! All are counted, and logged at a limited rate.
use std::sync::Arc;

use node_base::log_limit::LogLimit;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How many connections may be getting an error response at a time. Each holds a file descriptor.
const RESPONDING_MAX: usize = 16;

pub(super) struct Rejections {
    responding: Arc<Semaphore>,
    logged: LogLimit,
}

impl Rejections {
    pub(super) fn new() -> Self {
        Self { responding: Arc::new(Semaphore::new(RESPONDING_MAX)), logged: LogLimit::default() }
    }

    /// Counts a rejection. If a log line is due, returns the number of rejections since the last one.
    pub(super) fn count(&self, reason: &str) -> Option<u64> {
        self.logged.count(reason)
    }

    /// A permit to send one connection an error response.
    pub(super) fn place(&self) -> Option<OwnedSemaphorePermit> {
        self.responding.clone().try_acquire_owned().ok()
    }
}
