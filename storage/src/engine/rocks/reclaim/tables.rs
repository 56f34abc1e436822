//! Compacts the tables that hold deleted ranges. That frees the small entries, which are stored in the tables, and
//! tells RocksDB which blobs are garbage.
//! Invariant: the log's compactions, including RocksDB's own, wait while their output may not fit on the disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, Range};

use super::super::database::{
    ABOVE, LOG, background_errors, family, first_key, handle, owner_end, property, set_log_options,
};
use super::super::space::Space;
use crate::{Error, Table};

/// The ends of ranges, by their start. All purges of a log report the same start, so they merge into one range.
#[derive(Default)]
pub(super) struct DeletedRanges(BTreeMap<(Table, Bytes), Bytes>);

impl DeletedRanges {
    pub(super) fn insert(&mut self, table: Table, from: Bytes, to: Bytes) {
        if from < to {
            let end = self.0.entry((table, from)).or_default();
            *end = to.max(std::mem::take(end));
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Table, &Bytes, &Bytes)> {
        self.0.iter().map(|((table, from), to)| (*table, from, to))
    }
}

pub(super) struct Compactor {
    db: Arc<DB>,
    pending: DeletedRanges,
    failed: DeletedRanges,
    /// The last result of `measure_garbage`, or 0 if a compaction has run since.
    garbage_bytes: u64,
    is_paused: bool,
}

impl Compactor {
    pub(super) fn new(db: Arc<DB>) -> Self {
        Compactor {
            db,
            pending: DeletedRanges::default(),
            failed: DeletedRanges::default(),
            garbage_bytes: 0,
            is_paused: false,
        }
    }

    pub(super) fn note_deleted(&mut self, table: Table, from: Bytes, to: Bytes) {
        self.pending.insert(table, from, to);
    }

    pub(super) fn retry(&mut self) {
        for ((table, from), to) in std::mem::take(&mut self.failed.0) {
            self.pending.insert(table, from, to);
        }
    }

    pub(super) fn has_work(&self) -> bool {
        !self.is_paused && !self.pending.0.is_empty()
    }

    /// Compacts one range, so that only the tables that hold its keys are rewritten. Returns false if it cannot.
    pub(super) fn compact_next(&mut self, space: Space, is_rewriting_blobs: bool) -> Result<bool, Error> {
        if !space.fits_compaction() {
            return Ok(false);
        }
        let Some(((table, from), to)) = self.pending.0.pop_first() else { return Ok(false) };

        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::Skip);
        // The rewrite of blobs keeps the tables busy, so this compaction might otherwise never get its turn.
        options.set_exclusive_manual_compaction(is_rewriting_blobs);
        let errors_before = background_errors(&self.db);
        self.db.compact_range_cf_opt(handle(&self.db, family(table))?, Some(&from), Some(&to), &options);
        self.garbage_bytes = 0;

        if background_errors(&self.db) > errors_before {
            self.failed.insert(table, from, to);
            return Err(Error::Io("a RocksDB compaction failed".into()));
        }
        Ok(true)
    }

    pub(super) fn pause_if_too_large(&mut self, space: Space) -> Result<(), Error> {
        let must_pause = !space.fits_compaction();
        if must_pause == self.is_paused {
            return Ok(());
        }
        if must_pause {
            tracing::warn!(
                spare_bytes = space.spare_bytes,
                compaction_bytes = space.compaction_bytes,
                "the disk is too full for a RocksDB compaction, so deleting data may free no space: enlarge the disk"
            );
        }
        // RocksDB applies the option even if it cannot write its options file.
        self.is_paused = must_pause;
        set_log_options(&self.db, &[("disable_auto_compactions", &must_pause.to_string())])
    }

    /// The most that the log's next compaction can write. RocksDB keeps to `limit`, except when it merges all of
    /// level 0 into the base level.
    pub(super) fn compaction_bytes(&self, limit: u64) -> u64 {
        let base_level = property(&self.db, LOG, "rocksdb.base-level");
        let levels =
            self.db.cf_handle(LOG).and_then(|log| self.db.property_value_cf(log, "rocksdb.levelstats").ok()?);

        let mut merged_bytes = 0;
        for line in levels.unwrap_or_default().lines() {
            let numbers: Vec<u64> = line.split_whitespace().filter_map(|word| word.parse().ok()).collect();
            if let [level, _files, mebibytes] = numbers[..]
                && level <= base_level
            {
                merged_bytes += mebibytes << 20;
            }
        }
        merged_bytes.max(limit).min(self.table_bytes().saturating_sub(self.garbage_bytes))
    }

    fn table_bytes(&self) -> u64 {
        property(&self.db, LOG, "rocksdb.live-sst-files-size")
    }

    /// The approximate size of the tables in the ranges that are not compacted yet.
    pub(super) fn measure_garbage(&mut self) -> u64 {
        let size = |(table, from, to): (Table, &Bytes, &Bytes)| {
            self.db.get_approximate_sizes_cf(self.db.cf_handle(family(table))?, &[Range::new(from, to)]).pop()
        };
        self.garbage_bytes = self.pending.iter().filter_map(size).sum();
        self.garbage_bytes
    }

    /// Notes the ranges before, between and after the logs. They include every range that the previous process purged
    /// or destroyed but did not compact. Compacting a range that no table has keys in costs nothing.
    pub(super) fn note_gaps_between_logs(&mut self) {
        if self.table_bytes() == 0 {
            return;
        }
        let mut from = Bytes::from_static(&[0]);
        // If an entry is unreadable, the last range covers all remaining logs.
        while let Ok(Some(mut first)) = first_key(&self.db, LOG, &from, &ABOVE) {
            let next = owner_end(&first).into();
            // A compaction includes the end of its range, so the gap must end below the first key.
            first.pop();
            self.note_deleted(Table::Log, from, first.into());
            from = next;
        }
        self.note_deleted(Table::Log, from, Bytes::from_static(&ABOVE));
    }
}
