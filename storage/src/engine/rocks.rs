//! The RocksDB engine; its tuning is in `options`. Never used in the simulation.
//! Owns the crate's only threads: the committer, a pool for blocking reads, a thread for housekeeping, the
//! reclaimer and the write watchdog.
//! Invariants: one process has the directory open (`synced` is its lock); iterators live for one call, since they pin
//! files.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rocksdb::properties::{BACKGROUND_ERRORS, IS_WRITE_STOPPED, NUM_RUNNING_COMPACTIONS, NUM_RUNNING_FLUSHES};
use rocksdb::{Cache, ColumnFamily, ColumnFamilyDescriptor, DB, ReadOptions, WriteBatch, WriteOptions};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{BoxFuture, DiskUsage, Engine, Op, Rows, ScanLimit, Table};
use crate::{Committer, Error};

mod database;
mod device;
mod memtables;
mod options;
mod reclaim;
mod space;
mod spare;
mod synced;
mod threads;
mod value_log;
mod watchdog;

use database::{EXTENTS, LOG, META, error, family, handle, property, property_sum, set_log_options, unflushed_bytes};
use memtables::{Memtables, Size};
pub use options::RocksOptions;
use reclaim::Reclaimer;
use threads::Threads;
use value_log::{Appender, Pointer, ValueLog};

/// A scan that may return more than this reads ahead, bytes.
const READ_AHEAD_FROM: usize = 256 << 10;
/// Values of at least this many bytes may go to the value log.
const LARGE_VALUE: usize = 4 << 10;
/// How often a read starts over because a value log file was removed under it. Then the file counts as missing.
const ATTEMPTS: usize = 100;
/// With this many bytes of blobs, memtables keep their full size. RocksDB copies its list of blob files at each flush,
/// and small flushes would make that list four times as long.
const LARGE_STORE_BYTES: u64 = 500 << 30;

type Job = Box<dyn FnOnce() + Send>;

/// A store in a directory.
pub struct RocksEngine {
    db: Arc<DB>,
    path: PathBuf,
    options: RocksOptions,
    memtables: Memtables,
    values: Arc<ValueLog>,
    threads: Threads,
    watchdog: watchdog::Watchdog,
    /// Declared after `db` and `watchdog`, so that the directory's lock is released only after RocksDB has closed.
    synced: synced::Synced,
    housekeeping: Sender<Job>,
    /// `None` only while dropping, so that the threads end.
    jobs: Option<Sender<Job>>,
    reclaimer: Reclaimer,
    file_system: Option<u64>,
    /// The size of the memtables at the last commit or measurement. Asking RocksDB would take its lock.
    unflushed: AtomicU64,
}

impl RocksEngine {
    /// Opens or creates the store in `path`, and replays the write-ahead log up to its first incomplete record.
    ///
    /// # Errors
    /// `Locked` when another process has the store open; `Corrupt`, also when confirmed writes are missing; `Io`,
    /// `Full`.
    pub fn open(path: &Path, options: RocksOptions) -> Result<Arc<Self>, Error> {
        device::make_directory(path).map_err(|error| Error::Io(format!("{}: {error}", path.display())))?;
        let synced = synced::Synced::open(path)?;
        spare::release_if_needed(path, options.scarce_bytes);
        let direct_io = options.direct_io && device::takes_direct_io(path);
        device::warn_of_read_ahead(path);
        let largest = Size { bytes: options.scaled(options.memtable_bytes as u64) as usize, count: options.memtables };
        let memtables = Memtables::new(largest, Instant::now());
        let cache = Cache::new_lru_cache(options.block_cache_bytes);
        let families = [
            ColumnFamilyDescriptor::new(EXTENTS, options.extents_family(memtables.size(), &cache)),
            ColumnFamilyDescriptor::new(LOG, options.log_family(memtables.size(), &cache)),
            ColumnFamilyDescriptor::new(META, options.meta_family(memtables.size(), &cache)),
        ];
        let db = DB::open_cf_descriptors(&options.database(direct_io), path, families).map_err(error)?;
        let db = Arc::new(db);
        synced.check(db.latest_sequence_number())?;
        spare::set_aside(path, options.scarce_bytes);

        let threads = Threads::default();
        let jobs = start_pool(&threads, "storage-read", options.read_threads)?;
        let housekeeping = start_pool(&threads, "storage-misc", 1)?;
        let values = Arc::new(ValueLog::open(path, options.file_bytes())?);
        let reclaimer = Reclaimer::start(&threads, &db, &values, path, &options)?;
        let watched = db.clone();
        let ended = db.clone();
        let watchdog = watchdog::Watchdog::start(
            &threads,
            move || is_stuck(&watched),
            move || ended.cancel_all_background_work(false),
        )?;
        Ok(Arc::new(RocksEngine {
            db,
            path: path.to_owned(),
            options,
            memtables,
            values,
            synced,
            housekeeping,
            jobs: Some(jobs),
            reclaimer,
            threads,
            watchdog,
            file_system: device::file_system(path),
            unflushed: AtomicU64::new(0),
        }))
    }

