//! Read: committed batches from an offset, straight from the log.
//! Never returns what is not committed and applied. Decodes a batch only to leave out a stream's removed records.
use bytes::{Bytes, BytesMut};
use model::planted::{self, Bug};
use model::record::{BatchKind, LiveBatch};
use node_base::router::LocalPartition;
use tokio::time::Instant;

use super::removed::{Remaining, can_remove, gap_batch, next_present};
use super::selection::{Selected, Selection};
use super::{Isolation, Log, ReadRequest, ReadResult};
use crate::Error;
use crate::trace::TracedOperation;

/// How long a read beyond the known end may ask the quorum.
const END_DEADLINE: std::time::Duration = std::time::Duration::from_millis(500);

/// The offsets of a log, read from its machine at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub log_start: i64,
    pub high_watermark: i64,
    /// A reader of committed records stops here, and reads this before it scans. Only a leader that knows its end may
    /// report it as the end of the log.
    pub last_stable: i64,
    pub applied: u64,
    /// Compaction has moved or dropped the records below this offset.
    pub(crate) clean_end: i64,
    /// Whether stored batches may hold records that a stream has removed.
    pub(super) can_remove: bool,
}

impl Bounds {
    /// These bounds, if a reader can be at `offset`.
    pub(super) fn containing(self, offset: i64) -> Result<Self, Error> {
        let Self { log_start, high_watermark, .. } = self;
        if offset < log_start || offset > high_watermark {
            return Err(Error::OffsetOutOfRange { log_start, high_watermark });
        }
        Ok(self)
    }

    /// Where the log ends for a reader.
    pub(super) fn end(self, isolation: Isolation) -> i64 {
        match isolation {
            Isolation::Uncommitted => self.high_watermark,
            Isolation::Committed => self.last_stable,
        }
    }
}

impl Log {
    /// Reads committed batches from an offset. Returns at once, with no batches at the end of the log.
    ///
    /// # Errors
    /// Not the leader, epoch checks (KIP-320), offset outside the log, or not available yet on a new leader.
    pub async fn read(&self, request: ReadRequest) -> Result<ReadResult, Error> {
        let local = self.led_partition(*request.partition, request.leader_epoch)?;
        if !local.raft().knows_end() {
            return Err(Error::OffsetNotAvailable);
        }
        let bounds = self.check_offset(&local, request.offset).await?;
        read_within(self, &local, bounds, request).await
    }

    /// The bounds, if `offset` lies within them. An offset past the end needs a quorum's confirmation, because a
    /// deposed leader must not make a reader reset its position.
    async fn check_offset(&self, local: &LocalPartition, offset: i64) -> Result<Bounds, Error> {
        let mut bounds = bounds(local)?;
        if offset > bounds.high_watermark {
            let proof = tokio::time::timeout(END_DEADLINE, local.raft().linearize()).await;
            if !matches!(proof, Ok(Ok(_))) {
                return Err(Error::OffsetNotAvailable);
            }
            bounds = self::bounds(local)?;
        }
        bounds.containing(offset)
    }

    async fn collect(&self, local: &LocalPartition, bounds: Bounds, request: &ReadRequest) -> Result<Selected, Error> {
        let end = bounds.end(request.isolation);
        let hides_removed = bounds.can_remove && !planted::is(Bug::RemovedRecordsFetched);
        let from = if hides_removed { next_present(local, request.offset)?.min(end) } else { request.offset };

        let mut selection = Selection::new(request, end);
        let visit = |batch: LiveBatch| selection.visit(batch);
        let ended =
            if from < end { self.scan(local, from, bounds.applied, request.max_bytes, visit).await } else { Ok(None) };
        let mut selected = selection.finish();

        let resume = match ended {
            // The following records were deleted during the read. The next read reports that.
            Err(Error::OffsetOutOfRange { .. }) if !selected.batches.is_empty() => None,
            ended => ended?,
        };
        if let Some(place) = resume {
            local.remember(place.offset, place.index);
        }
        if hides_removed {
            selected = hide_removed(local, request, from, selected)?;
        } else if selected.batches.iter().any(|batch| batch.kind == BatchKind::Marker) {
            hide_offset_gaps(local, request.offset, &mut selected.batches);
        }
        local.traffic().fetched_batches.inc_by(selected.batches.len() as u64);
        local.traffic().fetched_bytes.inc_by(bytes_of(&selected.batches) as u64);
        Ok(selected)
    }
}

