//! Finds the extents whose values are all deleted, and deletes the files that have no extents left.
//! Invariant: an extent is dropped only if its file was sealed before the sweeper looked at the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rocksdb::{DB, WriteBatch};

use super::super::database::{ABOVE, EXTENTS, LOG, error, first_key, handle, owner, owner_end, rows, try_write};
use super::super::device::file_numbers;
use super::extents::{self, Extent, row_key};
use super::tallies::Tally;
use super::{Pointer, SUFFIX, ValueLog};
use crate::{Closed, Error};

/// A rebuilt replica reuses its keys, so only the pointers tell that its old extents are dead. Those extents are in the
/// oldest files, so the sweeper stops checking pointers after this many live extents in a row.
const VERIFIED_MAX: usize = 3;

/// Tasks run in this order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    /// Builds the tallies of the files of earlier processes.
    Count,
    /// Finds the logs that have keys in a deleted range.
    FindLogs {
        from: Vec<u8>,
        to: Vec<u8>,
    },
    SweepLog {
        owner: Vec<u8>,
    },
}

pub(in super::super) struct Sweeper {
    db: Arc<DB>,
    log: Arc<ValueLog>,
    pending: BTreeSet<Task>,
    failed: BTreeSet<Task>,
    /// The tasks to repeat when a file is sealed, by the number of that file.
    deferred: BTreeMap<u64, BTreeSet<Task>>,
}

impl Sweeper {
    /// The first sweep checks all logs, since the previous process may have left work undone.
    pub(in super::super) fn new(db: Arc<DB>, log: Arc<ValueLog>) -> Self {
        let pending = [Task::Count, Task::FindLogs { from: Vec::new(), to: ABOVE.into() }].into();
        Sweeper { db, log, pending, failed: BTreeSet::new(), deferred: BTreeMap::new() }
    }

    pub(in super::super) fn note_deleted(&mut self, from: &[u8], to: &[u8]) {
        self.pending.insert(Task::FindLogs { from: owner(from).into(), to: owner(to).into() });
    }

    pub(in super::super) fn retry(&mut self) {
        self.pending.append(&mut self.failed);
    }

    pub(in super::super) fn has_work(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Runs one task. Returns false if there is none.
    pub(in super::super) fn sweep_next(&mut self) -> Result<bool, Error> {
        if self.pending.is_empty() {
            let sealed = self.log.tallies.lock().sealed();
            let due = self.deferred.extract_if(.., |number, _| sealed.contains(*number));
            self.pending.extend(due.flat_map(|(_, tasks)| tasks));
        }

        let task = self.pending.pop_first();
        if let Some(task) = &task
            && let Err(error) = self.run(task)
        {
            self.failed.insert(task.clone());
            return Err(error);
        }
        remove_unused_files(&self.db, &self.log)?;
        Ok(task.is_some())
    }

    fn run(&mut self, task: &Task) -> Result<(), Error> {
        match task {
            Task::Count => self.count(),
            Task::FindLogs { from, to } => {
                let owners = extents::owners(&self.db, from, to)?;
                self.pending.extend(owners.into_iter().map(|owner| Task::SweepLog { owner }));
                Ok(())
            }
            Task::SweepLog { owner } => self.sweep_log(owner),
        }
    }

    fn count(&self) -> Result<(), Error> {
        let mut tallies = BTreeMap::new();
        for number in file_numbers(&self.log.directory, SUFFIX)? {
            if number <= self.log.newest_before {
                let file_bytes = self.log.path(number).metadata().map_or(0, |metadata| metadata.len());
                tallies.insert(number, Tally { file_bytes, ..Tally::default() });
            }
        }

        for row in extents::scan(&self.db, &[], &ABOVE)? {
            if self.log.is_ending() {
                return Ok(());
            }
            let (number, extent) = row?;
            if let Some(tally) = tallies.get_mut(&number) {
                tally.extents += 1;
                tally.extent_bytes += extent.bytes;
            }
        }
        self.log.tallies.lock().add_earlier_files(tallies);
        Ok(())
    }

    /// Checks all extents of a log, because a rewrite puts the oldest values into the newest files.
    fn sweep_log(&mut self, owner: &[u8]) -> Result<(), Error> {
        let sealed = self.log.tallies.lock().sealed();
        let first = first_key(&self.db, LOG, owner, &owner_end(owner)).inspect_err(|_| self.log.note_suspect(owner))?;

        let mut verified = 0;
        for row in extents::scan(&self.db, owner, owner)?.take_while(|_| !self.log.is_ending()) {
            let (number, extent) = row?;
            let is_purged = first.as_ref().is_none_or(|first| *first > extent.last);
            if !is_purged {
                if verified >= VERIFIED_MAX
                    || pointers(&self.db, &self.log, number, &extent)?.next().transpose()?.is_some()
                {
                    verified += 1;
                    continue;
                }
                verified = 0;
            }

            if sealed.contains(number) {
                drop_extent(&self.db, &self.log, number, &extent)?;
            } else {
                self.deferred.entry(number).or_default().insert(Task::SweepLog { owner: owner.into() });
            }
        }
        Ok(())
    }
}

/// A key of the log table, and the pointer that it holds.
pub(super) type KeyedPointer = (Box<[u8]>, Pointer);

/// The live values of an extent of file `number`.
pub(super) fn pointers<'a>(
    db: &'a DB,
    log: &'a ValueLog,
    number: u64,
    extent: &Extent,
) -> Result<impl Iterator<Item = Result<KeyedPointer, Error>> + use<'a>, Error> {
    let mut position = extent.first.clone();
    Ok(rows(db, LOG, &extent.first, &extent.last)?.filter_map(move |row| match row {
        // A scan that simply ended here would make a live extent look dead.
        _ if log.is_ending() => Some(Err(Error::Closed(Closed::new("the store is closing")))),
        Ok((key, stored)) => {
            position.clear();
            position.extend_from_slice(&key);
            Some(Ok((key, Pointer::parse(&stored).filter(|pointer| pointer.file == number)?)))
        }
        Err(error) => {
            log.note_suspect(&position);
            Some(Err(error))
        }
    }))
}

/// Deletes the row of an extent without live values.
pub(super) fn drop_extent(db: &DB, log: &ValueLog, number: u64, extent: &Extent) -> Result<(), Error> {
    let mut batch = WriteBatch::default();
    batch.delete_cf(handle(db, EXTENTS)?, row_key(number, owner(&extent.first)));
    try_write(db, batch)?;

    log.tallies.lock().update(number, |tally| {
        tally.extents = tally.extents.saturating_sub(1);
        tally.extent_bytes = tally.extent_bytes.saturating_sub(extent.bytes);
    });
    Ok(())
}

pub(super) fn remove_unused_files(db: &DB, log: &ValueLog) -> Result<(), Error> {
    let unused = log.tallies.lock().unused();
    if !unused.is_empty() {
        // Sync first, so that a power failure cannot bring back pointers into these files.
        db.flush_wal(true).map_err(error)?;
    }
    unused.into_iter().take_while(|_| !log.is_ending()).try_for_each(|number| log.remove(number))
}
