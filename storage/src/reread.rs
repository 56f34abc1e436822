//! The large entries that were read from the engine last. A consumer that takes a few records at a time comes back to
//! the same entry many times. Bounded by `KEPT_BYTES`.
use std::collections::VecDeque;
use std::ops::Range;

use model::GroupId;
use parking_lot::Mutex;

use crate::writer::LogEntry;

/// A smaller entry is cheap to read again.
const ENTRY_BYTES_MIN: usize = 32 << 10;
const KEPT_BYTES: usize = 8 << 20;

/// A group and its `Tail::edited`, so that no entry is found after its log was cut.
type LogVersion = (GroupId, u64);

/// Oldest first.
#[derive(Default)]
pub(crate) struct RereadCache(Mutex<VecDeque<(LogVersion, LogEntry)>>);

impl RereadCache {
    pub(crate) fn get(&self, log: LogVersion, index: u64) -> Option<LogEntry> {
        let kept = self.0.lock();
        kept.iter().rfind(|(of, entry)| *of == log && entry.index == index).map(|(_, entry)| entry.clone())
    }

    pub(crate) fn keep(&self, log: LogVersion, entries: &[LogEntry]) {
        let mut kept = self.0.lock();
        let large = entries.iter().filter(|entry| entry.payload.len() >= ENTRY_BYTES_MIN);
        kept.extend(large.map(|entry| (log, entry.clone())));

        let mut bytes = 0;
        let newest = kept.iter().rev().take_while(|(_, entry)| {
            bytes += entry.cached_bytes();
            bytes <= KEPT_BYTES
        });
        let evicted = kept.len() - newest.count();
        kept.drain(..evicted);
    }

    pub(crate) fn forget(&self, group: GroupId, indexes: Range<u64>) {
        self.0.lock().retain(|((of, _), entry)| *of != group || !indexes.contains(&entry.index));
    }
}