/// Leaves the removed records out of the batches that were read from offset `from` on. If no record is left, returns a
/// batch that moves the reader past the removed ones.
fn hide_removed(local: &LocalPartition, request: &ReadRequest, from: i64, read: Selected) -> Result<Selected, Error> {
    let read_end = read.batches.last().map(|last| last.next_offset);
    let Remaining { mut batches, end } = Remaining::of(local, read.batches)?;
    // A trim during the read has taken records too, and the reader must learn of that loss.
    bounds(local)?.containing(request.offset)?;

    let passed = end.unwrap_or(from);
    if batches.is_empty() && passed > request.offset {
        let gap = gap_batch(local, request.offset, passed);
        if request.at_least_one || gap.bytes.len() <= request.max_bytes {
            batches.push(gap);
        }
    }
    Ok(Selected { batches, skipped_bytes: read.skipped_bytes, is_full: read.is_full || end != read_end })
}

/// Leaves out the stored batches of offset gaps, whose control records kafka-go would pass to the application. If no
/// batch is left, adds one that moves the reader from `offset` past the gaps.
fn hide_offset_gaps(local: &LocalPartition, offset: i64, batches: &mut Vec<LiveBatch>) {
    let Some(end) = batches.last().map(|last| last.next_offset) else { return };
    local.raft().partition(|machine| batches.retain(|batch| !machine.gaps.contains(batch.base_offset)));
    if batches.is_empty() {
        batches.push(gap_batch(local, offset, end));
    }
}

/// Reads from a leader or a follower. `bounds` must contain the requested offset.
pub(super) async fn read_within(
    log: &Log,
    local: &LocalPartition,
    bounds: Bounds,
    request: ReadRequest,
) -> Result<ReadResult, Error> {
    let wants = request.max_bytes > 0 || request.at_least_one;
    let since = Instant::now();
    let selected = if wants && request.offset < bounds.end(request.isolation) {
        log.collect(local, bounds, &request).await?
    } else {
        Selected::default()
    };
    let Selected { batches, skipped_bytes, is_full } = selected;
    if let Some(first) = batches.first()
        && let Some(traced) = log.traced_batch(*request.partition, Some(&first.bytes))
    {
        let latency_ms = i64::try_from(since.elapsed().as_millis()).unwrap_or(i64::MAX);
        traced.log_after(TracedOperation { op: "fetch", offset: Some(request.offset), result: "ok" }, latency_ms);
    }
    let leader = log.leader(local.group());
    let Bounds { high_watermark, last_stable, log_start, .. } = bounds;
    Ok(ReadResult { high_watermark, last_stable, log_start, leader, batches, skipped_bytes, is_full })
}

pub fn bounds(local: &LocalPartition) -> Result<Bounds, Error> {
    let read = local.raft().partition(|machine| Bounds {
        log_start: machine.log_start(),
        high_watermark: machine.high_watermark(),
        last_stable: machine.last_stable_offset(),
        applied: machine.applied().0,
        clean_end: machine.clean().end,
        can_remove: can_remove(machine),
    });
    // A coordinator shard holds no records, and reads as an empty log.
    let empty = Bounds { log_start: 0, high_watermark: 0, last_stable: 0, applied: 0, clean_end: 0, can_remove: false };
    read.or_else(|| local.shard().map(|_| empty)).ok_or(Error::UnknownPartition)
}

/// Total bytes of batches.
pub fn bytes_of(batches: &[LiveBatch]) -> usize {
    batches.iter().map(|batch: &LiveBatch| Bytes::len(&batch.bytes)).sum()
}

/// The batch as clients get it: base offset and leader epoch lie outside the checksum.
pub fn placed(batch: &LiveBatch) -> Bytes {
    placed_in(&mut BytesMut::with_capacity(batch.bytes.len()), batch)
}

/// As [`placed`], cut from the capacity of an empty buffer, so that the batches of a page share one allocation.
pub fn placed_in(buffer: &mut BytesMut, batch: &LiveBatch) -> Bytes {
    buffer.extend_from_slice(&batch.bytes);
    let mut bytes = buffer.split();
    if bytes.len() >= 16 {
        bytes[..8].copy_from_slice(&batch.base_offset.to_be_bytes());
        bytes[12..16].copy_from_slice(&batch.leader_epoch.to_be_bytes());
    }
    bytes.freeze()
}
