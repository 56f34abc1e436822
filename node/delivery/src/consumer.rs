//! Serves Redis consumer groups and JetStream consumers. Clients on any node divide the messages of one log among
//! themselves, and the cluster must remember which client holds which message, even across a failover.
//!
//! # Terms
//!
//! - A *named cursor* is the state of one Redis group or JetStream consumer (`model::stream::Cursor`). The cursor is
//!   replicated whole: the set of *unread* messages, and an owner for each *pending* message, which is delivered but
//!   not acknowledged. The *generation* distinguishes a cursor from a later one of the same name.
//! - The *gateway* is the node that the client is connected to. The *leader* is the Raft leader of the log.
//! - A *take* requests new messages (XREADGROUP). A *claim* gives pending messages to another consumer (XCLAIM).
//! - A cursor with *leases* (a JetStream consumer or a share group) also replicates when each pending message is *due*
//!   for redelivery. A *pull* is a take from such a cursor. A *receipt* acknowledges, releases, rejects or renews one
//!   delivery. The cursor's *credit* is the number of further messages that may become pending.
//! - A *pause* is a time, stored with the leases, before which the leader plans no delivery.
//!
//! # Flow
//!
//! 1. `gateway.rs` (XREADGROUP) or `gateway/pull.rs` (JetStream pull) sends the take with a random *token*.
//! 2. `leader.rs` finds the cursor. `leader/pull.rs` lets `filter.rs` skip the records that do not match a pull's
//!    subject filter, and queues the take for the log's single proposer.
//! 3. The proposer calls `leader/allotment.rs` to decide how many messages each take gets, and `leader/plan.rs` to
//!    select them. The takes are committed together with claims and acknowledgements as one Raft entry.
//! 4. `gateway/handover.rs` tracks the messages until they are sent to the client, and releases unsent ones by the
//!    take's token. A consumer that got too few messages waits in the module `wait_queue`.
//!
//! Reads, waits and empty takes write nothing, so the Raft group of a polled log can sleep. Instead, a quorum confirms
//! the leader before the leader responds that there is nothing to take. In the background, the leader closes unused
//! cursors (`leader/expiry.rs`) and retires messages at their delivery limit (`leader/delivery_limit.rs`). Dead letters
//! leave through the module `dead_letters`, like those of a queue.
//!
//! # Failover
//!
//! The gateway retries a request until a leader responds or the request times out. The state machine recognizes a retry
//! by its token and returns the messages of the first attempt. Owners and leases survive in the replicated cursor. The
//! new leader rebuilds filter positions and wait queues, and restarts the cursors' inactivity timers.
pub(crate) mod activity;
pub(crate) mod advisories;
pub(crate) mod filter;
pub(crate) mod gateway;
pub(crate) mod leader;
pub(crate) mod lease_renewal;
