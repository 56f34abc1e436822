//! Hides the records that a stream has removed from those who read whole batches (ADR 081). A deletion only notes the
//! record's offset in the stream's state, so the stored batch still holds the record until compaction rewrites the log.
//!
//! Invariants: the stream's state is read after the batches, so a deletion that is applied before a read ends is
//! hidden. A batch without removed records is neither decoded nor copied.
use model::partition::PartitionMachine;
use model::record::{BatchKind, LiveBatch, NO_HORIZON};
use node_base::message::BATCH_BYTES_MAX;
use node_base::router::LocalPartition;
use wire::kafka::batch::{Batch, BatchError, Marker, Record};

use crate::{Error, epoch_of};

/// A read ends with the batch that takes it past this many decompressed bytes.
const UNPACKED_BYTES_MAX: usize = 4 << 20;

/// What is left of the batches that a scan has read.
pub(super) struct Remaining {
    pub(super) batches: Vec<LiveBatch>,
    /// The offset after the last batch that was examined. `None` if the scan has read no batch.
    pub(super) end: Option<i64>,
}

impl Remaining {
    pub(super) fn all(batches: Vec<LiveBatch>) -> Self {
        Self { end: batches.last().map(|last| last.next_offset), batches }
    }

    /// Leaves out the removed records, and those below the log start. Stops after `UNPACKED_BYTES_MAX`.
    pub(super) fn of(local: &LocalPartition, batches: Vec<LiveBatch>) -> Result<Self, Error> {
        Self::within(local, batches, UNPACKED_BYTES_MAX)
    }

    fn within(local: &LocalPartition, batches: Vec<LiveBatch>, unpacked_max: usize) -> Result<Self, Error> {
        let runs = local.raft().partition(|machine| present_runs(machine, &batches));
        let Some(runs) = runs.ok_or(Error::UnknownPartition)?? else { return Ok(Self::all(batches)) };
        rebuild(batches, &runs, unpacked_max)
            .map_err(|error| Error::Unavailable(format!("cannot read a batch that has deleted records: {error}")))
    }
}

/// Whether clients can remove single records from the log. That holds for a stream that has its own topic.
pub(super) fn can_remove(machine: &PartitionMachine) -> bool {
    machine.stream().ids.has_head()
}

/// The ascending `batches` without the records that their stream has removed. The batches of other logs are unchanged.
///
/// # Errors
/// The stream is being restored, or a batch cannot be read.
pub fn without_removed(local: &LocalPartition, batches: Vec<LiveBatch>) -> Result<Vec<LiveBatch>, Error> {
    if local.raft().partition(can_remove) != Some(true) {
        return Ok(batches);
    }
    Ok(Remaining::within(local, batches, usize::MAX)?.batches)
}

/// The first offset from `offset` on that is not removed, or else the high watermark. Reads no batch.
pub(super) fn next_present(local: &LocalPartition, offset: i64) -> Result<i64, Error> {
    let find = |machine: &PartitionMachine| -> Result<i64, Error> {
        if !can_remove(machine) {
            return Ok(offset);
        }
        check_loaded(machine)?;
        let extent = machine.extent();
        let first_run = machine.stream().present(offset.max(extent.start), extent.next).next();
        Ok(first_run.map_or(extent.next, |(first, _)| first))
    };
    local.raft().partition(find).unwrap_or(Ok(offset))
}

/// A batch without data that moves a consumer from `offset` to `end`, or as far as one batch reaches.
pub(super) fn gap_batch(local: &LocalPartition, offset: i64, end: i64) -> LiveBatch {
    let count = i32::try_from(end - offset).unwrap_or(i32::MAX);
    let next_offset = offset + i64::from(count);
    // A consumer takes an older epoch at its new position for a truncation of the log (KIP-320).
    let term = local.raft().partition(|machine| machine.epochs().at(next_offset - 1, machine.extent())).flatten();
    LiveBatch {
        base_offset: offset - 1,
        next_offset,
        leader_epoch: term.map_or(-1, epoch_of),
        bytes: Marker::before_gap(count),
        horizon_ms: NO_HORIZON,
        kind: BatchKind::Marker,
    }
}

/// A restore tells a stream which records are removed only with its last step.
fn check_loaded(machine: &PartitionMachine) -> Result<(), Error> {
    if machine.stream().status.is_loading() { Err(Error::OffsetNotAvailable) } else { Ok(()) }
}

