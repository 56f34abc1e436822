//! A node without its protocols: the rooms, and their start and stop over three seams. Knows no door (ADR 026).
//! docs/development.md lists the rooms and what each may import.
//! Never a static, never a global: many nodes live in one process in the simulation.
#![forbid(unsafe_code)]

pub mod access;
pub mod actors;
pub mod archive;
pub mod backup;
pub mod base;
pub mod cluster;
pub mod config;
pub mod delivery;
#[cfg(test)]
mod golden_tests;
pub mod groups;
pub mod keys;
pub mod listening;
pub mod log;
mod log_limit;
pub mod message;
pub mod metrics;
pub mod monitor;
pub mod peer;
pub mod queues;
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

pub use run::{Addresses, Door, DoorContext, Doors, Error, Node};
