//! A value log (WiscKey, FAST '16): the large values of large batches go to append-only files, and RocksDB stores
//! pointers to them. That halves the bytes written, since RocksDB writes a value twice: to its write-ahead log and to a
//! blob file. Invariants: a pointer enters RocksDB only after its value is durable; a file is removed only after all
//! pointers into it are durably gone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions, remove_file};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rustix::buffer::spare_capacity;
use rustix::io::{pread, retry_on_intr};

use super::database::owner;
use super::device::file_numbers;
use super::space::Usage;
use crate::{Error, codec};

mod extents;
mod rewrite;
mod sweep;
mod tallies;
#[cfg(test)]
mod tests;

use extents::{Extent, row_key};
pub(super) use rewrite::Rewriter;
pub(super) use sweep::Sweeper;
use tallies::{Tallies, Tally};

pub(super) const SUFFIX: &str = ".values";
/// The write buffer shrinks back to this capacity after a large entry.
const BUFFER_BYTES_KEPT: usize = 8 << 20;
/// Files kept open for readers.
const OPEN_MAX: usize = 64;

/// The location of a value. RocksDB stores it as `MARK` followed by the fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pointer {
    file: u64,
    offset: u32,
    bytes: u32,
    crc32c: u32,
}

impl Pointer {
    const MARK: [u8; 8] = *b"\xffvalue\xff\x01";
    const STORED_BYTES: usize = 28;

    /// Parses a stored pointer; `None` for an inline value. A value that looks like a pointer is never stored inline.
    pub(super) fn parse(stored: &[u8]) -> Option<Self> {
        let numbers = stored.strip_prefix(&Self::MARK).filter(|_| stored.len() == Self::STORED_BYTES)?;
        let number = |at: usize| numbers.get(at..at + 4)?.try_into().ok().map(u32::from_be_bytes);
        let file = u64::from(number(0)?) << 32 | u64::from(number(4)?);
        Some(Pointer { file, offset: number(8)?, bytes: number(12)?, crc32c: number(16)? })
    }

    fn encode(self) -> Vec<u8> {
        let numbers = [self.offset, self.bytes, self.crc32c].map(u32::to_be_bytes);
        [&Self::MARK[..], &self.file.to_be_bytes(), numbers.as_flattened()].concat()
    }

    /// Whether `parse` would mistake this value for a pointer.
    pub(super) fn looks_like(value: &[Bytes]) -> bool {
        value.iter().map(Bytes::len).sum::<usize>() == Self::STORED_BYTES && Self::parse(&value.concat()).is_some()
    }

    pub(super) fn value_bytes(&self) -> usize {
        self.bytes as usize
    }
}

/// The files of the value log.
pub(super) struct ValueLog {
    directory: PathBuf,
    /// A new file begins at this size.
    file_bytes: u64,
    /// The number of the newest file at opening.
    newest_before: u64,
    /// Takes the values of commits.
    head: Mutex<Appender>,
    tallies: Mutex<Tallies>,
    open: Mutex<BTreeMap<u64, Arc<File>>>,
    /// The log keys at which the reclaimer has failed to read.
    suspects: Mutex<BTreeSet<Vec<u8>>>,
    ends: AtomicBool,
}

/// Writes values to one file after another. Commits and the rewriter each have their own, so that an extent never
/// spans from the oldest entries of a log to the newest.
#[derive(Default)]
pub(super) struct Appender {
    /// The number of the current file, or 0 if there is none.
    number: u64,
    file: Option<File>,
    /// Bytes written to the file.
    end: u64,
    /// The values that the next `finish` writes.
    buffer: Vec<u8>,
    extents: BTreeMap<Vec<u8>, Extent>,
    /// The owners that have values in the buffer.
    touched: BTreeSet<Vec<u8>>,
}

