//! What readers ask of a partition: where to begin, which batches of an entry live, epochs, times, sizes.
//! Changes nothing, and answers only for what is applied.

use bytes::Bytes;

use super::{Clean, Epochs, Mark, Moved, MovedTable, NO_TIMESTAMP, PartitionMachine, Sparse, State};
use crate::command::Payload;
use crate::planted::{self, Bug};
use crate::producer::Producers;
use crate::record::{self, BatchFacts, LiveBatch, NO_HORIZON};

/// The entry at which a reader continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadPosition {
    /// Raft index of the entry.
    pub index: u64,
    /// The offset of the entry's first live record; for relocated records, the start of their range.
    pub offset: i64,
    /// For relocated records, the end of their range: read the entry with [`moved_batches`](super::moved_batches), then
    /// look up this offset. `None` for an original entry, after which the reader takes the next entry.
    pub end: Option<i64>,
}

impl PartitionMachine {
    /// Offset after the last committed and applied record.
    pub fn high_watermark(&self) -> i64 {
        self.state.next_offset
    }

    /// Offset that the next record gets.
    pub fn next_offset(&self) -> i64 {
        self.state.next_offset
    }

    /// Offset of the first record that may be read.
    pub fn log_start(&self) -> i64 {
        self.state.log_start
    }

    /// Index and term of the last applied entry; (0, 0) before the first.
    pub fn applied(&self) -> (u64, u64) {
        (self.state.applied_index, self.state.applied_term)
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// Largest timestamp ever (-1: none) and the base offset of the first batch that has it, which may be below the log
    /// start. Kafka's ListOffsets with -3.
    pub fn max_timestamp(&self) -> (i64, i64) {
        (self.state.max_timestamp, self.state.max_timestamp_offset)
    }

    /// Bytes of the entries from the first one that a read can reach (to within one sparse point).
    pub fn size_bytes(&self) -> u64 {
        self.in_place_bytes(None) + self.moved.bytes()
    }

    /// Whether rows remain that no read can reach. Each apply drops only a bounded number of them.
    pub fn has_unread(&self) -> bool {
        let is_passed = |moved: &Moved| moved.to <= self.state.log_start;
        self.moved.rows().next().is_some_and(is_passed)
            || self.entries.points().second().is_some_and(|second| second.base_offset <= self.first_in_place())
            || self.stream.ids.has_passed_runs(self.state.log_start)
            || self.transactions.unread_aborted(self.first_walked()).is_some()
    }

    /// How far compaction has come.
    pub fn clean(&self) -> &Clean {
        &self.moved.clean
    }

    /// The ranges that were moved.
    pub fn moved(&self) -> &MovedTable {
        &self.moved
    }

    pub fn epochs(&self) -> &Epochs {
        &self.epochs
    }

    /// The lowest offset that a walk can still yield.
    pub(super) fn first_walked(&self) -> i64 {
        self.entries.points().front().map_or(0, |point| point.base_offset).max(self.moved.clean.end)
    }

    /// The first offset that is read from its original entry.
    pub(super) fn first_in_place(&self) -> i64 {
        self.state.log_start.max(self.moved.clean.end)
    }

    /// Raft index of the first entry that a read can reach; what is before may be purged, once there is a checkpoint.
    pub fn first_index(&self) -> u64 {
        let in_place = self.locate(self.first_in_place()).map_or(self.state.applied_index + 1, |point| point.index);
        self.moved.first_index().map_or(in_place, |moved| moved.min(in_place))
    }

    /// Whether the checkpoint at `mark` and the entries after it suffice to read every record that this replica can
    /// read.
    pub fn is_covered_by(&self, mark: &Mark) -> bool {
        let passed =
            mark.next_offset <= self.first_in_place() && self.moved.first_index().is_none_or(|i| i > mark.index);
        let hasty = planted::is(Bug::PurgeBeforeMoved) && self.moved.clean.moves > 0;
        (passed || hasty) && self.moved.clean.missing.is_none()
    }

    /// The positions to which retention may move the log start: the ends of moved ranges, then the later `marks`. A
    /// moved range takes the leader's time from the next mark, since its records are at least that old.
    pub fn retention_marks<'a>(&self, marks: impl Iterator<Item = &'a Mark>) -> Vec<Mark> {
        // `in_place_bytes` can include originals of moved records, so retention by size would delete too much.
        let marks: Vec<&Mark> = marks.collect();
        let after_moved = marks.iter().find(|mark| mark.next_offset >= self.moved.clean.end);
        let in_place = after_moved.map_or(0, |mark| self.state.log_bytes.saturating_sub(mark.position));

        let mut kept = intact_bytes(self.moved.rows()).sum::<u64>() + in_place;
        let mut max_timestamp = NO_TIMESTAMP;
        let (mut marks, mut all) = (marks.into_iter().peekable(), Vec::new());
        for (row, bytes) in self.moved.rows().zip(intact_bytes(self.moved.rows())) {
            while marks.next_if(|mark| mark.next_offset < row.to).is_some() {}
            let leader_ts = marks.peek().map_or(0, |mark| mark.leader_ts);
            kept = kept.saturating_sub(bytes);
            max_timestamp = max_timestamp.max(row.max_timestamp);
            let position = self.state.log_bytes.saturating_sub(kept);
            all.push(Mark { next_offset: row.to, max_timestamp, position, leader_ts, ..Mark::default() });
        }
        all.extend(marks.filter(|mark| mark.next_offset > self.moved.clean.end));

        // Commands of named cursors are no records, so they count as written before the mark.
        let before = |mark: &Mark| mark.position.saturating_add(self.stream.cost.since(mark.next_offset));
        all.iter().map(|mark| Mark { position: before(mark), ..self.dated(mark) }).collect()
    }

