//! Moves the live values out of the files with the most garbage. Each file is deleted before the next is read, so a
//! rewrite needs free space only for the live values of one file.
//! Invariant: a pointer is replaced only under the lock of the head, and only if it has not changed meanwhile.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rocksdb::{DB, WriteBatch};
use tokio::time::Instant;

use super::super::database::{ABOVE, EXTENTS, LOG, error, handle, try_write};
use super::super::space::Space;
use super::sweep::{KeyedPointer, drop_extent, pointers, remove_unused_files};
use super::{Appender, Pointer, ValueLog, extents};
use crate::Error;

/// A file is filled with this many writes, each of which can delay a commit.
const WRITES_PER_FILE: u64 = 16;
/// After a write, the rewriter leaves the disk to commits for this many times the write's duration.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(1);

pub(in super::super) struct Rewriter {
    db: Arc<DB>,
    log: Arc<ValueLog>,
    appender: Appender,
    plan: Plan,
    /// Files that remained after their rewrite. They wait for `retry`.
    failed: BTreeSet<u64>,
}

#[derive(Default)]
struct Plan {
    /// The files to rewrite, with the oldest values last. Taking them by age keeps values that expire together in the
    /// same file.
    files: Vec<u64>,
    /// All logs that can have values in those files.
    owners: Arc<[Vec<u8>]>,
    bytes_to_free: u64,
}

impl Rewriter {
    pub(in super::super) fn new(db: Arc<DB>, log: Arc<ValueLog>) -> Self {
        Rewriter { db, log, appender: Appender::default(), plan: Plan::default(), failed: BTreeSet::new() }
    }

    pub(in super::super) fn retry(&mut self) {
        self.failed.clear();
    }

    pub(in super::super) fn has_plan(&self) -> bool {
        !self.plan.files.is_empty()
    }

    pub(in super::super) fn garbage_bytes(&self) -> u64 {
        self.log.usage().unwrap_or_default().garbage
    }

    /// Rewrites one file. Returns false if no rewrite is worthwhile or fits into the free space.
    pub(in super::super) fn rewrite_next(&mut self, space: Space) -> Result<bool, Error> {
        let usage = self.log.usage().unwrap_or_default();
        // After a large deletion, other files than the planned ones may have the most garbage.
        if let Some(bytes) = space.bytes_to_free(usage)
            && (!self.has_plan() || bytes > 2 * self.plan.bytes_to_free)
        {
            self.log.seal(&mut self.appender);
            self.plan = self.make_plan(bytes, space)?;
        }
        let Some(number) = self.plan.files.pop() else {
            self.log.seal(&mut self.appender);
            self.appender = Appender::default();
            return Ok(false);
        };

        let tally = self.log.tallies.lock().get(number);
        if tally.is_some_and(|tally| tally.extent_bytes <= space.step_bytes()) {
            let result = self.rewrite(number, &self.plan.owners.clone(), space.is_urgent(usage));
            if self.log.tallies.lock().get(number).is_some() {
                self.failed.insert(number);
            }
            result?;
        }
        Ok(true)
    }

    fn make_plan(&self, bytes_to_free: u64, space: Space) -> Result<Plan, Error> {
        let mut candidates = self.log.tallies.lock().with_garbage();
        candidates.retain(|(number, tally)| !self.failed.contains(number) && tally.extent_bytes <= space.step_bytes());
        candidates.sort_by_key(|(_, tally)| tally.extent_bytes * 1_000 / tally.file_bytes);

        let mut files = Vec::new();
        let mut freed = 0;
        for (number, tally) in candidates {
            if freed >= bytes_to_free {
                break;
            }
            freed += tally.garbage_bytes();
            files.push(number);
        }
        files.sort_by_cached_key(|number| Reverse((self.log.written_at(*number), *number)));
        Ok(Plan { files, owners: extents::owners(&self.db, &[], &ABOVE)?.into(), bytes_to_free })
    }

    /// Moves the values of `owners` out of a sealed file, and deletes the file if no others remain.
    pub(super) fn rewrite(&mut self, number: u64, owners: &[Vec<u8>], is_urgent: bool) -> Result<(), Error> {
        let mut emptied = Vec::new();
        let mut live = Vec::new();
        for owner in owners {
            if let Some(extent) = extents::get(&self.db, number, owner)? {
                live.extend(pointers(&self.db, &self.log, number, &extent)?.collect::<Result<Vec<_>, _>>()?);
                emptied.push(extent);
            }
        }

        let mut rest = live.as_slice();
        while !rest.is_empty() {
            if self.log.is_ending() {
                return Ok(());
            }
            let began = Instant::now();
            let moved = self.move_some(number, rest)?;
            rest = rest.split_at(moved).1;
            if !is_urgent {
                pause(began.elapsed());
            }
        }

        for extent in &emptied {
            drop_extent(&self.db, &self.log, number, extent)?;
        }
        remove_unused_files(&self.db, &self.log)
    }

    /// Moves the first values of `live` out of file `number` in one write. Returns how many it has moved.
    fn move_some(&mut self, number: u64, live: &[KeyedPointer]) -> Result<usize, Error> {
        let mut values = Vec::new();
        let mut bytes = 0;
        for (key, pointer) in live {
            let missing = || Error::Corrupt(format!("{} is missing", self.log.path(number).display()));
            let value = self.log.read(pointer).and_then(|value| value.ok_or_else(missing));
            values.push(value.inspect_err(|_| self.log.note_suspect(key))?);
            bytes += u64::from(pointer.bytes);
            if bytes >= self.log.file_bytes / WRITES_PER_FILE {
                break;
            }
        }

        self.log.prepare(&mut self.appender)?;
        let moved: Vec<_> = live.iter().zip(values).map(|((key, _), value)| self.appender.add(key, &[value])).collect();
        let mut batch = WriteBatch::default();
        for (key, row) in self.log.finish(&mut self.appender)? {
            batch.put_cf(handle(&self.db, EXTENTS)?, key, row);
        }
        if let (Some(file), Some(time)) = (&self.appender.file, self.log.written_at(number)) {
            // The time only orders later rewrites, so a failure is harmless.
            drop(file.set_modified(time));
        }

        let family = handle(&self.db, LOG)?;
        let _no_commits = self.log.head();
        for ((key, old), new) in live.iter().zip(&moved) {
            let stored = self.db.get_pinned_cf(family, key).map_err(error)?;
            if stored.and_then(|stored| Pointer::parse(&stored)) == Some(*old) {
                batch.put_cf(family, key, new);
            }
        }
        try_write(&self.db, batch)?;
        Ok(moved.len())
    }
}

#[allow(clippy::disallowed_methods, reason = "a thread of its own, in real time")]
fn pause(took: Duration) {
    thread::sleep((took * PAUSE_FACTOR).min(PAUSE_MAX));
}
