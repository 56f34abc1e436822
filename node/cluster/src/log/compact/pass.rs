//! One compaction pass over one log: finds the records to keep (`selection`), then moves them in offset order, one
//! committed entry at a time. Invariant: nothing is read or moved from the last stable offset on.
//! Bounded: `storage.compaction_memory` for keys, `CHUNK_BYTES` of batches, `storage.compaction_bytes_per_second`.
use std::time::Duration;

use model::command::{Payload, Tag};
use model::compaction::Work;
use model::cursor::ackset::{OffsetSet, Ranges};
use model::machine::Reply;
use model::partition::{MovedBatch, Relocation};
use model::record::{BatchKind, LiveBatch};
use model::stream;
use node_base::memory::{Holder, Share};
use node_base::router::LocalPartition;
use storage::compression::Compressor;
use tokio::time::{sleep, timeout};

use super::pressure::{Cause, Pressure};
use super::selection::{Selection, Task, committed_view, survives_at_end, tombstone_horizon};
use crate::Error;
use crate::compression::codec_of;
use crate::log::Log;
use crate::log::produce::has_only_tombstones;
use crate::log::read::{bounds, bytes_of};
use crate::log::types::Step;

/// The least and most bytes of batches per entry. Between these, a chunk is an eighth of the rate limit per second.
const CHUNK_BYTES: (u64, u64) = (4 << 10, 256 << 10);
/// Batches that become one entry.
const CHUNK_BATCHES: usize = 512;
const _: () = assert!(CHUNK_BATCHES < model::limits::BATCHES_PER_ENTRY_MAX);
/// On a full disk, a pass may use this part of the space that is left.
const RESERVE_PART: u64 = 4;
/// The most that a relocation adds to each of its batches: the horizon and the length.
const MOVED_BATCH_OVERHEAD_BYTES: u64 = 16;
/// An entry undecided for so long ends the pass.
const DEADLINE: Duration = Duration::from_secs(5);

/// How a pass ended.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The log is compacted up to the end of the pass.
    Finished {
        /// Bytes of batches that were moved.
        moved: u64,
        /// Bytes of the same range before the pass.
        read: u64,
    },
    /// More bytes would be moved than freed.
    NotWorth,
    /// The pass cannot continue, for this reason.
    Abandoned(Abandoned),
}

