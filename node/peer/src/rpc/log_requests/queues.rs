//! The requests that append to a log, and those between a queue's leader and its gateways. `node_delivery::queue`
//! describes the flow. The receiver carries out the requests about one log in the order in which they were sent.
use bytes::Bytes;
use model::GroupId;

use super::declare_log_requests;
use crate::call::encoding::payloads;
use crate::rpc::queues::{
    Appended, Attachment, ConsumerState, ConsumersSynced, DeadLetter, Got, Item, PausedConsumer, PeekedMessages,
    PublishSequence, PublishedMessage, QueueCounts, SeekTo, Settled,
};

declare_log_requests! {
    log: |request| request.log;

    /// Appends messages to a queue, a stream or a partition. Responds with one outcome for each message.
    Publish {
        log: GroupId,
        /// The leader's term, as far as the gateway knows. A leader of another term appends nothing: the gateway may
        /// resend to any later term, and a leader recognizes only the messages of earlier terms.
        term: Option<u64>,
        /// `None` if the gateway sends no further request before it has the response.
        sequence: Option<PublishSequence>,
        messages: Vec<PublishedMessage>,
        /// The record batch of each message.
        #[serde(skip)]
        batches: Vec<Bytes>,
    } as WithPayload -> Vec<Appended>, Safe;
    /// From the leader of another log: appends dead letters, each with its batch. Responds with one outcome for each.
    AppendDeadLetters { log: GroupId, letters: Vec<DeadLetter>, #[serde(skip)] batches: Vec<Bytes> } as WithPayload
        -> Vec<Appended>, Safe;

    /// Reports new, changed and departed consumers, and ends the gateway's earlier attachments. With `all`, the list of
    /// consumers is complete, and the leader removes the gateway's other consumers.
    SyncConsumers { log: GroupId, attachment: Attachment, all: bool, consumers: Vec<ConsumerState>, gone: Vec<u64> }
        -> ConsumersSynced, Safe;
    /// From the leader: pushes messages to the attachment's consumers, in the order of delivery. `push` counts from 1
    /// in each attachment, so that the gateway can ignore a repeated push.
    Deliver {
        log: GroupId,
        attachment: Attachment,
        push: u64,
        items: Vec<Item>,
        /// Whether the leader takes back what the gateway has no memory for. A leader with format 20 cannot.
        may_decline: bool,
        #[serde(skip)]
        batches: Vec<Bytes>,
    } as WithPayload -> Vec<PausedConsumer>, Safe;
    /// Acknowledges, requeues or rejects deliveries. The leader responds after the commit.
    Settle { log: GroupId, settled: Vec<Settled> } -> (), Safe;
    /// Fetches one message if any is ready (`basic.get`). A repeat for the same `consumer` gets the same message.
    GetMessage { log: GroupId, attachment: Attachment, consumer: u64 } -> Option<Got> as WithPayload, Safe;

    /// Counts the messages by state. A `queue.declare` that is not passive `renews` the queue: it expires later.
    CountQueue { log: GroupId, renews: bool } -> QueueCounts, Safe;
    /// Lists up to `count` messages from offset `from` on, without delivering them.
    PeekQueue { log: GroupId, from: i64, count: u32 } -> PeekedMessages as WithPayload, Safe;
    /// Discards the ready messages (`queue.purge`), and responds with their number.
    PurgeQueue { log: GroupId } -> u64, Never;
    /// Moves the queue's cursor, to replay or skip messages. Responds with the number of messages that changed state.
    SeekQueue { log: GroupId, to: SeekTo } -> u64, Never;
}

payloads! {
    Publish.batches: Vec<Bytes>;
    AppendDeadLetters.batches: Vec<Bytes>;
    Deliver.batches: Vec<Bytes>;
    Got.batch: Bytes;
    PeekedMessages.batches: Vec<Bytes>;
}
