//! Backups of a running cluster. [`backup`] takes a consistent copy of every Raft group from the nodes that host it.
//! The [`Archiver`] does that continuously, and stores the increments in a directory or an S3 bucket. An [`Archive`]
//! reads them back for a restore.
#![forbid(unsafe_code)]

mod archive;
pub mod backup;
#[cfg(test)]
#[path = "../../../tests/golden.rs"]
mod golden;

pub use archive::*;
