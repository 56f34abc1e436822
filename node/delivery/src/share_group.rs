//! Kafka share groups (KIP-932) within one partition (ADR 033).
//!
//! The members of a share group consume a partition together, and lock the records that they receive. In each
//! partition, the group is a named cursor with leases (`model/stream/share`): a *lease* is Kafka's acquisition lock,
//! and a message is *due* for redelivery once its lease ends. Each share session is a separate consumer of the cursor.
//! Membership belongs to the group coordinator; the `shares` module manages sessions and opens the cursors.
//!
//! A ShareFetch enters at `gateway.rs`, which requires this node to lead the partition. `leader.rs` queues the
//! request's acknowledgements, and `leader/fetch.rs` queues a *take*, a request for messages. The proposer has
//! `leader/plan.rs` choose the records, and commits both in one Raft entry. Share groups use the same proposer and wait
//! queue as other named cursors, but receive record batches as stored in the log (`acquired.rs`). A delivery counts
//! once the socket has accepted its response. The end of a session releases the session's messages, without counting
//! the delivery if the node caused that end.
//!
//! Consumers do not keep their locks across a failover. Before a new leader proposes anything else, it *recalls* the
//! messages that earlier consumers hold: they become due, and the interrupted delivery is not counted.
pub(crate) mod gateway;
pub(crate) mod leader;
