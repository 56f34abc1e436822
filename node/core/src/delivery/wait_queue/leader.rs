//! The lines of a log's named cursors. Only a cursor for which a consumer waits has one.
use std::collections::BTreeMap;

use model::stream::CursorRef;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::waiters::{Line, PLACE_TIMEOUT};

#[derive(Default)]
pub(crate) struct Lines {
    state: Mutex<State>,
    /// Marked when a place may have got a turn, or may need one.
    pub(crate) changes: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    lines: BTreeMap<CursorRef, Line>,
    swept: Option<Instant>,
}

impl Lines {
    pub(crate) fn with<R>(&self, which: CursorRef, change: impl FnOnce(&mut Line) -> R) -> R {
        let mut state = self.state.lock();
        // No call comes for the line of a closed cursor.
        if state.swept.is_none_or(|at| at.elapsed() >= PLACE_TIMEOUT) {
            let now = Instant::now();
            state.swept = Some(now);
            state.lines.values_mut().for_each(|line| line.lapse(now));
            state.lines.retain(|_, line| !line.is_empty());
        }

        let mut line = state.lines.remove(&which).unwrap_or_default();
        let result = change(&mut line);
        if !line.is_empty() {
            state.lines.insert(which, line);
        }
        result
    }
}
