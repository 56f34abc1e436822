//! Frees the space of deleted values: removes files that no pointer refers to, and moves live values out of files that
//! are mostly garbage, in small steps.
//! Invariants: only one thread sweeps; after a failure, at worst a file stays until the next start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use rocksdb::{ColumnFamily, DB, IteratorMode, ReadOptions, WriteBatch, WriteOptions};
use tokio::time::Instant;

use super::super::{error, family, handle};
use super::{EXTENTS, Extent, OWNER_BYTES, Pointer, Tally, ValueLog, owner, row_key};
use crate::{Error, Table, codec};

/// The size limit of an extent row.
const ROW_BYTES_MAX: usize = 1_024;
/// A log is deleted from its start, so the search for its dead extents ends after this many live extents.
const NEEDED_MAX: usize = 16;
/// Values are moved when at least half of the bytes of all files, and this many, are garbage.
const GARBAGE_BYTES_MIN: u64 = 256 << 20;
/// Bytes moved in one sweep. The limit keeps dead files from waiting long for the next sweep.
const MOVED_BYTES_MAX: u64 = 64 << 20;
/// Bytes moved in one step of a sweep.
const STEP_BYTES: usize = 1 << 20;
/// After a step the sweeper leaves the disk to commits for this many times the step's duration, up to `PAUSE_MAX`.
const PAUSES: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Appended to an owner, this sorts after all keys of that owner.
const ABOVE: [u8; 17] = [0xff; 17];

/// The garbage collector of the value log.
pub(in super::super) struct Sweeper {
    db: Arc<DB>,
    log: Arc<ValueLog>,
    /// Inclusive ranges of owners whose logs had deletions since the last sweep.
    pending: BTreeSet<(Vec<u8>, Vec<u8>)>,
    /// Files that the sweeper has begun to empty. It does not try again after a failure.
    tried: BTreeSet<u64>,
}

impl Sweeper {
    /// The first sweep checks all owners, since the previous process may have left work undone.
    pub(in super::super) fn new(db: Arc<DB>, log: Arc<ValueLog>) -> Self {
        Sweeper { db, log, pending: all_owners(), tried: BTreeSet::new() }
    }

    /// Builds the tallies of the files of earlier processes. `Head::finish` keeps those of new files.
    ///
    /// # Errors
    /// `Io`, `Corrupt`.
    pub(in super::super) fn count(&self) -> Result<(), Error> {
        let mut tallies = BTreeMap::<u64, Tally>::new();
        for number in self.log.numbers()?.into_iter().filter(|number| *number <= self.log.newest_before) {
            let file_bytes = std::fs::metadata(self.log.path(number)).map_or(0, |metadata| metadata.len());
            tallies.insert(number, Tally { file_bytes, ..Tally::default() });
        }
        for row in rows(&self.db, handle(&self.db, EXTENTS)?, &[], &ABOVE) {
            let (number, extent) = parse(row)?;
            if let Some(tally) = tallies.get_mut(&number) {
                tally.owners += 1;
                tally.extent_bytes += extent.bytes;
            }
        }
        self.log.head().tallies.append(&mut tallies);
        Ok(())
    }

    /// Notes that something was deleted in `from..to`.
    pub(in super::super) fn note_deleted(&mut self, from: &[u8], to: &[u8]) {
        self.pending.insert((owner(from).into(), owner(to).into()));
    }

