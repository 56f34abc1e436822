//! Finds the named cursors that a change of their log affects, so that idle cursors add nothing to the cost of a write.
//!
//! One loop per log reads the subjects of new records once, looks up the filters that match them, and signals the long
//! polls of those cursors. The proposer signals the cursors that its commands change. `watched.rs` remembers where each
//! filter is known to match nothing, so that a cursor can later skip those records without reading them.
//!
//! Nothing here is replicated. If the loop cannot read the subjects, or falls too far behind, it signals every cursor,
//! and each cursor searches the log itself.
mod watched;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use model::partition::PartitionMachine;
use model::stream::{Cursor, CursorRef};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::watched::WatchedFilters;
use crate::served_log::ServedLog;
use crate::subject_index::SubjectIndex;

/// The maximum number of search steps with which `catch_up` tries to reach the end of the log.
const STEPS_MAX: usize = 16;

pub(crate) struct CursorNews {
    log: Arc<ServedLog>,
    index: Arc<SubjectIndex>,
    /// May be locked while the state machine is locked, but not the other way around.
    filters: Mutex<WatchedFilters>,
    /// Each long poll holds one receiver of its cursor's signal.
    signals: Mutex<BTreeMap<CursorRef, watch::Sender<()>>>,
}

impl CursorNews {
    pub(crate) fn new(log: Arc<ServedLog>, index: Arc<SubjectIndex>) -> Self {
        Self { log, index, filters: Mutex::default(), signals: Mutex::default() }
    }

    /// Follows the log until the task is canceled.
    pub(crate) async fn run(&self) {
        let mut pulses = self.log.local.news();
        loop {
            if self.log.is_open() {
                Box::pin(self.catch_up()).await;
            } else {
                self.reset();
            }
            if pulses.changed().await.is_err() {
                return;
            }
        }
    }

    /// Matches the records up to the last stable offset against the watched filters. Calls may overlap.
    pub(crate) async fn catch_up(&self) {
        let Some(mut from) = self.filters.lock().scanned() else { return };
        let Ok(end) = self.log.machine(PartitionMachine::last_stable_offset) else { return self.reset() };
        for _ in 0..STEPS_MAX {
            if from >= end {
                return;
            }
            let Ok(found) = self.index.count_subjects(&[], from..end).await else { break };
            from = found.rest.start;
            let lasts = found.subjects.iter().map(|(subject, records)| (subject.as_str(), records.last));
            let matching = self.filters.lock().note_records(lasts, from);
            self.signal(matching);
        }
        if from < end {
            self.reset();
        }
    }

    /// Returns the latest offsets at which the cursor's filter is known to match nothing, or `None` if the cursor has
    /// no filter. Also watches the filter, so that a match beyond those offsets signals the cursor.
    pub(crate) fn unmatched(
        &self,
        which: CursorRef,
        cursor: &Cursor,
        machine: &PartitionMachine,
    ) -> Option<Range<i64>> {
        if cursor.filter().is_empty() {
            return None;
        }
        Some(self.filters.lock().watch(which, cursor.filter(), machine.last_stable_offset()))
    }

    /// Returns the first offset, at or after `from`, whose record may match `patterns`, the cursor's filter.
    pub(crate) fn next_candidate(&self, which: CursorRef, patterns: &[String], from: i64) -> i64 {
        self.filters.lock().next_candidate(which, patterns, from)
    }

    /// Stops watching the filters of all cursors except those in `open`.
    pub(crate) fn retain(&self, open: &BTreeSet<CursorRef>) {
        let removed = self.filters.lock().retain(open);
        // A cursor may be newer than `open`. The signal makes its long polls watch the filter again.
        self.signal(removed);
    }

    /// Forgets all filters, and makes every long poll examine its cursor and the log's leadership again.
    pub(crate) fn reset(&self) {
        *self.filters.lock() = WatchedFilters::default();
        for signal in self.signals.lock().values() {
            signal.send_replace(());
        }
    }

    pub(crate) fn subscribe(&self, which: CursorRef) -> watch::Receiver<()> {
        self.signals.lock().entry(which).or_default().subscribe()
    }

    /// Makes the long polls of these cursors examine them again.
    pub(crate) fn signal(&self, cursors: impl IntoIterator<Item = CursorRef>) {
        let signals = self.signals.lock();
        for signal in cursors.into_iter().filter_map(|which| signals.get(&which)) {
            signal.send_replace(());
        }
    }

    pub(crate) fn drop_unused_signals(&self) {
        self.signals.lock().retain(|_, signal| signal.receiver_count() > 0);
    }
}
