//! Appends to, reads, trims and expires streams through any node.
//!
//! A *stream* is a queue without a cursor: reading a record does not consume it. Redis, JetStream and RabbitMQ streams
//! all use this component, and the same requests work on any Kafka partition. The *gateway* is the node that the client
//! is connected to, which need not lead the stream's log.
//!
//! # Flow
//! `gateway.rs` sends each request to the leader. There, `dispatch/stream_calls.rs` passes the request to the
//! `StreamLeader` of `leader.rs`. A read resolves its bounds to offsets (`leader/locate.rs`) and returns one page
//! (`leader/read.rs`); at the end of the log, the gateway long-polls for more (`leader/wait.rs`). Reads and waits write
//! nothing, so a polled Raft group can sleep. `subscription.rs` runs this loop for AMQP consumers. Trims and deletions
//! go through the log's proposer (`leader/deletion.rs`), and appends take the publish path of queues.
//!
//! # Ids and removed records
//! The state machine gives each record an *id* (`model/stream/ids`): the leader's time and the offset plus one. Other
//! ids, chosen by a writer or caused by a clock that goes back, are stored as runs. Removed records are a set of
//! offsets. The log start advances over a removed prefix, and compaction frees the other removed records once that
//! halves the log. When a deletion depends on acknowledgements, the state machine decides whether a cursor still needs
//! each record, by the rule of JetStream's interest retention (ADR 074). Such a trim proceeds in steps, each of which
//! names its records.
//!
//! # Deadlines
//! A TTL on a record or on a whole stream is stored as a *deadline* (ADR 030), whose *generation* identifies the write
//! or renewal that set it. The state machine compares no times. Instead, each replica notes on its monotonic clock when
//! it applied a deadline (`raft/deadlines`), and the leader proposes the expiry of the generations that are due
//! (`leader/expiry.rs`). An expired stream accepts no more records, and its leader deletes its topic.
//! `leader/max_age.rs` enforces JetStream's age limit, and `leader/delete_markers.rs` appends a *delete marker* before
//! the last record of a subject expires.
//!
//! # Failover
//! The gateway retries a request until a leader responds, so every request must be safe to repeat. A resent append
//! names the lowest offset that its first copy may have, and fails if the leader cannot read back that far.
//! `StreamLeader` holds only caches, so a new leader has nothing to recover. Where a stale response would mislead the
//! client, such as "nothing to trim", the leader first confirms its leadership with a quorum.
pub(crate) mod gateway;
pub(crate) mod leader;
pub(crate) mod subscription;
