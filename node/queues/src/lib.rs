//! The objects that clients of each protocol see, built on the delivery of messages in `node_delivery`.
//!
//! - [`Queues`]: RabbitMQ's queues, streams, exchanges and policies, and the routing of published messages.
//! - [`keys`]: Redis keys and strings.
//! - [`subjects`]: NATS subjects, JetStream streams and Redis channels.
//! - [`shares`]: the sessions of Kafka share groups.
#![forbid(unsafe_code)]

pub mod keys;
mod queues;
pub mod shares;
pub mod subjects;

pub use queues::*;
