//! The types in the requests of `log_requests::queues`, and in their responses. Record batches are never decoded here.
use std::collections::BTreeMap;

use bytes::Bytes;
use model::cursor::ackset::{CursorId, Verdict};
use model::stream::{IdRejection, Position, WantedId};
use serde::{Deserialize, Serialize};

pub use node_base::config::units::SeekTo;

/// Identifies one registration of a gateway with a leader. A new attachment makes the earlier ones stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Attachment {
    /// A random number that identifies the current run of the gateway's process.
    pub session: u64,
    /// Counts the gateway's attachments to this queue within the session.
    pub number: u64,
}

/// One message of a publish, without its batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedMessage {
    pub options: PublishOptions,
    /// The stream id that the publisher asks for.
    pub id: Option<WantedId>,
    /// For a resent message, the lowest offset that its first copy may have.
    pub floor: Option<i64>,
    /// Whether the leader stores a resent message even if it cannot rule out a first copy.
    pub allows_duplicate: bool,
}

/// The position of a publish request among the requests that its gateway has in flight for one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishSequence {
    pub number: u64,
    /// The number of the preceding request, unless the gateway already has its response.
    pub after: Option<u64>,
}

/// How the queue treats one message. Times are durations, which the leader applies to its own clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishOptions {
    /// Messages with a higher priority are delivered first.
    pub priority: Option<u8>,
    /// How long the message waits before it is ready.
    pub delay_ms: Option<i64>,
    /// The message's time to live, counted from the end of its delay.
    pub ttl_ms: Option<i64>,
    /// A digest of the deduplication key.
    pub key: Option<u128>,
    /// Whether the publisher keeps the message if it is rejected, in which case a full queue must not dead-letter it.
    pub is_kept: bool,
}

/// The first bits of every resend key of an AMQP message. The options have a released encoding without a spare flag.
const RESEND_KEY_MARK: u128 = 0x7265_7365_6e64;
const RESEND_KEY_RANDOM_BITS: u32 = 80;

impl PublishOptions {
    /// Turns a digest into a key that a queue uses even if the queue has no deduplication window.
    pub fn resend_key(digest: u128) -> u128 {
        (RESEND_KEY_MARK << RESEND_KEY_RANDOM_BITS) | (digest >> (u128::BITS - RESEND_KEY_RANDOM_BITS))
    }

    /// Whether the key comes from [`Self::resend_key`].
    pub fn has_resend_key(&self) -> bool {
        self.key.is_some_and(|key| key >> RESEND_KEY_RANDOM_BITS == RESEND_KEY_MARK)
    }
}

/// Identifies a dead letter, so that the target queue appends it exactly once. Mirrors `model::cursor::DeadLetterMeta`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    /// The cursor that has dead-lettered the message.
    pub source: CursorId,
    /// The dead letter's sequence number. The source counts separately for each target queue.
    pub number: u64,
    /// The lowest sequence number that the source has yet to send to this target.
    pub lowest: u64,
    /// The options for the target queue, of which only the priority is set.
    pub options: PublishOptions,
}

/// A consumer as its gateway reports it to the queue's leader. The gateway assigns the number in `consumer`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerState {
    pub consumer: u64,
    /// How many unsettled messages the consumer may hold, up to `CREDIT_MAX`.
    pub credit: u32,
    /// Consumers with a higher priority receive messages first.
    pub priority: i32,
    pub exclusive: bool,
    /// The maximum number of deliveries per second, if limited.
    pub max_rate: Option<u32>,
    /// Whether this entry only holds messages (after a `basic.get` or a cancel), and does not count as a consumer.
    pub gets: bool,
    /// The messages that the consumer holds. Empty unless the request carries the gateway's full list of consumers.
    pub holds: Vec<Hold>,
    /// `None` for an entry that only holds messages, unless a quota delays its acknowledgements.
    pub status: Option<ConsumerStatus>,
}

/// A consumer's seniority in its queue. The lower the rank, the longer the consumer has waited to become the single
/// active consumer.
pub type Rank = u64;

/// What a gateway remembers about a consumer for the queue's next leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerStatus {
    /// No leader has admitted the consumer yet.
    pub joins: bool,
    /// The consumer has settlements whose commit no leader has confirmed to the gateway yet.
    pub settles: bool,
    /// The rank that a leader has assigned to the consumer, if any.
    pub rank: Option<Rank>,
    /// A quota delays the consumer's acknowledgements, so its deliveries must not time out.
    pub renews: bool,
}

/// The leader's decision about the consumers that a gateway has reported. A new consumer that is in neither list must
/// be reported again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumersSynced {
    /// The consumers that conflict with an exclusive consumer, or whose messages the leader has redelivered.
    pub rejected: Vec<u64>,
    /// The rank of each admitted consumer that has a status, by consumer number.
    pub ranks: BTreeMap<u64, Rank>,
}

/// A gateway's response to a leader that asks for its consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GatewayState {
    /// The gateway has no consumers of the queue, and nothing to report.
    Idle,
    /// The gateway is about to send `SyncConsumers`.
    WillSync,
}

/// A range of messages that one consumer holds. The leader ignores a message whose failure count has changed: that
/// message was requeued, and the gateway has not heard of the commit yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    pub first: i64,
    /// The exclusive end of the range of offsets.
    pub end: i64,
    /// The failure count that each of these messages had when it was delivered.
    pub failures: u32,
}

