//! Queues as AMQP clients know them: competing consumers, to which the queue's leader pushes messages. A queue is a
//! Raft log of records plus a *cursor* that says which records are finished. Which consumer holds which message is not
//! replicated, so a delivery costs no write.
//!
//! # Terms
//! - A *gateway* is the node that a client is connected to. It has one *link* for each queue that its clients use.
//! - An *attachment* is one registration of a link with a leader, and a *sync* reports the link's consumers.
//! - A consumer *holds* a message from its delivery until its *settlement* is committed. The settlement carries a
//!   *verdict*: acknowledge, requeue or reject.
//! - A consumer's *credit* is the number of messages that it may hold (AMQP's prefetch count).
//!
//! # Flow
//! 1. `publication.rs` in `node_queues` checks and routes a message. `gateway.rs` hands it to the link of each target
//!    queue, and `gateway/link.rs` sends it to the leader in a `Publish`. Several requests can be in flight, and
//!    `pipelines.rs` keeps them in order.
//! 2. `leader/append.rs` appends the message as a record. The publisher's confirm follows the commit. A Kafka
//!    producer's batch gets the queue's TTL and length limit in `leader/append/produced.rs`.
//! 3. The loop in `leader.rs` picks a consumer with free credit (`leader/deliver.rs`), and pushes the message to that
//!    consumer's gateway (`leader/push.rs`).
//! 4. The gateway records the message as held (`gateway/state.rs`), and forwards it to the protocol
//!    (`gateway/link/subscription.rs`). It declines a message for which the consumer has no memory
//!    (`consumer_memory.rs`), and pauses that consumer.
//! 5. The link sends the consumer's settlement, and keeps it until it is committed. The loop receives it through
//!    `handle.rs`, and commits all waiting settlements as one `CursorBatch` entry (`leader/pending.rs`).
//!
//! # Replicated state
//! The cursor (`model::cursor::ackset`, ADR 012) holds a floor below which every message is settled, and the settled
//! offsets above the floor, in at most 8 KiB per 65,536 offsets. A plain ready message costs nothing; failed, delayed,
//! expiring and dead messages have extra state. Priority, delay and expiry travel in a part of the append entry that
//! readers of the log never see (`model::cursor::meta`). The messages of a departing consumer return to the queue
//! without a write, unless the queue has a delivery limit.
//!
//! # Failover
//! A new leader first asks every live node which messages its consumers hold (`leader/discovery.rs`). It waits up to a
//! second, and longer for a stalled node. Gateways also remember each consumer's rank, so that the consumers keep their
//! order. Requests without a response are resent, which is idempotent:
//! - A published batch carries a mark by which the next leader recognizes a repeat (`leader/recent_appends.rs`). A
//!   resent message also names the lowest offset that its first copy may have, and fails if the leader cannot read back
//!   that far.
//! - Pushes are numbered, and a settlement names the failure count that its message had at delivery.
//! - Dead-lettering happens exactly once: the source numbers its dead letters for each target queue, and the target
//!   ignores numbers that it has seen.
//!
//! # Disk space
//! Retention never deletes a message that the cursor needs, whereas Kafka's DeleteRecords settles the messages that it
//! deletes. So that a few old messages cannot pin the log, the compaction pass relocates them once that frees half of
//! the bytes. A node that is short of space asks the leaders of its queues to delete their oldest settled messages
//! early (`history.rs` in `node_queues`).
pub(crate) mod gateway;
pub(crate) mod handle;
pub(crate) mod leader;
pub(crate) mod now;
pub(crate) mod pipelines;
pub(crate) mod quota;
