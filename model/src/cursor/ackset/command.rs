//! The commands and replies of an ack-set cursor, independent of any protocol.
//! Invariant: no value in a command is trusted before `apply` has checked it.

use serde::{Deserialize, Serialize};

use crate::ids::GroupId;

/// A command. Variants are only ever added at the end: their order is on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// The log has grown, or the metadata of some records is restated after a seek.
    Publish {
        /// Offset of the next record of the log.
        next: i64,
        /// Ascending by offset. Records without metadata are left out.
        facts: Vec<Fact>,
    },
    /// Acknowledges, requeues, rejects or expires messages.
    Settle(Vec<Settlement>),
    /// Sets the targets of a dead message. The first decision stands.
    Resolve {
        offset: i64,
        /// The queues that get the message; empty to drop it.
        targets: Vec<CursorId>,
    },
    /// The target has received all dead letters up to the number `through`.
    Sent { target: CursorId, through: u64 },
    /// The target is deleted for good.
    ForgetTarget(CursorId),
    /// Settles all messages below an offset, except those in `keep` and those that wait to be dead-lettered.
    Purge {
        /// Offset after the last message to go.
        to: i64,
        /// Messages that are delivered and not yet settled.
        keep: Ranges,
    },
    /// Moves the cursor forward or back: earlier messages are settled, and those from `to` on are delivered again.
    Seek {
        /// The next offset.
        to: i64,
    },
    /// Records below this offset are deleted, settled or not.
    LogStart(i64),
    /// Replaces the config.
    Configure(Config),
    /// Before a leadership transfer, records all messages that may have been delivered so far. `None` deletes that
    /// record. No leader delivers a message while the record exists.
    Delivered(Option<Ranges>),
}

impl Command {
    pub(crate) fn is_about_letters(&self) -> bool {
        matches!(self, Self::Resolve { .. } | Self::Sent { .. } | Self::ForgetTarget(_))
    }
}

/// The rules of a cursor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// The priority of messages that state none.
    pub priority: u8,
    /// The number of failures at which a message is dead; 0 for no limit.
    pub failures_max: u32,
    /// How long a message waits after each failure.
    pub backoff: Option<Backoff>,
    /// Whether dead messages are dead-lettered rather than dropped.
    pub dead_letters: bool,
}

/// A delay that starts at `first_ms` and doubles with each failure, up to `max_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    pub first_ms: i64,
    pub max_ms: i64,
}

impl Backoff {
    /// How long to wait after `failures` failures, ms.
    pub fn delay_ms(self, failures: u32) -> i64 {
        let doublings = failures.saturating_sub(1).min(62);
        let delay = self.first_ms.max(0).saturating_mul(1 << doublings);
        delay.min(self.max_ms.max(0))
    }
}

/// The priority and times of the record at `offset`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fact {
    pub offset: i64,
    /// Higher priorities are delivered first.
    pub priority: Option<u8>,
    /// The earliest time of delivery, ms since 1970.
    pub not_before: Option<i64>,
    /// In ms since 1970.
    pub expires_at: Option<i64>,
}

/// One verdict for all messages in `ranges`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settlement {
    pub verdict: Verdict,
    pub ranges: Ranges,
}

/// How a message is settled. A verdict never changes a settled or dead message, so late and repeated ones are harmless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The message is acknowledged.
    Accept,
    /// The message is requeued at its old position.
    Release {
        /// Whether the delivery counts as a failure.
        counted: bool,
        /// A delay that overrides the cursor's backoff.
        delay_ms: Option<i64>,
    },
    /// The message is dead.
    Reject(Reason),
    /// The message is dead if its own expiry time has passed, and unchanged otherwise.
    Expire,
}

/// Why a message is dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reason {
    /// A consumer rejected the message without requeueing it.
    Rejected,
    /// The message's time to live has passed.
    Expired,
    /// The message reached the delivery limit.
    Failed,
    /// The queue exceeded its length limit.
    Overflow,
}

impl Reason {
    /// Every reason, in the order of the counters.
    pub const ALL: [Reason; 4] = [Reason::Rejected, Reason::Expired, Reason::Failed, Reason::Overflow];
}

/// Ranges of offsets, ascending: a few bytes each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranges {
    /// Where the first gap begins.
    base: i64,
    /// For each range: the gap since the previous range, and its length.
    runs: Vec<(u64, u64)>,
}

