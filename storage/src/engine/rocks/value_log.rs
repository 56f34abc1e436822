//! A value log (WiscKey, FAST '16): the large values of large batches go to append-only files, and RocksDB stores
//! pointers to them. That halves the bytes written, since RocksDB writes a value twice: to its write-ahead log and to a
//! blob file. Invariants: a pointer enters RocksDB only after its value is durable; a file is removed only after all
//! pointers into it are durably gone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions, read_dir, remove_file};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rustix::buffer::spare_capacity;
use rustix::io::{pread, retry_on_intr};
use serde::{Deserialize, Serialize};

use crate::{Error, codec};

mod sweep;

pub(super) use sweep::Sweeper;

const SUFFIX: &str = ".values";
/// A new file begins at this size. Equal to `BLOB_FILE_BYTES`, for the same reason.
const FILE_BYTES: u64 = 16 << 20;
/// The write buffer shrinks back to this capacity after a large entry.
const BUFFER_BYTES_KEPT: usize = 8 << 20;
/// Files kept open for readers.
const OPEN_MAX: usize = 64;
/// The column family of the [`Extent`] rows.
pub(super) const EXTENTS: &str = "default";
/// The length of a key's owner: the group id that the key begins with.
const OWNER_BYTES: usize = 4;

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

/// The values of one group's log in one file. Their keys lie in `first..=last`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Extent {
    first: Vec<u8>,
    last: Vec<u8>,
    /// Includes deleted values.
    bytes: u64,
}

/// The totals of one file's extents.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    /// The number of extents: one per group.
    owners: usize,
    extent_bytes: u64,
    file_bytes: u64,
}

/// The files of the value log.
pub(super) struct ValueLog {
    folder: PathBuf,
    /// The number of the newest file at opening.
    newest_before: u64,
    head: Mutex<Head>,
    open: Mutex<BTreeMap<u64, Arc<File>>>,
    ends: AtomicBool,
}

/// The file that takes new values. Commits and the sweeper's moves hold its lock, so that a move cannot bring back a
/// deleted value.
#[derive(Default)]
pub(super) struct Head {
    /// The file's number; until the first write, that of the previous process's last file.
    number: u64,
    file: Option<File>,
    /// Bytes written to the file.
    end: u64,
    /// The values that the next `finish` writes.
    buffer: Vec<u8>,
    extents: BTreeMap<Vec<u8>, Extent>,
    /// The owners that have values in the buffer.
    touched: BTreeSet<Vec<u8>>,
    /// The tallies of all files, by file number.
    tallies: BTreeMap<u64, Tally>,
    /// The owners whose whole log was deleted since the last sweep, each with the head's number at that time. A
    /// recreated log has no value in older files.
    destroyed: BTreeMap<Vec<u8>, u64>,
}

impl Head {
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

    /// Records a range deletion if it removes a whole log.
    pub(super) fn delete(&mut self, from: &[u8], to: &[u8]) {
        if owner(from) != owner(to) && from.iter().skip(OWNER_BYTES).all(|byte| *byte == 0) {
            self.destroyed.insert(owner(from).to_vec(), self.number);
        }
    }

    /// Removes and returns the entries of `destroyed` for the owners in `from..=to`.
    fn take_destroyed(&mut self, from: &[u8], to: &[u8]) -> BTreeMap<Vec<u8>, u64> {
        self.destroyed.extract_if(from.to_vec()..=to.to_vec(), |_, _| true).collect()
    }

