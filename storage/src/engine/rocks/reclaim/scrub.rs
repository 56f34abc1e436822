//! Finds the log entries that made a rewrite of blob files fail, because RocksDB's error names no key.
//!
//! If the store opens with the damage marker, the scrubber reads all logs once. It reports an unreadable entry, and
//! waits there until the entry is gone, which it is once its replica has been rebuilt. At the end the scrubber removes
//! the marker, so that blob files are rewritten again.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rocksdb::DB;

use super::super::database::{ABOVE, LOG, rows};
use super::super::value_log::ValueLog;
use super::blobs::DAMAGE_MARKER;
use crate::Error;

/// The entries that one step reads.
const STEP_ROWS: usize = 64;

pub(super) struct Scrubber {
    db: Arc<DB>,
    values: Arc<ValueLog>,
    marker: PathBuf,
    /// The lowest key that has not been read. `None` if there is nothing to scrub.
    position: Option<Vec<u8>>,
    /// The last step has failed, and the next one waits for `retry`.
    has_failed: bool,
}

impl Scrubber {
    pub(super) fn new(db: Arc<DB>, values: Arc<ValueLog>, path: &Path) -> Self {
        let marker = path.join(DAMAGE_MARKER);
        let position = marker.exists().then(Vec::new);
        Scrubber { db, values, marker, position, has_failed: false }
    }

    pub(super) fn retry(&mut self) {
        self.has_failed = false;
    }

    /// Reads the next entries. Returns whether another step can follow at once.
    pub(super) fn scrub_next(&mut self) -> Result<bool, Error> {
        let Some(from) = self.position.clone().filter(|_| !self.has_failed) else { return Ok(false) };

        let mut next = from.clone();
        for row in rows(&self.db, LOG, &from, &ABOVE)?.take(STEP_ROWS) {
            match row {
                Ok((key, _)) => next = [&key[..], &[0][..]].concat(),
                Err(error) => {
                    self.values.note_suspect(&next);
                    self.position = Some(next);
                    self.has_failed = true;
                    return Err(error);
                }
            }
        }
        if next != from {
            self.position = Some(next);
            return Ok(true);
        }

        self.position = None;
        match std::fs::remove_file(&self.marker) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(Error::Io(format!("{}: {error}", self.marker.display())))
            }
            _ => Ok(false),
        }
    }
}
