//! Scans the live batches of a log in offset order, whether they are in their original entry or compaction moved them.
//! Invariants: if the log changes during a scan, the position is looked up again; no batch is visited twice; a
//! successful scan has reached its end, however much was deleted meanwhile.
use std::ops::Range;

use model::command::Payload;
use model::partition::{PartitionMachine, ReadPosition, moved_batches};
use model::record::LiveBatch;
use node_base::router::LocalPartition;
use storage::LogEntry;

use super::Log;
use super::read::{Bounds, bounds};
use super::types::Step;
use crate::Error;

/// Bytes read from the log in the first step, at least: the sparse index is this coarse.
const STEP_BYTES: usize = 256 << 10;
/// Bytes read from the log in one step, at most.
const STEP_BYTES_MAX: usize = 1 << 20;
/// What the first step for known offsets reads beyond their estimated size.
const SPARE_BYTES: usize = 2 << 10;

/// How far a scan is.
struct Scan {
    /// The next offset to visit.
    want: i64,
    place: ReadPosition,
    step_bytes: usize,
}

impl Log {
    /// Visits the live batches from offset `from` up to the entry `upto`, or until `visit` stops. The first read is
    /// about `max_bytes`. Returns the place to resume from, unless it lies in the compacted part.
    ///
    /// # Errors
    /// `OffsetOutOfRange` if the log start passes the scan's position; or the log cannot be read.
    pub(super) async fn scan(
        &self,
        local: &LocalPartition,
        from: i64,
        upto: u64,
        max_bytes: usize,
        visit: impl FnMut(LiveBatch) -> Step + Send,
    ) -> Result<Option<ReadPosition>, Error> {
        let step_bytes = max_bytes.clamp(STEP_BYTES, STEP_BYTES_MAX);
        let place = place(local, from)?;
        let resume = self.run_scan(local, Scan { want: from, place, step_bytes }, upto, step_bytes, visit).await?;

        // A reader that takes whole steps does not come back for the entries that it has passed.
        if let Some(resume) = resume.filter(|_| max_bytes >= STEP_BYTES) {
            self.log_reader.forget(local.group(), place.index..resume.index);
        }
        Ok(resume)
    }

    /// Like `scan`, for a visitor that will stop at about the end of `offsets`. The first read is sized by the log's
    /// mean record, so that a few records do not cost a whole step.
    ///
    /// # Errors
    /// As `scan`.
    #[doc(hidden)]
    pub async fn scan_offsets(
        &self,
        local: &LocalPartition,
        offsets: Range<i64>,
        upto: u64,
        max_bytes: usize,
        visit: impl FnMut(LiveBatch) -> Step + Send,
    ) -> Result<Option<ReadPosition>, Error> {
        let step_max = max_bytes.clamp(STEP_BYTES, STEP_BYTES_MAX);
        let place = place(local, offsets.start)?;
        let mean = local.raft().partition(mean_record_bytes).unwrap_or(0);
        let estimate = mean.saturating_mul(offsets.end.abs_diff(place.offset)).min(step_max as u64) as usize;

        let scan = Scan { want: offsets.start, place, step_bytes: step_max.min(estimate + SPARE_BYTES) };
        self.run_scan(local, scan, upto, step_max, visit).await
    }

    /// Each step reads twice as much as the last, up to `step_max`, unless the visitor says how much it wants.
    async fn run_scan(
        &self,
        local: &LocalPartition,
        mut scan: Scan,
        upto: u64,
        step_max: usize,
        mut visit: impl FnMut(LiveBatch) -> Step + Send,
    ) -> Result<Option<ReadPosition>, Error> {
        while scan.place.end.is_some() || scan.place.index <= upto {
            let Some(entries) = self.entries(local, &scan, upto).await? else {
                let before = std::mem::replace(&mut scan.place, place(local, scan.want)?);
                if before == scan.place {
                    let (index, group) = (before.index, local.group());
                    return Err(Error::Unavailable(format!(
                        "log entry {index} of Raft group {group} no longer exists"
                    )));
                }
                continue;
            };
            scan.step_bytes = step_max.min(2 * scan.step_bytes);
            let goes_on = local.raft().partition(|machine| scan.walk(machine, &entries, &mut visit));
            if !goes_on.ok_or(Error::UnknownPartition)?? {
                break;
            }
        }
        Ok(scan.place.end.is_none().then_some(scan.place))
    }

