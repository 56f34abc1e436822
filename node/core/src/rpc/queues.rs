//! Requests and responses between a queue's leader and its gateways, the nodes that its clients are connected to. Heads
//! are encoded by `storage::codec`; record batches travel as the parts of the frame and are never decoded here.
use std::io;

use bytes::Bytes;
use model::cursor::ackset::{CursorId, Verdict};
use model::stream::{IdRefusal, Position, WantedId};
use serde::{Deserialize, Serialize};

use super::streams::{Call, CallError, Outcome};
pub use crate::config::units::SeekTo;

/// A head must have room for all settlements and holds of one gateway.
const HEAD_BYTES_MAX: usize = 16 << 20;

/// Identifies one registration of a gateway with a leader. A new attachment makes the earlier ones stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Attachment {
    /// Drawn at random when the gateway's process starts.
    pub session: u64,
    /// Counts the gateway's attachments to this queue within the session.
    pub number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Gateway to leader: append these messages, one part each.
    Publish(Vec<PublishOptions>),
    /// Leader to leader: append these dead letters, one part each.
    Letters(Vec<DeadLetter>),
    /// Gateway to leader: reports new, changed and departed consumers. Ends earlier attachments.
    SyncConsumers {
        attachment: Attachment,
        /// `consumers` is the full list: the leader removes all others of this gateway.
        all: bool,
        consumers: Vec<ConsumerState>,
        gone: Vec<u64>,
    },
    /// Gateway to leader: settle these deliveries. Answered after the commit.
    Settle(Vec<Settled>),
    /// Gateway to leader: one message for this consumer of the attachment, if one is ready.
    Get {
        attachment: Attachment,
        /// A repeated request for the same consumer gets the same message.
        consumer: u64,
    },
    /// Gateway to leader: drop the ready messages.
    Purge,
    /// Gateway to leader: count the messages by state. A declaration that is not passive adds one part, whose content
    /// has no meaning. Release 0.3.0 ignores the part.
    Count,
    /// Gateway to leader: which messages are there from this offset on? Their batches are the parts of the answer.
    Peek { from: i64, count: u32 },
    /// Gateway to leader: move the cursor.
    Seek(SeekTo),
    /// Leader to gateway: messages for consumers of the attachment. The parts are the batches.
    Deliver {
        attachment: Attachment,
        /// Counts from 1 in each attachment, so that the gateway can ignore a repeated push.
        push: u64,
        /// In the order of delivery.
        items: Vec<Item>,
    },
    /// Leader to gateway: sync your consumers, if you have any. `delivery::queue::responses` encodes the response.
    ReportConsumers,
    /// Puts the part into the mailbox with this secret. Without a part it only checks that the mailbox exists.
    Reply(u128),
    /// Gateway to leader: as `Publish`, with the ids that the writers want. From storage level 4 on.
    Append(Vec<(PublishOptions, Option<WantedId>)>),
    /// Gateway to leader, from storage level 4 on.
    Stream(Call),
    /// Gateway to leader, from storage level 5 on: the only part is an encoded `streams::LoadStep`.
    Load,
}

/// How the queue treats one message. Times are durations, which the leader applies to its own clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishOptions {
    /// The higher, the sooner.
    pub priority: Option<u8>,
    /// How long the message waits before it is ready.
    pub delay_ms: Option<i64>,
    /// Counts from the end of the delay.
    pub ttl_ms: Option<i64>,
    /// A digest of the deduplication key.
    pub key: Option<u128>,
    /// The publisher keeps a refused message, so a full queue must not dead-letter it.
    pub is_kept: bool,
}

/// A dead letter, as `model::cursor::DeadLetterMeta`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    /// The cursor in which the message died.
    pub source: CursorId,
    /// The source numbers its dead letters for each target.
    pub number: u64,
    /// The lowest number that the source has yet to send.
    pub lowest: u64,
    /// Only the priority is set.
    pub options: PublishOptions,
}

/// A consumer, numbered by its gateway.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerState {
    pub consumer: u64,
    /// How many unsettled messages the consumer may hold, up to `CREDIT_MAX`.
    pub credit: u32,
    /// The higher, the sooner it is served.
    pub priority: i32,
    pub exclusive: bool,
    /// Deliveries per second.
    pub max_rate: Option<u32>,
    /// Only holds messages (after a get, or once cancelled), and does not count as a consumer.
    pub gets: bool,
    /// The messages that the consumer holds. Sent only with the full list.
    pub holds: Vec<Hold>,
}

/// A range of messages that one consumer holds. The leader ignores a message whose failure count has changed: that
/// message was requeued, and the gateway has not heard of the commit yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    pub first: i64,
    /// The offset after the last one.
    pub end: i64,
    /// How often they had failed when they were delivered.
    pub failures: u32,
}

/// A consumer's verdict on one delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settled {
    pub consumer: u64,
    pub offset: i64,
    /// The failure count at delivery, so that a settlement that is sent twice counts once.
    pub failures: u32,
    pub verdict: Verdict,
}

/// A message for a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    pub consumer: u64,
    pub offset: i64,
    /// The number of failed deliveries so far.
    pub failures: u32,
    /// Whether it may have been delivered before.
    pub redelivered: bool,
    /// The index of the frame part that holds the message's batch.
    pub part: u32,
}

/// Why a message was not appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unpublished {
    /// The queue is full, and refuses.
    Full,
    /// Nothing was done: ask again, here or elsewhere.
    NotHere,
    /// An earlier dead letter is missing and must be sent first.
    Early,
    /// The append failed, or its outcome is unknown.
    Failed(String),
    /// Only for a writer that has asked for an id.
    Id(IdRefusal),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsumerRefused {
    /// Stands for both reasons of `delivery::queue::responses::NotAdmitted`.
    Exclusive,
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
    /// The index of the frame part that holds the message's batch.
    pub part: u32,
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

    /// By RabbitMQ's word for each reason.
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

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// To Publish and Letters: one outcome per message.
    Published(Vec<Result<(), Unpublished>>),
    /// To SyncConsumers: the consumers that the leader refuses.
    ConsumersSynced(Vec<(u64, ConsumerRefused)>),
    /// To Settle, Deliver and Reply.
    Done,
    /// To Get: the message, whose batch is the only part, and the number of messages still ready.
    Got(Option<(Item, u64)>),
    /// To Purge: how many were ready.
    Purged(u64),
    /// To Count.
    Counted(QueueCounts),
    /// To Peek.
    Peeked(Vec<Peeked>),
    /// To Seek: how many messages changed state.
    Sought(u64),
    /// The node cannot serve the request now, for example because it does not lead the queue or does not know the
    /// attachment or mailbox.
    NotHere,
    /// To Reply: the mailbox is full.
    Full,
    /// To Append.
    Appended(Vec<Appended>),
    Stream(Result<Outcome, CallError>),
}

/// The outcome of one message, with its position if its writer has asked for an id.
pub type Appended = Result<Option<Position>, Unpublished>;

impl Request {
    pub fn encode(&self) -> Bytes {
        storage::codec::encode(self)
    }

    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        super::decode(bytes, HEAD_BYTES_MAX)
    }
}

impl Response {
    pub fn published(outcomes: Vec<Appended>) -> Self {
        Self::Published(outcomes.into_iter().map(|outcome| outcome.map(drop)).collect())
    }

    pub fn encode(&self) -> Bytes {
        storage::codec::encode(self)
    }

    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        super::decode(bytes, HEAD_BYTES_MAX)
    }
}
