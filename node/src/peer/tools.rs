//! What the operator's tools ask of other nodes, from peer format 16 on. Plain data, encoded by `storage::codec`.

use model::assign::Spot;
use model::coordinator::Offset;
use model::{GroupId, NodeId, TopicId};
use serde::{Deserialize, Serialize};

use super::channels::ConsumerKey;
use super::queues::{Peeked, SeekTo};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// The state of those logs that the receiver leads, with the offset of a position in each.
    Logs(Vec<GroupId>, SeekTo),
    Scan(Scan),
    /// Append one record batch.
    Append(GroupId, Vec<u8>),
    /// A queue's cursor, with up to `count` unsettled messages from an offset on.
    Cursor {
        queue: GroupId,
        from: i64,
        count: usize,
    },
    /// The sources of the dead letters in the queues that the receiver leads.
    DeadLetterRoutes,
    /// Commit offsets for a group without members.
    ResetGroup(String, Vec<(Spot, Offset)>),
    DeleteGroup(String),
    /// The receiver's share of a history.
    History(Subject, Span),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Response {
    Logs(Vec<LogState>),
    Scanned(Scanned),
    /// The offset of the appended record.
    Appended(i64),
    Cursor(CursorView),
    DeadLetterRoutes(Vec<DeadLetterRoute>),
    Done,
    History(Series),
}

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
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaState {
    pub node: NodeId,
    pub votes: bool,
    /// The number of entries that the replica lacks; unknown until it has answered this leader.
    pub lag: Option<u64>,
}

/// One bounded step of a search through a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    pub log: GroupId,
    pub from: SeekTo,
    pub filter: Filter,
    /// The most records to return. A single record is shown in detail if `in_detail` is set.
    pub count: usize,
    pub in_detail: bool,
}

/// Texts that a record must contain. An empty text matches every record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    pub key: String,
    /// A header's name, or `name=text`.
    pub header: String,
    pub value: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scanned {
    pub records: Vec<RecordView>,
    pub start: i64,
    /// Where the next step begins.
    pub next: i64,
    pub end: i64,
}

/// A record as text of bounded length.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordView {
    pub partition: i32,
    pub offset: i64,
    pub timestamp_ms: i64,
    pub key: Option<String>,
    pub value: Option<String>,
    pub value_bytes: u64,
    /// The headers that a Kafka client sees; only in detail.
    pub headers: Vec<(String, String)>,
    /// The envelope, properties and headers that an AMQP client sees; only in detail.
    pub amqp: Vec<(String, String)>,
    pub death: Option<LastDeath>,
}

/// The newest entry of a dead letter's `x-death`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastDeath {
    pub queue: String,
    /// RabbitMQ's word.
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CursorView {
    /// The first offset in the log.
    pub start: i64,
    /// The unsettled part of the log and a little before it, in stretches of equal length.
    pub strip: Vec<Stretch>,
    pub messages: Vec<MessageView>,
    /// How many messages each consumer holds.
    pub held: Vec<(ConsumerKey, usize)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stretch {
    pub from: i64,
    pub end: i64,
    /// Messages in the order of `PeekState`, then the settled ones. A long stretch counts an evenly spread sample.
    pub states: [u32; 5],
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageView {
    pub peeked: Peeked,
    pub holder: Option<ConsumerKey>,
    /// Absent if the messages before it used up the bytes of one read.
    pub record: Option<RecordView>,
}

/// The queue `target` has taken dead letters from the queue `source`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterRoute {
    pub source: GroupId,
    pub target: GroupId,
}

/// What a history is about. When memory is short, earlier variants get it first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    Cluster,
    Group(String),
    Queue(GroupId),
    Topic(TopicId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Span {
    Hour,
    Day,
}

/// Records written per second, records consumed per second, and records waiting.
pub type Point = [f32; 3];

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Series {
    /// The time of the first point, in steps of the span since 1970.
    pub first: i64,
    pub points: Vec<Point>,
    /// A node does not answer, or has no memory left for this subject.
    pub is_partial: bool,
}
