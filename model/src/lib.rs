//! The replicated state machines (`partition`, `coordinator` and `controller`), with their ids, entry format, limits
//! and invariants.
//!
//! The same entries must produce the same state on every replica. This crate therefore never uses tokio, clocks,
//! randomness, `HashMap`, files, sockets or logging.
//!
//! During an upgrade, nodes store nothing that the older release cannot read until the operator finalizes the upgrade
//! (ADR 016). Each command declares the *storage level* that it needs (`level`), and `raft::gate` checks that level
//! before proposing. New types are encoded with their field names, so that fields can be added (`named`, ADR 019).
#![forbid(unsafe_code)]

mod append;
mod apply;
pub mod assign;
pub mod automation;
pub mod balance;
pub mod capacity;
pub mod command;
pub mod compaction;
pub mod config;
pub mod controller;
pub mod coordinator;
pub mod cursor;
pub mod delta_deque;
pub mod exchange;
pub mod ids;
pub mod invariants;
pub mod level;
pub mod limits;
pub mod machine;
pub mod mirror;
pub mod named;
pub mod partition;
pub mod pauses;
pub mod planted;
pub mod producer;
pub mod record;
pub mod retention;
pub mod shared;
pub mod size;
pub mod stream;
pub mod subject;
pub mod tally;
pub mod transaction;
pub mod units;

pub use ids::{GroupId, NodeId, PartitionIndex, ReplicaId, StoreId, TopicId};
pub use machine::{At, Effect, Out, Reply, Write};

#[cfg(test)]
mod golden_tests;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod transcripts;
