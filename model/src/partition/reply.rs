//! A partition's reply to the proposer of an entry, and the reasons why a whole entry may have no effect.

use serde::{Deserialize, Serialize};

use crate::append::AppendReply;
use crate::cursor::{CursorRejection, ackset};
use crate::{command, stream};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// One reply per batch, in order.
    Append(Vec<AppendReply>),
    /// The log start offset after the command.
    LogStart(i64),
    /// The entry is blank or changes the membership.
    None,
    /// The entry is not understood ([`DeadReason::is_unknown`]) or is invalid, and changes no record.
    Dead(DeadReason),
    /// Whether the relocation took effect. It does not if another relocation or a deletion came first.
    Relocated(bool),
    /// One reply per command of a cursor batch, in order.
    Cursors(Vec<Result<ackset::Reply, CursorRejection>>),
    /// One reply per command of a stream batch, in order.
    Stream(Vec<Result<stream::Reply, stream::StreamRejection>>),
}

/// Why a whole entry has no effect. A healthy cluster should see none of these.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum DeadReason {
    /// The entry's header is damaged or of another version.
    #[error("cannot decode the log entry: {0}")]
    Header(String),
    /// The tag belongs to another kind of machine.
    #[error("a log entry with tag {0} does not belong in this Raft group")]
    Foreign(u8),
    /// The body of a command cannot be decoded.
    #[error("cannot decode the command in the log entry")]
    Body,
    /// The entry holds more than an entry may.
    #[error("the log entry contains too many batches or bytes")]
    TooLarge,
    /// DeleteRecords beyond the high watermark: OFFSET_OUT_OF_RANGE.
    #[error("log start offset {asked} is beyond the high watermark {high_watermark}")]
    LogStartOutOfRange { asked: i64, high_watermark: i64 },
    /// The entry was applied before, or the applied index went back: a bug of the host.
    #[error("cannot apply log entry {index}: entry {applied} is already applied")]
    AlreadyApplied { index: u64, applied: u64 },
    /// A relocation whose offsets do not fit its range or the log.
    #[error("the offsets of the compacted records do not match the entry's range or the log")]
    Misplaced,
}

impl DeadReason {
    /// Whether another build may understand the entry.
    /// A replica that skipped it would diverge from replicas of that build.
    pub fn is_unknown(&self) -> bool {
        match self {
            DeadReason::Header(_) | DeadReason::Foreign(_) | DeadReason::Body => true,
            DeadReason::TooLarge | DeadReason::Misplaced => false,
            DeadReason::LogStartOutOfRange { .. } | DeadReason::AlreadyApplied { .. } => false,
        }
    }
}

impl From<command::Error> for DeadReason {
    fn from(error: command::Error) -> Self {
        DeadReason::Header(error.to_string())
    }
}