    /// Writes and syncs the buffered values. Returns the changed extent rows, to be written in one batch with the
    /// pointers.
    ///
    /// # Errors
    /// `Io`, `Full`. The file then takes no more values, since a later sync does not restore what a failed sync lost.
    pub(super) fn finish(&mut self) -> Result<Vec<(Vec<u8>, Bytes)>, Error> {
        let buffer = std::mem::take(&mut self.buffer);
        let touched = std::mem::take(&mut self.touched);
        if let Some(file) = self.file.take_if(|_| !buffer.is_empty()) {
            let written = file.write_all_at(&buffer, self.end).and_then(|()| file.sync_data());
            written.map_err(|error| failed(self.number, &error))?;
            self.file = Some(file);
            self.end += buffer.len() as u64;
        }
        if !touched.is_empty() {
            let extent_bytes = self.extents.values().map(|extent| extent.bytes).sum();
            self.tallies.insert(self.number, Tally { owners: self.extents.len(), extent_bytes, file_bytes: self.end });
        }
        self.buffer = buffer;
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES_KEPT);
        let row = |owner: Vec<u8>| Some((row_key(self.number, &owner), codec::encode(self.extents.get(&owner)?)));
        Ok(touched.into_iter().filter_map(row).collect())
    }

    /// Files with a lower number than this take no more values.
    fn complete(&self) -> u64 {
        self.number + u64::from(self.file.is_none())
    }
}

impl ValueLog {
    /// Opens the value log in `folder`. New values go to a new file, because the last file may have a torn end.
    ///
    /// # Errors
    /// `Io`.
    pub(super) fn open(folder: &Path) -> Result<Self, Error> {
        let mut log = ValueLog {
            folder: folder.to_owned(),
            newest_before: 0,
            head: Mutex::default(),
            open: Mutex::default(),
            ends: AtomicBool::default(),
        };
        log.newest_before = log.numbers()?.last().copied().unwrap_or(0);
        log.head().number = log.newest_before;
        Ok(log)
    }

    /// Tells the sweeper to stop, because the store is closing.
    pub(super) fn end(&self) {
        self.ends.store(true, Ordering::Relaxed);
    }

    /// Locks the head. Hold the lock while writing to the log table.
    pub(super) fn head(&self) -> MutexGuard<'_, Head> {
        self.head.lock()
    }

    /// Makes sure that there is a file to which values can be added.
    ///
    /// # Errors
    /// `Io`, `Full`.
    pub(super) fn prepare(&self, head: &mut Head) -> Result<(), Error> {
        if head.file.is_some() && head.end < FILE_BYTES {
            return Ok(());
        }
        let number = head.number + 1;
        // A number is never reused: its file may exist even after a failure.
        head.number = number;
        head.file = None;
        head.end = 0;
        head.extents = BTreeMap::new();
        let made = OpenOptions::new().write(true).create_new(true).open(self.path(number));
        // Sync the folder, so that the directory entry is as durable as the values.
        let made = made.and_then(|file| File::open(&self.folder)?.sync_all().map(|()| file));
        head.file = Some(made.map_err(|error| failed(number, &error))?);
        Ok(())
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
            open.clear();
        }
        open.insert(number, file.clone());
        Ok(file)
    }

    fn remove(&self, number: u64) -> Result<(), Error> {
        match remove_file(self.path(number)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed(number, &error)),
            _ => drop(self.head().tallies.remove(&number)),
        }
        // Close the file last: until it is removed, a reader may open it again.
        self.open.lock().remove(&number);
        Ok(())
    }

    fn path(&self, number: u64) -> PathBuf {
        self.folder.join(format!("{number:08}{SUFFIX}"))
    }

    /// The numbers of all files, in order.
    fn numbers(&self) -> Result<Vec<u64>, Error> {
        let files = read_dir(&self.folder).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let files = files.map_err(|error| Error::Io(format!("{}: {error}", self.folder.display())))?;
        let number = |name: &str| name.strip_suffix(SUFFIX)?.parse().ok();
        let mut numbers: Vec<u64> = files.iter().filter_map(|file| number(file.file_name().to_str()?)).collect();
        numbers.sort_unstable();
        Ok(numbers)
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

/// The group id that a key begins with.
fn owner(key: &[u8]) -> &[u8] {
    key.get(..OWNER_BYTES).unwrap_or(key)
}

/// The key of an [`Extent`] row.
fn row_key(number: u64, owner: &[u8]) -> Vec<u8> {
    [owner, &number.to_be_bytes()].concat()
}

fn failed(number: u64, error: &io::Error) -> Error {
    let text = format!("{number:08}{SUFFIX}: {error}");
    if error.kind() == ErrorKind::StorageFull { Error::Full(text) } else { Error::Io(text) }
}
