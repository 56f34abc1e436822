//! The types of the requests by which the console and the operators' tools read logs on other nodes. Some are encoded
//! by position, so the order of their fields matters. The types with a schema also appear in the `/v1` HTTP API.

use model::named::Report;
use model::partition::OffsetGaps;
use model::{GroupId, NodeId};
use node_base::message::view::RecordView;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::backups::Frames;
use super::channels::ConsumerKey;
pub use super::charts::{ChartTarget, Point, Series, Span};
use super::queues::{Peeked, SeekTo};

/// A log and its Raft group, as the leader sees them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogState {
    pub log: GroupId,
    pub start: i64,
    pub end: i64,
    /// The offset of the requested position.
    pub offset: i64,
    pub bytes: u64,
    pub term: u64,
    /// The committed Raft index.
    pub committed: u64,
    pub asleep: bool,
    pub replicas: Vec<ReplicaState>,
    /// Format 20 fixes the encoding of this struct, so the gaps arrive with the request `LogGaps`.
    #[serde(skip)]
    pub gaps: OffsetGaps,
}

impl LogState {
    /// The number of records. With compaction, transactions or deletions, it is an upper bound.
    pub fn records(&self) -> u64 {
        self.gaps.used(self.start, self.end)
    }
}

/// A replica, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplicaState {
    /// The node of the replica.
    #[schema(value_type = u32)]
    pub node: NodeId,
    /// Whether the replica is a voter.
    pub votes: bool,
    /// The number of entries by which the replica is behind; null until the replica has responded to this leader.
    pub lag: Option<u64>,
}

/// One bounded step of a search through a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    pub log: GroupId,
    pub from: SeekTo,
    pub filter: RecordFilter,
    /// The most records to return. A single record is shown in detail if `in_detail` is set.
    pub count: usize,
    pub in_detail: bool,
}

/// Texts that a record must contain. An empty text matches every record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordFilter {
    pub key: String,
    /// A header's name, or `name=text`.
    pub header: String,
    pub value: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scanned<R> {
    pub records: Vec<R>,
    pub start: i64,
    /// Where the next step begins.
    pub next: i64,
    pub end: i64,
}

impl<R> Scanned<R> {
    pub fn map<T>(self, convert: impl FnMut(R) -> T) -> Scanned<T> {
        let Self { records, start, next, end } = self;
        Scanned { records: records.into_iter().map(convert).collect(), start, next, end }
    }
}

/// A record of a topic, which may belong to a transaction that is not committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LabelledRecord {
    #[serde(flatten)]
    pub view: RecordView,
    /// The state of the record's transaction. Absent if the record is committed or belongs to no transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transaction: Option<Uncommitted>,
}

/// A record with the bytes that decoding needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RawRecord {
    pub details: Report<RawDetails>,
    pub key: RawField,
    pub value: RawField,
}

impl RawRecord {
    pub fn offset(&self) -> i64 {
        self.details.0.labelled.view.offset
    }
}

/// The part of a [`RawRecord`] that can grow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RawDetails {
    #[serde(flatten)]
    pub labelled: LabelledRecord,
    /// The value of the header that names the schema of the key. Empty if there is no such header.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub key_schema: Vec<u8>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub value_schema: Vec<u8>,
}

/// A key or a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RawField {
    pub start: Frames,
    /// Whether the stored bytes contain the text of the scan's filter.
    pub is_match: bool,
}

impl RawField {
    /// The first `RAW_FIELD_BYTES_MAX` bytes. A null key or value has none.
    pub fn bytes(&self) -> &[u8] {
        &self.start.0
    }
}

/// The reason why consumers of committed records do not receive a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Uncommitted {
    /// The record's transaction has not ended.
    Open,
    /// The record's transaction is aborted.
    Aborted,
}

/// A queue's cursor, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueCursorView {
    /// The first offset in the log.
    pub start: i64,
    /// The unsettled part of the log and a little before it, in stretches of equal length.
    pub strip: Vec<Stretch>,
    pub messages: Vec<MessageView>,
    /// How many messages each consumer holds.
    pub held: Vec<(ConsumerKey, usize)>,
}

impl QueueCursorView {
    /// Returns how many unsettled messages `consumer` holds, or `None` if the leader does not know the consumer yet.
    pub fn held_by(&self, consumer: ConsumerKey) -> Option<usize> {
        self.held.iter().find(|(key, _)| *key == consumer).map(|(_, count)| *count)
    }
}

/// A range of offsets in a queue's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Stretch {
    /// The first offset.
    pub from: i64,
    /// The offset after the last one.
    pub end: i64,
    /// The number of messages by state. In a range of more than 64 messages, only an evenly spaced sample is counted.
    pub states: StateCounts,
}

/// Numbers of messages by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StateCounts {
    /// Ready for delivery.
    pub ready: u32,
    /// Delivered and not yet acknowledged.
    pub unacked: u32,
    /// Waiting for a delay to pass.
    pub delayed: u32,
    /// Waiting to be moved to a dead-letter queue.
    pub dead: u32,
    /// Finished, and not to be delivered again.
    pub settled: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageView {
    pub peeked: Peeked,
    pub holder: Option<ConsumerKey>,
    /// Absent if the messages before it used up the bytes of one read.
    pub record: Option<RecordView>,
}

/// A key with many messages in the full look-ahead window of an ordered queue. Later messages with other keys must
/// wait.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HotKey {
    /// The first 160 bytes of the key.
    pub key: String,
    /// The number of messages with this key in the look-ahead window.
    pub messages: u64,
}

/// The queue `target` has taken dead letters from the queue `source`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterRoute {
    pub source: GroupId,
    pub target: GroupId,
}