impl Appender {
    /// Buffers a value and returns its encoded pointer. Write the pointer to RocksDB only after `finish` has succeeded.
    pub(super) fn add(&mut self, key: &[u8], parts: &[Bytes]) -> Vec<u8> {
        let start = self.buffer.len();
        parts.iter().for_each(|part| self.buffer.extend_from_slice(part));
        let value = self.buffer.get(start..).unwrap_or_default();
        let offset = (self.end + start as u64) as u32;
        let bytes = value.len() as u32;
        let pointer = Pointer { file: self.number, offset, bytes, crc32c: crc32c::crc32c(value) };
        let new = || Extent { first: key.to_vec(), last: key.to_vec(), bytes: 0 };
        let extent = self.extents.entry(owner(key).to_vec()).or_insert_with(new);
        if key < extent.first.as_slice() {
            extent.first = key.to_vec();
        }
        if key > extent.last.as_slice() {
            extent.last = key.to_vec();
        }
        extent.bytes += u64::from(bytes);
        self.touched.insert(owner(key).to_vec());
        pointer.encode()
    }
}

impl ValueLog {
    /// Opens the value log in `directory`. New values go to a new file, because the last file may have a torn end.
    ///
    /// # Errors
    /// `Io`.
    pub(super) fn open(directory: &Path, file_bytes: u64) -> Result<Self, Error> {
        let newest_before = file_numbers(directory, SUFFIX)?.last().copied().unwrap_or(0);
        Ok(ValueLog {
            directory: directory.to_owned(),
            file_bytes,
            newest_before,
            head: Mutex::default(),
            tallies: Mutex::new(Tallies::new(newest_before)),
            open: Mutex::default(),
            suspects: Mutex::default(),
            ends: AtomicBool::default(),
        })
    }

    /// Interrupts the sweeper and the rewriter, because the store is closing.
    pub(super) fn end(&self) {
        self.ends.store(true, Ordering::Relaxed);
    }

    fn is_ending(&self) -> bool {
        self.ends.load(Ordering::Relaxed)
    }

    /// Records that the reclaimer has failed to read the log entry at `key`, or the next one.
    pub(super) fn note_suspect(&self, key: &[u8]) {
        self.suspects.lock().insert(key.to_vec());
    }

    /// See [`crate::Engine::take_suspect_keys`].
    pub(super) fn take_suspects(&self) -> Vec<Vec<u8>> {
        std::mem::take(&mut *self.suspects.lock()).into_iter().collect()
    }

