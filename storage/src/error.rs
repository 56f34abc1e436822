//! The errors of this crate.

use std::sync::Arc;

use model::GroupId;

/// A failure of the store. Each variant needs a different reaction from the caller.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The device or the engine failed; the committer closes for good on it.
    #[error("input/output error: {0}")]
    Io(String),
    /// No space left on the device.
    #[error("no space left on the device: {0}")]
    Full(String),
    /// Another process (or another node of this process) has the folder open.
    #[error("the data directory is in use by another process: {0}")]
    Locked(String),
    /// The folder belongs to another node or cluster.
    #[error(
        "the data directory belongs to {found}, but this is {expected}: check the configured directory; \
         nothing was changed"
    )]
    Foreign { found: String, expected: String },
    /// The folder was written by a newer program.
    #[error(
        "the data directory has format {found}, but this Flotilla version supports only formats up to {known}: \
         start a newer version; nothing was changed"
    )]
    NewerFormat {
        /// The format of the folder.
        found: u32,
        /// The newest format this program reads.
        known: u32,
    },
    /// The folder is marked: its node was removed, or it is an old copy or a duplicate. The text says what to do.
    #[error("{0}")]
    Condemned(String),
    /// Stored bytes are not what was written: do not serve, do not delete, rebuild this replica from its peers.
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

/// The committer takes no more writes, or refused this one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the storage engine no longer accepts writes: {why}")]
pub struct Closed {
    /// The first error, or the reason for the refusal.
    pub why: Arc<str>,
}

impl Closed {
    pub(crate) fn new(why: impl Into<Arc<str>>) -> Self {
        Closed { why: why.into() }
    }
}
