//! The interface of a disk: ordered tables, atomic batches and a sync.
//! Each method states its invariants; `tests/contract/conformance.rs` checks them for RocksDB and the simulated disk.
//! An engine never decides the order of writes or when to sync: the committer does.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::{Closed, Committer, Error, compression};

#[cfg(feature = "rocks")]
pub mod rocks;
pub mod sim;

/// A boxed future that owns what it needs.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send + 'static>>;

/// The two tables (column families) of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    /// Log entries: large values, written in index order per group, read in ranges, deleted in ranges.
    Log,
    /// Everything else: small rows, often overwritten.
    Meta,
}

impl Table {
    /// How many bytes longer a value of this table is after decompression.
    pub(crate) fn saved_bytes(self, value: &[u8]) -> usize {
        match self {
            Table::Log => compression::saved_bytes(value),
            Table::Meta => 0,
        }
    }
}

/// One change of a table.
#[derive(Clone, Debug)]
pub enum Op {
    /// Sets `key` to the concatenation of `parts`.
    Put {
        table: Table,
        key: Bytes,
        /// The value in slices, so that a header needs no copy of its payload.
        parts: Vec<Bytes>,
    },
    /// Removes `key`, present or not.
    Delete { table: Table, key: Bytes },
    /// Removes every key in `from..to`.
    DeleteRange {
        table: Table,
        /// First key removed.
        from: Bytes,
        /// First key kept.
        to: Bytes,
    },
}

impl Op {
    /// Sets a row of `Table::Meta`, or without a value deletes it.
    pub(crate) fn row(key: Bytes, value: Option<Bytes>) -> Op {
        match value {
            Some(value) => Op::Put { table: Table::Meta, key, parts: vec![value] },
            None => Op::Delete { table: Table::Meta, key },
        }
    }

    /// Bytes of the keys and the value.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Op::Put { key, parts, .. } => key.len() + parts.iter().map(Bytes::len).sum::<usize>(),
            Op::Delete { key, .. } => key.len(),
            Op::DeleteRange { from, to, .. } => from.len() + to.len(),
        }
    }
}

/// A scan ends once it holds this much, but never before one row.
#[derive(Clone, Copy, Debug)]
pub struct ScanLimit {
    /// Bytes of keys and values. A compressed log entry counts with its uncompressed size.
    pub bytes: usize,
    /// Number of rows.
    pub rows: usize,
}

/// Space on the device that holds the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// Bytes this store occupies.
    pub used: u64,
    /// Bytes a writer may still take on the device.
    pub free: u64,
    /// The part of `used` that holds deleted data, as far as the engine has counted it.
    pub reclaimable: u64,
    /// Whether the engine is about to free space: it has deletions that it has not counted yet, or a rewrite is
    /// advancing.
    pub is_reclaiming: bool,
}

/// Keys and values in key order (or reverse).
pub type Rows = Vec<(Bytes, Bytes)>;

