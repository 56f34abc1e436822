//! The types that protocols exchange with queues: messages, deliveries, consumers and errors. Plain data.
use bytes::Bytes;
use tokio::sync::mpsc;

pub use crate::rpc::queues::{Deaths, PeekState, PublishOptions, QueueCounts, QueueStats, QueueTraffic, SeekTo};

use crate::rpc::queues::Response;

/// Messages per peek.
pub const PEEK_MAX: usize = 1_000;

/// A message to publish.
#[derive(Clone, Debug)]
pub struct Message {
    /// One record batch of one record.
    pub batch: Bytes,
    /// The queue's own limits win where they are lower. The key counts only if the queue deduplicates.
    pub options: PublishOptions,
    /// The publisher would not hear of a failure, so the message is resent for as long as its outcome is awaited, and
    /// may be duplicated.
    pub unconfirmed: bool,
}

/// A message that a consumer has until it settles it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivered {
    pub offset: i64,
    /// The number of failed deliveries so far.
    pub failures: u32,
    /// Whether it may have been delivered before.
    pub redelivered: bool,
    /// The batch that holds the record of this offset: one that a Kafka client made may hold others. Base offset and
    /// leader epoch are in its header.
    pub record: Bytes,
}

/// Why a message is not confirmed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// The queue is full, and its rule is to refuse.
    #[error("the queue is full")]
    Rejected,
    /// The publish failed, or its outcome is unknown.
    #[error("the message is not confirmed: {0}")]
    Unavailable(String),
    /// There is no such queue any more.
    #[error("the queue does not exist")]
    NotFound,
    /// Only for a writer that has asked for an id.
    #[error(transparent)]
    Id(model::stream::IdRefusal),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueueEvent {
    /// Messages, in the order in which they are to be delivered.
    Delivered(Vec<Delivered>),
    /// The consumer is cancelled for this reason. It may still settle its messages.
    Cancelled(String),
}

/// The queue's leader gave up on this node, and redelivered the messages that a consumer here held.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "messages of queue '{queue}' were redelivered to other consumers, because this node did not respond to the \
     queue's leader"
)]
pub struct MessagesLost {
    pub queue: String,
}

/// Receives a consumer's events. Keep the channel small: a backlog of a few MiB behind it pauses deliveries.
pub type Events = mpsc::Sender<QueueEvent>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerSpec {
    /// How many unsettled messages the consumer may hold, up to `CREDIT_MAX`.
    pub credit: u32,
    /// The higher, the sooner it is served.
    pub priority: i32,
    pub exclusive: bool,
    /// Deliveries per second.
    pub max_rate: Option<u32>,
}

/// How long a consumer's answers wait, because a quota keeps its node from reading the connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AnswerDelay {
    #[default]
    None,
    /// The consumer's deliveries do not time out.
    Short,
    /// In addition, the consumer gets no new messages.
    Long,
}

/// What the consumer of a reader allows it to send.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Credit {
    /// How many unsettled messages the consumer may hold.
    pub(super) limit: u32,
    pub(super) settled: u64,
    pub(super) is_retired: bool,
}

impl Credit {
    /// How many messages may follow those that were sent.
    pub(super) fn free(&self, sent: u64) -> usize {
        usize::try_from((self.settled + u64::from(self.limit)).saturating_sub(sent)).unwrap_or(usize::MAX)
    }
}

/// Messages that one consumer holds, at most, whatever credit it has: each costs its leader about 150 bytes.
pub const CREDIT_MAX: u32 = model::limits::QUEUE_HELD_MAX as u32;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConsumeError {
    #[error(
        "the queue has an exclusive consumer, or exclusive access was requested while the queue has other consumers"
    )]
    Exclusive,
    /// There is no such queue any more.
    #[error("the queue does not exist")]
    NotFound,
    #[error(
        "a stream has no cursor, so get, purge, seek and redrive are not supported: each consumer has its own offset"
    )]
    Stream,
    #[error("the queue is unavailable: {0}")]
    Unavailable(String),
}

impl ConsumeError {
    pub(crate) fn unexpected(response: &Response) -> Self {
        Self::Unavailable(format!("unexpected response {response:?}"))
    }
}
