//! Frees the disk space of deleted log entries (docs/adr/041).
//!
//! An entry is stored in a table, a blob file or the value log, depending on its size, and all logs share those files.
//! The reclaimer collects deleted ranges, and processes them together in a pass. A pass compacts the tables of each
//! range and sweeps the value log, which deletes the files without live data and counts the garbage in the others. If
//! much garbage remains, the reclaimer rewrites files in steps that fit into the free space.
//!
//! The reclaimer runs on its own thread until the engine is dropped. It stores no progress, but finds unfinished work
//! again after a start. A failure delays the return of space. If a log entry was unreadable, the reclaimer also reports
//! its key, so that the replica is repaired.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use rocksdb::DB;
use tokio::time::Instant;

use super::database::unflushed_bytes;
use super::space::Space;
use super::threads::Threads;
use super::value_log::{Rewriter, Sweeper, ValueLog};
use super::{RocksOptions, device};
use crate::{Error, Table};

mod blobs;
mod scrub;
mod tables;

use blobs::BlobRewriter;
use scrub::Scrubber;
use tables::{Compactor, DeletedRanges};

/// How often the reclaimer checks the disk, and how long one kind of work may run before the next gets its turn.
const INTERVAL: Duration = Duration::from_secs(1);
/// With ample space, the next pass waits for at least this many times the work of the previous pass.
const PASS_REST: u32 = 4;
/// Space is scarce with less than this percentage of the disk free.
const SCARCE_PERCENT: u64 = 2;
/// Space counts as scarce for this much longer, so that a deletion is reclaimed completely even if its first files end
/// the shortage.
const SCARCE_LINGER: Duration = Duration::from_secs(60);
/// Work that has failed is tried again after this time.
const RETRY_DELAY: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Status {
    pub(super) reclaimable_bytes: u64,
    pub(super) blob_bytes: u64,
    pub(super) is_reclaiming: bool,
}

/// The engine's handle on the reclaimer's thread.
pub(super) struct Reclaimer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    stopping: Condvar,
}

#[derive(Default)]
struct State {
    /// The ranges for the next pass.
    deleted: DeletedRanges,
    /// When the first of those ranges arrived.
    deleted_since: Option<Instant>,
    status: Status,
    is_stopping: bool,
}

impl Reclaimer {
    pub(super) fn start(
        threads: &Threads,
        db: &Arc<DB>,
        values: &Arc<ValueLog>,
        path: &Path,
        options: &RocksOptions,
    ) -> Result<Self, Error> {
        let shared = Arc::new(Shared::default());
        shared.state.lock().status.is_reclaiming = true;
        let worker = Worker {
            shared: shared.clone(),
            db: db.clone(),
            path: path.to_owned(),
            options: options.clone(),
            compactor: Compactor::new(db.clone()),
            blobs: BlobRewriter::new(db.clone(), path),
            sweeper: Sweeper::new(db.clone(), values.clone()),
            rewriter: Rewriter::new(db.clone(), values.clone()),
            scrubber: Scrubber::new(db.clone(), values.clone(), path),
            pass_work: Duration::ZERO,
            scarce_at: None,
            failed_at: None,
        };
        Ok(Reclaimer { shared, thread: Some(threads.spawn("storage-reclaim", move || worker.run())?) })
    }

    pub(super) fn note_deleted(&self, table: Table, from: Bytes, to: Bytes) {
        let mut state = self.shared.state.lock();
        state.deleted.insert(table, from, to);
        state.deleted_since.get_or_insert_with(Instant::now);
    }

    pub(super) fn status(&self) -> Status {
        let state = self.shared.state.lock();
        Status { is_reclaiming: state.status.is_reclaiming || state.deleted_since.is_some(), ..state.status }
    }

    /// Ends the thread, and waits for it.
    pub(super) fn stop(&mut self) {
        self.shared.state.lock().is_stopping = true;
        self.shared.stopping.notify_one();
        if let Some(thread) = self.thread.take() {
            let _reported_by_threads = thread.join();
        }
    }
}

impl Drop for Reclaimer {
    fn drop(&mut self) {
        self.stop();
    }
}

struct Worker {
    shared: Arc<Shared>,
    db: Arc<DB>,
    path: PathBuf,
    options: RocksOptions,
    compactor: Compactor,
    blobs: BlobRewriter,
    sweeper: Sweeper,
    rewriter: Rewriter,
    scrubber: Scrubber,
    /// The time spent on the current or last pass.
    pass_work: Duration,
    /// When space was last scarce.
    scarce_at: Option<Instant>,
    /// When the first failure since the last retry happened.
    failed_at: Option<Instant>,
}

impl Worker {
    fn run(mut self) {
        self.attempt(Self::adjust_background_work);
        self.compactor.note_gaps_between_logs();
        loop {
            let has_more = self.round();
            let mut state = self.shared.state.lock();
            if !has_more && !state.is_stopping {
                self.shared.stopping.wait_for(&mut state, INTERVAL.min(self.options.reclaim_delay));
            }
            if state.is_stopping {
                break;
            }
        }
        self.blobs.record_damage();
    }

