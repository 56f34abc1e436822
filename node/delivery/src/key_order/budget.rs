//! Limits the number of messages in all key-ordering windows of a node, and records full windows for operators.
//!
//! Invariant: dropping a window's budget returns everything that the window has reserved.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use model::cursor::ackset::keys::{KeyBacklog, Window};
use model::limits::{KEY_EXEMPT_MAX, KEY_WINDOWS_MAX};
use model::stream::CursorRef;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The minimum time between two searches for a full window's hot keys, because each search visits every message.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

/// The hot keys of each full window of a log, by named cursor. The map key `None` stands for the queue's own window.
pub(crate) type FullWindows = Arc<Mutex<BTreeMap<Option<CursorRef>, Vec<KeyBacklog>>>>;

/// Counts the messages in all key-ordering windows of a node.
#[derive(Default)]
pub(crate) struct KeyBudget {
    /// The messages that count against `KEY_WINDOWS_MAX`.
    known: Arc<AtomicUsize>,
    /// The extra capacity granted for delayed messages, which counts against `KEY_EXEMPT_MAX`.
    exempt: Arc<AtomicUsize>,
}

impl KeyBudget {
    pub(super) fn for_window(&self, full_windows: FullWindows, cursor: Option<CursorRef>) -> WindowBudget {
        WindowBudget {
            messages: Reservation { all: self.known.clone(), own: 0, max: KEY_WINDOWS_MAX },
            exempt: Reservation { all: self.exempt.clone(), own: 0, max: KEY_EXEMPT_MAX },
            cursor,
            full_windows,
            hot_backlogs: Vec::new(),
            counted_at: None,
        }
    }
}

/// One window's reservations in the node's `KeyBudget`, and its entry in `FullWindows`. Both are released on drop.
pub(crate) struct WindowBudget {
    messages: Reservation,
    exempt: Reservation,
    cursor: Option<CursorRef>,
    full_windows: FullWindows,
    hot_backlogs: Vec<KeyBacklog>,
    counted_at: Option<Instant>,
}

impl WindowBudget {
    /// Sets this window's reservation to `messages`, and returns how many more messages the node's budget allows.
    pub(crate) fn count(&mut self, messages: usize) -> usize {
        self.messages.count(messages)
    }

    /// Grants the window extra capacity for `delayed` messages, as far as the node's `KEY_EXEMPT_MAX` allows.
    pub(crate) fn exempt(&mut self, window: &mut Window, delayed: usize) {
        let spare = self.exempt.count(self.exempt.own);
        self.exempt.count(window.exempt(delayed, spare));
    }

    /// Lists the window and its hot keys in `FullWindows` if it is full, and removes it otherwise. `end` is the log's
    /// end offset.
    pub(crate) fn report_full(&mut self, window: &Window, end: i64) {
        if !window.is_full(end) {
            self.full_windows.lock().remove(&self.cursor);
            return;
        }
        if self.counted_at.is_none_or(|at| at.elapsed() >= COUNT_INTERVAL) {
            self.hot_backlogs = window.hot_backlogs();
            self.counted_at = Some(Instant::now());
        }
        self.full_windows.lock().insert(self.cursor, self.hot_backlogs.clone());
    }
}

impl Drop for WindowBudget {
    fn drop(&mut self) {
        self.full_windows.lock().remove(&self.cursor);
    }
}

/// One window's part (`own`) of a node-wide message count (`all`) whose limit is `max`.
struct Reservation {
    all: Arc<AtomicUsize>,
    own: usize,
    max: usize,
}

impl Reservation {
    /// Sets the reservation to `messages`, even beyond the limit, and returns the node's remaining capacity.
    fn count(&mut self, messages: usize) -> usize {
        self.all.fetch_add(messages, Ordering::Relaxed);
        let all = self.all.fetch_sub(self.own, Ordering::Relaxed) - self.own;
        self.own = messages;
        self.max.saturating_sub(all)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.count(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_share_one_budget_and_give_it_back() {
        let all = Arc::new(AtomicUsize::new(0));
        let [mut one, mut other] = [0, 0].map(|own| Reservation { all: all.clone(), own, max: KEY_WINDOWS_MAX });
        assert_eq!(one.count(KEY_WINDOWS_MAX - 10), 10);
        assert_eq!([other.count(64), other.count(4)], [0, 6]);
        drop(one);
        assert_eq!(other.count(4), KEY_WINDOWS_MAX - 4);
    }
}
