//! A backup directory that `archive fetch` fills, in one run or in several.
//!
//! Until the backup is sealed, a journal in the directory has the length and the checksum of each file. The next run
//! keeps only the bytes that match the journal, so nothing needs a sync before the end.
//! Invariant: files are deleted only in a directory that has a journal.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, BufRead, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use model::GroupId;
use serde::{Deserialize, Serialize};

use super::directory::{BackupDirectory, BackupFile, Error, JOURNAL, MANIFEST, Manifest, SEAL, hex};
use super::hash::Sha256;

const NEXT_JOURNAL: &str = "flotilla-fetch.journal.new";
/// After the process is killed, about this much is downloaded again.
const UNSAVED_BYTES_MAX: usize = 32 << 20;

#[derive(Default, Serialize, Deserialize)]
struct Journal {
    /// The recovery point that the files belong to.
    point: String,
    parts: BTreeMap<GroupId, BackupFile>,
}

/// What a group's file holds so far.
struct Written {
    bytes: u64,
    hash: Sha256,
}

impl Written {
    fn empty() -> Self {
        Self { bytes: 0, hash: Sha256::new() }
    }

    fn add(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        self.hash.update(bytes);
    }

    fn describe(&self, name: &str) -> BackupFile {
        BackupFile { name: name.to_owned(), bytes: self.bytes, sha256: hex(&self.hash.clone().finalize()) }
    }
}

pub(crate) struct Download {
    directory: BackupDirectory,
    journal: Journal,
    files: BTreeMap<GroupId, Written>,
    unsaved_bytes: usize,
    _lock: File,
}

impl Download {
    /// Takes a directory that is new, empty, or left by an unfinished download.
    pub fn open(path: &Path) -> Result<Self, Error> {
        let is_unfinished = path.join(JOURNAL).exists();
        let directory = if is_unfinished { BackupDirectory(path.to_owned()) } else { BackupDirectory::create(path)? };

        // Some network file systems cannot lock a directory, which must not prevent a restore.
        let lock = File::open(path).map_err(Error::at(path))?;
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            return Err(Error::InUse(path.to_owned()));
        }

        // Another download may have completed the directory before this one got the lock.
        let journal: Journal = match fs::read(path.join(JOURNAL)) {
            Ok(text) => serde_json::from_slice(&text).unwrap_or_default(),
            Err(_) => BackupDirectory::check_empty(path).map(|()| Journal::default())?,
        };
        Ok(Self { directory, journal, files: BTreeMap::new(), unsaved_bytes: 0, _lock: lock })
    }

    /// The recovery point that the previous run was downloading; empty if there is none.
    pub fn previous_point(&self) -> &str {
        &self.journal.point
    }

    /// Begins to download `point`. Keeps the intact files of the groups that `keeps` accepts, and returns their
    /// lengths. `progress` gets the bytes that are checked, and their total.
    pub fn begin(
        &mut self,
        point: String,
        keeps: impl Fn(GroupId) -> bool,
        progress: impl Fn(u64, u64),
    ) -> Result<BTreeMap<GroupId, u64>, Error> {
        append(&self.directory.0.join(JOURNAL), &[])?;
        self.journal.parts.retain(|group, _| keeps(*group));
        let total: u64 = self.journal.parts.values().map(|part| part.bytes).sum();
        let mut done = 0;
        for (group, part) in &self.journal.parts {
            if let Ok(written) = self.truncate(*group, part.bytes, &|bytes| progress(done + bytes, total))
                && written.describe("").sha256 == part.sha256
            {
                self.files.insert(*group, written);
            }
            done += part.bytes;
        }

        self.remove_other_files().map_err(Error::at(&self.directory.0))?;
        self.journal.point = point;
        self.save()?;
        Ok(self.files.iter().map(|(group, written)| (*group, written.bytes)).collect())
    }

    fn remove_other_files(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.directory.0)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            let group = name.strip_suffix(".frames").and_then(|id| id.parse().ok()).map(GroupId);
            if name == SEAL || name == MANIFEST || group.is_some_and(|group| !self.files.contains_key(&group)) {
                fs::remove_file(self.directory.0.join(name))?;
            }
        }
        Ok(())
    }

    /// Shortens a group's file to at most `length` bytes, and computes their checksum.
    fn truncate(&self, group: GroupId, length: u64, progress: &dyn Fn(u64)) -> io::Result<Written> {
        let mut input = self.directory.open(group)?.take(length);
        let mut written = Written::empty();
        while let bytes @ [_, ..] = input.fill_buf()? {
            let count = bytes.len();
            written.add(bytes);
            input.consume(count);
            progress(written.bytes);
        }
        File::options().write(true).open(self.directory.path_of(group))?.set_len(written.bytes)?;
        Ok(written)
    }

    /// Appends to a group's file. A later run keeps all of `bytes` or none.
    pub fn write(&mut self, group: GroupId, bytes: &[u8]) -> Result<(), Error> {
        append(&self.directory.path_of(group), bytes)?;
        self.files.entry(group).or_insert_with(Written::empty).add(bytes);
        self.unsaved_bytes += bytes.len();
        if self.unsaved_bytes >= UNSAVED_BYTES_MAX { self.save() } else { Ok(()) }
    }

    /// Replaces the journal.
    pub fn save(&mut self) -> Result<(), Error> {
        self.unsaved_bytes = 0;
        self.journal.parts = self.files.iter().map(|(group, written)| (*group, written.describe(""))).collect();
        let next = self.directory.0.join(NEXT_JOURNAL);
        let text = serde_json::to_vec(&self.journal).map_err(|error| Error::at(&next)(error.into()))?;
        fs::write(&next, text).map_err(Error::at(&next))?;
        fs::rename(&next, self.directory.0.join(JOURNAL)).map_err(Error::at(&next))?;
        Ok(())
    }

    /// Ends a group's file after its last whole frame. Without such a frame, deletes the file and returns false.
    pub fn cut(&mut self, group: GroupId) -> Result<bool, Error> {
        if self.files.remove(&group).is_none() {
            return Ok(false);
        }
        let path = self.directory.path_of(group);
        let mut length = 0;
        for frame in self.directory.frames(group).map_err(Error::at(&path))? {
            match frame {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                frame => length += frame.map_err(Error::at(&path))?.encoded_bytes(),
            }
        }

        if length == 0 {
            self.directory.discard_part(group)?;
            return Ok(false);
        }
        let written = self.truncate(group, length, &|_| ()).map_err(Error::at(&path))?;
        self.files.insert(group, written);
        Ok(true)
    }

    /// Enters the files into `manifest`, and completes the backup.
    pub fn seal(self, manifest: &mut Manifest) -> Result<(), Error> {
        for (group, part) in &mut manifest.parts {
            part.bytes = 0;
            if let Some(written) = self.files.get(group) {
                let path = self.directory.path_of(*group);
                File::open(&path).and_then(|file| file.sync_all()).map_err(Error::at(&path))?;
                *part = written.describe(&part.name);
            }
        }
        self.directory.seal(manifest)?;
        fs::remove_file(self.directory.0.join(JOURNAL)).map_err(Error::at(&self.directory.0))?;
        self.directory.sync()
    }
}

fn append(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    let file = File::options().append(true).create(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(bytes)).map_err(Error::at(path))
}
