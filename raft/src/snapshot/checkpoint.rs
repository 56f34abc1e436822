//! Checkpoints of a partition: when one is due, how it is stored, and which one the log may be purged to.
//! A checkpoint is a head row and chunks of up to 64 KiB, keyed by Raft index. It is written in one batch with the rows
//! of that entry, never changes, and is deleted by the purge that passes it.
//! Invariant: the log is purged only up to a checkpoint that is already written.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use model::GroupId;
use model::limits::{CHECKPOINT_SHARE, CHECKPOINTS_KEPT, SNAPSHOT_BYTES_MAX};
use model::partition::{Checkpoint, Mark, PartitionMachine, State};
use model::planted::{self, Bug};
use model::retention::Segment;
use serde::{Deserialize, Serialize};
use storage::{Reader, Row, RowKind, codec};

use crate::log_store::failed;
use crate::types::{Position, SMALL_BYTES_MAX, SetMembers, Snapshot, StoredMembership, invalid, snapshot_meta};

const CHUNK_BYTES: usize = 64 << 10;

/// The metadata of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Head {
    mark: Mark,
    members: SetMembers,
    /// Bytes of all chunks.
    bytes: u64,
}

/// The checkpoints of a replica.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    /// Oldest first, each with its size.
    marks: VecDeque<(Mark, u64)>,
    /// The leader's time at the first append after the newest checkpoint.
    began: Option<i64>,
    /// Whether this process has applied all entries after the newest checkpoint. If not, `began` can be too late.
    has_seen_segment: bool,
    /// Index of the checkpoint that the log is, or is being, purged to. Replicas that need purged entries get it as
    /// their snapshot.
    base: Option<u64>,
    /// The wanted distance between two checkpoints.
    pub(crate) segment: Segment,
    /// Each clone keeps `base` where it is.
    pins: Arc<()>,
}

impl Checkpoints {
    /// Reads the heads of the stored checkpoints. May block on the device.
    pub(crate) fn load(reader: &Reader, group: GroupId) -> io::Result<Self> {
        let rows = reader.rows(group, RowKind::Checkpoint).map_err(|error| failed(&error))?;
        let head = |value: &[u8]| codec::decode::<Head>(value, SMALL_BYTES_MAX);
        let marks = rows.iter().map(|(_, value)| head(value).map(|head| (head.mark, head.bytes)));
        let marks: VecDeque<_> = marks.collect::<Result<_, _>>().map_err(|error| invalid("checkpoint", error))?;
        let purged = reader.row(group, RowKind::Purged).map_err(|error| failed(&error))?;
        let purged = purged.map(|row| codec::decode::<Position>(&row, SMALL_BYTES_MAX)).transpose();
        let purged = purged.map_err(|error| invalid("purge mark", error))?.map(|purged| purged.index);
        let base = purged.filter(|index| marks.iter().any(|(mark, _)| mark.index == *index));
        Ok(Checkpoints { marks, base, ..Checkpoints::default() })
    }

    /// The state after a snapshot is installed: that snapshot is the only checkpoint.
    pub(crate) fn installed(mark: Mark, bytes: u64, segment: Segment) -> Self {
        Checkpoints {
            marks: VecDeque::from([(mark, bytes)]),
            base: Some(mark.index),
            segment,
            ..Checkpoints::default()
        }
    }

    /// Index of the checkpoint that replaces the purged part of the log.
    pub(crate) fn base(&self) -> Option<u64> {
        self.base
    }

    /// Prevents further purges until the result is dropped.
    pub(crate) fn pin(&self) -> Arc<()> {
        self.pins.clone()
    }

    pub(crate) fn is_pinned(&self) -> bool {
        Arc::strong_count(&self.pins) > 1
    }

    /// The positions of the checkpoints, oldest first.
    pub(crate) fn marks(&self) -> impl DoubleEndedIterator<Item = &Mark> {
        self.marks.iter().map(|(mark, _)| mark)
    }

    /// A time that is no later than the arrival of the first record after the newest checkpoint. `None` if no record
    /// there waits for compaction.
    pub(crate) fn open_since_ms(&self, machine: &PartitionMachine) -> Option<i64> {
        let (last, _) = self.marks.back().copied().unwrap_or_default();
        let closed_end = last.next_offset.max(machine.log_start()).max(machine.clean().end);
        let since_ms = self.began.filter(|_| self.has_seen_segment).unwrap_or(last.leader_ts);
        (machine.next_offset() > closed_end).then_some(since_ms)
    }

    /// Whether a checkpoint is due after an entry with the time `leader_ts` (0 if it has none). `ends_segment`: the
    /// entry moved the log start to the log end, or closed the segment on purpose.
    pub(crate) fn is_due(&mut self, machine: &PartitionMachine, leader_ts: i64, ends_segment: bool) -> bool {
        let state = machine.state();
        let (last, size) = self.marks.back().copied().unwrap_or_default();
        let fresh = state.log_bytes.saturating_sub(last.position);
        if fresh == 0 {
            self.has_seen_segment = true;
            return false;
        }
        // While the nodes' clocks differ, entries have the earliest and the latest time in turn. Each step forward
        // would look like the end of a segment, if a segment could begin before the last one has ended.
        let began = match leader_ts {
            0 => self.began,
            now => Some(*self.began.get_or_insert(now.max(last.leader_ts))),
        };
        let old = began.is_some_and(|began| leader_ts.saturating_sub(began) >= self.segment.ms);
        let share = CHECKPOINT_SHARE.saturating_mul(size);
        let far = self.segment.bytes.max(share).max(machine.size_bytes() / CHECKPOINTS_KEPT);
        ends_segment || old || fresh >= far
    }