/// The ranges of each batch that are not removed, ascending. `None` if all batches are whole.
fn present_runs(machine: &PartitionMachine, batches: &[LiveBatch]) -> Result<Option<Vec<(i64, i64)>>, Error> {
    check_loaded(machine)?;
    let Some((first, last)) = batches.first().zip(batches.last()) else { return Ok(None) };
    let present = |from: i64, to: i64| machine.stream().present(from.max(machine.log_start()), to);
    if present(first.base_offset, last.next_offset).next() == Some((first.base_offset, last.next_offset)) {
        return Ok(None);
    }
    Ok(Some(batches.iter().flat_map(|batch| present(batch.base_offset, batch.next_offset)).collect()))
}

/// Keeps the records within `runs`, as compaction would. A batch without such records is dropped undecoded.
fn rebuild(batches: Vec<LiveBatch>, mut runs: &[(i64, i64)], unpacked_max: usize) -> Result<Remaining, BatchError> {
    let mut remaining = Remaining { batches: Vec::new(), end: None };
    let mut unpacked = 0;
    for batch in batches {
        if unpacked >= unpacked_max {
            break;
        }
        remaining.end = Some(batch.next_offset);
        let (own, later) = runs.split_at(runs.partition_point(|(from, _)| *from < batch.next_offset));
        runs = later;

        if own.first() == Some(&(batch.base_offset, batch.next_offset)) {
            remaining.batches.push(batch);
        } else if !own.is_empty() {
            let is_present = |record: &Record| {
                unpacked += size_of::<Record>() + record.content_bytes();
                let run = own.get(own.partition_point(|(_, to)| *to <= record.offset));
                run.is_some_and(|(from, _)| *from <= record.offset)
            };
            let stored = Batch::take(&mut batch.bytes.clone())?;
            if let Some(bytes) = stored.thin(batch.base_offset, batch.leader_epoch, BATCH_BYTES_MAX, is_present)? {
                remaining.batches.push(LiveBatch { bytes, ..batch });
            }
        }
    }
    Ok(remaining)
}

#[cfg(test)]
mod tests {
    use wire::compression::Compression;
    use wire::kafka::batch::BatchBuilder;

    use super::*;

    /// Four batches of ten records, with the offsets 0 to 39.
    fn log(codec: Compression) -> Vec<LiveBatch> {
        let mut builder = BatchBuilder::new(codec);
        for _ in 0..10 {
            builder.push(1_000, None, Some(b"value".as_slice()));
        }
        let bytes = builder.build().unwrap();
        let batch = |base_offset: i64| LiveBatch {
            base_offset,
            next_offset: base_offset + 10,
            leader_epoch: 1,
            bytes: bytes.clone(),
            horizon_ms: NO_HORIZON,
            kind: BatchKind::Data,
        };
        [0, 10, 20, 30].map(batch).to_vec()
    }

    fn offsets(batch: &LiveBatch) -> Vec<i64> {
        let view = Batch::take(&mut batch.bytes.clone()).unwrap();
        view.check_crc().unwrap();
        assert_eq!(view.header().last_offset_delta, 9);
        let shift = batch.base_offset - view.header().base_offset;
        view.records(BATCH_BYTES_MAX).unwrap().map(|record| record.unwrap().offset + shift).collect()
    }

    #[test]
    fn only_a_batch_with_present_and_removed_records_is_rebuilt() {
        for codec in Compression::ALL {
            let stored = log(codec);
            let remaining = rebuild(stored.clone(), &[(1, 3), (8, 9), (20, 30)], usize::MAX).unwrap();
            let left: Vec<Vec<i64>> = remaining.batches.iter().map(offsets).collect();
            assert_eq!(left, [vec![1, 2, 8], (20..30).collect()]);
            assert_eq!(remaining.batches[1].bytes.as_ptr(), stored[2].bytes.as_ptr());
            assert_eq!(remaining.end, Some(40));
        }
    }

    #[test]
    fn the_limit_ends_a_read_behind_the_batch_that_exceeds_it() {
        let remaining = rebuild(log(Compression::Gzip), &[(0, 10), (11, 20), (21, 30)], 1).unwrap();
        assert_eq!((remaining.batches.len(), remaining.end), (2, Some(20)));
    }
}