    /// Like `scan`, but skips records that are deleted before or during the scan.
    ///
    /// # Errors
    /// The log cannot be read.
    #[doc(hidden)]
    pub async fn scan_kept(
        &self,
        local: &LocalPartition,
        mut from: i64,
        upto: u64,
        max_bytes: usize,
        mut visit: impl FnMut(LiveBatch) -> Step + Send,
    ) -> Result<Option<ReadPosition>, Error> {
        loop {
            match self.scan(local, from, upto, max_bytes, &mut visit).await {
                Err(Error::OffsetOutOfRange { log_start, high_watermark }) if from < log_start => {
                    from = log_start;
                    if from == high_watermark {
                        return Ok(None);
                    }
                }
                ended => return ended,
            }
        }
    }

    /// The entries at the scan's place; `None` if they were purged after the place was looked up.
    async fn entries(&self, local: &LocalPartition, scan: &Scan, upto: u64) -> Result<Option<Vec<LogEntry>>, Error> {
        let index = scan.place.index;
        let end = if scan.place.end.is_some() { index } else { upto } + 1;
        match self.log_reader.entries_aside(local.group(), index, end, scan.step_bytes).await {
            Ok(entries) => {
                Ok(Some(entries).filter(|entries| entries.first().is_some_and(|first| first.index == index)))
            }
            // The log was cut while it was read.
            Err(storage::Error::Broken { .. }) if place(local, scan.want)? != scan.place => Ok(None),
            Err(error) => Err(Error::Unavailable(error.to_string())),
        }
    }
}

/// The batches from offset `from` up to the entry `upto`, ending with the one that exceeds `bytes`. The caller decodes
/// them afterwards, because a visitor blocks the replica's applies.
pub(super) async fn read_batches(
    log: &Log,
    local: &LocalPartition,
    from: i64,
    upto: u64,
    bytes: usize,
) -> Result<Vec<LiveBatch>, Error> {
    let mut batches = Vec::new();
    let mut stored = 0;
    let collect = |batch: LiveBatch| {
        stored += batch.bytes.len();
        batches.push(batch);
        if stored < bytes { Step::Next } else { Step::StopAfter }
    };
    log.scan_kept(local, from, upto, bytes, collect).await?;
    Ok(batches)
}

impl Scan {
    /// Visits the batches in `entries`. Returns whether the scan continues.
    fn walk(
        &mut self,
        machine: &PartitionMachine,
        entries: &[LogEntry],
        visit: &mut impl FnMut(LiveBatch) -> Step,
    ) -> Result<bool, Error> {
        if !machine.is_place(&self.place, self.want) {
            return self.find(machine);
        }
        if let (Some(end), Some(entry)) = (self.place.end, entries.first()) {
            return if self.moved(&entry.payload, end, visit) { self.find(machine) } else { Ok(false) };
        }
        Ok(entries.iter().all(|entry| self.in_place(machine, entry, visit)))
    }

    /// Looks up the place of the next offset. Returns whether there is one.
    fn find(&mut self, machine: &PartitionMachine) -> Result<bool, Error> {
        let (log_start, high_watermark) = (machine.log_start(), machine.high_watermark());
        if self.want < log_start {
            return Err(Error::OffsetOutOfRange { log_start, high_watermark });
        }
        let Some(place) = machine.place(self.want) else { return Ok(false) };
        self.place = place;
        if place.end.is_none() {
            // The compacted part has no more records, so skip to its end.
            self.want = self.want.max(machine.clean().end);
        }
        Ok(true)
    }

    fn moved(&mut self, payload: &Payload, end: i64, visit: &mut impl FnMut(LiveBatch) -> Step) -> bool {
        for batch in moved_batches(payload, self.place.offset..end) {
            let next = batch.next_offset;
            if next <= self.want {
                continue;
            }
            match visit(batch) {
                Step::Next => {}
                Step::Within(left) => self.step_bytes = left.min(STEP_BYTES_MAX),
                Step::Stop | Step::StopAfter => return false,
            }
            self.want = self.want.max(next);
        }
        self.want = self.want.max(end);
        true
    }