impl Ranges {
    /// Takes half-open ranges in ascending order, and joins those that touch.
    pub fn of(ranges: impl IntoIterator<Item = (i64, i64)>) -> Self {
        let mut this = Ranges::default();
        let mut end = 0;
        for (from, to) in ranges.into_iter().filter(|(from, to)| from < to) {
            if this.runs.is_empty() {
                (this.base, end) = (from, from);
            }
            debug_assert!(from >= end, "{from} after {end}");
            match this.runs.last_mut() {
                Some((_, length)) if from == end => *length += (to - from) as u64,
                _ => this.runs.push(((from - end) as u64, (to - from) as u64)),
            }
            end = to;
        }
        this
    }

    /// The half-open ranges, or `None` if one is empty or outside `0..next`.
    pub fn within(&self, next: i64) -> Option<Vec<(i64, i64)>> {
        let mut end = u64::try_from(self.base).ok()?;
        let range = |(gap, length): &(u64, u64)| {
            let from = end.checked_add(*gap)?;
            end = from.checked_add(*length).filter(|end| *end > from && *end <= next as u64)?;
            Some((from as i64, end as i64))
        };
        self.runs.iter().map(range).collect()
    }
}

/// A queue as a source or target of dead letters.
/// A later queue may reuse the id, because dead-letter numbers only rise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CursorId {
    /// The Raft group of the log.
    pub group: GroupId,
    /// The number of the queue's cursor in that log.
    pub queue: u32,
}

/// The copy of a dead message for one target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    pub target: CursorId,
    /// Rises with each dead letter to this target.
    pub number: u64,
}

impl CursorId {
    /// A key that sorts as places do.
    pub fn to_be_bytes(self) -> [u8; 8] {
        (u64::from(self.group.0) << 32 | u64::from(self.queue)).to_be_bytes()
    }
}

/// The reply to the proposer of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The number of messages that the command changed.
    Changed(u64),
    /// For `Settle`: the number of messages that each settlement changed.
    Settled(Vec<Result<u64, AckSetRejection>>),
    /// For `Resolve`: the dead letters of the message.
    Resolved(Vec<DeadLetter>),
}

/// Why a command, or one settlement, changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AckSetRejection {
    /// A range is empty or lies beyond the end of the log.
    #[error("an offset range is empty or beyond the end of the log")]
    Ranges,
    /// The facts do not ascend, or name records that do not exist.
    #[error("the message metadata is out of order or refers to records that do not exist")]
    Facts,
    /// The command exceeds a limit on messages or cursors.
    #[error("the request exceeds the limit on the number of messages or cursors")]
    TooMany,
    /// The cursor would exceed its memory limit. Settling delivered messages makes room.
    #[error("the cursor has reached its memory limit: acknowledge delivered messages first")]
    Full,
    /// No message is dead at this offset.
    #[error("the message at this offset is not waiting to be dead-lettered")]
    NotDead,
    /// The same target twice, or too many.
    #[error("the message has too many dead-letter targets, or a duplicate target")]
    Targets,
    /// No dead letter to the target has this number.
    #[error("no dead-lettered message with this sequence number exists for the target")]
    Number,
    /// An offset outside of the log.
    #[error("the offset is out of range for the log")]
    OutOfRange,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_doubles_up_to_the_cap_without_overflow() {
        let backoff = Backoff { first_ms: 100, max_ms: 1_000 };
        let delays: Vec<i64> = (0..7).map(|failures| backoff.delay_ms(failures)).collect();
        assert_eq!(delays, [100, 100, 200, 400, 800, 1_000, 1_000]);
        assert_eq!(Backoff { first_ms: i64::MAX, max_ms: i64::MAX }.delay_ms(u32::MAX), i64::MAX);
        assert_eq!(Backoff { first_ms: 3, max_ms: i64::MAX }.delay_ms(63), i64::MAX);
        assert_eq!(Backoff { first_ms: -1, max_ms: -1 }.delay_ms(5), 0);
    }

    #[test]
    fn ranges_come_back_as_they_were_or_not_at_all() {
        let list = [(5, 6), (9, 12), (12, 14), (20, 21)];
        let ranges = Ranges::of(list);
        assert_eq!(ranges.within(21), Some(vec![(5, 6), (9, 14), (20, 21)]));
        assert_eq!(ranges.within(20), None);
        let forged = |base, runs: &[(u64, u64)]| Ranges { base, runs: runs.to_vec() }.within(i64::MAX);
        assert_eq!(forged(-1, &[(0, 1)]), None);
        assert_eq!(forged(0, &[(0, 0)]), None);
        assert_eq!(forged(0, &[(u64::MAX, 1)]), None);
        assert_eq!(forged(7, &[(0, u64::MAX)]), None);
        assert_eq!(forged(0, &[]), Some(vec![]));
    }
}
