//! Frees the space of deleted ranges. Compacting a range drops the blob files that hold only dead values; if too much
//! garbage remains in shared files, the oldest blob files are rewritten. The value log is swept afterwards.
//! Invariant: runs on its own thread, one range at a time, and ends when the engine is dropped.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use rocksdb::{BottommostLevelCompaction, ColumnFamily, CompactOptions, DB};
use tokio::time::Instant;

use super::threads::Threads;
use super::value_log::{Sweeper, ValueLog};
use super::{RocksOptions, family};
use crate::{Error, Table};

/// Blob files are rewritten when at least half of their bytes, and this many, are garbage.
const GARBAGE_BYTES_MIN: u64 = 256 << 20;
/// Share of the blob files, oldest first, that such a pass rewrites.
const REWRITTEN_SHARE: &str = "0.5";

/// How long deleted ranges are gathered on a disk that is short of space.
const SHORT_DELAY: Duration = Duration::from_secs(1);

/// A deleted range.
pub(super) struct Range {
    pub(super) table: Table,
    pub(super) from: Bytes,
    pub(super) to: Bytes,
}

/// Tells how long to gather deleted ranges, by the space that is left on the disk of `path`.
pub(super) fn delay(path: &Path, options: &RocksOptions) -> impl Fn() -> Duration + Send + use<> {
    let path = path.to_owned();
    let RocksOptions { reclaim_delay, scarce_bytes, .. } = *options;
    move || match rustix::fs::statvfs(&path) {
        Ok(device) if device.f_bavail * device.f_frsize < scarce_bytes => reclaim_delay.min(SHORT_DELAY),
        _ => reclaim_delay,
    }
}

pub(super) fn start(
    threads: &Threads,
    db: Arc<DB>,
    values: Arc<ValueLog>,
    ranges: Receiver<Range>,
    delay: impl Fn() -> Duration + Send + 'static,
) -> Result<JoinHandle<()>, Error> {
    let mut sweeper = Sweeper::new(db.clone(), values);
    let run = move || {
        if let Err(error) = sweeper.count() {
            tracing::warn!(%error, "cannot reclaim the disk space of deleted data until the node restarts");
        }
        let mut again = sweeper.sweep();
        while let Some(found) = gather(&ranges, &delay, again) {
            if !found.is_empty() {
                reclaim(&db, &found);
            }
            found.iter().for_each(|((_, from), to)| sweeper.note_deleted(from, to));
            again = sweeper.sweep();
        }
    };
    threads.spawn("storage-reclaim", run)
}

/// Deleted ranges by their start. All purges of a log report the same start, so they merge into one range.
type Gathered = BTreeMap<(Table, Bytes), Bytes>;

/// Collects ranges until `delay` after the first one, or with `now` only those already queued. `None` when the engine
/// is gone. The delay is asked for again while they wait, since the disk may fill meanwhile.
fn gather(ranges: &Receiver<Range>, delay: impl Fn() -> Duration, now: bool) -> Option<Gathered> {
    let mut found = Gathered::new();
    let mut note = |Range { table, from, to }: Range| {
        let end = found.entry((table, from)).or_default();
        *end = to.max(std::mem::take(end));
    };
    if !now {
        note(ranges.recv().ok()?);
    }
    let began = Instant::now();
    loop {
        let left = if now { Duration::ZERO } else { delay().saturating_sub(began.elapsed()) };
        match ranges.recv_timeout(left.min(SHORT_DELAY)) {
            Ok(range) => note(range),
            Err(RecvTimeoutError::Timeout) if left <= SHORT_DELAY => return Some(found),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return None,
        }
    }
}

/// Compacts each range by itself, so that only the tables that hold its keys are rewritten. A failure costs space only.
fn reclaim(db: &DB, ranges: &Gathered) {
    for ((table, from), to) in ranges {
        if let Some(family) = db.cf_handle(family(*table)) {
            compact(db, family, Some(from), Some(to), BottommostLevelCompaction::Skip);
        }
    }
    if let Some(log) = db.cf_handle(family(Table::Log))
        && mostly_garbage(db, log)
    {
        rewrite(db, log);
    }
}