    /// Writes the memtables to disk: for measurements and for tests of what is read from files.
    ///
    /// # Errors
    /// `Io`, `Full`.
    pub fn flush(&self) -> Result<(), Error> {
        for table in [Table::Log, Table::Meta] {
            self.db.flush_cf(self.family(table)?).map_err(error)?;
        }
        Ok(())
    }

    fn family(&self, table: Table) -> Result<&ColumnFamily, Error> {
        handle(&self.db, family(table))
    }

    /// Adapts the size of the log's next memtables to the write rate.
    fn resize(&self, written: usize) {
        let is_large = || self.reclaimer.status().blob_bytes > self.options.scaled(LARGE_STORE_BYTES);
        let Some(Size { bytes, count }) = self.memtables.note(written, Instant::now(), is_large) else { return };
        let options = [("write_buffer_size", &*bytes.to_string()), ("max_write_buffer_number", &count.to_string())];
        if let Err(error) = set_log_options(&self.db, &options) {
            tracing::warn!(%error, "cannot resize the RocksDB memtables");
        }
    }

    /// Pauses the committer while flushes lag, so that they get the device.
    #[allow(clippy::disallowed_methods, reason = "a thread of its own, in real time")]
    fn yield_to_flushes(&self, took: Duration) {
        let pause = self.memtables.pause(self.measure_unflushed(), took);
        if !pause.is_zero() {
            thread::sleep(pause);
        }
    }

    fn measure_unflushed(&self) -> u64 {
        let bytes = unflushed_bytes(&self.db);
        self.unflushed.store(bytes, Ordering::Relaxed);
        bytes
    }

    /// The error of a write that the watchdog aborted.
    fn aborted_error(&self, failure: &rocksdb::Error) -> Error {
        let text =
            format!("RocksDB could not write in the background ({}): {failure}", self.path.join("LOG").display());
        match self.disk_free() {
            Ok(free) if free < self.options.unflushed_bytes_max() => Error::Full(text),
            _ => Error::Io(text),
        }
    }

