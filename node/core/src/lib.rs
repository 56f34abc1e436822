//! The server without its client protocols (ADR 026). Each protocol is a separate crate that calls the modules here
//! (ADR 017). ARCHITECTURE.md has a map of the modules, and docs/internals/development.md says what each may import.
//!
//! The core never writes a replica's log or replicated state itself; it proposes commands through the `raft` crate. It
//! has no global state, and reaches the network, clocks and disk through the trait objects in `seams`. The simulation
//! replaces those objects and runs many nodes in one process.
#![forbid(unsafe_code)]

pub mod access;
pub mod actors;
pub mod archive;
pub mod backup;
pub mod base;
pub mod cluster;
pub mod config;
pub mod delivery;
mod doors;
#[cfg(test)]
mod golden_tests;
pub mod groups;
pub mod keys;
pub mod listening;
pub mod log;
mod log_limit;
pub mod manifest;
pub mod message;
pub mod metrics;
pub mod migrations;
pub mod monitor;
pub mod peer;
pub mod queues;
pub mod recovery;
pub mod rooms;
pub mod router;
pub mod rpc;
pub mod run;
pub mod seams;
mod services;
pub mod shares;
pub mod subjects;
pub mod tasks;
pub mod telemetry;

pub use delivery::mirrors;
pub use doors::{Door, DoorContext, Doors};
pub use run::{Addresses, Error, Node};
