//! Looks up offsets by position, by time and by leader epoch.
//! Lookups of the end offset are linearizable: a quorum confirms the leader first.
use std::sync::Arc;
use std::time::Duration;

use model::PartitionIndex;
use model::controller::internal::CONSUMER_OFFSETS;
use model::producer::Producer;
use model::record::{BatchKind, LiveBatch};
use node_base::message::BATCH_BYTES_MAX;
use node_base::retry::Retry;
use node_base::router::{LocalPartition, Refused};
use raft::ProposeError;
use wire::kafka::Batch;

use super::read::{Bounds, bounds};
use super::removed::{Remaining, next_present};
use super::scan::read_batches;
use super::types::Step;
use super::{Isolation, Log, OffsetAt, OffsetSpec};
use crate::{Error, PartitionRef};

/// How long a lookup may wait for the quorum.
const DEADLINE: Duration = Duration::from_secs(5);
/// How long a lookup waits for the leader of an empty log to learn its end.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// The aborted batches that a look for the next record passes. Each report of a lag or an age repeats that look.
const ABORTED_BYTES_MAX: usize = 4 << 20;
/// The search for the largest timestamp holds this many bytes of batches at a time.
const SEARCH_STEP_BYTES: usize = 1 << 20;

impl Log {
    /// Finds the offset at a position.
    ///
    /// # Errors
    /// Not the leader, epoch checks, or the deadline of the linearizer.
    pub async fn list_offset(
        &self,
        partition: PartitionRef,
        position: OffsetSpec,
        leader_epoch: Option<i32>,
        isolation: Isolation,
    ) -> Result<OffsetAt, Error> {
        let local = self.led_with_end(partition, leader_epoch).await?;
        let before_end = |found: OffsetAt| -> Result<OffsetAt, Error> {
            Ok(if found.offset < bounds(&local)?.end(isolation) { found } else { NOTHING })
        };
        match position {
            OffsetSpec::Earliest | OffsetSpec::EarliestLocal => Ok(at(&local, bounds(&local)?.log_start)),
            OffsetSpec::Latest => {
                self.confirm(partition, &local).await?;
                Ok(at(&local, bounds(&local)?.end(isolation)))
            }
            OffsetSpec::LatestTiered => Ok(NOTHING),
            OffsetSpec::MaxTimestamp => before_end(self.max_timestamp(&local).await?),
            OffsetSpec::Timestamp(timestamp) => before_end(self.first_from(&local, timestamp).await?),
        }
    }

    /// The idempotent producers that a partition led here remembers. The coordinator epoch of an open transaction is
    /// the term of its shard.
    ///
    /// # Errors
    /// Not the leader.
    pub fn producers(&self, partition: PartitionRef) -> Result<Vec<Producer>, Error> {
        let local = self.led_partition(partition, None)?;
        let known = local.raft().partition(|machine| {
            let with_open = |producer: &Producer| (producer.clone(), machine.transactions().open_of(producer.id));
            Vec::from_iter(machine.producers().iter().map(with_open))
        });

        let mut producers = Vec::new();
        for (producer, open) in known.ok_or(Error::UnknownPartition)? {
            let coordinator_epoch = open.and_then(|open| self.shard_epoch(open.begin.shard)).unwrap_or(-1);
            producers.push(Producer { coordinator_epoch, ..producer });
        }
        Ok(producers)
    }

    fn shard_epoch(&self, shard: i32) -> Option<i32> {
        let group = self.image().topic(CONSUMER_OFFSETS)?.partition(PartitionIndex(shard))?.group;
        Some(self.leader(group).epoch)
    }