    fn in_place(
        &mut self,
        machine: &PartitionMachine,
        entry: &LogEntry,
        visit: &mut impl FnMut(LiveBatch) -> Step,
    ) -> bool {
        let mut walk = machine.walk(entry.index, entry.term, self.place.offset, &entry.payload);
        let mut last = false;
        while let Some(batch) = walk.next() {
            if batch.next_offset <= self.want {
                continue;
            }
            match visit(batch) {
                Step::Next => {}
                Step::Within(left) => self.step_bytes = left.min(STEP_BYTES_MAX),
                Step::Stop => return false,
                // A partly visited entry is read again next time.
                Step::StopAfter if walk.next().is_some() => return false,
                Step::StopAfter => last = true,
            }
        }
        self.place = ReadPosition { offset: walk.next_offset(), index: entry.index + 1, end: None };
        self.want = self.want.max(self.place.offset);
        !last
    }
}

/// Where the record at `offset` is found: by the sparse index, or nearer, where an earlier read stopped.
fn place(local: &LocalPartition, offset: i64) -> Result<ReadPosition, Error> {
    let place = local.raft().partition(|machine| machine.place(offset)).flatten();
    let place = place.ok_or_else(|| nowhere(local, offset))?;
    let near = local.recall(offset).filter(|_| place.end.is_none());
    let near = near.map(|(offset, index)| ReadPosition { offset, index, end: None });
    Ok(near.filter(|near| near.offset >= place.offset && near.index > place.index).unwrap_or(place))
}

/// The bytes of the log for each of its offsets, rounded up.
fn mean_record_bytes(machine: &PartitionMachine) -> u64 {
    machine.size_bytes().div_ceil(machine.gaps.used(machine.log_start(), machine.next_offset()).max(1))
}

fn nowhere(local: &LocalPartition, offset: i64) -> Error {
    match bounds(local) {
        Ok(Bounds { log_start, high_watermark, .. }) if offset < log_start => {
            Error::OffsetOutOfRange { log_start, high_watermark }
        }
        Ok(bounds) if offset < bounds.high_watermark => Error::Unavailable(format!(
            "offset {offset} of Raft group {} is not available on this node yet",
            local.group()
        )),
        _ => Error::OffsetNotAvailable,
    }
}

#[cfg(test)]
mod tests {
    use model::machine::{At, Out};
    use model::record::{sample_batch, sample_facts};

    use super::*;

    /// A log of `count` records, each of them in an entry that the sparse index knows.
    fn log(count: u64) -> (PartitionMachine, Vec<LogEntry>) {
        let mut machine = PartitionMachine::default();
        let batch = sample_batch(&sample_facts(1, 0), STEP_BYTES);
        let entry = |index| LogEntry { index, term: 1, payload: Payload::append(0, vec![batch.clone()]) };
        let entries: Vec<_> = (1..=count).map(entry).collect();
        for entry in &entries {
            apply(&mut machine, &entry.payload);
        }
        (machine, entries)
    }

    fn apply(machine: &mut PartitionMachine, payload: &Payload) {
        machine.apply(At { index: machine.applied().0 + 1, term: 1, leader_ts: 0 }, payload, &mut Out::default());
    }

    #[test]
    fn a_scan_that_the_log_start_passed_says_so() {
        let (mut machine, entries) = log(4);
        let mut scan = Scan { want: 0, place: machine.place(0).unwrap(), step_bytes: STEP_BYTES };
        let mut seen = Vec::new();
        let mut visit = |batch: LiveBatch| {
            seen.push(batch.next_offset);
            Step::Next
        };
        assert_eq!(scan.walk(&machine, &entries[..1], &mut visit), Ok(true));
        for log_start in [3, 4] {
            apply(&mut machine, &Payload::log_start(0, log_start));
            let passed = Err(Error::OffsetOutOfRange { log_start, high_watermark: 4 });
            assert_eq!(scan.walk(&machine, &entries[1..], &mut visit), passed);
        }
        assert_eq!(seen, [1]);
    }
}
