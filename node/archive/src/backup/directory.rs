//! The directory of a backup: a file of frames for each Raft group, a manifest with their checksums, and the manifest's
//! checksum. Invariant: that last checksum is written after all else is durable, so a directory without it is an
//! interrupted backup.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use model::GroupId;
use model::controller::Snapshot;
use model::coordinator::CoordinatorMachine;
use raft::backup::{Frame, Replay};
use serde::{Deserialize, Serialize};

use super::hash::Sha256;

pub(super) const MANIFEST: &str = "manifest.json";
pub(super) const SEAL: &str = "manifest.sha256";
/// Exists while `archive fetch` has not completed the directory. It permits deleting files there, so its name must be
/// one that no other program uses.
pub(super) const JOURNAL: &str = "flotilla-fetch.journal";
/// The root of a new file system has this directory, and is empty all the same.
const LOST_AND_FOUND: &str = "lost+found";
const BUFFER_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0} is not empty: specify a new or empty directory")]
    NotEmpty(PathBuf),
    #[error("{0} is not a backup, or the backup was interrupted: {SEAL} is missing")]
    Unsealed(PathBuf),
    #[error("the download into {0} was interrupted or is still running: `flotilla archive fetch` continues it")]
    Unfinished(PathBuf),
    #[error("another `flotilla archive fetch` is writing to {0}: wait for it to finish")]
    InUse(PathBuf),
    #[error("the backup is damaged:\n  {}", .0.join("\n  "))]
    Damaged(Vec<String>),
    #[error("a newer Flotilla version created this backup: restore it with that version or a later one")]
    Newer,
    #[error(
        "the directory contains only one topic from an archive, and {0} is missing: restore the fetched topic with \
         --topic, or run `flotilla archive fetch` without --topic"
    )]
    NotFetched(String),
    #[error("not enough nodes to restore the backup: {0}")]
    TooFewNodes(model::controller::Error),
    #[error("{path}: {error}")]
    Io { path: PathBuf, error: io::Error },
    #[error(transparent)]
    Storage(#[from] storage::Error),
}

impl Error {
    /// For `map_err`: names the file that an error is about.
    pub fn at(path: &Path) -> impl Fn(io::Error) -> Self {
        |error| Self::Io { path: path.to_owned(), error }
    }
}

/// What a backup holds. A group that it does not name was being created or served an exclusive queue, and is restored
/// empty.
#[derive(Debug, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    /// Of the program that made the backup.
    pub version: String,
    pub cluster_id: String,
    /// The moment that the backup shows (RFC 3339).
    pub time: String,
    pub parts: BTreeMap<GroupId, BackupFile>,
    /// Partitions whose topic was deleted before they were copied.
    pub deleted: BTreeSet<GroupId>,
    /// What a partial backup could not get.
    #[serde(default)]
    pub left_out: BTreeMap<GroupId, LeftOut>,
    /// The cluster had users, a CA or switches, and the backup was made without an administrator's login.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_security: bool,
}

/// A Raft group that a partial backup lacks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LeftOut {
    /// Topic and partition, for people.
    pub name: String,
    pub reason: String,
    /// Only the newest writes may be missing: no majority vouched for the replica, or its log is cut before damage.
    pub has_older_copy: bool,
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let share = if self.has_older_copy { "possibly the newest writes" } else { "all" };
        write!(f, "{share} of {}: {}", self.name, self.reason)
    }
}

impl Manifest {
    pub const FORMAT: u32 = 1;
    /// A build that knows no `left_out` must reject a partial backup, or it would restore it as if it were whole.
    pub const FORMAT_PARTIAL: u32 = 2;

    pub fn bytes(&self) -> u64 {
        self.parts.values().map(|part| part.bytes).sum()
    }
}

/// The file of one Raft group.
#[derive(Debug, Serialize, Deserialize)]
pub struct BackupFile {
    /// Topic and partition, for people.
    pub name: String,
    pub bytes: u64,
    /// Empty if `archive fetch --topic` has passed over the file. So every release refuses to restore without it.
    pub sha256: String,
}

pub struct PartWriter {
    path: PathBuf,
    file: File,
    hash: Sha256,
    bytes: u64,
}

impl PartWriter {
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.hash.update(bytes);
        self.bytes += bytes.len() as u64;
        self.file.write_all(bytes).map_err(Error::at(&self.path))
    }

    /// Makes the file durable.
    pub fn finish(self, name: &str) -> Result<BackupFile, Error> {
        self.file.sync_all().map_err(Error::at(&self.path))?;
        Ok(BackupFile { name: name.to_owned(), bytes: self.bytes, sha256: hex(&self.hash.finalize()) })
    }
}

pub struct BackupDirectory(pub PathBuf);

impl BackupDirectory {
    /// Takes an empty directory, or makes one that only its owner can read.
    pub fn create(path: &Path) -> Result<Self, Error> {
        DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(Error::at(path))?;
        Self::check_empty(path)?;
        Ok(Self(path.to_owned()))
    }