    /// Builds RocksDB's batch. If the large values reach `value_log_bytes_min`, they are synced to the value log first
    /// and the batch holds their pointers.
    fn batch(&self, head: &mut Appender, ops: &[Op]) -> Result<WriteBatch, Error> {
        let large = ops.iter().map(log_value_bytes).filter(|bytes| *bytes >= LARGE_VALUE).sum::<usize>();
        let are_many = large >= self.options.value_log_bytes_min;
        let is_apart = |op: &Op| match op {
            Op::Put { table: Table::Log, parts, .. } => {
                are_many && log_value_bytes(op) >= LARGE_VALUE || Pointer::looks_like(parts)
            }
            _ => false,
        };
        if ops.iter().any(is_apart) {
            self.values.prepare(head)?;
        }
        let log = self.family(Table::Log)?;
        let meta = self.family(Table::Meta)?;
        let family = |table: &Table| if *table == Table::Log { log } else { meta };
        let mut batch = WriteBatch::with_capacity_bytes(batch_bytes(ops) - if are_many { large } else { 0 });
        for op in ops {
            match op {
                Op::Put { key, parts, .. } if is_apart(op) => batch.put_cf(log, key, head.add(key, parts)),
                Op::Put { table, key, parts } => match parts.as_slice() {
                    [one] => batch.put_cf(family(table), key, one),
                    parts => batch.put_cf(family(table), key, parts.concat()),
                },
                Op::Delete { table, key } => batch.delete_cf(family(table), key),
                Op::DeleteRange { from, to, .. } if from >= to => {}
                Op::DeleteRange { table, from, to } => batch.delete_range_cf(family(table), from, to),
            }
        }
        for (key, extent) in self.values.finish(head)? {
            batch.put_cf(handle(&self.db, EXTENTS)?, key, extent);
        }
        Ok(batch)
    }

    /// Returns the stored value, following a pointer into the value log. `None` if the reclaimer has removed that file
    /// meanwhile.
    fn value(&self, table: Table, stored: &[u8]) -> Result<Option<Bytes>, Error> {
        match Pointer::parse(stored).filter(|_| table == Table::Log) {
            Some(pointer) => self.values.read(&pointer),
            None => Ok(Some(Bytes::copy_from_slice(stored))),
        }
    }

    /// One attempt at a scan. `None` if the reclaimer removed a value log file during it.
    fn try_scan(
        &self,
        table: Table,
        read: ReadOptions,
        limit: ScanLimit,
        reverse: bool,
    ) -> Result<Option<Rows>, Error> {
        let mut cursor = self.db.raw_iterator_cf_opt(self.family(table)?, read);
        if reverse {
            cursor.seek_to_last()
        } else {
            cursor.seek_to_first()
        }
        let mut rows = Rows::new();
        let mut bytes = 0;
        while let Some((key, stored)) = cursor.item() {
            let pointer = Pointer::parse(stored).filter(|_| table == Table::Log);
            bytes += key.len() + pointer.map_or(stored.len(), |pointer| pointer.value_bytes());
            if limit.is_reached(rows.len(), bytes) {
                return Ok(Some(rows));
            }
            let Some(value) = self.value(table, stored)? else { return Ok(None) };
            bytes += table.saved_bytes(&value);
            if limit.is_reached(rows.len(), bytes) {
                return Ok(Some(rows));
            }
            rows.push((Bytes::copy_from_slice(key), value));
            if reverse { cursor.prev() } else { cursor.next() }
        }
        cursor.status().map_err(error)?;
        Ok(Some(rows))
    }

    fn read_options(&self, limit: ScanLimit) -> ReadOptions {
        let mut read = ReadOptions::default();
        if limit.bytes >= READ_AHEAD_FROM {
            read.set_readahead_size(self.options.read_ahead_bytes);
        }
        read
    }
}

/// Whether a background failure has stopped writes, with no flush or compaction running that could release them. The
/// error count alone does not tell: it includes errors that RocksDB has recovered from.
fn is_stuck(db: &DB) -> bool {
    let count = |property| db.property_int_value(property).ok().flatten().unwrap_or(0);
    let runs = count(NUM_RUNNING_FLUSHES) + count(NUM_RUNNING_COMPACTIONS) > 0;
    count(BACKGROUND_ERRORS) > 0 && count(IS_WRITE_STOPPED) > 0 && !runs
}

