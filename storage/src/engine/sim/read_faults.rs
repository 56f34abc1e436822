//! The read errors of a simulated disk. They carry the operating system's messages, as those of RocksDB do, so that
//! one rule classifies the errors of both engines.

use std::io;

use bytes::Bytes;
use model::GroupId;

use super::SimDisk;
use crate::engine::{Op, Table};
use crate::{Error, RowKind, keys};

/// An error of the operating system. The numbers are those of Linux.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadError {
    /// `EIO`, which counts as damage if a retry repeats it.
    #[default]
    Io = 5,
    /// `ENOMEM`.
    OutOfMemory = 12,
    /// `EMFILE`.
    TooManyOpenFiles = 24,
}

impl ReadError {
    fn to_error(self) -> Error {
        Error::Io(format!("simulated disk: {}", io::Error::from_raw_os_error(self as i32)))
    }
}

#[derive(Default)]
pub(super) struct ReadFaults {
    bad_rows: Vec<BadRow>,
    /// How many of the next reads fail with `transient_error`.
    transient_count: usize,
    transient_error: ReadError,
    is_unreadable: bool,
}

/// A row that no read can return.
struct BadRow {
    table: Table,
    key: Bytes,
    error: Error,
}

impl ReadFaults {
    /// The result of a read of `table`. `is_read` says whether the read includes a key.
    pub(super) fn check(&mut self, table: Table, is_read: impl Fn(&Bytes) -> bool) -> Result<(), Error> {
        self.check_device()?;
        if self.transient_count > 0 {
            self.transient_count -= 1;
            return Err(self.transient_error.to_error());
        }
        match self.bad_rows.iter().find(|row| row.table == table && is_read(&row.key)) {
            Some(row) => Err(row.error.clone()),
            None => Ok(()),
        }
    }

    pub(super) fn check_device(&self) -> Result<(), Error> {
        if self.is_unreadable { Err(ReadError::Io.to_error()) } else { Ok(()) }
    }

    /// Overwriting or deleting a row clears its damage.
    pub(super) fn note_write(&mut self, op: &Op) {
        self.bad_rows.retain(|row| match op {
            Op::Put { table, key, .. } | Op::Delete { table, key } => row.table != *table || row.key != *key,
            Op::DeleteRange { table, from, to } => row.table != *table || row.key < *from || row.key >= *to,
        });
    }

    pub(super) fn end_transient_errors(&mut self) {
        self.transient_count = 0;
    }

    fn add(&mut self, table: Table, key: Bytes, error: Error) {
        self.bad_rows.push(BadRow { table, key, error });
    }
}

impl SimDisk {
    /// Gives a random durable log entry a wrong checksum. Returns its group and index; `None` if all logs are empty.
    pub fn rot(&self) -> Option<(GroupId, u64)> {
        let everything = keys::log_from(GroupId(0), 0)..keys::log_end(GroupId(u32::MAX));
        self.damage_entry(everything, Error::Corrupt("a log row's checksum is wrong".into()))
    }

    /// Puts a bad sector under a random durable entry of `group`. Every read of the entry fails with `EIO` until the
    /// entry is deleted or rewritten. Returns its index; `None` if the log is empty.
    pub fn add_bad_sector(&self, group: GroupId) -> Option<u64> {
        let log = keys::log_from(group, 0)..keys::log_end(group);
        self.damage_entry(log, ReadError::Io.to_error()).map(|(_, index)| index)
    }

    /// Like [`Self::add_bad_sector`], under the entry at `index`. Returns false if that entry is not durable.
    pub fn add_bad_sector_at(&self, group: GroupId, index: u64) -> bool {
        let entry = keys::log_from(group, index)..keys::log_from(group, index + 1);
        self.damage_entry(entry, ReadError::Io.to_error()).is_some()
    }

    /// Like [`Self::add_bad_sector`], under the group's first row of `kind`. Returns false if there is no such row.
    pub fn add_bad_sector_in_rows(&self, group: GroupId, kind: RowKind) -> bool {
        let mut state = self.state.lock();
        let rows = keys::meta(kind, group, &[])..keys::meta_end(kind, group);
        let Some(key) = state.live.meta.range(rows).next().map(|(key, _)| key.clone()) else { return false };
        state.faults.reads.add(Table::Meta, key, ReadError::Io.to_error());
        true
    }

    /// Whether a row with a bad sector or a wrong checksum has yet to be deleted or rewritten.
    pub fn has_bad_rows(&self) -> bool {
        !self.state.lock().faults.reads.bad_rows.is_empty()
    }

    /// Makes the next `count` reads of any data fail with `error`. Opening the disk ends the fault.
    pub fn fail_next_reads(&self, count: usize, error: ReadError) {
        let mut state = self.state.lock();
        state.faults.reads.transient_count = count;
        state.faults.reads.transient_error = error;
    }

    /// While the disk is unreadable, every read fails with `EIO`. The data stays intact.
    pub fn set_unreadable(&self, is_unreadable: bool) {
        self.state.lock().faults.reads.is_unreadable = is_unreadable;
    }

    /// Makes the reads of a random durable entry in `range` fail with `error`. Returns its group and index.
    fn damage_entry(&self, range: std::ops::Range<Bytes>, error: Error) -> Option<(GroupId, u64)> {
        let mut state = self.state.lock();
        let count = state.durable.log.range(range.clone()).count() as u64;
        if count == 0 {
            return None;
        }

        let nth = (state.next_random() % count) as usize;
        let key = state.durable.log.range(range).nth(nth)?.0.clone();
        let (group, index, _) = keys::parse_log(&key).ok()?;
        state.faults.reads.add(Table::Log, key, error);
        Some((group, index))
    }
}
