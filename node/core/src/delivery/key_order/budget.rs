//! The node's budget for the windows of order by key, and each window's share of that budget.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use model::cursor::ackset::keys::{HotLine, Window};
use model::limits::{KEY_EXEMPT_MAX, KEY_WINDOWS_MAX};
use model::stream::CursorRef;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The least time between two counts of a full window's keys, since a count looks at every place.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

/// The hot keys of a log's full windows, by named cursor; `None` stands for the queue's own.
pub(crate) type FullWindows = Arc<Mutex<BTreeMap<Option<CursorRef>, Vec<HotLine>>>>;

/// The places in all windows of a node, and the further ones for delayed messages.
#[derive(Default)]
pub(crate) struct KeyBudget {
    known: Arc<AtomicUsize>,
    exempt: Arc<AtomicUsize>,
}

impl KeyBudget {
    pub(super) fn for_window(&self, full_windows: FullWindows, cursor: Option<CursorRef>) -> WindowBudget {
        WindowBudget {
            places: Reservation { all: self.known.clone(), own: 0, max: KEY_WINDOWS_MAX },
            exempt: Reservation { all: self.exempt.clone(), own: 0, max: KEY_EXEMPT_MAX },
            cursor,
            full_windows,
            hot_lines: Vec::new(),
            counted_at: None,
        }
    }
}

/// One window's share of the node's budgets, and its entry among its log's full windows, until it is dropped.
pub(crate) struct WindowBudget {
    places: Reservation,
    exempt: Reservation,
    cursor: Option<CursorRef>,
    full_windows: FullWindows,
    hot_lines: Vec<HotLine>,
    counted_at: Option<Instant>,
}

impl WindowBudget {
    /// Counts `messages` for this window, and returns how many the node has left.
    pub(crate) fn count(&mut self, messages: usize) -> usize {
        self.places.count(messages)
    }

    /// Makes room in the window for the cursor's `delayed` messages, as far as the node has any.
    pub(crate) fn exempt(&mut self, window: &mut Window, delayed: usize) {
        let spare = self.exempt.count(self.exempt.own);
        self.exempt.count(window.exempt(delayed, spare));
    }

    /// Tells operators whether the window is full, in a log that ends at `end`.
    pub(crate) fn report_full(&mut self, window: &Window, end: i64) {
        if !window.is_full(end) {
            self.full_windows.lock().remove(&self.cursor);
            return;
        }
        if self.counted_at.is_none_or(|at| at.elapsed() >= COUNT_INTERVAL) {
            self.hot_lines = window.hot_lines();
            self.counted_at = Some(Instant::now());
        }
        self.full_windows.lock().insert(self.cursor, self.hot_lines.clone());
    }
}

impl Drop for WindowBudget {
    fn drop(&mut self) {
        self.full_windows.lock().remove(&self.cursor);
    }
}

/// What one window takes of a budget of `max` places.
struct Reservation {
    all: Arc<AtomicUsize>,
    own: usize,
    max: usize,
}

impl Reservation {
    /// Returns how many places are left.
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
