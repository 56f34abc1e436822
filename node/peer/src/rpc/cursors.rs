//! The reports that a log's leader gives about its cursors, for operators' tools. They are encoded with field names, as
//! `model::named::Report`. A cursor *with leases* redelivers unacknowledged messages after a timeout, as JetStream
//! consumers and Kafka share groups do.
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use model::named::is_default;
use model::partition::OffsetGaps;
use model::stream::{LeasesView, Usage};
use model::{GroupId, TopicId};
use node_base::message::view::RecordView;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::tools::HotKey;

/// Selects the cursors to report. The default selects all cursors.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    pub topic: Option<TopicId>,
    pub name: Option<String>,
    /// If not empty, selects only the cursors of share groups in these logs, and omits the ages of their messages.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shares_of: BTreeSet<GroupId>,
    /// Selects only the cursors with recent dead or lost messages, and reads no records.
    #[serde(default, skip_serializing_if = "is_default")]
    pub only_losses: bool,
}

/// An active user of a log: a consumer that waits for messages or holds some, or a cursor with leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ActiveConsumer {
    pub log: GroupId,
    /// Identifies the consumer. Every node reports the same id for the same consumer.
    pub id: u128,
}

/// The report of a log whose leader has a quorum. A log without cursors is reported too, so that the receiver can tell
/// when a log is missing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LedLog {
    pub log: GroupId,
    pub cursors: Vec<LogCursor>,
    /// For the log of a queue, how long the oldest message has waited.
    #[serde(default, skip_serializing_if = "is_default")]
    pub queue_lag_seconds: Option<f64>,
    /// The size of a stream that counts its bytes, without the timestamps of its records.
    #[serde(default, skip_serializing_if = "is_default")]
    pub usage: Option<Usage>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub losses: LogLosses,
}

/// What a log's leader knows about the losses of consumers that have no named cursor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLosses {
    /// The offsets that retention has deleted since the last purge and the last transaction marker.
    pub expired: Range<i64>,
    /// The failed messages that the log's queue has discarded recently, because it has no dead-letter exchange.
    pub discarded: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub gaps: OffsetGaps,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LogCursor {
    pub name: String,
    pub rules: BTreeMap<String, String>,
    /// The cursor's statistics, or `None` if the report does not come from the log's leader.
    pub figures: Option<CursorFigures>,
    /// Whether the cursor redelivers unacknowledged messages after a timeout.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_leases: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_ephemeral: bool,
    /// The delivery state of a named cursor with leases. Only the leader reports it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub deliveries: Option<CursorDeliveries>,
    /// For a share group's cursor, the offset of the oldest unfinished record, or of the next record if all are
    /// finished.
    #[serde(default, skip_serializing_if = "is_default")]
    pub share_start: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CursorDeliveries {
    pub leases: LeasesView,
    /// The number of waiting pulls across all gateways.
    pub pulls: Option<usize>,
}

/// The statistics of a named cursor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct CursorFigures {
    /// The number of messages not yet delivered. With compaction or transactions, the true number can be lower.
    pub unread: u64,
    /// The number of unread messages that have not been checked against the cursor's filter yet. Absent if 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unfiltered: u64,
    /// The number of messages that are delivered and not yet acknowledged.
    pub pending: u64,
    /// The number of pending messages whose record has been deleted from the log.
    pub pending_without_record: u64,
    /// The total number of messages that retention or a trim deleted before they were processed.
    pub lost: u64,
    /// The number of times that a message has reached the delivery limit.
    pub dead: u64,
    /// The number of dead messages that have not been copied to the dead-letter topic yet.
    pub dead_waiting: u64,
    /// The number of dead messages that can be redriven.
    pub revivable: u64,
    /// The number of dead messages whose record has been deleted from the log. Only the dead-letter topic can still
    /// contain them.
    pub dead_without_record: u64,
    /// The number of consumers that the cursor knows, connected or not.
    pub consumers: u64,
    /// The age of the oldest unread or pending message in seconds, or 0. Null if its time could not be read.
    pub lag_seconds: Option<f64>,
    /// When the pause of a JetStream consumer ends, in ms since 1970. Absent unless it is paused.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused_until_ms: Option<i64>,
    /// What became of the cursor's other messages. Absent for a consumer that acknowledges nothing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub totals: Option<CursorTotals>,
}