    /// Passes a directory that is empty or does not exist.
    pub fn check_empty(path: &Path) -> Result<(), Error> {
        let entries = match fs::read_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            read => read.map_err(Error::at(path))?,
        };
        for entry in entries {
            if entry.map_err(Error::at(path))?.file_name() != LOST_AND_FOUND {
                return Err(Error::NotEmpty(path.to_owned()));
            }
        }
        Ok(())
    }

    pub(super) fn path_of(&self, group: GroupId) -> PathBuf {
        self.0.join(format!("{group}.frames"))
    }

    pub fn write_part(&self, group: GroupId) -> Result<PartWriter, Error> {
        Self::writer(self.path_of(group))
    }

    /// Removes a group's file, if there is one.
    pub fn discard_part(&self, group: GroupId) -> Result<(), Error> {
        let path = self.path_of(group);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(Error::at(&path)),
        }
    }

    fn writer(path: PathBuf) -> Result<PartWriter, Error> {
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path).map_err(Error::at(&path))?;
        Ok(PartWriter { path, file, hash: Sha256::new(), bytes: 0 })
    }

    /// Completes the backup.
    pub fn seal(&self, manifest: &Manifest) -> Result<(), Error> {
        let text = serde_json::to_string_pretty(manifest).map_err(|error| Error::at(&self.0)(error.into()))? + "\n";
        for (name, text) in [(MANIFEST, &text), (SEAL, &seal_of(text.as_bytes()))] {
            let mut file = Self::writer(self.0.join(name))?;
            file.write(text.as_bytes())?;
            file.finish(name)?;
            self.sync()?;
        }
        Ok(())
    }

    /// Makes the names in the directory durable.
    pub fn sync(&self) -> Result<(), Error> {
        File::open(&self.0).and_then(|directory| directory.sync_all()).map_err(Error::at(&self.0))
    }

    /// Reads the manifest of a complete backup.
    pub fn manifest(&self) -> Result<Manifest, Error> {
        fs::read_dir(&self.0).map_err(Error::at(&self.0))?;
        let seal = match fs::read(self.0.join(SEAL)) {
            Err(_) if self.0.join(JOURNAL).exists() => return Err(Error::Unfinished(self.0.clone())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(Error::Unsealed(self.0.clone())),
            read => read.map_err(Error::at(&self.0.join(SEAL)))?,
        };
        let damaged = |words: String| Error::Damaged(vec![format!("{MANIFEST} {words}")]);
        let text = fs::read(self.0.join(MANIFEST)).map_err(|error| damaged(unreadable(&error)))?;
        if seal != seal_of(&text).as_bytes() {
            return Err(damaged(format!("does not match {SEAL}")));
        }
        let is_known = |read: &Manifest| [Manifest::FORMAT, Manifest::FORMAT_PARTIAL].contains(&read.format);
        serde_json::from_slice(&text).ok().filter(is_known).ok_or(Error::Newer)
    }

    /// Reads the files of `parts`, and names all that are missing or changed. `progress` gets the bytes of each step.
    pub fn verify(&self, parts: &[(&GroupId, &BackupFile)], progress: &dyn Fn(u64)) -> Result<(), Error> {
        if let Some((_, part)) = parts.iter().find(|(_, part)| part.sha256.is_empty()) {
            return Err(Error::NotFetched(part.name.clone()));
        }

        let mut faults = Vec::new();
        for &(group, part) in parts {
            let fault = match self.checksum(*group, progress) {
                Ok(found) if found == part.sha256 => continue,
                Ok(_) => "was modified or truncated".to_owned(),
                Err(error) => unreadable(&error),
            };
            faults.push(format!("{} ({}) {fault}", self.path_of(*group).display(), part.name));
        }
        if faults.is_empty() { Ok(()) } else { Err(Error::Damaged(faults)) }
    }

    pub(super) fn open(&self, group: GroupId) -> io::Result<BufReader<File>> {
        Ok(BufReader::with_capacity(BUFFER_BYTES, File::open(self.path_of(group))?))
    }

    fn checksum(&self, group: GroupId, progress: &dyn Fn(u64)) -> io::Result<String> {
        let mut file = self.open(group)?;
        let mut hash = Sha256::new();
        while let bytes @ [_, ..] = file.fill_buf()? {
            let count = bytes.len();
            hash.update(bytes);
            file.consume(count);
            progress(count as u64);
        }
        Ok(hex(&hash.finalize()))
    }

    pub(super) fn frames(&self, group: GroupId) -> io::Result<impl Iterator<Item = io::Result<Frame>>> {
        let mut file = self.open(group)?;
        Ok(std::iter::from_fn(move || Frame::read(&mut file).transpose()))
    }

    /// The controller's one frame, and the metadata in it.
    pub fn controller(&self) -> Result<(Frame, Snapshot), Error> {
        let frame = self.only_frame(GroupId::CONTROLLER)?;
        let metadata = frame.image().map_err(|_| Error::Newer)?;
        Ok((frame, metadata))
    }

    pub(super) fn shard(&self, group: GroupId) -> Result<CoordinatorMachine, Error> {
        self.only_frame(group)?.shard().map_err(|_| Error::Newer)
    }

    fn only_frame(&self, group: GroupId) -> Result<Frame, Error> {
        let first = self.frames(group).and_then(|mut frames| frames.next().ok_or(io::ErrorKind::UnexpectedEof)?);
        first.map_err(Error::at(&self.path_of(group)))
    }

    /// The records of a partition.
    pub fn replay(&self, group: GroupId) -> Result<Replay<BufReader<File>>, Error> {
        self.open(group).and_then(Replay::new).map_err(Error::at(&self.path_of(group)))
    }
}

/// A line as sha256sum writes it.
fn seal_of(manifest: &[u8]) -> String {
    format!("{}  {MANIFEST}\n", hex(&Sha256::digest(manifest)))
}

/// A checksum as `sha256sum` prints it.
pub(crate) fn hex(checksum: &[u8]) -> String {
    checksum.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unreadable(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "is missing".to_owned(),
        _ => format!("cannot be read: {error}"),
    }
}