    /// Registers a new checkpoint and returns the rows to write.
    pub(crate) fn add(
        &mut self,
        group: GroupId,
        checkpoint: &Checkpoint,
        state: &State,
        members: &StoredMembership,
    ) -> Vec<Row> {
        let mark = Mark::of(state, checkpoint.leader_ts);
        let data = codec::encode(checkpoint);
        self.marks.push_back((mark, data.len() as u64));
        self.began = None;
        self.has_seen_segment = true;
        rows(group, mark, members, data)
    }

    /// Index of the newest checkpoint below which `machine` needs no entry, if that index is above `purged`.
    pub(crate) fn target(&self, machine: &PartitionMachine, purged: Option<u64>) -> Option<u64> {
        let passed = |mark: &Mark| machine.is_covered_by(mark) || planted::is(Bug::PurgePastReader);
        // A checkpoint that is too large to decode cannot replace the log.
        let can_be_read = |bytes: u64| bytes < SNAPSHOT_BYTES_MAX as u64;
        let allowed = self.marks.iter().filter(|(mark, _)| !self.is_pinned() || Some(mark.index) == self.base);
        let (newest, _) = allowed.rev().find(|(mark, bytes)| can_be_read(*bytes) && passed(mark))?;
        purged.is_none_or(|purged| newest.index > purged).then_some(newest.index)
    }

    /// Makes the checkpoint at `index` the base, and forgets older checkpoints.
    pub(crate) fn choose(&mut self, index: u64) {
        self.marks.retain(|(mark, _)| mark.index >= index);
        self.base = Some(index);
    }
}

/// The rows of a checkpoint.
pub(crate) fn rows(group: GroupId, mark: Mark, members: &StoredMembership, data: Bytes) -> Vec<Row> {
    let bytes = data.len() as u64;
    let head = Head { mark, members: SetMembers::from(members), bytes };
    let row = |kind, suffix, value| Row { group, kind, suffix, value: Some(value) };
    let mut rows = vec![row(RowKind::Checkpoint, suffix(mark.index), codec::encode(&head))];
    for number in 0..data.len().div_ceil(CHUNK_BYTES) {
        let chunk = data.slice(number * CHUNK_BYTES..data.len().min((number + 1) * CHUNK_BYTES));
        rows.push(row(RowKind::CheckpointChunk, chunk_suffix(mark.index, number), chunk));
    }
    rows
}

fn suffix(index: u64) -> Bytes {
    Bytes::copy_from_slice(&index.to_be_bytes())
}

fn chunk_suffix(index: u64, number: usize) -> Bytes {
    [&index.to_be_bytes()[..], &(number as u32).to_be_bytes()[..]].concat().into()
}

/// Reads the checkpoint at `index` as a snapshot. `covered` is this replica's applied index: the receiver has all
/// records once it has applied that far. May block on the device.
///
/// # Errors
/// `InvalidData` when the checkpoint is missing or incomplete.
pub(crate) fn read(reader: &Reader, group: GroupId, index: u64, covered: u64) -> io::Result<Snapshot> {
    let row = |kind, suffix: Bytes| {
        let row = reader.row_at(group, kind, &suffix).map_err(|error| failed(&error))?;
        row.ok_or_else(|| invalid("checkpoint", format_args!("a part is missing at index {index}")))
    };
    let head = row(RowKind::Checkpoint, suffix(index))?;
    let head: Head = codec::decode(&head, SMALL_BYTES_MAX).map_err(|error| invalid("checkpoint", error))?;
    let mut data = BytesMut::new();
    for number in 0..usize::try_from(head.bytes).unwrap_or(usize::MAX).div_ceil(CHUNK_BYTES) {
        data.extend_from_slice(&row(RowKind::CheckpointChunk, chunk_suffix(index, number))?);
    }
    if data.len() as u64 != head.bytes {
        return Err(invalid(
            "checkpoint",
            format_args!("the data at index {index} has {} of {} bytes", data.len(), head.bytes),
        ));
    }
    let last = Position { term: head.mark.term, index: head.mark.index };
    Ok(Snapshot { meta: snapshot_meta(Some(last), &head.members)?, snapshot: encode_snapshot(covered, &data) })
}

/// The data of a partition's snapshot: `covered`, then the checkpoint.
pub(crate) fn encode_snapshot(covered: u64, checkpoint: &[u8]) -> Bytes {
    [&covered.to_be_bytes(), checkpoint].concat().into()
}

/// Reverses [`encode_snapshot`].
///
/// # Errors
/// `InvalidData` when the snapshot is too short.
pub(crate) fn decode_snapshot(mut snapshot: Bytes) -> io::Result<(u64, Bytes)> {
    let covered = snapshot.try_get_u64().map_err(|error| invalid("snapshot", error))?;
    Ok((covered, snapshot))
}