    /// The local replica, if it leads and knows where the log ends. Clients expect a rejection after an election
    /// (KIP-207), but not from a partition that they have just created, so the leader of an empty log is waited for.
    async fn led_with_end(&self, partition: PartitionRef, epoch: Option<i32>) -> Result<Arc<LocalPartition>, Error> {
        let mut retry = Retry::ROUND_TRIP.within(NEW_LEADER_TIMEOUT);
        loop {
            let local = self.led_partition(partition, epoch)?;
            if local.raft().knows_end() {
                return Ok(local);
            }
            if bounds(&local).is_ok_and(|bounds| bounds.high_watermark > 0) || !retry.again().await {
                return Err(Error::OffsetNotAvailable);
            }
        }
    }

    async fn confirm(&self, partition: PartitionRef, local: &LocalPartition) -> Result<(), Error> {
        match tokio::time::timeout(DEADLINE, local.raft().linearize()).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(ProposeError::NotLeader { leader } | ProposeError::Lost { leader })) => {
                Err(self.rejection(partition, Refused::NotLeader(leader)))
            }
            Ok(Err(error)) => Err(Error::Unavailable(error.to_string())),
            Err(_elapsed) => Err(Error::Timeout),
        }
    }

    /// The first record with a timestamp of at least `timestamp` that is not removed.
    pub(super) async fn first_from(&self, local: &LocalPartition, timestamp: i64) -> Result<OffsetAt, Error> {
        let begin = local.raft().partition(|machine| machine.offset_for_timestamp(timestamp)).flatten();
        let Some(mut from) = begin else { return Ok(NOTHING) };
        let bounds = bounds(local)?;
        while from < bounds.high_watermark {
            let mut found = NOTHING;
            let look = |batch: LiveBatch| {
                found = first_in(&batch, timestamp, from.max(bounds.log_start)).unwrap_or(NOTHING);
                if found.offset < 0 { Step::Next } else { Step::StopAfter }
            };
            self.scan_kept(local, from, bounds.applied, 0, look).await?;
            if found.offset < 0 {
                break;
            }
            from = next_present(local, found.offset)?;
            if from == found.offset {
                return Ok(found);
            }
        }
        Ok(NOTHING)
    }

    /// The timestamp of the first record from `offset` on that is neither a marker nor aborted. After
    /// `ABORTED_BYTES_MAX` of aborted batches, the last of those stands in for it.
    ///
    /// # Errors
    /// The log cannot be read.
    #[doc(hidden)]
    pub async fn timestamp_at(&self, local: &LocalPartition, offset: i64) -> Result<Option<i64>, Error> {
        let (bounds, mut found) = (bounds(local)?, None);
        let mut aborted_bytes = 0;
        let look = |batch: LiveBatch| {
            let is_aborted = batch.kind == BatchKind::Aborted;
            if is_aborted {
                aborted_bytes += batch.bytes.len();
            }
            if !is_aborted || aborted_bytes >= ABORTED_BYTES_MAX {
                found = first_in(&batch, i64::MIN, offset);
            }
            if found.is_none() { Step::Next } else { Step::StopAfter }
        };
        self.scan_kept(local, offset, bounds.applied, 0, look).await?;
        Ok(found.map(|found| found.timestamp))
    }

    /// The first of the records with the largest timestamp (KIP-734).
    async fn max_timestamp(&self, local: &LocalPartition) -> Result<OffsetAt, Error> {
        let bounds = bounds(local)?;
        if bounds.log_start == bounds.high_watermark {
            return Ok(NOTHING);
        }
        let known = local.raft().partition(|machine| machine.max_timestamp());
        let (largest, batch_offset) = known.ok_or(Error::UnknownPartition)?;
        // The record with the largest timestamp ever may have been deleted or compacted away.
        if batch_offset >= bounds.log_start.max(bounds.clean_end) {
            let found = Box::pin(self.first_from(local, largest)).await?;
            if found.offset >= 0 {
                return Ok(found);
            }
        }
        Box::pin(largest_remaining(self, local, bounds)).await
    }

    /// The largest epoch not above `epoch` and the offset at which it ends (OffsetForLeaderEpoch, KIP-279/320);
    /// (-1, -1) if there is none.
    ///
    /// # Errors
    /// Not the leader, epoch checks on `current_leader_epoch`, or the deadline.
    pub async fn epoch_end(
        &self,
        partition: PartitionRef,
        epoch: i32,
        current_leader_epoch: Option<i32>,
    ) -> Result<(i32, i64), Error> {
        let local = self.led_with_end(partition, current_leader_epoch).await?;
        let Ok(term) = u64::try_from(epoch) else { return Ok((-1, -1)) };
        let mark = local.raft().mark();
        if term >= mark.term {
            // A follower may have served entries that are not applied here yet. Its consumer would take a lower end
            // for a truncation, and move its position back.
            let mut applied = local.raft().applied();
            let caught_up = applied.wait_for(|index| Some(*index) >= mark.committed);
            if !tokio::time::timeout(DEADLINE, caught_up).await.is_ok_and(|index| index.is_ok()) {
                return Err(Error::Timeout);
            }
        }
        let end = local.raft().partition(|machine| machine.epochs().end_of(term, machine.extent())).flatten();
        Ok(end.map_or((-1, -1), |(term, offset)| (crate::epoch_of(term), offset)))
    }
}

