//! x
#![forbid(unsafe_code)]

pub mod access;
mod cluster;
#[cfg(test)]
#[path = "../../../tests/golden.rs"]
mod golden;
pub mod listening;
pub mod log;

pub use cluster::*;
