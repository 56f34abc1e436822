//! What the copy loop needs from a broker. Flotilla speaks the same protocol, so most methods serve either [`Side`].
//!
//! The loop calls the methods concurrently from one task, may drop a call at any point, and retries what fails. So a
//! method should fail quickly, and reconnect on its next call. All offsets are Flotilla's: a NATS sequence less one.
//! A log has its name at the source on both sides, so the methods apply `--rename` to their requests.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, bail};
use model::controller::topology::{DEFAULT_VHOST, LogKind, topic_name};
use node_client::UNPACKED_BYTES_MAX;
use node_delivery::mirrors::PlacedBatch;
use wire::kafka::batch::{Batch, Record};

pub use super::notes::{Partition, Side};
use crate::endpoint::Protocol;
use crate::ledger::Ledger;
use crate::rename::Renames;
pub use node_client::Bounds;

/// A topic or a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Log {
    /// The name at the source.
    pub name: String,
    /// Changes when the log is deleted and created again.
    pub identity: String,
    /// 0 while the log is offline. The other fields are then unknown.
    pub partitions: i32,
    /// Records can vanish from the middle, by compaction, acknowledgement, TTL or deletion.
    pub is_sparse: bool,
    /// `delete.retention.ms` of a compacted topic.
    pub tombstone_retention: Option<Duration>,
    /// The subjects of a NATS stream.
    pub subjects: Vec<String>,
}

/// The logs of one side that `--only` selects.
pub struct Selection {
    pub logs: Vec<Log>,
    /// The logs that the source's protocol lists but cannot copy, such as the queues of a Flotilla source.
    pub omitted: BTreeMap<String, LogKind>,
}

/// All committed records from the requested offset up to `next`. An offset without a record is a gap.
pub struct Chunk {
    /// Ready to be stored: at their own offsets, not empty, without a producer, and with a checked CRC. The first may
    /// begin before the requested offset.
    pub batches: Vec<Batch>,
    pub next: i64,
}

/// Why one partition cannot be copied.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    /// The loop reads the bounds again, and retries.
    #[error("{0:#}")]
    Retry(#[from] anyhow::Error),
    /// The loop waits, and keeps what it knows about the partition.
    #[error("{} throttles the copy, because its user has exceeded a quota", .0.in_words())]
    Throttled(Side),
    /// The record is damaged, too large or in an old format. The loop stops the log.
    #[error("the record at offset {offset} cannot be copied: {reason}")]
    Record { offset: i64, reason: String },
    #[error("the sides do not match at offset {offset}: {reason}")]
    Mismatch { offset: i64, reason: &'static str },
    /// The source has records that did not come from Flotilla. The loop stops the log.
    #[error("the source was written after the cutover, from offset {offset}")]
    Diverged { offset: i64 },
}

pub fn records_of(batch: &Batch) -> Result<Vec<Record>, Fault> {
    let records = batch.records(UNPACKED_BYTES_MAX).and_then(Iterator::collect);
    records.map_err(|error| Fault::Record { offset: batch.header().base_offset, reason: error.to_string() })
}

/// A partition that is missing is tried again.
pub type Outcomes<T> = BTreeMap<Partition, Result<T, Fault>>;

/// Where a group or a consumer continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    pub offset: i64,
    /// Whatever else [`Source::write_positions`] needs, such as the type of the group and the commit's metadata.
    pub detail: String,
}

pub type Positions = BTreeMap<Partition, Position>;

/// A partition that has been writable in Flotilla.
#[derive(Clone, Debug)]
pub struct Moved {
    pub partition: Partition,
    /// The end of both sides at the cutover; 0 for a partition that was added later.
    pub cutover_end: i64,
}

pub trait Source {
    /// Whether groups move apart from their logs, and records can be copied back. Otherwise the methods from
    /// [`Self::prepare_way_back`] on keep their defaults, and a group moves with the log that it reads.
    const HAS_WAY_BACK: bool;
    const PROTOCOL: Protocol;

    /// The virtual host of the logs in Flotilla.
    fn vhost(&self) -> &str {
        DEFAULT_VHOST
    }

    fn renames(&self) -> &Renames;

    /// Called before the first request for a log in Flotilla.
    fn set_renames(&mut self, renames: Renames);

    /// Identifies the source cluster. Empty if the protocol has no such id.
    async fn identity(&self) -> Result<String>;

    /// Grows whenever the source may have lost records, as after a reconnection or an election.
    fn interruptions(&self) -> u64;

    /// The logs that match `only` (see `args::is_selected`), without internal ones.
    async fn select(&self, side: Side, only: &[String]) -> Result<Selection>;

    /// Whether the source's log is provably the one that was copied, although its identity has changed.
    async fn is_same_log(&self, _log: &str) -> Result<bool> {
        Ok(false)
    }