const NOTHING: OffsetAt = OffsetAt { offset: -1, timestamp: -1, leader_epoch: -1 };

fn at(local: &LocalPartition, offset: i64) -> OffsetAt {
    let epoch = local.raft().partition(|machine| machine.epochs().at(offset, machine.extent())).flatten();
    let epoch = epoch.unwrap_or_else(|| local.role().term);
    OffsetAt { offset, timestamp: -1, leader_epoch: crate::epoch_of(epoch) }
}

/// Searches the whole log for the first record with the largest timestamp. A batch's header tells its largest
/// timestamp, so only the batches that have lost some of their records are decoded.
async fn largest_remaining(log: &Log, local: &LocalPartition, bounds: Bounds) -> Result<OffsetAt, Error> {
    let mut best: Option<(i64, LiveBatch)> = None;
    let mut from = bounds.log_start;
    while from < bounds.high_watermark {
        let batches = read_batches(log, local, from, bounds.applied, SEARCH_STEP_BYTES).await?;
        let remaining = Remaining::of(local, batches)?;
        for batch in remaining.batches.into_iter().filter(|batch| batch.kind != BatchKind::Marker) {
            let largest = Batch::take(&mut batch.bytes.clone()).map_or(i64::MIN, |view| view.header().max_timestamp);
            if best.as_ref().is_none_or(|(timestamp, _)| largest > *timestamp) {
                best = Some((largest, batch));
            }
        }
        let Some(end) = remaining.end else { break };
        from = next_present(local, end)?;
    }
    Ok(best.and_then(|(timestamp, batch)| first_in(&batch, timestamp, bounds.log_start)).unwrap_or(NOTHING))
}

/// The first record of a batch with a timestamp of at least `timestamp`, not below `log_start`. A marker has none.
fn first_in(batch: &LiveBatch, timestamp: i64, log_start: i64) -> Option<OffsetAt> {
    if batch.next_offset <= log_start || batch.kind == BatchKind::Marker {
        return None;
    }
    let view = Batch::take(&mut batch.bytes.clone()).ok()?;
    let header = view.header();
    if header.max_timestamp < timestamp {
        return None;
    }
    let found = |offset, timestamp| OffsetAt { offset, timestamp, leader_epoch: batch.leader_epoch };
    let has_gaps = header.record_count <= header.last_offset_delta;
    if header.is_log_append_time() && !has_gaps {
        return Some(found(batch.base_offset.max(log_start), header.max_timestamp));
    }
    let stored_base = header.base_offset;
    let records = view.records(BATCH_BYTES_MAX).ok()?;
    let offsets = records.map_while(Result::ok).map(|record| (record.offset - stored_base, record.timestamp_ms));
    let mut offsets = offsets.map(|(delta, at)| (batch.base_offset + delta, at));
    offsets.find(|(offset, at)| *at >= timestamp && *offset >= log_start).map(|(offset, at)| found(offset, at))
}