/// Waits up to `limit` for the store in `path` to close, and returns whether it did. The committer's thread closes the
/// store some time after the last `Writer` is dropped. Exiting or removing the directory earlier disrupts RocksDB's
/// threads, and the C++ library aborts the process.
#[allow(clippy::disallowed_methods, reason = "waits for threads in real time")]
pub fn wait_closed(path: &Path, limit: Duration) -> bool {
    let started = std::time::Instant::now();
    while synced::is_open(path) {
        if started.elapsed() > limit {
            return false;
        }
        thread::sleep(Duration::from_millis(2));
    }
    true
}

impl Drop for RocksEngine {
    fn drop(&mut self) {
        self.jobs = None;
        self.values.end();
        self.db.cancel_all_background_work(false);
        self.reclaimer.stop();
    }
}

impl Engine for RocksEngine {
    fn write(&self, ops: &[Op], sync: bool) -> Result<(), Error> {
        // Holding the head keeps the rewriter from changing pointers during this write.
        let mut head = self.values.head();
        let batch = self.batch(&mut head, ops)?;
        let bytes = batch.size_in_bytes();
        let mut write = WriteOptions::default();
        write.set_sync(sync);
        // Each operation takes a sequence number; other writers may only add to them.
        let sequence = self.db.latest_sequence_number() + batch.len() as u64;
        let (written, was_aborted) = self.watchdog.guard(|| self.db.write_opt(batch, &write));
        written.map_err(|failure| if was_aborted { self.aborted_error(&failure) } else { error(failure) })?;
        self.resize(bytes);
        if sync { self.synced.note(sequence) } else { Ok(()) }
    }

    fn sync(&self) -> Result<(), Error> {
        let sequence = self.db.latest_sequence_number();
        self.db.flush_wal(true).map_err(error)?;
        self.synced.note(sequence)
    }

    fn synced(&self) -> u64 {
        self.synced.reached()
    }

    fn place(&self) -> u64 {
        self.synced.created_ns()
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        for _ in 0..ATTEMPTS {
            let Some(stored) = self.db.get_pinned_cf(self.family(table)?, key).map_err(error)? else { return Ok(None) };
            if let Some(value) = self.value(table, &stored)? {
                return Ok(Some(value));
            }
        }
        Err(gone())
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], limit: ScanLimit, reverse: bool) -> Result<Rows, Error> {
        if from >= to {
            return Ok(Rows::new());
        }
        for _ in 0..ATTEMPTS {
            let mut read = self.read_options(limit);
            read.set_iterate_lower_bound(from);
            read.set_iterate_upper_bound(to);
            if let Some(rows) = self.try_scan(table, read, limit, reverse)? {
                return Ok(rows);
            }
        }
        Err(gone())
    }

    fn check_device(&self) -> Result<(), Error> {
        device::check_readable(&self.path)
    }

    fn take_suspect_keys(&self) -> Vec<Vec<u8>> {
        self.values.take_suspects()
    }

    fn run(&self, job: Job) -> BoxFuture<()> {
        submit(self.jobs.as_ref(), job)
    }

    fn run_housekeeping(&self, job: Job) -> BoxFuture<()> {
        submit(Some(&self.housekeeping), job)
    }

    fn drive(self: Arc<Self>, mut committer: Committer) {
        let started = self.threads.clone().spawn("storage-commit", move || {
            while let Some(batch) = next_batch(&mut committer, &self.threads) {
                let began = Instant::now();
                let result = self.write(&batch.ops, batch.sync);
                let took = began.elapsed();
                committer.finish(batch, result, took);
                self.yield_to_flushes(took);
            }
            drop(self);
        });
        if let Err(error) = started {
            // The committer was dropped with the closure, so every write is rejected.
            tracing::error!(%error, "cannot start the storage writer thread");
        }
    }

    fn reclaim(&self, table: Table, from: Bytes, to: Bytes) {
        self.reclaimer.note_deleted(table, from, to);
    }

    fn disk_usage(&self) -> Result<DiskUsage, Error> {
        // A flush may have ended since the last commit.
        self.measure_unflushed();

        // A large store has too many data files to ask for the size of each.
        let mut used = property_sum(&self.db, "rocksdb.live-sst-files-size");
        used += property(&self.db, LOG, "rocksdb.live-blob-file-size");
        used += match self.values.usage() {
            Some(values) => values.total + device::bytes_except(&self.path, &[".sst", ".blob", value_log::SUFFIX])?,
            None => device::bytes_except(&self.path, &[".sst", ".blob"])?,
        };

        let status = self.reclaimer.status();
        let reclaimable = status.reclaimable_bytes.min(used);
        Ok(DiskUsage { used, free: self.disk_free()?, reclaimable, is_reclaiming: status.is_reclaiming })
    }

    fn disk_free(&self) -> Result<u64, Error> {
        Ok(device::capacity(&self.path)?.free)
    }

    fn disk_size(&self) -> Result<u64, Error> {
        let capacity = device::capacity(&self.path)?;
        Ok(capacity.used + capacity.free)
    }

    fn unflushed_bytes(&self) -> u64 {
        self.unflushed.load(Ordering::Relaxed)
    }

    fn file_system(&self) -> Option<u64> {
        self.file_system
    }
}

