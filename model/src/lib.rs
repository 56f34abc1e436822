//! What replicated data means: ids, entries, the partition and controller machines, limits, invariants.
//! Pure: the same entries give the same state on every replica. Never: tokio, clocks, rand, HashMap, files,
//! sockets, logging.
#![forbid(unsafe_code)]

mod append;
mod apply;
pub mod assign;
pub mod balance;
pub mod command;
pub mod compaction;
pub mod config;
pub mod controller;
pub mod coordinator;
pub mod cursor;
pub mod exchange;
pub mod ids;
pub mod invariants;
pub mod level;
pub mod limits;
pub mod machine;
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

pub use ids::{GroupId, NodeId, PartitionIndex, ReplicaId, StoreId, TopicId};
pub use machine::{At, Effect, Out, Reply, Write};

#[cfg(test)]
mod golden_tests;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod transcripts;
