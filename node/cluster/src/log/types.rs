//! Requests and responses of the log. Plain data, free of any protocol's terms.
use std::time::Duration;

use bytes::Bytes;
use model::transaction::Begin;

use crate::access::{Permit, Read};
use crate::{Leader, PartitionRef};

/// Record batches for one partition.
#[derive(Clone, Debug)]
pub struct AppendRequest {
    pub partition: PartitionRef,
    /// Verified v2 batches (length, magic, CRC, counts: the caller's admission), verbatim, in order.
    pub batches: Vec<Bytes>,
    /// The coordinator's word that the first batch belongs to this transaction. Without it, a transactional batch joins
    /// the transaction that is open in its epoch when the batch is applied.
    pub begin: Option<Begin>,
    /// How long the caller waits for the commit.
    pub timeout: Duration,
}

/// A committed append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendResult {
    /// Offset of the first record; the original one when the batch was a producer's retry.
    pub base_offset: i64,
    /// Whether the first batch was a duplicate, and so was not appended.
    pub is_duplicate: bool,
    /// The timestamp stamped by this leader (milliseconds), if the topic uses LogAppendTime.
    pub log_append_time_ms: Option<i64>,
    /// First offset that exists.
    pub log_start: i64,
}

/// What to read.
#[derive(Clone, Debug)]
pub struct ReadRequest {
    pub partition: Permit<Read, PartitionRef>,
    /// The first wanted offset; the batch that contains it is returned whole.
    pub offset: i64,
    /// Stop before going over this many bytes.
    pub max_bytes: usize,
    /// The reader's idea of the leader epoch, if it has one.
    pub leader_epoch: Option<i32>,
    /// Return the first batch even if it is longer than `max_bytes`.
    pub at_least_one: bool,
    pub isolation: Isolation,
}

/// What a reader sees of transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// Every batch below the high watermark.
    Uncommitted,
    /// The log ends at the last stable offset, and aborted batches are left out.
    Committed,
}

/// What was read.
#[derive(Clone, Debug)]
pub struct ReadResult {
    /// End of what is committed and applied.
    pub high_watermark: i64,
    /// The first offset of the oldest open transaction, or else the high watermark.
    pub last_stable: i64,
    /// First offset that exists.
    pub log_start: i64,
    /// The partition's leader, with its epoch.
    pub leader: Leader,
    /// Batches in offset order; may be empty at the end of the log. Of a committed read only the last may be aborted.
    /// If a stream has removed all records that were read, one marker spans their offsets.
    pub batches: Vec<StoredBatch>,
    /// The bytes of the aborted batches that a committed read has passed.
    pub skipped_bytes: usize,
    /// Whether the read stopped at a limit rather than at the end of the log.
    pub is_full: bool,
}

/// One live batch: bytes as stored, plus the two header fields the log does not keep (base offset belongs in bytes
/// 0..8, leader epoch in 12..16; both lie outside the CRC).
pub use model::record::LiveBatch as StoredBatch;

/// A position asked for by ListOffsets (KIP-79, KIP-734, KIP-405).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// Log start offset.
    Earliest,
    /// The end of the log, linearizable.
    Latest,
    /// The record with the largest timestamp.
    MaxTimestamp,
    /// The first record with this timestamp or a later one (milliseconds).
    Timestamp(i64),
    /// First offset on local disks; without tiers the same as `Earliest`.
    EarliestLocal,
    /// Last offset in the remote tier; there is none.
    LatestTiered,
}

/// The result for an [`OffsetSpec`]; offset and timestamp are -1 where nothing matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetAt {
    pub offset: i64,
    /// Its timestamp, if the lookup was by time.
    pub timestamp: i64,
    /// The leader epoch of the record at the offset, -1 if unknown.
    pub leader_epoch: i32,
}

/// Whether a scan goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Next,
    /// Continue, for at most this many more bytes.
    Within(usize),
    /// Stop; the visitor did not take this batch.
    Stop,
    /// Stop; the visitor took this batch.
    StopAfter,
}
