//! Keeps the order of appends that are in flight together. A sender resends a rejected append, so the appends behind it
//! in the same *chain* must be rejected too, even if the partition has recovered by then.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Clone, Default)]
pub struct AppendChain {
    is_broken: Arc<AtomicBool>,
}

impl AppendChain {
    pub fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::Acquire)
    }
}

/// One append's membership in a chain. Dropping the guard before the commit breaks the chain. The default guard belongs
/// to no chain.
#[derive(Default)]
pub struct ChainGuard(Option<AppendChain>);

impl ChainGuard {
    pub fn new(chain: Option<AppendChain>) -> Self {
        Self(chain)
    }

    pub fn is_broken(&self) -> bool {
        self.0.as_ref().is_some_and(AppendChain::is_broken)
    }

    pub fn committed(mut self) {
        self.0 = None;
    }
}

impl Drop for ChainGuard {
    fn drop(&mut self) {
        if let Some(chain) = &self.0 {
            chain.is_broken.store(true, Ordering::Release);
        }
    }
}