    /// Gives each kind of work a turn. Returns whether any of them has more to do.
    fn round(&mut self) -> bool {
        if self.failed_at.take_if(|at| at.elapsed() >= RETRY_DELAY).is_some() {
            self.compactor.retry();
            self.sweeper.retry();
            self.rewriter.retry();
            self.scrubber.retry();
        }
        self.begin_pass();

        let began = Instant::now();
        let is_in_pass = self.sweeper.has_work() || self.compactor.has_work();
        let mut has_more = self.repeat(|worker, _| worker.sweeper.sweep_next());
        has_more |= self.repeat(|worker, space| worker.compactor.compact_next(space, worker.blobs.is_advancing()));
        if is_in_pass {
            self.pass_work += began.elapsed();
        }

        let table_garbage = self.compactor.measure_garbage();
        self.attempt(Self::adjust_background_work);
        // A plan waits for the end of the sweep, which tells how much garbage each file has.
        if self.rewriter.has_plan() || !self.sweeper.has_work() {
            has_more |= self.repeat(|worker, space| worker.rewriter.rewrite_next(space));
        }
        // The scrubber does not see deleted entries, but a rewrite of blob files reads them until they are compacted.
        if !self.compactor.has_work() {
            has_more |= self.repeat(|worker, _| worker.scrubber.scrub_next());
        }

        let blobs = self.blobs.usage();
        let status = Status {
            reclaimable_bytes: table_garbage + blobs.garbage + self.rewriter.garbage_bytes(),
            blob_bytes: blobs.total,
            is_reclaiming: has_more || self.compactor.has_work() || self.blobs.is_advancing(),
        };
        self.shared.state.lock().status = status;
        has_more
    }

    /// Calls `step` while it returns true, for at most `INTERVAL`. Returns whether the time ran out.
    fn repeat(&mut self, step: impl Fn(&mut Self, Space) -> Result<bool, Error>) -> bool {
        let began = Instant::now();
        while began.elapsed() < INTERVAL && !self.shared.state.lock().is_stopping {
            if self.attempt(&step) != Some(true) {
                return false;
            }
        }
        true
    }

    /// Calls `step` with the current state of the disk. Logs at most one failure per `RETRY_DELAY`.
    fn attempt<T>(&mut self, step: impl Fn(&mut Self, Space) -> Result<T, Error>) -> Option<T> {
        let result = self.measure_space().and_then(|space| step(self, space));
        if let (Err(error), None) = (&result, self.failed_at) {
            tracing::warn!(%error, "cannot reclaim the disk space of deleted data yet");
            self.failed_at = Some(Instant::now());
        }
        result.ok()
    }

    fn measure_space(&mut self) -> Result<Space, Error> {
        let disk = device::capacity(&self.path)?;
        let scarce_bytes = self.options.scarce_bytes;
        if disk.free < scarce_bytes.max(disk.total / 100 * SCARCE_PERCENT) {
            self.scarce_at = Some(Instant::now());
        }

        Ok(Space {
            spare_bytes: disk.free.saturating_sub(unflushed_bytes(&self.db)),
            compaction_bytes: self.compactor.compaction_bytes(self.options.compaction_bytes()),
            file_bytes: self.options.file_bytes(),
            is_scarce: self.is_scarce(),
            relief_bytes: (disk.free < scarce_bytes).then_some(scarce_bytes / 2),
        })
    }

    fn is_scarce(&self) -> bool {
        self.scarce_at.is_some_and(|at| at.elapsed() < SCARCE_LINGER)
    }

    /// Takes the collected ranges, if the previous pass has ended and they have waited long enough.
    fn begin_pass(&mut self) {
        if self.sweeper.has_work() || self.compactor.has_work() {
            return;
        }
        let delay = if self.is_scarce() {
            self.options.reclaim_delay.min(INTERVAL)
        } else {
            self.options.reclaim_delay.max(self.pass_work * PASS_REST)
        };

        let mut state = self.shared.state.lock();
        if state.deleted_since.take_if(|since| since.elapsed() >= delay).is_none() {
            return;
        }
        state.status.is_reclaiming = true;
        let deleted = std::mem::take(&mut state.deleted);
        drop(state);

        self.pass_work = Duration::ZERO;
        for (table, from, to) in deleted.iter() {
            self.sweeper.note_deleted(from, to);
            self.compactor.note_deleted(table, from.clone(), to.clone());
        }
    }

    /// Fits the work of RocksDB's own threads to the free space.
    fn adjust_background_work(&mut self, space: Space) -> Result<(), Error> {
        self.compactor.pause_if_too_large(space)?;
        self.blobs.adjust(space)
    }
}