/// One disk. Object safe; every method may be called from any thread.
pub trait Engine: Send + Sync + 'static {
    /// Applies `ops` in order, all or none, and makes them visible. With `sync` they and everything written before
    /// survive a power failure once this returns; without, a later crash keeps a prefix of the write order.
    ///
    /// # Errors
    /// `Io` or `Full`; afterwards the caller must not trust the store to hold or to lack these ops.
    fn write(&self, ops: &[Op], sync: bool) -> Result<(), Error>;

    /// Makes everything written so far survive a power failure.
    ///
    /// # Errors
    /// `Io`; never retried (a failed fsync may have dropped the pages).
    fn sync(&self) -> Result<(), Error>;

    /// A sequence number for the durable writes. It never falls, even across restarts, so a store that reports less
    /// than it once did is an old copy.
    fn synced(&self) -> u64;

    /// Identifies this physical copy of the store: a copy of the files has another number, even at the same path. 0 if
    /// unknown.
    fn place(&self) -> u64;

    /// The value of one key. May block on the device.
    ///
    /// # Errors
    /// `Io` or `Corrupt`.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error>;

    /// The rows in `from..to`, one consistent view, descending when `reverse`. May block on the device.
    ///
    /// # Errors
    /// `Io` or `Corrupt`.
    fn scan(&self, table: Table, from: &[u8], to: &[u8], limit: ScanLimit, reverse: bool) -> Result<Rows, Error>;

    /// Reads something other than the tables from the device, to tell a failed disk from a bad sector. May block on the
    /// device.
    ///
    /// # Errors
    /// `Io`.
    fn check_device(&self) -> Result<(), Error> {
        Ok(())
    }

    /// The log keys at which the engine's background work has failed to read since the last call. The unreadable entry
    /// is the first or the second one from such a key on. Never blocks on the device.
    fn take_suspect_keys(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    /// Runs a job that may block: a small pool in the product, inline in the simulation. Ends when the job has run;
    /// a job of a closing engine may be dropped unrun.
    fn run(&self, job: Box<dyn FnOnce() + Send>) -> BoxFuture<()>;

    /// Runs a job that may wait for an fsync. Such jobs run in call order, and never delay the jobs of [`Self::run`].
    /// The default runs the job inline, which suits only an engine whose methods never block.
    fn run_housekeeping(&self, job: Box<dyn FnOnce() + Send>) -> BoxFuture<()> {
        job();
        Box::pin(std::future::ready(()))
    }

    /// Takes over the committer and drives it until it ends: a thread in the product, a task in the simulation.
    fn drive(self: Arc<Self>, committer: Committer);

    /// Hints that `from..to` was deleted, so that the engine can free its space later.
    fn reclaim(&self, table: Table, from: Bytes, to: Bytes);

    /// Space taken and left.
    ///
    /// # Errors
    /// `Io`.
    fn disk_usage(&self) -> Result<DiskUsage, Error>;

    /// The free space alone, which can be cheaper to find than `disk_usage`.
    ///
    /// # Errors
    /// `Io`.
    fn disk_free(&self) -> Result<u64, Error> {
        self.disk_usage().map(|usage| usage.free)
    }

    /// The used and the free space of the whole file system, including the files of other programs.
    ///
    /// # Errors
    /// `Io`.
    fn disk_size(&self) -> Result<u64, Error> {
        self.disk_usage().map(|usage| usage.used.saturating_add(usage.free))
    }

    /// The further space that completed writes will take when the engine flushes them. Never blocks.
    fn unflushed_bytes(&self) -> u64 {
        0
    }

    /// Equal for the stores that share a file system on one machine. `None` if unknown.
    fn file_system(&self) -> Option<u64> {
        None
    }
}

/// Runs `job` with [`Engine::run_housekeeping`]. A running node uses this for writes that bypass the committer, so that
/// a hung disk blocks no thread of the runtime. Dropping the future does not cancel a job that has been submitted.
///
/// # Errors
/// The error of `job`, or `Closed` if the job panicked.
pub async fn housekeeping<T: Send + 'static>(
    engine: &Arc<dyn Engine>,
    job: impl FnOnce(&dyn Engine) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (send, receive) = oneshot::channel();
    let owned = engine.clone();
    engine.run_housekeeping(Box::new(move || drop(send.send(job(owned.as_ref()))))).await;
    receive.await.map_err(|_| Error::Closed(Closed::new("a storage housekeeping job panicked")))?
}

impl ScanLimit {
    /// Whether a scan that holds `rows` rows ends before the next row. `bytes` includes that next row.
    fn is_reached(self, rows: usize, bytes: usize) -> bool {
        rows > 0 && (bytes > self.bytes || rows >= self.rows)
    }

    /// Takes rows until the limit, one at least.
    fn take(self, table: Table, rows: impl Iterator<Item = (Bytes, Bytes)>) -> Rows {
        let mut taken = Rows::new();
        let mut bytes = 0;
        for (key, value) in rows {
            bytes += key.len() + value.len() + table.saved_bytes(&value);
            if self.is_reached(taken.len(), bytes) {
                break;
            }
            taken.push((key, value));
        }
        taken
    }
}
