//! What every part of a node is built from: its configuration, its platform, its metrics and logs, and the message
//! format. This crate talks to no other node, serves no client, and checks no permission.
//!
//! `router` knows the local replicas and the leaders. `message` converts messages to and from Kafka records. `tasks`
//! watches the background tasks, and `retry` has the policies for repeated attempts. `memory` is the node's budget.
//!
//! The server has no global state, and reaches the network, clocks and disk only through the traits in `platform`. The
//! simulation replaces their implementations, and runs many nodes in one process.
#![forbid(unsafe_code)]

pub mod config;
pub mod log_limit;
pub mod memory;
pub mod message;
pub mod metrics;
pub mod platform;
pub mod retry;
pub mod router;
pub mod tasks;
pub mod telemetry;