fn compact(
    db: &DB,
    family: &ColumnFamily,
    from: Option<&Bytes>,
    to: Option<&Bytes>,
    bottom: BottommostLevelCompaction,
) {
    let mut options = CompactOptions::default();
    options.set_bottommost_level_compaction(bottom);
    // Flushes and automatic compactions go on meanwhile.
    options.set_exclusive_manual_compaction(false);
    db.compact_range_cf_opt(family, from, to, &options);
}

fn mostly_garbage(db: &DB, family: &ColumnFamily) -> bool {
    let number = |name: &str| db.property_int_value_cf(family, name).ok().flatten().unwrap_or(0);
    let garbage = number("rocksdb.live-blob-file-garbage-size");
    garbage >= GARBAGE_BYTES_MIN && garbage >= number("rocksdb.live-blob-file-size") / 2
}

fn rewrite(db: &DB, family: &ColumnFamily) {
    let switch = |on: &str| {
        db.set_options_cf(
            family,
            &[("enable_blob_garbage_collection", on), ("blob_garbage_collection_age_cutoff", REWRITTEN_SHARE)],
        )
    };
    match switch("true") {
        // Compacted keys are in the bottom level, which RocksDB rewrites only when forced.
        Ok(()) => compact(db, family, None, None, BottommostLevelCompaction::Force),
        Err(error) => tracing::warn!(%error, "cannot enable garbage collection of RocksDB blob files"),
    }
    if let Err(error) = switch("false") {
        tracing::warn!(%error, "cannot disable garbage collection of RocksDB blob files");
    }
}

#[cfg(test)]
mod tests {
    use model::GroupId;
    use rocksdb::ColumnFamilyDescriptor;

    use super::super::Size;
    use super::super::value_log::EXTENTS;
    use super::*;
    use crate::keys;

    #[test]
    fn a_disk_that_is_short_of_space_gets_it_back_without_the_long_delay() {
        let folder = tempfile::tempdir().unwrap();
        let with = |scarce_bytes| delay(folder.path(), &RocksOptions { scarce_bytes, ..RocksOptions::default() });
        assert_eq!(with(0)(), RocksOptions::default().reclaim_delay);

        let (deleted, ranges) = std::sync::mpsc::channel();
        deleted.send(Range { table: Table::Log, from: Bytes::new(), to: Bytes::new() }).unwrap();
        let began = Instant::now();
        assert_eq!(gather(&ranges, with(u64::MAX), false).unwrap().len(), 1);
        assert!(began.elapsed() < with(0)() / 2);
    }

    #[test]
    fn bottom_level_files_are_rewritten_without_their_garbage() {
        let folder = tempfile::tempdir().unwrap();
        let options = RocksOptions::default();
        let size = Size { bytes: 32 << 20, count: 4 };
        let families = [
            ColumnFamilyDescriptor::new(EXTENTS, options.extents_family(size)),
            ColumnFamilyDescriptor::new(family(Table::Log), options.log_family(size)),
        ];
        let db = DB::open_cf_descriptors(&options.database(false), folder.path(), families).unwrap();
        let log = db.cf_handle(family(Table::Log)).unwrap();
        let [gone, stays] = [1, 2].map(GroupId);
        // Every file has values of both groups.
        for index in 0..1_000 {
            for group in [gone, stays] {
                db.put_cf(log, keys::log(group, index, 1), [7; 32 << 10]).unwrap();
            }
        }
        db.flush_cf(log).unwrap();
        let from = keys::log_from(gone, 0);
        let to = keys::log_end(gone);
        db.delete_range_cf(log, &from, &to).unwrap();
        reclaim(&db, &[((Table::Log, from), to)].into());
        let garbage = || db.property_int_value_cf(log, "rocksdb.live-blob-file-garbage-size").unwrap().unwrap();
        let before = garbage();
        assert!(before > 16 << 20, "{before}");
        rewrite(&db, log);
        assert!(garbage() <= before * 2 / 3, "{before} bytes, now {}", garbage());
    }
}
