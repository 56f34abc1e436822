//! The errors of this crate.

use std::sync::Arc;

use model::GroupId;
use model::planted::{self, Bug};

/// The operating system's messages for a read whose data may be lost. RocksDB provides no error numbers.
const DATA_LOSS_MESSAGES: [&str; 6] = [
    // EIO, in glibc and in musl.
    "Input/output error",
    "I/O error",
    // ENODATA: a medium error during direct I/O.
    "No data available",
    // EBADMSG and EUCLEAN: the file system has found a wrong checksum or a corrupt structure.
    "Bad message",
    "Structure needs cleaning",
    // ENOENT: a file of the store is gone.
    "No such file or directory",
];

/// A failure of the store. Each variant needs a different reaction from the caller.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The device or the engine failed. After a failed write, the committer closes permanently.
    #[error("input/output error: {0}")]
    Io(String),
    /// No space left on the device.
    #[error("no space left on the device: {0}")]
    Full(String),
    /// Another process (or another node of this process) has the directory open.
    #[error("the data directory is in use by another process: {0}")]
    Locked(String),
    /// The directory belongs to another node or cluster.
    #[error(
        "the data directory belongs to {found}, but this is {expected}: check the configured directory; \
         nothing was changed"
    )]
    Foreign { found: String, expected: String },
    /// The directory was written by a newer program.
    #[error(
        "the data directory has format {found}, but this Flotilla version supports only formats up to {known}: \
         start a newer version; nothing was changed"
    )]
    NewerFormat {
        /// The format of the directory.
        found: u32,
        /// The newest format this program reads.
        known: u32,
    },
    /// The directory is marked: its node was removed, or it is an old copy or a duplicate. The text says what to do.
    #[error("{0}")]
    Condemned(String),
    /// Stored bytes are unreadable, or differ from what was written. The replica must be rebuilt from its peers.
    #[error("corrupt store: {0}")]
    Corrupt(String),
    /// Two entries of one log share an index, or one is missing: same reaction as `Corrupt`.
    #[error("the log of Raft group {group} is inconsistent at index {index}: {what}")]
    Broken { group: GroupId, index: u64, what: String },
    /// Bytes that do not decode as the expected type or exceed the given limit.
    #[error("cannot decode: {0}")]
    Decode(String),
    #[error(transparent)]
    Closed(#[from] Closed),
}

impl Error {
    /// Whether a read with this error has found damaged data, provided that a retry fails too.
    pub(crate) fn suggests_damage(&self) -> bool {
        match self {
            Error::Corrupt(_) | Error::Broken { .. } => true,
            Error::Io(_) if planted::is(Bug::ReadErrorIgnored) => false,
            Error::Io(text) => DATA_LOSS_MESSAGES.into_iter().any(|message| text.contains(message)),
            _ => false,
        }
    }
}

/// The committer takes no more writes, or rejected this one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the storage engine no longer accepts writes: {why}")]
pub struct Closed {
    /// The first error, or the reason for the rejection.
    pub why: Arc<str>,
}

impl Closed {
    pub(crate) fn new(why: impl Into<Arc<str>>) -> Self {
        Closed { why: why.into() }
    }
}
