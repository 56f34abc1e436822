//! The Flotilla server as a library: `run` is one node, a future over three seams.
//! docs/development.md lists the rooms and what each may import.
//! Never a static, never a global: many nodes live in one process in the simulation.
#![forbid(unsafe_code)]

pub mod access;
pub mod actors;
pub mod admin;
pub mod amqp;
pub mod backup;
pub mod base;
#[cfg(feature = "rocks")]
pub mod bench;
#[cfg(feature = "rocks")]
pub mod cli;
#[cfg(feature = "rocks")]
pub mod client;
pub mod cluster;
pub mod config;
pub mod console;
pub mod cursors;
#[cfg(test)]
mod golden_tests;
pub mod groups;
pub mod kafka;
pub mod listening;
pub mod log;
pub mod metrics;
pub mod monitor;
pub mod nats;
pub mod peer;
pub mod queues;
pub mod redis;
pub mod rooms;
pub mod router;
pub mod run;
pub mod seams;
mod services;
pub mod subjects;
pub mod tasks;
pub mod telemetry;
mod throttle;

pub use run::{Addresses, Error, Node, run};
