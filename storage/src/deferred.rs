//! Rows that a replay of the log can make again. They wait in memory, where a newer value replaces an older one, so a
//! busy log writes its rows once for many entries.
//! Invariants: all rows leave together, in one atomic change. Only log entries overtake them, so a crash leaves the
//! rows of an earlier moment, with the entries that follow it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

/// Bounds the write of the rows, behind which a commit may wait.
const ROWS_MAX: usize = 1_024;
/// Bounds the memory of the rows.
const BYTES_MAX: usize = 2 << 20;
/// Bounds the entries that overtake the rows, which a start after a crash applies again. The bound grows with the rows,
/// or a hundred busy logs would write their rows for nearly every entry.
const PASSED_BYTES_PER_ROW: usize = 64 << 10;
/// The same bound while there are few rows.
const PASSED_BYTES_MIN: usize = 2 << 20;
/// Older rows leave with the next entry or row, so a store with few writes keeps its rows current.
const AGE_MAX: Duration = Duration::from_millis(500);
/// Rows this old are written and synced by themselves. Above `AGE_MAX`, so that a busy store pays no further sync.
const FLUSH_DELAY: Duration = Duration::from_millis(750);

#[derive(Default)]
pub(crate) struct Deferred {
    /// By their keys in `Table::Meta`; `None` deletes.
    rows: BTreeMap<Bytes, Option<Bytes>>,
    /// Of all rows that were held.
    bytes: usize,
    /// Of the entries that overtook them.
    passed_bytes: usize,
    /// When the first of the rows came.
    since: Option<Instant>,
}

impl Deferred {
    /// Takes the rows. Returns whether they may wait.
    pub(crate) fn hold(&mut self, rows: impl IntoIterator<Item = (Bytes, Option<Bytes>)>) -> bool {
        self.since.get_or_insert_with(Instant::now);
        for (key, value) in rows {
            self.bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            self.rows.insert(key, value);
        }
        self.may_wait()
    }

    /// Counts entries of this size. Returns whether they may overtake the rows.
    pub(crate) fn lets_pass(&mut self, bytes: usize) -> bool {
        self.passed_bytes += bytes;
        self.passed_bytes < PASSED_BYTES_MIN.max(self.rows.len() * PASSED_BYTES_PER_ROW) && self.may_wait()
    }

    /// When the rows leave although nothing else is written; `None` without rows.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.since.map(|since| since + FLUSH_DELAY)
    }

    pub(crate) fn take(&mut self) -> BTreeMap<Bytes, Option<Bytes>> {
        std::mem::take(self).rows
    }

    fn may_wait(&self) -> bool {
        self.rows.len() < ROWS_MAX && self.bytes < BYTES_MAX && self.since.is_none_or(|since| since.elapsed() < AGE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn more_entries_may_overtake_the_rows_of_many_logs() {
        for (rows, mebibytes) in [(3_u32, 2_usize), (320, 20)] {
            let mut deferred = Deferred::default();
            assert!(deferred.hold((0..rows).map(|row| (Bytes::from(row.to_string()), None))));
            assert!(deferred.lets_pass((mebibytes << 20) - 1));
            assert!(!deferred.lets_pass(1));
        }
    }
}