    /// Locks the head. Hold the lock while writing to the log table, so that a rewrite cannot bring back a deleted
    /// value.
    pub(super) fn head(&self) -> MutexGuard<'_, Appender> {
        self.head.lock()
    }

    /// The bytes of all files. `None` until the files of earlier processes are counted.
    pub(super) fn usage(&self) -> Option<Usage> {
        self.tallies.lock().usage()
    }

    /// Makes sure that `appender` has a file to which values can be added.
    ///
    /// # Errors
    /// `Io`, `Full`.
    pub(super) fn prepare(&self, appender: &mut Appender) -> Result<(), Error> {
        if appender.file.is_some() && appender.end < self.file_bytes {
            return Ok(());
        }
        self.seal(appender);

        let number = self.tallies.lock().add_file();
        appender.number = number;
        let made = OpenOptions::new().write(true).create_new(true).open(self.path(number));
        // Sync the directory, so that the directory entry is as durable as the values.
        let made = made.and_then(|file| File::open(&self.directory)?.sync_all().map(|()| file));
        appender.file = Some(made.map_err(|error| failed(number, &error))?);
        Ok(())
    }

    /// Writes and syncs the buffered values. Returns the changed extent rows, to be written in one batch with the
    /// pointers.
    ///
    /// # Errors
    /// `Io`, `Full`. The file then takes no more values, since a later sync does not restore what a failed sync lost.
    pub(super) fn finish(&self, appender: &mut Appender) -> Result<Vec<(Vec<u8>, Bytes)>, Error> {
        let mut buffer = std::mem::take(&mut appender.buffer);
        let touched = std::mem::take(&mut appender.touched);
        if let Some(file) = appender.file.take_if(|_| !buffer.is_empty()) {
            let written = file.write_all_at(&buffer, appender.end).and_then(|()| file.sync_data());
            written.map_err(|error| failed(appender.number, &error))?;
            appender.file = Some(file);
            appender.end += buffer.len() as u64;
            self.tallies.lock().update(appender.number, |tally| {
                *tally =
                    Tally { extents: appender.extents.len(), extent_bytes: appender.end, file_bytes: appender.end };
            });
        }
        buffer.clear();
        buffer.shrink_to(BUFFER_BYTES_KEPT);
        appender.buffer = buffer;

        let row =
            |owner: Vec<u8>| Some((row_key(appender.number, &owner), codec::encode(appender.extents.get(&owner)?)));
        Ok(touched.into_iter().filter_map(row).collect())
    }

    /// Ends the current file of `appender`. All pointers into that file must be in RocksDB already.
    fn seal(&self, appender: &mut Appender) {
        self.tallies.lock().seal(appender.number);
        *appender = Appender { buffer: std::mem::take(&mut appender.buffer), ..Appender::default() };
    }

    /// Reads a value. `None` if the file is gone, which means that the value was moved or deleted.
    ///
    /// # Errors
    /// `Corrupt`, `Io`.
    pub(super) fn read(&self, pointer: &Pointer) -> Result<Option<Bytes>, Error> {
        let file = match self.file(pointer.file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file.map_err(|error| failed(pointer.file, &error))?,
        };
        let value = read_at(&file, pointer).map_err(|error| failed(pointer.file, &error))?;
        if value.len() != pointer.value_bytes() || crc32c::crc32c(&value) != pointer.crc32c {
            let path = self.path(pointer.file);
            return Err(Error::Corrupt(format!("{}: checksum mismatch in a stored value", path.display())));
        }
        Ok(Some(value.into()))
    }

    fn file(&self, number: u64) -> io::Result<Arc<File>> {
        let mut open = self.open.lock();
        if let Some(file) = open.get(&number) {
            return Ok(file.clone());
        }
        let file = Arc::new(File::open(self.path(number))?);
        if open.len() >= OPEN_MAX {
            open.pop_first();
        }
        open.insert(number, file.clone());
        Ok(file)
    }

    fn remove(&self, number: u64) -> Result<(), Error> {
        match remove_file(self.path(number)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed(number, &error)),
            _ => self.tallies.lock().remove(number),
        }
        // Close the file last: until it is removed, a reader may open it again.
        self.open.lock().remove(&number);
        Ok(())
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("{number:08}{SUFFIX}"))
    }

    /// When the newest value of a file was committed. The rewriter keeps this time when it moves values.
    fn written_at(&self, number: u64) -> Option<SystemTime> {
        self.path(number).metadata().ok()?.modified().ok()
    }
}

/// The bytes at `pointer`, or fewer if the file ends early. Unlike `read_exact_at`, this needs no zeroed memory.
fn read_at(file: &File, pointer: &Pointer) -> io::Result<Vec<u8>> {
    let mut value: Vec<u8> = Vec::with_capacity(pointer.value_bytes());
    while value.len() < pointer.value_bytes() {
        let offset = u64::from(pointer.offset) + value.len() as u64;
        if retry_on_intr(|| pread(file, spare_capacity(&mut value), offset))? == 0 {
            break;
        }
    }
    // A vector may have more capacity than was asked for.
    value.truncate(pointer.value_bytes());
    Ok(value)
}

fn failed(number: u64, error: &io::Error) -> Error {
    let text = format!("{number:08}{SUFFIX}: {error}");
    if error.kind() == ErrorKind::StorageFull { Error::Full(text) } else { Error::Io(text) }
}