    /// Runs one sweep. Returns whether another sweep should follow at once.
    pub(in super::super) fn sweep(&mut self) -> bool {
        self.try_sweep().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot reclaim the disk space of deleted data yet");
            self.pending = all_owners();
            false
        })
    }

    fn try_sweep(&mut self) -> Result<bool, Error> {
        // Writes during this sweep do not go to files below `complete`.
        let db = self.db.clone();
        let complete = self.log.head().complete();
        for (mut from, to) in std::mem::take(&mut self.pending) {
            let mut destroyed = self.log.head().take_destroyed(&from, &to);
            let upto = [&to[..], &ABOVE].concat();
            while let Some(row) = rows(&db, handle(&db, EXTENTS)?, &from, &upto).next() {
                let group = owner(&parse(row)?.1.first).to_vec();
                self.drop_dead_extents(&group, destroyed.remove(&group).unwrap_or(0), complete)?;
                from = [&group[..], &ABOVE].concat();
            }
        }
        let mut files: Vec<_> = {
            let head = self.log.head();
            head.tallies.range(..complete).map(|(number, tally)| (*number, *tally)).collect()
        };
        self.remove(files.extract_if(.., |(_, tally)| tally.owners == 0).map(|(number, _)| number).collect())?;
        files.retain(|(number, _)| !self.tried.contains(number));
        let all: u64 = files.iter().map(|(_, tally)| tally.file_bytes).sum();
        let live: u64 = files.iter().map(|(_, tally)| tally.extent_bytes).sum();
        if all.saturating_sub(live) < GARBAGE_BYTES_MIN.max(all / 2) {
            return Ok(false);
        }
        files.sort_by_key(|(_, tally)| tally.extent_bytes);
        let mut bytes = 0;
        let some = files.into_iter().take_while(|(_, tally)| {
            bytes += tally.extent_bytes;
            bytes <= MOVED_BYTES_MAX
        });
        self.empty(&some.map(|(number, _)| number).collect())
    }

    /// Deletes the dead extents of one log: those below its first key, and those in files below `destroyed`.
    fn drop_dead_extents(&mut self, group: &[u8], destroyed: u64, complete: u64) -> Result<(), Error> {
        let files = handle(&self.db, EXTENTS)?;
        let log = handle(&self.db, family(Table::Log))?;
        let upto = [group, &ABOVE].concat();
        let first = rows(&self.db, log, group, &upto).next().transpose().map_err(error)?.map(|(key, _)| key);
        let mut needed = 0;
        for row in rows(&self.db, files, group, &upto) {
            let (number, extent) = parse(row)?;
            if number >= complete {
                self.pending.insert((group.into(), group.into()));
                break;
            }
            if number < destroyed || first.as_ref().is_none_or(|first| first[..] > extent.last[..]) {
                self.forget(number, &extent)?;
                continue;
            }
            needed += 1;
            if needed == NEEDED_MAX {
                break;
            }
        }
        Ok(())
    }

    /// Deletes the row of a dead extent and updates its file's tally.
    fn forget(&self, number: u64, extent: &Extent) -> Result<(), Error> {
        let key = row_key(number, owner(&extent.first));
        self.db.delete_cf_opt(handle(&self.db, EXTENTS)?, key, &options(false)).map_err(error)?;
        if let Some(tally) = self.log.head().tallies.get_mut(&number) {
            tally.owners = tally.owners.saturating_sub(1);
            tally.extent_bytes = tally.extent_bytes.saturating_sub(extent.bytes);
        }
        Ok(())
    }

    fn remove(&mut self, gone: Vec<u64>) -> Result<(), Error> {
        if !gone.is_empty() {
            // Sync first, so that a power failure cannot bring back pointers into these files.
            self.db.flush_wal(true).map_err(error)?;
        }
        for number in gone.into_iter().take_while(|_| !self.log.ends.load(Ordering::Relaxed)) {
            self.log.remove(number)?;
            self.tried.remove(&number);
        }
        Ok(())
    }

    /// Moves the live values out of `files` and removes the files. Returns false if there are none, or the store is
    /// closing.
    fn empty(&mut self, files: &BTreeSet<u64>) -> Result<bool, Error> {
        self.tried.extend(files);
        let all = rows(&self.db, handle(&self.db, EXTENTS)?, &[], &ABOVE).map(parse);
        let extents: Vec<_> = all.filter(|row| row.as_ref().map_or(true, |(file, _)| files.contains(file))).collect();
        for row in extents {
            let (number, extent) = row?;
            let mut from = Some(extent.first.clone());
            while let Some(start) = from {
                if self.log.ends.load(Ordering::Relaxed) {
                    return Ok(false);
                }
                let began = Instant::now();
                from = self.step(number, &start, &extent.last)?;
                pause(began.elapsed());
            }
            self.forget(number, &extent)?;
        }
        self.remove(files.iter().copied().collect())?;
        Ok(!files.is_empty())
    }

    /// Moves about `STEP_BYTES` of values from a file to the head. Returns the key to continue with.
    fn step(&self, number: u64, from: &[u8], last: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let log = handle(&self.db, family(Table::Log))?;
        let mut found = Vec::new();
        let mut bytes = 0;
        let mut next = None;
        for row in rows(&self.db, log, from, last) {
            let (key, stored) = row.map_err(error)?;
            if bytes >= STEP_BYTES {
                next = Some(key.into());
                break;
            }
            // Rows that point elsewhere count too, since they were read.
            bytes += stored.len();
            if let Some(pointer) = Pointer::parse(&stored).filter(|pointer| pointer.file == number)
                && let Some(value) = self.log.read(&pointer)?
            {
                bytes += value.len();
                found.push((key, stored, value));
            }
        }
        if found.is_empty() {
            return Ok(next);
        }
        let mut head = self.log.head();
        let mut batch = WriteBatch::default();
        self.log.prepare(&mut head)?;
        for (key, stored, value) in found {
            // The entry may have been deleted or overwritten meanwhile.
            if self.db.get_pinned_cf(log, &key).map_err(error)?.is_some_and(|now| now[..] == stored[..]) {
                batch.put_cf(log, &key, head.add(&key, &[value]));
            }
        }
        for (key, row) in head.finish()? {
            batch.put_cf(handle(&self.db, EXTENTS)?, key, row);
        }
        self.db.write_opt(batch, &options(true)).map_err(error)?;
        Ok(next)
    }
}

