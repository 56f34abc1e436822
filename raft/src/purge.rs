//! Retention of a partition's log: what may be deleted or compacted, how much space the log takes, and what pins it.
//! Each replica purges its own log, up to the newest checkpoint below which it needs no entry.

use model::NodeId;
use model::compaction::{self, Work};
use model::limits::SPARSE_BYTES;
use model::partition::{History, Mark, PartitionMachine};
use model::retention::{Rules, Segment};

use crate::Group;

/// The disk usage of one replica's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Bytes of all stored entries.
    pub bytes: u64,
    /// Offset of the first record that may be read.
    pub log_start: i64,
    /// Offset after the last record.
    pub next_offset: i64,
    /// Records below this offset were compacted; 0 if none were.
    pub clean_end: i64,
    /// Last Raft entry removed, if any was.
    pub purged: Option<u64>,
    /// Raft index of the checkpoint that the log can be purged to.
    pub target: Option<u64>,
    /// Raft index of the newest checkpoint.
    pub checkpoint: Option<u64>,
    /// Checkpoints kept.
    pub checkpoints: usize,
    /// If uncompacted records follow the newest checkpoint: the time at which the first one arrived, ms since 1970.
    /// After a restart, this can be an earlier time.
    pub open_since_ms: Option<i64>,
    /// Bytes from the first entry that a reader can need to the log end, as precise as the sparse index.
    pub retained: u64,
    /// On a leader: the match index and the node of the slowest replica.
    pub slowest: Option<(u64, NodeId)>,
    /// Whether a backup is reading the log.
    pub is_copied: bool,
}

impl Space {
    /// Tells the operator what keeps the bytes from being freed.
    pub fn pinned_by(&self) -> String {
        let words = match (self.target, self.slowest) {
            _ if self.is_copied => "backup",
            (Some(target), Some((held, node))) if held < target => return format!("slow follower on node {node}"),
            (Some(_), _) => "purge under way",
            (None, _) if self.bytes >= self.retained + SPARSE_BYTES => "checkpoint",
            (None, _) if self.next_offset > self.log_start => "retention",
            (None, _) => "nothing",
        };
        words.to_owned()
    }
}

/// The log up to `mark`, unless more than half of it would be `left` after a pass.
fn freeing_half(group: &Group, mark: &Mark, left: u64) -> Option<Work> {
    let dirty_bytes = group.reader().group_bytes_upto(group.id(), mark.index);
    let work = Work { end: mark.next_offset, clean_bytes: 0, dirty_bytes, overdue: false };
    (left <= dirty_bytes / 2).then_some(work)
}

impl Group {
    /// Sets the wanted distance between two checkpoints.
    pub fn set_segment(&self, segment: Segment) {
        self.published().set_segment(segment);
    }

    /// The wanted distance between two checkpoints.
    pub fn segment(&self) -> Segment {
        self.published().read().checkpoints.segment
    }

    /// The new log start that retention allows at `now_ms`, if any. It never passes a message that a cursor still
    /// needs.
    ///
    /// A stream that a trim has emptied gets its current log start. Proposing that causes a checkpoint at the log end,
    /// without which the last segment would stay on disk.
    pub fn expired(&self, rules: &Rules, now_ms: i64) -> Option<i64> {
        self.published()
            .with_checkpoints(|machine, checkpoints| {
                let checkpointed = checkpoints.marks().next_back().map_or(0, |mark| mark.position);
                let last_segment = machine.state().log_bytes.saturating_sub(checkpointed);
                if machine.log_start() == machine.next_offset() && last_segment >= SPARSE_BYTES {
                    return Some(machine.log_start());
                }

                let expired = rules.expired(now_ms, machine, checkpoints.marks())?;
                let start = machine.needed_from().map_or(expired, |needed| needed.min(expired));
                (start > machine.log_start()).then_some(start)
            })
            .flatten()
    }

    /// The part of a partition's log that may be compacted at `now_ms`, if any.
    pub fn compactable(&self, rules: &compaction::Rules, now_ms: i64) -> Option<Work> {
        self.published()
            .with_checkpoints(|machine, checkpoints| rules.work(now_ms, machine, checkpoints.marks()))
            .flatten()
    }

    /// The settled messages that a queue's log holds, oldest first.
    pub fn history(&self) -> Vec<History> {
        let history = self.published().with_checkpoints(|machine, checkpoints| machine.history(checkpoints.marks()));
        history.unwrap_or_default()
    }

    /// The part of the log that is expired or below `trimmed`, and stays only because a cursor still needs some of its
    /// messages. `None` unless moving those messages frees at least half of that part.
    pub fn held_back(&self, rules: &Rules, now_ms: i64, trimmed: Option<i64>) -> Option<Work> {
        let (mark, left) = self
            .published()
            .with_checkpoints(|machine, checkpoints| {
                let expired = rules.expired(now_ms, machine, checkpoints.marks()).max(trimmed)?;
                compaction::held_back(expired, machine, checkpoints.marks())
            })
            .flatten()?;
        freeing_half(self, &mark, left)
    }

    /// The part of a stream's log of which removed records and the commands of cursors may make up half.
    pub fn wasteful(&self) -> Option<Work> {
        let (mark, left) = self
            .published()
            .with_checkpoints(|machine, checkpoints| compaction::present(machine, checkpoints.marks()))??;
        freeing_half(self, &mark, left)
    }

    /// Reads a partition's machine and the positions of its checkpoints, oldest first.
    pub fn with_marks<R>(&self, read: impl FnOnce(&PartitionMachine, Vec<Mark>) -> R) -> Option<R> {
        self.published().with_checkpoints(|machine, checkpoints| read(machine, checkpoints.marks().copied().collect()))
    }

    /// Retries a purge that failed or waits for a slow follower; call it periodically. The first attempt runs by itself
    /// when the log start moves.
    pub fn purge(&self) {
        self.published().ask_purge(self.purged());
    }

    /// The size of a controller's or coordinator's state, if it is too large for a snapshot. The log is not purged
    /// meanwhile.
    pub fn outgrown(&self) -> Option<u64> {
        self.published().outgrown()
    }

    /// The disk usage of a partition's log; `None` in a group of another kind.
    pub fn space(&self) -> Option<Space> {
        let metrics = self.metrics();
        let reader = self.reader();
        let id = self.id();
        let purged = metrics.purged;
        let (space, first) = self.published().with_checkpoints(|machine, checkpoints| {
            let first = machine.first_index();
            let space = Space {
                log_start: machine.log_start(),
                next_offset: machine.next_offset(),
                clean_end: machine.clean().end,
                purged,
                target: checkpoints.target(machine, purged),
                checkpoint: checkpoints.marks().next_back().map(|mark| mark.index),
                checkpoints: checkpoints.marks().count(),
                open_since_ms: checkpoints.open_since_ms(machine),
                slowest: metrics.matched.iter().map(|(id, matched)| (matched.unwrap_or(0), id.node())).min(),
                is_copied: checkpoints.is_pinned(),
                ..Space::default()
            };
            (space, first)
        })?;
        let bytes = reader.group_bytes(id);
        let below = reader.group_bytes_upto(id, first.saturating_sub(1));
        Some(Space { bytes, retained: bytes.saturating_sub(below), ..space })
    }
}
