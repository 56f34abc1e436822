//! The state of a log that takes part in a migration from another broker (ADR 057), and the commands that change it.
//! `partition::mirror` applies them.
//!
//! Invariant: a command with an epoch below the log's epoch changes nothing. A higher epoch becomes the log's epoch.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorPhase {
    /// Only the migration appends and deletes records.
    #[default]
    Copying,
    /// Clients write to the log.
    Open,
    /// No records are appended, as during a rollback. Open transactions can still end.
    Frozen,
    /// The migration has ended. The state remains only to reject late commands.
    Released,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirror {
    pub epoch: u64,
    pub phase: MirrorPhase,
    /// The records below this offset were compared with the source.
    pub verified: i64,
    /// The end of the log at its cutover. `None` if the log was never writable.
    pub opened_at: Option<i64>,
    /// The source has the records below this offset. `None` without a copy back.
    pub copied_back: Option<i64>,
    /// When the log last rejected a client's write in this phase, in ms since 1970.
    pub refused_at_ms: Option<i64>,
}

impl Mirror {
    pub fn is_read_only(&self) -> bool {
        matches!(self.phase, MirrorPhase::Copying | MirrorPhase::Frozen)
    }

    /// The offset from which retention and clients may not delete records.
    pub fn retention_hold(&self) -> Option<i64> {
        match self.phase {
            MirrorPhase::Copying => Some(0),
            MirrorPhase::Frozen => Some(self.copied_back.unwrap_or(0)),
            MirrorPhase::Open | MirrorPhase::Released => self.copied_back,
        }
    }

    /// The offset from which compaction may not touch records.
    pub fn compaction_hold(&self) -> Option<i64> {
        if self.phase == MirrorPhase::Copying { Some(self.verified) } else { self.retention_hold() }
    }
}

/// Where the batches of a placed append go. Each batch has its own base offset in its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placement {
    pub epoch: u64,
    /// The offset at which the log must end.
    pub from: i64,
}

/// Every change is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorChange {
    /// Makes an unused log a mirror. A log that is already part of a migration only takes the epoch.
    Begin,
    /// Holds all records of an ordinary log for a copy back, as for a partition that was added after the cutover.
    Adopt,
    /// Follows the source's log start. An offset beyond the end moves the end too.
    Trim { before: i64 },
    /// Follows the source's deletions in a stream. The ranges are half-open.
    Remove(Vec<(i64, i64)>),
    /// Raises [`Mirror::verified`].
    Verified(i64),
    /// Lets clients write, if the log ends at `end`.
    Open { end: i64, copies_back: bool },
    /// Raises [`Mirror::copied_back`].
    CopiedBack(i64),
    /// Rejects all further records.
    Freeze,
    /// Lets clients write, and ends all holds.
    Release,
}

/// Why a log has rejected a command of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MirrorRejection {
    #[error("the log is not part of a migration")]
    NotMirror,
    #[error("only a topic or stream that never had a record can become a mirror: delete it, or leave it out")]
    Used,
    #[error("a newer `flotilla migrate` command, with epoch {epoch}, has taken over this log")]
    Fenced { epoch: u64 },
    #[error("this step is not allowed while the log is in the phase {0:?}")]
    WrongPhase(MirrorPhase),
    #[error("the log ends at offset {end}, which is not what this step expects")]
    WrongEnd { end: i64 },
    #[error("the batch or range at offset {offset} is out of order, or does not fit this kind of log")]
    Misplaced { offset: i64 },
    #[error("the stream has reached its memory limit for keys and deleted messages: purge it at the source")]
    Full,
}