    /// Caps the timestamp of `mark` at the leader's clock once the record with the largest timestamp is deleted. Marks
    /// carry the largest timestamp ever, so one record from the far future would otherwise keep all later records for
    /// ever.
    pub fn dated(&self, mark: &Mark) -> Mark {
        let gone = self.state.max_timestamp_offset < self.state.log_start && mark.leader_ts != 0;
        let newest = if gone { mark.leader_ts } else { i64::MAX };
        Mark { max_timestamp: mark.max_timestamp.min(newest), ..*mark }
    }

    /// Bytes of the original entries that are still read, up to `mark` or to the end (to within one sparse point).
    pub fn in_place_bytes(&self, mark: Option<&Mark>) -> u64 {
        let begin = self.locate(self.first_in_place()).map_or(self.state.log_bytes, |point| point.position);
        mark.map_or(self.state.log_bytes, |mark| mark.position).saturating_sub(begin)
    }

    /// Where to read the record at `offset`, or the next one.
    /// `None` outside the log, and for records that this replica still lacks.
    pub fn place(&self, offset: i64) -> Option<ReadPosition> {
        if offset < self.state.log_start || offset >= self.state.next_offset {
            return None;
        }
        if self.moved.clean.missing.is_some()
            && self.entries.points().front().is_none_or(|first| offset < first.base_offset)
        {
            return None;
        }
        let clean_end = self.moved.clean.end;
        if let Some(row) = self.moved.at(offset).filter(|_| offset < clean_end) {
            return Some(ReadPosition { index: row.index, offset: row.from, end: Some(row.to) });
        }
        let point = self.locate(offset.max(clean_end))?;
        Some(ReadPosition { index: point.index, offset: point.base_offset, end: None })
    }

    /// Whether a reader at `offset` may still use `place`.
    /// An original entry is invalid once its records are moved or deleted.
    pub fn is_place(&self, place: &ReadPosition, offset: i64) -> bool {
        let kept = self.entries.points().front().is_some_and(|first| first.index <= place.index);
        place.end.is_some() || (offset >= self.moved.clean.end && kept)
    }

    /// The index point from which a walk finds `offset` in its original entry.
    /// `None` outside the log and for relocated records.
    pub fn locate(&self, offset: i64) -> Option<Sparse> {
        if offset < self.first_in_place() || offset >= self.state.next_offset {
            return None;
        }
        let (before, _) = self.entries.points().around(|point| point.base_offset <= offset);
        before
    }

