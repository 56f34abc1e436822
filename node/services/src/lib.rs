//! The services that span several of the crates below, and the handles through which a protocol reaches all of them.
//!
//! - [`monitor`]: health findings, consumer lag and the history of metrics.
//! - [`recovery`]: repairs the cluster after a majority is lost for good.
//! - [`manifest`]: validates and applies the files of `flotilla apply`.
//! - [`migrations`]: records which side of a migration from another broker is active.
#![forbid(unsafe_code)]

pub mod handles;
pub mod manifest;
pub mod migrations;
pub mod monitor;
mod protocols;
pub mod recovery;

pub use protocols::{ListenerContext, Protocol, Protocols};
