//! The counters that INFO shows, of this node. Their names come from the table of commands and from the protocol's own
//! errors, never from a client.
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

#[derive(Default)]
pub struct Stats {
    blocked: AtomicUsize,
    pub counts: Mutex<Counts>,
}

/// What CONFIG RESETSTAT clears.
#[derive(Clone, Default)]
pub struct Counts {
    pub commands: BTreeMap<&'static str, Calls>,
    /// By the first word of the error.
    pub errors: BTreeMap<String, u64>,
}

#[derive(Clone, Copy, Default)]
pub struct Calls {
    pub all: u64,
    pub took: Duration,
    pub failed: u64,
    /// Rejected before they ran, and not among `all`.
    pub rejected: u64,
}

/// Counts its client as blocked.
pub struct Blocked<'a>(&'a Stats);

impl Stats {
    pub fn blocked(&self) -> usize {
        self.blocked.load(Ordering::Relaxed)
    }

    pub fn block(&self) -> Blocked<'_> {
        self.blocked.fetch_add(1, Ordering::Relaxed);
        Blocked(self)
    }

    pub fn note_call(&self, command: &'static str, took: Duration, has_failed: bool) {
        let mut counts = self.counts.lock();
        let calls = counts.commands.entry(command).or_default();
        calls.all += 1;
        calls.took += took;
        calls.failed += u64::from(has_failed);
    }

    pub fn note_rejected(&self, command: &'static str) {
        self.counts.lock().commands.entry(command).or_default().rejected += 1;
    }

    pub fn note_error(&self, text: &str) {
        let code = text.split(' ').next().unwrap_or_default();
        *self.counts.lock().errors.entry(code.to_owned()).or_default() += 1;
    }
}

impl Drop for Blocked<'_> {
    fn drop(&mut self) {
        self.0.blocked.fetch_sub(1, Ordering::Relaxed);
    }
}