    /// The name of the topic that stores the log in Flotilla.
    fn topic_name(&self, log: &str) -> String {
        topic_name(self.vhost(), self.renames().name_on(Side::Flotilla, log))
    }

    /// Creates the log on side `to`, with the settings of the other side.
    async fn create(&self, ledger: &Ledger, to: Side, log: &Log) -> Result<()>;

    /// Gives the log on side `to` as many partitions as `log` has.
    async fn grow(&self, _ledger: &Ledger, _to: Side, log: &Log) -> Result<()> {
        bail!("{} cannot get more partitions", log.name)
    }

    /// Gives the log on side `to` the settings of the other side.
    async fn configure(&self, ledger: &Ledger, to: Side, log: &Log) -> Result<()>;

    /// Called several times a second, with all partitions.
    async fn bounds(&self, side: Side, partitions: &[Partition]) -> Outcomes<Bounds>;

    /// Reads from the start of each range, without waiting for new records. It may stop before the end or pass it.
    /// Returns about `bytes_max` in total, and at least one batch. Earlier ranges have priority.
    async fn read(&self, side: Side, ranges: &[(Partition, Range<i64>)], bytes_max: usize) -> Outcomes<Chunk>;

    /// Whether an open transaction keeps committed records from being read.
    async fn hides_records(&self, _side: Side, _partition: &Partition) -> Result<bool> {
        Ok(false)
    }

    /// Adds what a mirror needs to know about a batch besides its bytes.
    fn place(&self, _log: &str, batch: &Batch) -> Result<PlacedBatch, Fault> {
        Ok(PlacedBatch { bytes: batch.bytes().clone(), ..PlacedBatch::default() })
    }

    /// Whether the log's start passes records because they are finished or replaced. Those records are no gap.
    fn trims_finished(&self, _log: &str) -> bool {
        false
    }

    /// The offsets in `copied` that the source has deleted and the mirror may still have. Called for sparse logs.
    async fn deleted(&self, _partition: &Partition, _copied: Range<i64>) -> Result<Vec<Range<i64>>> {
        Ok(Vec::new())
    }

    /// The positions in `logs`, by group. A group's name is unique across logs.
    async fn positions(&self, side: Side, logs: &BTreeSet<String>) -> Result<BTreeMap<String, Positions>>;

    /// Writes the positions, and creates the group if necessary. The loop has checked for ends and conflicts.
    async fn write_positions(&self, ledger: &Ledger, to: Side, group: &str, positions: &Positions) -> Result<()>;

    async fn has_members(&self, side: Side, group: &str) -> Result<bool>;

    /// The last step of a cutover before the decision, with records and positions in place.
    async fn before_cutover(&self, _log: &Log) -> Result<()> {
        Ok(())
    }

    /// Checks the permission to write these logs and groups at the source, without changing them.
    async fn prepare_way_back(&self, _logs: &BTreeSet<String>, _groups: &BTreeSet<String>) -> Result<()> {
        bail!("records cannot be copied back to this source: use --no-rollback")
    }

    /// Copies a bounded amount of new records to the source, and looks for foreign records there. Returns Flotilla's
    /// offset below which all records are verified at the source. Only one call for a partition runs at a time.
    async fn copy_back(&self, _ledger: &Ledger, _partitions: &[Moved]) -> Result<Outcomes<i64>> {
        Ok(Outcomes::new())
    }

    /// For a partition without a copy back, the first offset below `end` that a client has written at the source.
    async fn first_late_offset(&self, _ledger: &Ledger, moved: &Moved, end: i64) -> Result<Option<i64>, Fault> {
        Ok((moved.cutover_end < end).then_some(moved.cutover_end))
    }

    /// Drops what is cached about the copy back, because another process may have continued it.
    fn forget(&self, _log: &str) {}

    /// The offset on side `to` for an offset of the other side. In doubt, the result is lower.
    async fn translate(&self, _ledger: &Ledger, _to: Side, _moved: &Moved, offset: i64) -> Result<i64> {
        Ok(offset)
    }

    /// The offsets on the other side of the records that [`Self::append_late`] would append. Changes nothing.
    async fn late_ranges(&self, ledger: &Ledger, to: Side, moved: &Moved) -> Result<Vec<Range<i64>>>;

    /// Appends to side `to` all records that only the other side has, stores its progress, and returns their number.
    /// Afterwards [`Self::copy_back`] continues without a fault.
    async fn append_late(&self, ledger: &Ledger, to: Side, moved: &Moved) -> Result<u64>;
}

/// Adds offsets to a sorted list, in which neighbors are merged.
pub fn push_range(ranges: &mut Vec<Range<i64>>, range: Range<i64>) {
    match ranges.last_mut() {
        _ if range.is_empty() => {}
        Some(previous) if previous.end == range.start => previous.end = range.end,
        _ => ranges.push(range),
    }
}