fn all_owners() -> BTreeSet<(Vec<u8>, Vec<u8>)> {
    [(Vec::new(), vec![0xff; OWNER_BYTES])].into()
}

/// The sweeper's writes fail instead of stalling: a stall after a failed flush could block all commits for ever.
fn options(sync: bool) -> WriteOptions {
    let mut options = WriteOptions::default();
    options.set_sync(sync);
    options.set_no_slowdown(true);
    options
}

/// Leaves the disk to commits after a step that took so long.
#[allow(clippy::disallowed_methods, reason = "a thread of its own, in real time")]
fn pause(took: Duration) {
    thread::sleep((took * PAUSES).min(PAUSE_MAX));
}

type Row = Result<(Box<[u8]>, Box<[u8]>), rocksdb::Error>;

/// The rows from the first key to the last.
fn rows<'a>(db: &'a DB, family: &ColumnFamily, first: &[u8], last: &[u8]) -> impl Iterator<Item = Row> + 'a {
    let mut options = ReadOptions::default();
    options.set_iterate_lower_bound(first);
    options.set_iterate_upper_bound([last, &[0]].concat());
    db.iterator_cf_opt(family, options, IteratorMode::Start)
}

/// Decodes an extent row into the file number and the extent.
fn parse(row: Row) -> Result<(u64, Extent), Error> {
    let (key, row) = row.map_err(error)?;
    let number = key.last_chunk().ok_or_else(|| Error::Corrupt(format!("invalid key of {} bytes", key.len())))?;
    Ok((u64::from_be_bytes(*number), codec::decode(&row, ROW_BYTES_MAX)?))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use model::GroupId;

    use super::*;
    use crate::engine::rocks::{RocksEngine, RocksOptions, wait_closed};
    use crate::{Engine, Op, ScanLimit, keys};

    const ALL: ScanLimit = ScanLimit { bytes: usize::MAX, rows: usize::MAX };

    /// Each entry's value repeats its index.
    fn puts(group: u32, indexes: std::ops::Range<u64>) -> Vec<Op> {
        let value = |index: u64| Bytes::from(index.to_be_bytes().repeat(1_000));
        let put =
            |index| Op::Put { table: Table::Log, key: keys::log(GroupId(group), index, 1), parts: vec![value(index)] };
        indexes.map(put).collect()
    }

    fn indexes(engine: &RocksEngine, group: u32) -> Vec<u64> {
        let from = keys::log_from(GroupId(group), 0);
        let to = keys::log_end(GroupId(group));
        let index = |(key, value): (Bytes, Bytes)| {
            let (_, index, _) = keys::parse_log(&key).unwrap();
            assert_eq!(value, index.to_be_bytes().repeat(1_000));
            index
        };
        engine.scan(Table::Log, &from, &to, ALL, false).unwrap().into_iter().map(index).collect()
    }

    fn purge(engine: &RocksEngine, group: u32, upto: u64) {
        let from = keys::log_from(GroupId(group), 0);
        let to = keys::log_from(GroupId(group), upto + 1);
        engine.write(&[Op::DeleteRange { table: Table::Log, from, to }], false).unwrap();
    }

    /// A store with logs 1 and 2 in the same files of 16 MiB.
    fn store() -> (tempfile::TempDir, Arc<RocksEngine>) {
        let folder = tempfile::tempdir().unwrap();
        let options = RocksOptions { value_log_bytes_min: 1, ..RocksOptions::default() };
        let mut engine = RocksEngine::open(folder.path(), options).unwrap();
        // Stop the reclaimer: the tests run their own sweeper.
        let own = Arc::get_mut(&mut engine).unwrap();
        own.reclaims = None;
        own.reclaimer.take().unwrap().join().unwrap();
        for start in (0..3_000).step_by(100) {
            let ops = [puts(1, start..start + 100), puts(2, start..start + 100)].concat();
            engine.write(&ops, true).unwrap();
        }
        assert_eq!(engine.values.numbers().unwrap(), [1, 2, 3]);
        (folder, engine)
    }

    fn close(folder: tempfile::TempDir, engine: Arc<RocksEngine>) {
        drop(engine);
        assert!(wait_closed(folder.path(), std::time::Duration::from_secs(30)));
    }

    #[test]
    fn a_file_goes_when_no_log_has_anything_in_it() {
        let (folder, engine) = store();
        let mut sweeper = Sweeper::new(engine.db.clone(), engine.values.clone());
        purge(&engine, 1, 2_999);
        sweeper.try_sweep().unwrap();
        assert_eq!(engine.values.numbers().unwrap(), [1, 2, 3], "log 2 is there");
        purge(&engine, 2, 1_500);
        sweeper.note_deleted(&keys::log_from(GroupId(2), 0), &keys::log_from(GroupId(2), 1_501));
        sweeper.try_sweep().unwrap();
        assert_eq!(engine.values.numbers().unwrap(), [2, 3]);
        assert_eq!(indexes(&engine, 2), (1_501..3_000).collect::<Vec<_>>());
        close(folder, engine);
    }

    /// The recreated log has low indexes again, and its values are in the newest file.
    #[test]
    fn files_of_a_log_that_is_founded_anew_go() {
        let (folder, engine) = store();
        let from = keys::log_from(GroupId(1), 0);
        let to = keys::log_end(GroupId(2));
        purge(&engine, 1, 2_999);
        let destroy = Op::DeleteRange { table: Table::Log, from: keys::log_from(GroupId(2), 0), to: to.clone() };
        engine.write(&[destroy], true).unwrap();
        engine.write(&puts(2, 0..10), true).unwrap();
        let mut sweeper = Sweeper::new(engine.db.clone(), engine.values.clone());
        sweeper.note_deleted(&from, &to);
        sweeper.try_sweep().unwrap();
        assert_eq!(engine.values.numbers().unwrap(), [3]);
        assert_eq!(indexes(&engine, 2), (0..10).collect::<Vec<_>>());
        close(folder, engine);
    }

    /// Exclusive queues come and go, hundreds a second.
    #[test]
    fn logs_without_large_values_leave_no_trace() {
        let (folder, engine) = store();
        let mut sweeper = Sweeper::new(engine.db.clone(), engine.values.clone());
        sweeper.try_sweep().unwrap();
        for group in 1_000..2_000 {
            let from = keys::log_from(GroupId(group), 0);
            let to = keys::log_end(GroupId(group));
            engine.write(&[Op::DeleteRange { table: Table::Log, from: from.clone(), to: to.clone() }], false).unwrap();
            sweeper.note_deleted(&from, &to);
        }
        assert_eq!(engine.values.head().destroyed.len(), 1_000);
        sweeper.try_sweep().unwrap();
        assert_eq!(engine.values.head().destroyed.len(), 0);
        close(folder, engine);
    }

    #[test]
    fn the_largest_entry_does_not_keep_its_memory() {
        let (folder, engine) = store();
        let parts = vec![Bytes::from(vec![7; 64 << 20])];
        engine.write(&[Op::Put { table: Table::Log, key: keys::log(GroupId(3), 1, 1), parts }], true).unwrap();
        assert!(engine.values.head().buffer.capacity() <= 8 << 20);
        close(folder, engine);
    }

    /// Reads and purges run while the sweeper moves values.
    #[test]
    fn values_stay_readable_while_they_are_moved_and_deleted_ones_stay_deleted() {
        let (folder, engine) = store();
        purge(&engine, 1, 2_999);
        std::thread::scope(|threads| {
            let mover = threads.spawn(|| {
                let mut sweeper = Sweeper::new(engine.db.clone(), engine.values.clone());
                assert!(sweeper.empty(&[1, 2].into()).unwrap());
            });
            let mut upto = 0;
            while !mover.is_finished() {
                upto += 1;
                purge(&engine, 2, upto);
                assert_eq!(indexes(&engine, 2), (upto + 1..3_000).collect::<Vec<_>>());
            }
            assert!(upto > 3, "no read ran during the move");
        });
        assert_eq!(engine.values.numbers().unwrap(), [3, 4]);
        close(folder, engine);
    }

    /// The previous process ended before it swept.
    #[test]
    fn files_of_an_earlier_process_are_counted() {
        let (folder, engine) = store();
        purge(&engine, 1, 2_999);
        purge(&engine, 2, 1_500);
        drop(engine);
        assert!(wait_closed(folder.path(), Duration::from_secs(30)));
        std::fs::write(folder.path().join("00000009.values"), "nothing refers to it").unwrap();
        let engine = RocksEngine::open(folder.path(), RocksOptions::default()).unwrap();
        let began = Instant::now();
        while engine.values.numbers().unwrap() != [2, 3] {
            assert!(began.elapsed() < Duration::from_secs(30), "{:?}", engine.values.numbers());
            pause(Duration::from_millis(1));
        }
        assert_eq!(indexes(&engine, 2), (1_501..3_000).collect::<Vec<_>>());
        close(folder, engine);
    }

    #[test]
    fn a_value_that_looks_like_a_pointer_is_read_back_unchanged() {
        let (folder, engine) = store();
        let key = keys::log(GroupId(2), 0, 1);
        let stored = engine.db.get_cf(engine.family(Table::Log).unwrap(), &key).unwrap().unwrap();
        assert!(Pointer::parse(&stored).is_some());
        let stored = Bytes::from(stored);
        let parts = vec![stored.slice(..9), stored.slice(9..)];
        engine.write(&[Op::Put { table: Table::Log, key: key.clone(), parts }], true).unwrap();
        assert_eq!(engine.get(Table::Log, &key).unwrap(), Some(stored));
        close(folder, engine);
    }
}
