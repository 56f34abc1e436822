//! Small helpers for RocksDB's API: column families, properties, key ranges and errors.

use rocksdb::{ColumnFamily, DB, ErrorKind, IteratorMode, ReadOptions, WriteBatch, WriteOptions};

use crate::{Error, Table};

pub(super) const LOG: &str = "log";
pub(super) const META: &str = "meta";
/// The column family of the value log's extents.
pub(super) const EXTENTS: &str = "default";

/// The length of a log key's owner: the group id that the key begins with.
const OWNER_BYTES: usize = 4;
/// This sorts after all log keys. Appended to an owner, it sorts after all keys of that owner.
pub(super) const ABOVE: [u8; 21] = [0xff; 21];

pub(super) type Row = (Box<[u8]>, Box<[u8]>);

pub(super) fn family(table: Table) -> &'static str {
    match table {
        Table::Log => LOG,
        Table::Meta => META,
    }
}

pub(super) fn handle<'a>(db: &'a DB, name: &str) -> Result<&'a ColumnFamily, Error> {
    db.cf_handle(name).ok_or_else(|| Error::Corrupt(format!("no column family {name}")))
}

/// A numeric property of a column family, or 0 if it is unavailable.
pub(super) fn property(db: &DB, family: &str, name: &str) -> u64 {
    db.cf_handle(family).and_then(|family| db.property_int_value_cf(family, name).ok()?).unwrap_or(0)
}

/// The sum of a numeric property over all column families.
pub(super) fn property_sum(db: &DB, name: &str) -> u64 {
    [EXTENTS, LOG, META].into_iter().map(|family| property(db, family, name)).sum()
}

pub(super) fn unflushed_bytes(db: &DB) -> u64 {
    property_sum(db, "rocksdb.cur-size-all-mem-tables")
}

/// How many flushes and compactions have failed. RocksDB counts them all in its default column family.
pub(super) fn background_errors(db: &DB) -> u64 {
    property(db, EXTENTS, "rocksdb.background-errors")
}

/// Writes without a sync, and fails instead of stalling: a stall after a failed flush could block all commits for ever.
pub(super) fn try_write(db: &DB, batch: WriteBatch) -> Result<(), Error> {
    let mut options = WriteOptions::default();
    options.set_no_slowdown(true);
    db.write_opt(batch, &options).map_err(error)
}

/// Changes options of the log's column family. Each call writes and syncs an options file.
pub(super) fn set_log_options(db: &DB, options: &[(&str, &str)]) -> Result<(), Error> {
    db.set_options_cf(handle(db, LOG)?, options).map_err(error)
}

/// The rows in `first..=last`. They bypass the block cache, which is meant for the reads of clients.
pub(super) fn rows<'a>(
    db: &'a DB,
    family: &str,
    first: &[u8],
    last: &[u8],
) -> Result<impl Iterator<Item = Result<Row, Error>> + use<'a>, Error> {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_iterate_lower_bound(first);
    options.set_iterate_upper_bound([last, &[0]].concat());
    Ok(db.iterator_cf_opt(handle(db, family)?, options, IteratorMode::Start).map(|row| row.map_err(error)))
}

/// The lowest key in `first..=last`.
pub(super) fn first_key(db: &DB, family: &str, first: &[u8], last: &[u8]) -> Result<Option<Vec<u8>>, Error> {
    if first > last {
        return Ok(None);
    }
    Ok(rows(db, family, first, last)?.next().transpose()?.map(|(key, _)| key.into()))
}

/// The group id that a log key begins with.
pub(super) fn owner(key: &[u8]) -> &[u8] {
    key.get(..OWNER_BYTES).unwrap_or(key)
}

/// A key that sorts after all keys of the owner of `key`.
pub(super) fn owner_end(key: &[u8]) -> Vec<u8> {
    [owner(key), &ABOVE].concat()
}

pub(super) fn error(error: rocksdb::Error) -> Error {
    let kind = error.kind();
    let text = error.into_string();
    match kind {
        ErrorKind::Corruption => Error::Corrupt(text),
        _ if text.contains("No space left on device") => Error::Full(text),
        ErrorKind::IOError if text.contains("/LOCK") => Error::Locked(text),
        _ => Error::Io(text),
    }
}
