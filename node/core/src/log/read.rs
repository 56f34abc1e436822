//! Read: committed batches from an offset, straight from the log.
//! Never returns what is not committed and applied; never decodes a record.
use bytes::{Bytes, BytesMut};
use model::record::LiveBatch;
use tokio::time::Instant;

use super::types::Step;
use super::{Log, ReadRequest, ReadResult};
use crate::base::Error;
use crate::base::trace::TracedOperation;
use crate::router::LocalPartition;

/// A response counts as full when at most 1/`FULL_PART` of it is free; another batch is unlikely to fit.
const FULL_PART: usize = 64;
/// How long a read beyond the known end may ask the quorum.
const END_DEADLINE: std::time::Duration = std::time::Duration::from_millis(500);

/// The offsets of a log, read from its machine at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) log_start: i64,
    pub(crate) high_watermark: i64,
    /// A reader of committed records stops here, and reads this before it scans. Only a leader that knows its end may
    /// report it.
    pub(crate) last_stable: i64,
    pub(crate) applied: u64,
    /// Compaction has moved or dropped the records below this offset.
    pub(crate) clean_end: i64,
}

impl Log {
    /// Reads committed batches from an offset. Returns at once, with no batches at the high watermark.
    ///
    /// # Errors
    /// Not the leader, epoch checks (KIP-320), offset outside the log, or not available yet on a new leader.
    pub async fn read(&self, request: ReadRequest) -> Result<ReadResult, Error> {
        let local = self.led(*request.partition, request.leader_epoch)?;
        if !local.raft().knows_end() {
            return Err(Error::OffsetNotAvailable);
        }
        let bounds = self.check_offset(&local, request.offset).await?;
        let wants = request.max_bytes > 0 || request.at_least_one;
        let since = Instant::now();
        let (batches, is_full) = if wants && request.offset < bounds.high_watermark {
            self.collect(&local, bounds, &request).await?
        } else {
            (Vec::new(), false)
        };
        if let Some(first) = batches.first()
            && let Some(traced) = self.traced_batch(*request.partition, Some(&first.bytes))
        {
            let latency_ms = i64::try_from(since.elapsed().as_millis()).unwrap_or(i64::MAX);
            traced.log_after(TracedOperation { op: "fetch", offset: Some(request.offset), result: "ok" }, latency_ms);
        }
        let leader = self.leader(local.group());
        let Bounds { high_watermark, log_start, .. } = bounds;
        Ok(ReadResult { high_watermark, log_start, leader, batches, is_full })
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
        if offset < bounds.log_start || offset > bounds.high_watermark {
            let Bounds { log_start, high_watermark, .. } = bounds;
            return Err(Error::OffsetOutOfRange { log_start, high_watermark });
        }
        Ok(bounds)
    }

    /// The batches, and whether there was no room for more.
    async fn collect(
        &self,
        local: &LocalPartition,
        bounds: Bounds,
        request: &ReadRequest,
    ) -> Result<(Vec<LiveBatch>, bool), Error> {
        let (mut batches, mut is_full) = (Vec::new(), false);
        let mut left = request.max_bytes;
        let (offset, at_least_one) = (request.offset, request.at_least_one);
        let ended = self
            .scan(local, request.offset, bounds.applied, request.max_bytes, |batch| {
                if batch.next_offset <= offset {
                    return Step::Next;
                }
                let first = batches.is_empty() && at_least_one;
                if batch.bytes.len() > left && !first {
                    is_full = true;
                    return Step::Stop;
                }
                left = left.saturating_sub(batch.bytes.len());
                batches.push(batch);
                is_full = left <= request.max_bytes / FULL_PART;
                if is_full { Step::StopAfter } else { Step::Within(left) }
            })
            .await;
        let resume = match ended {
            // The following records were deleted during the read. The next read reports that.
            Err(Error::OffsetOutOfRange { .. }) if !batches.is_empty() => None,
            ended => ended?,
        };
        if let Some(place) = resume {
            local.remember(place.offset, place.index);
        }
        local.traffic().fetched_batches.inc_by(batches.len() as u64);
        local.traffic().fetched_bytes.inc_by(bytes_of(&batches) as u64);
        Ok((batches, is_full))
    }
}

pub(crate) fn bounds(local: &LocalPartition) -> Result<Bounds, Error> {
    let read = local.raft().partition(|machine| Bounds {
        log_start: machine.log_start(),
        high_watermark: machine.high_watermark(),
        last_stable: machine.last_stable_offset(),
        applied: machine.applied().0,
        clean_end: machine.clean().end,
    });
    // A coordinator shard holds no records, and reads as an empty log.
    let empty = Bounds { log_start: 0, high_watermark: 0, last_stable: 0, applied: 0, clean_end: 0 };
    read.or_else(|| local.shard().map(|_| empty)).ok_or(Error::UnknownPartition)
}

/// Total bytes of batches.
pub fn bytes_of(batches: &[LiveBatch]) -> usize {
    batches.iter().map(|batch: &LiveBatch| Bytes::len(&batch.bytes)).sum()
}

/// The batch as clients get it: base offset and leader epoch lie outside the checksum.
pub(crate) fn placed(batch: &LiveBatch) -> Bytes {
    placed_in(&mut BytesMut::with_capacity(batch.bytes.len()), batch)
}

/// As [`placed`], cut from the capacity of an empty buffer, so that the batches of a page share one allocation.
pub(crate) fn placed_in(buffer: &mut BytesMut, batch: &LiveBatch) -> Bytes {
    buffer.extend_from_slice(&batch.bytes);
    let mut bytes = buffer.split();
    if bytes.len() >= 16 {
        bytes[..8].copy_from_slice(&batch.base_offset.to_be_bytes());
        bytes[12..16].copy_from_slice(&batch.leader_epoch.to_be_bytes());
    }
    bytes.freeze()
}