    /// Where to begin to look for the first record with a timestamp of at least `timestamp`; none if no record can have
    /// one.
    pub fn offset_for_timestamp(&self, timestamp: i64) -> Option<i64> {
        let empty = self.state.log_start == self.state.next_offset;
        if empty || timestamp > self.state.max_timestamp {
            return None;
        }
        let moved = self.moved.rows().find(|row| row.max_timestamp >= timestamp);
        let (before, after) = self.entries.points().around(|point| point.max_timestamp < timestamp);
        let point = before.or(after).map_or(0, |point| point.base_offset);
        let first = moved.map_or(point.max(self.moved.clean.end), |row| row.from);
        Some(first.max(self.state.log_start))
    }

    /// The idempotent producers known.
    pub fn producers(&self) -> &Producers {
        &self.producers
    }

    /// The live batches of one applied entry, the first of which is at `base_offset`, those that were moved left out.
    /// Begin at a point of [`locate`](Self::locate), then give each following entry the `next_offset()` of the walk
    /// before it.
    pub fn walk<'a>(&'a self, index: u64, term: u64, base_offset: i64, payload: &'a Payload) -> Walk<'a> {
        let readable = index <= self.state.applied_index && payload.fits();
        let header = payload.header().ok().filter(|_| readable);
        let appended = header.and_then(|header| payload.appended(&header));
        let is_placed = appended.as_ref().is_some_and(|appended| appended.placement.is_some());
        let is_gap = appended.as_ref().is_some_and(|appended| appended.is_gap);
        let batches = appended.map_or(&[][..], |appended| appended.batches);
        Walk { machine: self, index, term, next_offset: base_offset, ordinal: 0, batches, is_placed, is_gap }
    }
}

/// The bytes that each of the ascending `rows` certainly holds. A pass writes its ranges in offset order, so a row that
/// is no newer than the row before it is where a pass has stopped. That pass may have replaced a part of the row, which
/// still has the size of its whole entry.
fn intact_bytes<'a>(rows: impl Iterator<Item = &'a Moved>) -> impl Iterator<Item = u64> {
    let mut previous_index = 0;
    rows.map(move |row| {
        let is_intact = row.index > previous_index;
        previous_index = row.index;
        if is_intact { row.bytes } else { 0 }
    })
}

/// Live batches of one entry, in order. See [`PartitionMachine::walk`].
#[derive(Debug)]
pub struct Walk<'a> {
    machine: &'a PartitionMachine,
    index: u64,
    term: u64,
    next_offset: i64,
    ordinal: usize,
    batches: &'a [Bytes],
    /// Whether the batches have their base offsets in their headers.
    is_placed: bool,
    is_gap: bool,
}

impl Walk<'_> {
    /// Offset after the batches yielded so far: after the last, the base offset of the next entry.
    pub fn next_offset(&self) -> i64 {
        self.next_offset
    }
}

impl Iterator for Walk<'_> {
    type Item = LiveBatch;

    fn next(&mut self) -> Option<LiveBatch> {
        while let Some(batch) = self.batches.get(self.ordinal) {
            let ordinal = self.ordinal as u16;
            self.ordinal += 1;
            if self.machine.entries.is_dead(self.index, ordinal) {
                continue;
            }
            let may_have_holes = self.is_placed || self.is_gap;
            let facts = if may_have_holes { BatchFacts::read_thinned(batch) } else { BatchFacts::read(batch) };
            let Ok(facts) = facts else { continue };
            let placed_at =
                record::base_offset(batch).filter(|_| self.is_placed && !planted::is(Bug::MirrorClosesGaps));
            let base_offset = placed_at.unwrap_or(self.next_offset);
            self.next_offset = base_offset.saturating_add(facts.offset_count());
            if base_offset < self.machine.moved.clean.end {
                continue;
            }
            let leader_epoch = i32::try_from(self.term).unwrap_or(i32::MAX);
            return Some(LiveBatch {
                base_offset,
                next_offset: self.next_offset,
                leader_epoch,
                bytes: batch.clone(),
                horizon_ms: NO_HORIZON,
                kind: self.machine.transactions.kind(&facts, base_offset),
            });
        }
        None
    }
}
