//! Connections beyond the node's bound: a few at a time hear why in the words of their protocol, the others are closed at once.
//! All are counted, and the log tells of them once in a while.
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::throttle::Throttle;

/// Who is refused in words takes a file meanwhile.
const IN_WORDS_MAX: usize = 16;

/// Those of one listener.
pub(super) struct Refusals {
    in_words: Arc<Semaphore>,
    logged: Throttle,
}

impl Refusals {
    pub(super) fn new() -> Self {
        Self { in_words: Arc::new(Semaphore::new(IN_WORDS_MAX)), logged: Throttle::default() }
    }

    /// Counts one more; how many there were since the log was told, if it is time to tell it again.
    pub(super) fn count(&self) -> Option<u64> {
        self.logged.count("refused")
    }

    /// A place for one that is refused in words.
    pub(super) fn place(&self) -> Option<OwnedSemaphorePermit> {
        self.in_words.clone().try_acquire_owned().ok()
    }
}
