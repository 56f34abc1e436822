//! A queue's history: the settled messages that its log still holds, measured from one checkpoint to the next.
//! The figures choose how far to trim a log. They never decide which messages go: only the cursors do.

use super::{Mark, PartitionMachine};

/// The settled messages of one stretch of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct History {
    /// The offset after the stretch.
    pub end: i64,
    /// The time of the stretch's newest record, ms since 1970, if it is known.
    pub newest_ms: Option<i64>,
    /// In a stretch that also has unsettled messages, all messages are taken to be of one size.
    pub bytes: u64,
    /// Whether an unsettled message in or before the stretch has to be moved to free the bytes.
    pub is_pinned: bool,
}

impl PartitionMachine {
    /// The stretches that hold settled messages, oldest first. `marks` are the log's checkpoints. A log without a
    /// cursor has no history.
    pub fn history<'a>(&self, marks: impl Iterator<Item = &'a Mark>) -> Vec<History> {
        let Some(needed_from) = self.needed_from() else { return Vec::new() };
        let mut marks = self.retention_marks(marks);
        marks.push(Mark::of(&self.state, 0));

        let mut history = Vec::new();
        let mut start = self.state.log_start;
        let mut position = self.state.log_bytes.saturating_sub(self.size_bytes());
        for mark in marks {
            let end = mark.next_offset;
            if end <= start {
                continue;
            }

            let offsets = self.gaps.used(start, end).max(1);
            let settled = match self.needed_in(start, end) {
                // Most offsets of a moved range have no record, and its records were moved because they are needed.
                1.. if end <= self.clean().end => 0,
                needed => offsets.saturating_sub(needed),
            };
            let stored = mark.position.saturating_sub(position);
            let bytes = (u128::from(stored) * u128::from(settled) / u128::from(offsets)) as u64;
            if bytes > 0 {
                history.push(History { end, newest_ms: mark.newest(), bytes, is_pinned: needed_from < end });
            }

            start = end;
            position = position.max(mark.position);
        }
        history
    }
}
