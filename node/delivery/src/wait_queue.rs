//! Distributes the messages of a named cursor fairly among the consumers that wait on all nodes: blocking XREADGROUP,
//! JetStream pulls and ShareFetch. Without a common queue, the consumers would race for each new message, and the
//! fastest would always win.
//!
//! # Terms
//!
//! - A *take* is a request for the next messages. The *gateway* is the node that the client is connected to.
//! - A *waiter* represents one waiting client request in the cursor's *wait queue*, in the memory of the log's leader.
//! - An *allotment* is the number of messages that the queue reserves for a waiter. It names no particular messages.
//! - A *wake-up* tells a waiter to send another take.
//!
//! # Flow
//!
//! 1. `gateway.rs` creates a `Waiter`, whose id accompanies each take. If a take gets too few messages, the waiter
//!    stays in the leader's queue, and the gateway long-polls for wake-ups.
//! 2. `leader.rs` serves the long poll, and wakes the first waiter when the cursor may have messages. The poll of a
//!    cursor with a subject filter sleeps until `cursor_news.rs` finds a matching record.
//! 3. When that waiter's take is planned, `waiters.rs` allocates the available messages to the whole queue, and wakes
//!    every other waiter that has received an allotment.
//!
//! # Failover
//!
//! The queue is not replicated. An allotment only limits the size of a take, so losing the queue loses no message. A
//! new leader starts without waiters, and the gateways register theirs again in their long polls. If a gateway fails,
//! its waiters time out and their allotments pass to other waiters.
pub(crate) mod gateway;
pub(crate) mod leader;
pub(crate) mod waiters;