fn gone() -> Error {
    Error::Corrupt("a file of the value log is missing".into())
}

/// Length of the value that an operation writes to the log.
fn log_value_bytes(op: &Op) -> usize {
    match op {
        Op::Put { table: Table::Log, parts, .. } => parts.iter().map(Bytes::len).sum(),
        _ => 0,
    }
}

/// An upper bound of the encoded size, so that the batch never reallocates.
fn batch_bytes(ops: &[Op]) -> usize {
    const PER_OP: usize = 16;
    PER_OP + ops.iter().map(|op| PER_OP + op.bytes()).sum::<usize>()
}

/// Waits, without a runtime, for the committer's next batch. Closes the committer if a thread has panicked.
fn next_batch(committer: &mut Committer, threads: &Threads) -> Option<crate::committer::Batch> {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut context = Context::from_waker(&waker);
    let mut panicked = pin!(threads.panicked());

    loop {
        if let Poll::Ready(name) = panicked.as_mut().poll(&mut context) {
            committer.close(&format!("the thread '{name}' panicked"));
            return None;
        }
        if let Poll::Ready(batch) = committer.poll_batch(&mut context) {
            return batch;
        }
        match committer.deadline() {
            Some(deadline) => thread::park_timeout(deadline.saturating_duration_since(Instant::now())),
            None => thread::park(),
        }
    }
}

/// Sends a job to a pool. The future ends when the job has run or has been dropped.
fn submit(pool: Option<&Sender<Job>>, job: Job) -> BoxFuture<()> {
    let (send, receive) = oneshot::channel();
    let job: Job = Box::new(move || {
        job();
        // The receiver is gone if the caller has stopped waiting.
        send.send(()).ok();
    });
    if let Some(pool) = pool {
        // If the send fails, the job is dropped and its caller sees that.
        drop(pool.send(job));
    }
    Box::pin(async move { drop(receive.await) })
}

/// Starts threads that run jobs until the returned sender is dropped.
fn start_pool(threads: &Threads, name: &str, count: usize) -> Result<Sender<Job>, Error> {
    let (jobs, queue) = channel::<Job>();
    let queue = Arc::new(Mutex::new(queue));
    for number in 0..count.max(1) {
        let queue = queue.clone();
        threads.spawn(&format!("{name}-{number}"), move || {
            while let Some(job) = next_job(&queue) {
                // A job that panics fails for its caller only.
                drop(catch_unwind(AssertUnwindSafe(job)));
            }
        })?;
    }
    Ok(jobs)
}

fn next_job(queue: &Mutex<Receiver<Job>>) -> Option<Job> {
    queue.lock().recv().ok()
}
