//! The file `SYNCED` holds the last synced sequence number, and is the directory's lock. RocksDB treats a damaged
//! record in its write-ahead log as a torn tail and drops all that follows; this number reveals the loss.
//! Invariant: the number never exceeds what a sync has confirmed. The file itself is not synced, so the number may be
//! lower after a power failure; after a process crash it is exact.

use std::fs::{File, OpenOptions, TryLockError};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::Error;

const NAME: &str = "SYNCED";
const BYTES: usize = 12;

/// The file: sequence number u64, crc32c of it u32, little endian.
pub(super) struct Synced {
    file: File,
    /// The number in the file; 0 if the file is torn or new.
    reached: AtomicU64,
}

impl Synced {
    /// Locks the directory until the result is dropped. RocksDB has a lock too, but moves and deletes files before
    /// taking it.
    ///
    /// # Errors
    /// `Locked`, `Io`.
    pub(super) fn open(directory: &Path) -> Result<Self, Error> {
        let path = directory.join(NAME);
        let failed = |error: std::io::Error| Error::Io(format!("{}: {error}", path.display()));
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(false).open(&path).map_err(failed)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(Error::Locked(directory.display().to_string())),
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
        let mut bytes = [0; BYTES];
        let confirmed = file.read_exact_at(&mut bytes, 0).ok().and_then(|()| decode(&bytes)).unwrap_or(0);
        Ok(Synced { file, reached: AtomicU64::new(confirmed) })
    }

    /// Compares with the newest sequence number that RocksDB recovered.
    ///
    /// # Errors
    /// `Corrupt` when confirmed writes are missing.
    pub(super) fn check(&self, recovered: u64) -> Result<(), Error> {
        let confirmed = self.reached();
        if recovered >= confirmed {
            return Ok(());
        }
        Err(Error::Corrupt(format!(
            "the write-ahead log ends at {recovered}, but {confirmed} was confirmed: \
             move this data directory aside and rebuild the node from its peers"
        )))
    }

    /// Everything up to this sequence number is durable.
    pub(super) fn reached(&self) -> u64 {
        self.reached.load(Ordering::Acquire)
    }

    /// The file's creation time in ns since 1970, which a copy does not preserve; 0 if the file system has none.
    pub(super) fn created_ns(&self) -> u64 {
        let created_ns = self.file.metadata().and_then(|metadata| metadata.created());
        let created_ns = created_ns.ok().and_then(|created_ns| created_ns.duration_since(std::time::UNIX_EPOCH).ok());
        created_ns.and_then(|created_ns| u64::try_from(created_ns.as_nanos()).ok()).unwrap_or(0)
    }

    /// Notes that everything up to this sequence number is durable.
    ///
    /// # Errors
    /// `Io`.
    pub(super) fn note(&self, sequence: u64) -> Result<(), Error> {
        self.reached.fetch_max(sequence, Ordering::AcqRel);
        self.file.write_all_at(&encode(sequence), 0).map_err(|error| Error::Io(format!("{NAME}: {error}")))
    }
}

/// Whether a process holds the directory's lock.
pub(super) fn is_open(directory: &Path) -> bool {
    let file = OpenOptions::new().write(true).open(directory.join(NAME));
    file.is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}

fn encode(sequence: u64) -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    bytes[..8].copy_from_slice(&sequence.to_le_bytes());
    bytes[8..].copy_from_slice(&crc32c::crc32c(&sequence.to_le_bytes()).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8; BYTES]) -> Option<u64> {
    let sequence = u64::from_le_bytes(*bytes.first_chunk()?);
    (encode(sequence) == *bytes).then_some(sequence)
}
