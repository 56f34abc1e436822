//! Steers RocksDB's garbage collection of blob files.
//!
//! While the collection is enabled, RocksDB copies the live blobs out of a window of the oldest files, and moves that
//! window forward. It neither checks the free space nor ever stops, so this module sizes the window and ends the run.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rocksdb::{DB, WriteBatch};

use super::super::database::{LOG, background_errors, property, set_log_options, try_write};
use super::super::device::file_numbers;
use super::super::space::{Space, Usage};
use crate::Error;

const SUFFIX: &str = ".blob";
/// RocksDB stops all writes when a run reads a damaged blob. This file prevents the same failure after each restart,
/// until `scrub` finds all entries readable.
pub(super) const DAMAGE_MARKER: &str = "DAMAGED_BLOB";
/// With ample space, this many windows cover all files. Each window rewrites every table that points into it, so
/// small windows are expensive.
const WINDOWS: u64 = 16;
/// Every flush leaves a blob file, however little was written. A run merges the files once this many are nearly empty.
const SMALL_FILES_MAX: u64 = 10_000;
/// A nearly empty file is this many times smaller than a full one.
const SMALL_FILE_DIVISOR: u64 = 64;

pub(super) struct BlobRewriter {
    db: Arc<DB>,
    path: PathBuf,
    run: Option<Run>,
    /// The window as a fraction of all files. Zero while the collection is disabled.
    age_cutoff: f64,
}

/// A run ends when it reaches either limit.
#[derive(Clone, Copy)]
struct Run {
    /// The run continues while there is at least this much garbage.
    garbage_min: u64,
    /// The number of the newest file to rewrite.
    last_file: u64,
}

impl BlobRewriter {
    pub(super) fn new(db: Arc<DB>, path: &Path) -> Self {
        BlobRewriter { db, path: path.to_owned(), run: None, age_cutoff: 0.0 }
    }

    pub(super) fn usage(&self) -> Usage {
        Usage {
            total: property(&self.db, LOG, "rocksdb.live-blob-file-size"),
            garbage: property(&self.db, LOG, "rocksdb.live-blob-file-garbage-size"),
        }
    }

    pub(super) fn is_advancing(&self) -> bool {
        self.age_cutoff > 0.0
    }

    /// Starts or ends a run, and fits its window into the free space.
    pub(super) fn adjust(&mut self, space: Space) -> Result<(), Error> {
        self.record_damage();
        let files = property(&self.db, LOG, "rocksdb.num-blob-files");
        let updated = self.update_run(space, files);
        let window = if self.run.is_some() && updated.is_ok() { window_files(space, files) } else { 0 };

        let current = (self.age_cutoff * files as f64) as u64;
        let still_fits = if window == 0 { !self.is_advancing() } else { window / 2 < current && current <= window };
        if !still_fits {
            // RocksDB rounds the number of files down.
            self.age_cutoff = if window == 0 { 0.0 } else { ((window as f64 + 0.9) / files as f64).min(1.0) };
            set_log_options(&self.db, &[("blob_garbage_collection_age_cutoff", &self.age_cutoff.to_string())])?;
        }
        updated
    }

    /// Records it if the current run has found damage. Call this before the store closes.
    pub(super) fn record_damage(&self) {
        // Only a write tells what kind of error has stopped RocksDB.
        if self.is_advancing()
            && background_errors(&self.db) > 0
            && let Err(failure) = try_write(&self.db, WriteBatch::default())
            && failure.suggests_damage()
            && let Err(error) = std::fs::write(self.path.join(DAMAGE_MARKER), failure.to_string())
        {
            tracing::warn!(%error, "cannot record that a blob file is damaged");
        }
    }

    fn update_run(&mut self, space: Space, files: u64) -> Result<(), Error> {
        let mut usage = self.usage();
        // A run also rewrites the tables, so they count toward its cost.
        usage.total += property(&self.db, LOG, "rocksdb.live-sst-files-size");
        let is_fragmented = files > SMALL_FILES_MAX + usage.total * SMALL_FILE_DIVISOR / space.file_bytes;
        let wanted = match space.bytes_to_free(usage) {
            Some(bytes) => Some(usage.garbage - bytes),
            None => (is_fragmented && !space.is_scarce).then_some(0),
        };
        if wanted.is_none() && self.run.is_none() {
            return Ok(());
        }

        let marker = self.path.join(DAMAGE_MARKER);
        if marker.exists() {
            let marker = marker.display();
            return Err(Error::Corrupt(format!("a blob file is damaged ({marker}), and its replicas must be rebuilt")));
        }

        let numbers = file_numbers(&self.path, SUFFIX)?;
        let has_files = |run: &Run| numbers.first().is_some_and(|oldest| *oldest <= run.last_file);
        self.run = self.run.filter(|run| usage.garbage >= run.garbage_min && has_files(run));
        if let (Some(garbage_min), Some(&last_file)) = (wanted, numbers.last()) {
            let run = self.run.get_or_insert(Run { garbage_min, last_file });
            run.garbage_min = run.garbage_min.min(garbage_min);
        }
        Ok(())
    }
}

/// The number of files that RocksDB may copy from at a time.
fn window_files(space: Space, files: u64) -> u64 {
    if !space.fits_compaction() {
        return 0;
    }
    // Half a step leaves room for the writes of clients, since a compaction keeps its window until it ends.
    (space.step_bytes() / space.file_bytes).div_ceil(2).min(files.div_ceil(WINDOWS) + 1).min(files)
}