/// The message counts of a named cursor since its creation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CursorTotals {
    /// The number of messages for this cursor. A message counts again when a seek or a redrive repeats it.
    pub received: u64,
    /// The number of acknowledged messages.
    pub acknowledged: u64,
    /// The number of messages that the cursor has skipped, for example in a seek.
    pub skipped: u64,
    /// The number of unfinished messages that were deleted on purpose, for example in a purge.
    pub removed: u64,
    /// The number of dead messages that health currently warns about.
    pub recently_dead: u64,
    /// The number of lost messages that health currently warns about.
    pub recently_lost: u64,
}

impl CursorFigures {
    /// Returns the number of pending messages whose record is still in the log.
    pub fn in_flight(&self) -> u64 {
        self.pending.saturating_sub(self.pending_without_record)
    }
}

/// A queue or a named cursor that is blocked because it has reached a limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReachedBound {
    /// The limit that was reached.
    pub bound: CursorBound,
    /// The virtual host of the queue or stream; `/` for a plain topic.
    pub vhost: String,
    /// The name of the queue, the stream or the topic.
    pub name: String,
    /// The number of the partition; null for a queue or a stream.
    pub partition: Option<i32>,
    /// The name of the cursor; null for the queue itself.
    pub cursor: Option<String>,
    /// The keys with the most messages in a full look-ahead window, most frequent first.
    pub keys: Vec<HotKey>,
}

/// A limit of a queue or of a named cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CursorBound {
    /// The look-ahead window: the messages whose keys are tracked for ordering by key.
    LookAhead,
    /// The number of a queue's unacknowledged messages.
    Unacknowledged,
    /// The memory for a queue's delays, expiry times and priorities.
    Times,
    /// The memory for a named cursor's pending messages.
    Pending,
    /// The memory for the keys of Redis strings, or the size of their values. Reported shortly before it is reached.
    Strings,
    /// Cursor names are unique in a log, and a cursor of another protocol already has the share group's name.
    Name,
    /// The memory for a share group's dead letters that cannot be sent. Reported long before it is reached.
    Letters,
}

/// The state of the log that stores Redis strings, as its leader has applied it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StringsState {
    /// The number of keys, or 0 while a restore loads the log.
    pub keys: u64,
    pub bytes: u64,
    /// The used percentage of whichever limit is closest to being reached.
    pub percent: u8,
    /// Whether a restore is in progress, during which the log rejects writes.
    pub is_restoring: bool,
    /// The version of the limits that the log currently enforces.
    pub version: u64,
}

/// An unread, pending or dead message of a named cursor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CursorMessage {
    /// The offset of the message's record.
    pub offset: i64,
    /// The id of the message in its stream.
    pub id: String,
    /// The state of the message in this cursor.
    pub state: CursorMessageState,
    /// The consumer that a pending message was delivered to.
    pub consumer: Option<String>,
    /// The number of times that a pending message was delivered.
    pub deliveries: Option<u64>,
    /// When a pending message was last delivered, in ms since 1970.
    pub delivered_ms: Option<i64>,
    /// The record with its first 8 headers. Each string is truncated to 160 bytes. Null if the record has been deleted.
    pub record: Option<RecordView>,
}

/// The state of a message in a named cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CursorMessageState {
    /// The message has not been delivered yet.
    Unread,
    /// The message is delivered and not yet acknowledged.
    Pending,
    /// The message has reached the delivery limit.
    Dead,
}

impl CursorMessageState {
    pub fn word(self) -> &'static str {
        match self {
            Self::Unread => "unread",
            Self::Pending => "pending",
            Self::Dead => "dead",
        }
    }
}
