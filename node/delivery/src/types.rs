//! The plain data types that the protocol crates exchange with queues: messages, deliveries, consumers and errors.
use bytes::Bytes;
use node_base::memory::Account;
use tokio::sync::mpsc;

pub use node_peer::rpc::queues::{Deaths, PeekState, PublishOptions, QueueCounts, QueueStats, QueueTraffic, SeekTo};

/// The maximum number of messages that one peek returns.
pub const PEEK_MAX: usize = 1_000;

/// A message to publish.
#[derive(Clone, Debug)]
pub struct Message {
    /// The message, encoded as a Kafka record batch with exactly one record.
    pub batch: Bytes,
    /// The publisher's options for this message. The queue's own limits apply where they are lower, and the
    /// deduplication key is ignored unless the queue deduplicates.
    pub options: PublishOptions,
    /// Set if the publisher gets no confirmation, and so would not learn of a failure. The gateway then resends the
    /// message for as long as the caller awaits the outcome.
    pub unconfirmed: bool,
    /// Set if no error can reach the publisher. If an attempt has an unknown outcome, the message is then stored again.
    /// Otherwise the publish fails.
    pub allows_duplicate: bool,
}

/// A message delivered from a queue. The consumer holds the message until it acknowledges or rejects it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivered {
    pub offset: i64,
    /// The number of failed deliveries so far.
    pub failures: u32,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
    /// The record batch that contains the message at `offset`. A batch from a Kafka producer may contain other records
    /// too. The base offset and the leader epoch are set in the batch header.
    pub record: Bytes,
}

/// The reason why a publish was not confirmed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// The queue is full, and its overflow setting rejects new messages.
    #[error("the queue is full")]
    Rejected,
    /// The publish failed, or its outcome is unknown.
    #[error("the message is not confirmed: {0}")]
    Unavailable(String),
    /// The queue has been deleted.
    #[error("the queue does not exist")]
    NotFound,
    /// The stream rejected the entry id or the condition of the append. Only a writer that requests an id, as XADD
    /// does, gets this error.
    #[error(transparent)]
    Id(model::stream::IdRejection),
    /// The message was not sent to the queue.
    #[error(transparent)]
    DiskQuota(node_cluster::DiskQuotaReached),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueueEvent {
    /// Messages for the consumer, in the order in which the client must receive them.
    Delivered(Vec<Delivered>),
    /// The server has canceled the consumer for the given reason. The consumer may still settle the messages it holds.
    Cancelled(String),
}

/// The messages that a local consumer held are redelivered. Either the queue's leader considered this node
/// unresponsive, or the queue was recovered from a lost majority.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "messages of queue '{queue}' were redelivered to other consumers, because this node did not respond to the \
     queue's leader, or because the cluster was recovered"
)]
pub struct MessagesLost {
    pub queue: String,
}

/// The channel through which a queue consumer gets its events.
pub type Events = mpsc::Sender<QueueEvent>;

/// The accounts in `Share::Responses` by which a consumer is paused. A delivery is charged until it is dropped.
#[derive(Clone)]
pub struct ConsumerAccounts {
    /// Takes the charges of this consumer's deliveries, and no others.
    pub waiting: Account,
    /// Holds the bytes that the consumer's connection has yet to send.
    pub output: Option<Account>,
    /// Whether a settlement shows that the client has read a message.
    pub acknowledges: bool,
}

#[derive(Clone, Default)]
pub struct ConsumerSpec {
    /// How many unsettled messages the consumer may hold, up to `CREDIT_MAX`.
    pub credit: u32,
    /// Consumers with a higher priority are served first.
    pub priority: i32,
    pub exclusive: bool,
    /// The maximum number of deliveries per second, or `None` for no limit.
    pub max_rate: Option<u32>,
    /// `None` if the credit alone bounds the consumer's memory.
    pub accounts: Option<ConsumerAccounts>,
}

/// How long a consumer's acknowledgements are delayed because a quota keeps the gateway from reading the connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AnswerDelay {
    #[default]
    None,
    /// The consumer's unacknowledged deliveries do not time out during the delay.
    Short,
    /// The consumer's deliveries do not time out, and the consumer gets no new messages during the delay.
    Long,
}

/// The flow-control state (prefetch) of an AMQP consumer that subscribes to a stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Credit {
    /// How many unsettled messages the consumer may hold.
    pub(crate) limit: u32,
    /// The total number of messages that the consumer has settled.
    pub(crate) settled: u64,
    /// Set to make the subscription stop sending messages.
    pub(crate) is_retired: bool,
}

impl Credit {
    /// Returns how many more messages the subscription may send, given that it has sent `sent` in total.
    pub(crate) fn free(&self, sent: u64) -> usize {
        usize::try_from((self.settled + u64::from(self.limit)).saturating_sub(sent)).unwrap_or(usize::MAX)
    }
}

/// The maximum number of unsettled messages per consumer, regardless of the requested prefetch. Each such message takes
/// about 150 bytes of the leader's memory.
pub const CREDIT_MAX: u32 = model::limits::QUEUE_HELD_MAX as u32;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConsumeError {
    #[error(
        "the queue has an exclusive consumer, or exclusive access was requested while the queue has other consumers"
    )]
    Exclusive,
    /// The queue has been deleted.
    #[error("the queue does not exist")]
    NotFound,
    #[error(
        "a stream has no cursor, so get, purge, seek and redrive are not supported: each consumer has its own offset"
    )]
    Stream,
    #[error("the queue is unavailable: {0}")]
    Unavailable(String),
}
