//! The id of a record: a time and a sequence number. Ids grow with offsets, and writers may choose them.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Condition, UnmetCondition};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Id {
    pub ms: u64,
    pub seq: u64,
}

/// A record's place in its log, by both of its names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub offset: i64,
    pub id: Id,
}

/// Where a log begins and ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    pub start: i64,
    pub next: i64,
}

/// The counters of a stream with a topic of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The next record gets a greater id.
    pub last: Id,
    /// The greatest id that was removed singly.
    pub last_removed: Id,
    /// How many more records were ever added than the log's offsets say, as after a migration.
    pub added_before: i64,
}

/// The id that a writer wants for a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WantedId {
    Next,
    /// The next id with this time.
    InMs(u64),
    Exactly(Id),
    /// The next id, if the condition holds. A duplicate is rejected, so that its writer can tell.
    NextIf(Condition),
    /// As `Exactly`, or without `seq` as `InMs`, from a writer that trims the stream next. Needs storage level 5.
    Trimming {
        ms: u64,
        seq: Option<u64>,
        keep: TrimStrategy,
    },
}

/// The records that a trim keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrimStrategy {
    Newest(u64),
    From(Id),
}

/// Why a record gets no id, and is not appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum IdRejection {
    #[error("the id is not greater than the last id of the stream")]
    NotGreater,
    #[error("the stream has used the last possible id")]
    Exhausted,
    #[error("explicit ids require a stream that was created with its own topic")]
    NotOwnTopic,
    #[error(
        "the stream has reached its memory limit for explicit ids and deduplication keys: trim the stream, or use \
         auto-generated ids"
    )]
    StreamFull,
    #[error(transparent)]
    Unmet(#[from] UnmetCondition),
}

impl WantedId {
    /// Only a chosen id names its writer's trim, since only such an id is rejected in a full stream.
    #[must_use]
    pub fn with_trim(self, keep: TrimStrategy) -> Self {
        match self {
            Self::InMs(ms) => Self::Trimming { ms, seq: None, keep },
            Self::Exactly(Id { ms, seq }) => Self::Trimming { ms, seq: Some(seq), keep },
            other => other,
        }
    }

    #[must_use]
    pub fn without_trim(self) -> Self {
        match self {
            Self::Trimming { ms, seq, .. } => seq.map_or(Self::InMs(ms), |seq| Self::Exactly(Id { ms, seq })),
            other => other,
        }
    }

    pub(crate) fn is_chosen(self) -> bool {
        !matches!(self, Self::Next | Self::NextIf(_))
    }
}

impl Id {
    /// Below the id of every record.
    pub const ZERO: Id = Id { ms: 0, seq: 0 };
    pub const MAX: Id = Id { ms: u64::MAX, seq: u64::MAX };

    /// The id that the log gives the record at `offset`, which was appended at `time_ms`.
    pub(super) fn stamped(time_ms: i64, offset: i64) -> Id {
        Id { ms: time_ms.max(0) as u64, seq: offset as u64 + 1 }
    }

    pub(super) fn number(self) -> u128 {
        u128::from(self.ms) << 64 | u128::from(self.seq)
    }

    fn of(number: u128) -> Id {
        Id { ms: (number >> 64) as u64, seq: number as u64 }
    }

    /// The id that comes `count` places later, if there is one.
    pub(super) fn plus(self, count: u64) -> Option<Id> {
        self.number().checked_add(count.into()).map(Id::of)
    }

    pub fn next(self) -> Option<Id> {
        self.plus(1)
    }

    pub fn previous(self) -> Option<Id> {
        self.number().checked_sub(1).map(Id::of)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}