/// A consumer's acknowledgement, requeue or rejection of one delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settled {
    pub consumer: u64,
    pub offset: i64,
    /// The failure count at delivery, so that a settlement that is sent twice counts once.
    pub failures: u32,
    pub verdict: Verdict,
}

/// One message that the leader delivers to a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    pub consumer: u64,
    pub offset: i64,
    /// The number of failed deliveries so far.
    pub failures: u32,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
    /// The index of the message's batch among the accompanying batches.
    pub part: u32,
}

/// A consumer of a push that its gateway has paused. The gateway reports the consumer's credit again when it resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PausedConsumer {
    pub consumer: u64,
    /// How many of the consumer's messages in the push the gateway has kept. The later ones count as unsent.
    pub accepted: u32,
}

/// The message that a `basic.get` receives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Got {
    pub item: Item,
    /// The number of messages that are still ready.
    pub remaining: u64,
    #[serde(skip)]
    pub batch: Bytes,
}

/// The outcome of appending one message, with the record's position if the publisher has asked for a stream id.
pub type Appended = Result<Option<Position>, Unpublished>;

/// Why a message is not confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unpublished {
    /// The queue has reached its length limit and rejects new messages.
    Full,
    /// The node appended nothing. The sender should retry at the current leader, which may be the same node.
    NotHere,
    /// An earlier dead letter is missing and must be sent first.
    Early,
    /// The leader was deposed before the commit. The gateway resends the message, but the log may already have a copy.
    MaybeAppended,
    /// The leader cannot determine whether the first copy of a resent message was stored, and has stored nothing.
    FirstCopyUnknown,
    /// The append failed, or its outcome is unknown.
    Failed(String),
    /// The stream has rejected the requested id or a condition of the append. Sent only to a publisher that has asked
    /// for an id.
    Id(IdRejection),
}

/// Whether a direct reply-to response reached the node of the RPC client that waits for it, and was accepted there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplyOutcome {
    /// The RPC client's node has buffered the response for delivery to the client.
    Taken,
    /// The response was dropped, because the RPC client has too many unread responses.
    Full,
    /// The response has no receiver: the RPC client has stopped consuming replies, or its node cannot be reached.
    Gone,
}

/// Messages in the queue by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct QueueCounts {
    /// Ready for delivery.
    pub ready: u64,
    /// Delivered and not yet acknowledged.
    pub unacked: u64,
    /// Waiting for a delay to pass, or for a Kafka transaction to end.
    pub delayed: u64,
    /// Waiting to be moved to a dead-letter queue.
    pub dead_pending: u64,
    /// The number of consumers.
    pub consumers: u64,
    /// Age of the oldest unacknowledged delivery, in ms; null if there is none.
    pub oldest_unacked_ms: Option<u64>,
}

/// The state of a message in its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum PeekState {
    /// Ready for delivery.
    Ready,
    /// Delivered and not yet acknowledged.
    Unacked,
    /// Waiting for a delay to pass.
    Delayed,
    /// Waiting to be moved to a dead-letter queue.
    Dead,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peeked {
    pub offset: i64,
    pub state: PeekState,
    /// The number of failed deliveries so far.
    pub failures: u32,
    /// The earliest time of delivery, in ms since 1970.
    pub not_before: Option<i64>,
    /// When the message expires, in ms since 1970.
    pub expires_at: Option<i64>,
    /// The index of the message's batch among the accompanying batches.
    pub part: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeekedMessages {
    pub messages: Vec<Peeked>,
    #[serde(skip)]
    pub batches: Vec<Bytes>,
}

/// The statistics of a queue, from its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = QueueStanding)]
pub struct QueueStats {
    /// Messages in the queue by state.
    pub counts: QueueCounts,
    /// The number of dead-lettered or dropped messages, by reason.
    pub dead: Deaths,
    /// Counts and rates of published and delivered messages.
    pub traffic: QueueTraffic,
}

/// The total number of messages that a queue has dead-lettered, by reason. If the queue has no dead-letter exchange,
/// these messages are dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Deaths {
    /// Rejected by a consumer.
    pub rejected: u64,
    /// Expired at the end of their time to live.
    pub expired: u64,
    /// Redelivered more often than the delivery limit allows.
    pub delivery_limit: u64,
    /// Dropped or rejected because the queue was full.
    pub maxlen: u64,
}

impl Deaths {
    pub fn all(self) -> u64 {
        self.by_reason().iter().map(|(_, count)| count).sum()
    }

    /// Returns each count with RabbitMQ's name for its dead-letter reason.
    pub fn by_reason(self) -> [(&'static str, u64); 4] {
        let Self { rejected, expired, delivery_limit, maxlen } = self;
        [("rejected", rejected), ("expired", expired), ("delivery_limit", delivery_limit), ("maxlen", maxlen)]
    }
}

/// Counts and rates of published and delivered messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct QueueTraffic {
    /// Messages published since the queue's topic was created, including those of Kafka clients.
    pub published: u64,
    /// Messages published per second, averaged over the last few seconds.
    pub publish_rate: f64,
    /// Deliveries by the current leader, including `basic.get`.
    pub delivered: u64,
    /// Deliveries per second, averaged over the last few seconds.
    pub deliver_rate: f64,
    /// Deliveries that were marked as redelivered.
    pub redelivered: u64,
}