/// Why a pass ends early. The next pass begins anew.
#[derive(Debug, thiserror::Error)]
pub(super) enum Abandoned {
    #[error("compaction is no longer enabled for the topic")]
    NotCompacted,
    #[error("{0}")]
    NoSpace(&'static str),
    #[error("the data at offset {0} is not a valid record batch")]
    NoBatch(i64),
    #[error("the transaction at offset {0} is open")]
    OpenTransaction(i64),
    #[error("the compaction was not committed in time")]
    Undecided,
    #[error("the partition rejected the compaction: {0:?}")]
    Refused(Box<Reply>),
    #[error(transparent)]
    Raft(#[from] raft::ProposeError),
    #[error(transparent)]
    Log(#[from] Error),
}

/// All batches in the offset range `from..to`.
struct Chunk {
    from: i64,
    to: i64,
    batches: Vec<LiveBatch>,
}

/// The batches of a pass, before and after it.
#[derive(Default)]
struct Measurement {
    before_bytes: u64,
    left_bytes: u64,
    left_batches: u64,
}

/// Makes each replica take a checkpoint. A pass can then reach the end of the log, and the replicas can purge all
/// entries before its relocations.
pub(super) async fn close_segment(log: &Log, local: &LocalPartition) {
    let body = storage::codec::encode(&stream::Batch::default());
    let payload = Payload::command(Tag::StreamBatch, log.clock.wall_ms(), body);
    let _failure_only_delays = timeout(DEADLINE, local.raft().propose(vec![payload])).await;
}

pub(super) struct Pass<'a> {
    log: &'a Log,
    local: &'a LocalPartition,
    task: Task,
    work: Work,
    pressure: Option<Pressure>,
    end: i64,
    selection: Selection,
    chunk_bytes: usize,
    /// Whether the pass moves so little, and frees so much, that it may run on a full disk.
    is_small: bool,
}

impl<'a> Pass<'a> {
    pub(super) fn new(
        log: &'a Log,
        local: &'a LocalPartition,
        task: Task,
        work: Work,
        pressure: Option<Pressure>,
    ) -> Self {
        let storage = &log.config.storage;
        let eighth = storage.compaction_bytes_per_second / 8;
        let chunk_bytes = if eighth == 0 { CHUNK_BYTES.1 } else { eighth.clamp(CHUNK_BYTES.0, CHUNK_BYTES.1) } as usize;
        let selection = Selection::new(task, storage.compaction_memory);
        Self { log, local, task, work, pressure, end: work.end, selection, chunk_bytes, is_small: false }
    }

    pub(super) async fn run(mut self) -> Outcome {
        self.go().await.unwrap_or_else(Outcome::Abandoned)
    }

    /// Moves a log that is compacted up to its end again, without its expired tombstones.
    pub(super) async fn drop_expired(&mut self) -> Outcome {
        self.selection.may_empty_last_batch = true;
        close_segment(self.log, self.local).await;
        self.move_all().await.unwrap_or_else(Outcome::Abandoned)
    }

    /// Reads the batches of the pass, and returns the earliest time after `after_ms` at which a tombstone expires.
    pub(super) async fn next_horizon(&mut self, after_ms: i64) -> Result<Option<i64>, Error> {
        let mut at = bounds(self.local)?.log_start;
        let mut earliest: Option<i64> = None;
        while at < self.end {
            let chunk = self.chunk(at).await?;
            earliest = chunk
                .batches
                .iter()
                .filter_map(tombstone_horizon)
                .filter(|horizon_ms| *horizon_ms > after_ms)
                .chain(earliest)
                .min();
            self.pace(bytes_of(&chunk.batches)).await;
            at = chunk.to;
        }
        Ok(earliest)
    }

    async fn go(&mut self) -> Result<Outcome, Abandoned> {
        if let Task::Newest(_) = self.task {
            if !self.leave_last_batch().await? {
                return Ok(Outcome::NotWorth);
            }
            self.learn().await?;
        }
        if let Some(pressure) = self.pressure {
            if !self.relieves(pressure).await? {
                return Ok(Outcome::NotWorth);
            }
            close_segment(self.log, self.local).await;
            return self.move_all().await;
        }

        // If the keys filled the memory, this pass covers only the first part of a log that is dirty enough. It runs
        // whatever it frees, so that the next pass can continue after it.
        let is_part = self.end < self.work.end;
        let is_optional = !self.work.overdue && !is_part;
        // On a full disk a required pass is measured too, because only a small pass may run there.
        if is_optional || self.log.lacks_space(self.local).is_some() {
            let is_worth_it = self.is_worth_it().await?;
            if is_optional && !is_worth_it {
                return Ok(Outcome::NotWorth);
            }
        }
        self.move_all().await
    }

    /// Excludes the last stable batch, from which readers learn where the log ends. Returns whether work is left.
    /// An overdue pass, or one under pressure, moves that batch too if possible: it may hold the tombstones that erase
    /// a key or free the log.
    async fn leave_last_batch(&mut self) -> Result<bool, Error> {
        let bounds = bounds(self.local)?;
        let mut end = self.end;
        if end >= bounds.last_stable {
            let may_move = self.pressure.is_some() || self.work.overdue;
            let find = |batch: LiveBatch| {
                if !(may_move && survives_at_end(&batch)) {
                    end = end.min(batch.base_offset);
                }
                Step::Stop
            };
            self.log.scan_kept(self.local, self.end - 1, bounds.applied, self.chunk_bytes, find).await?;
        }
        (self.end, self.work.end) = (end, end);
        Ok(end > bounds.log_start && (end > bounds.clean_end || self.pressure.is_some()))
    }

    /// Collects the keys of the dirty part of the log. If memory runs out, the pass ends at that offset.
    async fn learn(&mut self) -> Result<(), Error> {
        let bounds = bounds(self.local)?;
        let begin = bounds.clean_end.max(bounds.log_start);
        let mut at = begin;
        while at < self.end {
            let chunk = self.chunk(at).await?;
            for batch in &chunk.batches {
                if self.selection.is_full() && batch.base_offset > begin {
                    self.end = batch.base_offset;
                    return Ok(());
                }
                self.selection.learn(batch);
            }
            self.pace(bytes_of(&chunk.batches)).await;
            at = chunk.to;
        }
        Ok(())
    }

    /// Whether the pass would free enough bytes.
    async fn is_worth_it(&mut self) -> Result<bool, Error> {
        let measured = self.measure(u64::MAX).await?;
        let before = self.bytes_before(&measured);
        let left = measured.left_bytes;
        self.is_small = self.fits_full_disk(before, left);

        Ok(match self.task {
            Task::Newest(rules) => rules.is_worth_it(before, left),
            Task::Needed | Task::Present => 2 * left <= before,
        })
    }

    /// Whether the pass would free as much as `pressure` asks for, and fits on the disks.
    async fn relieves(&mut self, pressure: Pressure) -> Result<bool, Error> {
        // The keys have filled the memory, and only a later pass can reach the tombstones.
        if self.end < self.work.end && pressure.cause == Cause::QuotaReached && self.ends_with_tombstones().await? {
            return Ok(self.measure(pressure.room_bytes).await?.left_bytes <= pressure.room_bytes);
        }

        let measured = self.measure(pressure.left_max(self.work.bytes())).await?;
        if measured.left_bytes > pressure.left_max(self.work.bytes()) {
            return Ok(false);
        }
        let before = self.bytes_before(&measured);
        let left = match self.task {
            Task::Newest(_) => measured.left_bytes,
            // `before` includes the overhead of earlier relocations, which this pass would write again.
            Task::Needed | Task::Present => measured.left_bytes + measured.left_batches * MOVED_BATCH_OVERHEAD_BYTES,
        };
        self.is_small = self.fits_full_disk(before, left);
        Ok(left <= pressure.left_max(before))
    }

    /// Whether the dirty part ends with enough tombstones for a reached quota. Such a quota admits nothing else, so one
    /// batch is enough to tell.
    async fn ends_with_tombstones(&self) -> Result<bool, Error> {
        let bounds = bounds(self.local)?;
        let dirty = (self.work.end - bounds.clean_end.max(bounds.log_start)).max(1);
        let wanted = (dirty as f64 * Cause::QuotaReached.freed_share_min()).ceil() as i64;

        let mut is_tombstone = false;
        let probe = |batch: LiveBatch| {
            if batch.kind != BatchKind::Data {
                return Step::Next;
            }
            is_tombstone = has_only_tombstones(batch.bytes);
            Step::Stop
        };
        self.log.scan_kept(self.local, self.work.end - wanted, bounds.applied, self.chunk_bytes, probe).await?;
        Ok(is_tombstone)
    }

    /// Reads the batches of the pass. Stops early once more than `left_max` bytes would be left.
    async fn measure(&mut self, left_max: u64) -> Result<Measurement, Error> {
        let mut at = bounds(self.local)?.log_start;
        let mut measured = Measurement::default();
        let now_ms = self.log.clock.wall_ms();
        while at < self.end && measured.left_bytes <= left_max {
            let chunk = self.chunk(at).await?;
            for batch in &chunk.batches {
                let left = self.selection.left_of(batch, now_ms);
                measured.before_bytes += batch.bytes.len() as u64;
                measured.left_bytes += left;
                measured.left_batches += u64::from(left > 0);
            }
            self.pace(bytes_of(&chunk.batches)).await;
            at = chunk.to;
        }
        Ok(measured)
    }

    /// The log of a queue or stream also holds the entries that settle messages, and these are freed too.
    fn bytes_before(&self, measured: &Measurement) -> u64 {
        match self.task {
            Task::Newest(_) => measured.before_bytes,
            Task::Needed | Task::Present => self.work.bytes(),
        }
    }

    fn fits_full_disk(&self, before: u64, left: u64) -> bool {
        let reserve = self.log.log_reader.disk_free().unwrap_or(0).min(self.log.config.storage.disk_free_bytes_min);
        left <= reserve / RESERVE_PART && 2 * left <= before
    }

    async fn move_all(&mut self) -> Result<Outcome, Abandoned> {
        let Some(mut after) = self.local.raft().partition(|machine| machine.clean().moves) else {
            return Err(Error::UnknownPartition.into());
        };
        let (mut moved, mut read) = (0, 0);
        let mut at = bounds(self.local)?.log_start;
        while at < self.end {
            if matches!(self.task, Task::Newest(_)) && self.log.compaction_of(self.local).is_none() {
                return Err(Abandoned::NotCompacted);
            }
            // Moving records uses space before it frees any.
            if let Some(why) = self.log.lacks_space(self.local).filter(|_| !self.is_small) {
                return Err(Abandoned::NoSpace(why));
            }
            let chunk = self.chunk(at).await?;
            if chunk.from >= chunk.to {
                break;
            }
            let before = bytes_of(&chunk.batches);
            let now_ms = self.log.clock.wall_ms();
            let mut batches = Vec::new();
            for batch in &chunk.batches {
                batches.extend(self.thin(batch, now_ms)?);
            }
            let bytes: usize = batches.iter().map(|batch| batch.bytes.len()).sum();
            let from = chunk.batches.first().map_or(chunk.from, |first| chunk.from.min(first.base_offset));
            let moves = Relocation { after, from, to: chunk.to, batches };
            self.evict(chunk.from, chunk.to, now_ms).await?;
            self.propose(moves, bytes, now_ms).await?;
            after += 1;
            moved += bytes as u64;
            read += before as u64;
            at = chunk.to;
            self.pace(before + bytes).await;
        }
        Ok(Outcome::Finished { moved, read })
    }

    /// Tells an upgraded log which records of `from..to` retention drops, since a relocation shows only whole batches
    /// and no cause. A log that is too full to note them must free its disk all the same.
    async fn evict(&self, from: i64, to: i64, now_ms: i64) -> Result<(), Abandoned> {
        let is_upgraded = self.local.raft().partition(|machine| machine.stream().status.is_upgraded()) == Some(true);
        if !is_upgraded || !matches!(self.task, Task::Needed) {
            return Ok(());
        }

        let mut needed = OffsetSet::default();
        for (first, end) in &self.selection.needed {
            needed.insert(*first, *end);
        }
        let dropped = Ranges::of(needed.gaps(from, to));
        if dropped == Ranges::default() {
            return Ok(());
        }

        let body = storage::codec::encode(&stream::Batch(vec![stream::Command::Evict(dropped)]));
        self.commit(Payload::command(Tag::StreamBatch, now_ms, body)).await.map(drop)
    }

    async fn propose(&self, moves: Relocation, bytes: usize, now_ms: i64) -> Result<(), Abandoned> {
        let _charge = self.log.memory.account(Share::Appends, Holder::Task("log compaction")).charge(bytes);
        let mut payload = moves.payload(now_ms);
        let codec = codec_of(&self.log.image(), self.local.placement().id, self.log.node_id());
        Compressor::default().compress(&mut payload, || codec);
        match self.commit(payload).await? {
            Reply::Relocated(true) => Ok(()),
            other => Err(Abandoned::Refused(Box::new(other))),
        }
    }

    async fn commit(&self, payload: Payload) -> Result<Reply, Abandoned> {
        let proposed = timeout(DEADLINE, self.local.raft().propose(vec![payload])).await;
        let outcome = proposed.unwrap_or_default().into_iter().next().ok_or(Abandoned::Undecided)?;
        Ok(outcome?.reply)
    }

    /// Whole batches from `at` on, up to the end of the pass.
    async fn chunk(&mut self, at: i64) -> Result<Chunk, Error> {
        let bounds = bounds(self.local)?;
        let (from, end) = (at.max(bounds.log_start), self.end);
        let mut chunk = Chunk { from, to: end, batches: Vec::new() };
        let mut bytes = 0;
        if from >= end {
            return Ok(chunk);
        }
        let take = |batch: LiveBatch| {
            if batch.base_offset >= end {
                return Step::Stop;
            }
            if bytes >= self.chunk_bytes || chunk.batches.len() >= CHUNK_BATCHES {
                chunk.to = batch.base_offset;
                return Step::Stop;
            }
            bytes += batch.bytes.len();
            chunk.batches.push(batch);
            Step::Next
        };
        self.log.scan_kept(self.local, from, bounds.applied, self.chunk_bytes, take).await?;

        let begin = chunk.batches.first().map_or(from, |first| first.base_offset);
        let needed = self.local.raft().partition(|machine| match self.task {
            Task::Newest(_) => Vec::new(),
            Task::Needed => machine.needed(begin, chunk.to),
            Task::Present => machine.present(begin, chunk.to),
        });
        self.selection.needed = needed.ok_or(Error::UnknownPartition)?;
        self.selection.last_stable = bounds.last_stable;
        Ok(chunk)
    }

    /// What remains of a batch. An open transaction, or bytes that are no batch, end the pass.
    fn thin(&self, batch: &LiveBatch, now_ms: i64) -> Result<Option<MovedBatch>, Abandoned> {
        if batch.kind == BatchKind::Open {
            return Err(Abandoned::OpenTransaction(batch.base_offset));
        }
        let view = committed_view(batch).ok_or(Abandoned::NoBatch(batch.base_offset))?;
        Ok(self.selection.thin(batch, &view, now_ms, self.log.clock.stamp_ms()).unwrap_or_else(|error| {
            let (group, offset) = (self.local.group().0, batch.base_offset);
            tracing::warn!(group, partition = self.local.name(), offset, %error, "compaction kept an unreadable batch");
            Some(MovedBatch { bytes: view.placed(offset, batch.leader_epoch), horizon_ms: batch.horizon_ms })
        }))
    }

    async fn pace(&self, bytes: usize) {
        let rate = self.log.config.storage.compaction_bytes_per_second;
        if rate > 0 {
            sleep(Duration::from_secs_f64(bytes as f64 / rate as f64)).await;
        }
    }
}
