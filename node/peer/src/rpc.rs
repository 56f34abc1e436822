//! The requests and responses that nodes exchange. `log_requests` declares the requests between the gateways and the
//! leader of a log, and `requests` declares all others. The other files hold the types of one subject each. This module
//! only defines and encodes them; the module `peer` transports them.
//!
//! Nodes of two releases exchange these types during a rolling upgrade, so a released encoding must not change. Where a
//! comment names a *storage level* (the cluster's version of replicated data), the item is used only from that level.
pub mod archive;
pub mod backups;
pub mod channels;
pub mod charts;
pub mod clients;
pub mod cursors;
pub mod digests;
pub mod limits;
pub mod log_requests;
pub mod migrations;
pub mod mirrors;
pub mod queues;
pub mod recovery;
pub mod reports;
pub mod requests;
pub mod security;
pub mod shortages;
pub mod streams;
pub mod subjects;
pub mod tools;
pub mod transactions;

use std::io;

use serde::de::DeserializeOwned;

/// The names of all declared requests, sorted.
pub fn request_names() -> Vec<&'static str> {
    let of_logs = [log_requests::queues::NAMES, log_requests::streams::NAMES, log_requests::cursors::NAMES];
    let mut names = of_logs.concat();
    names.extend_from_slice(requests::NAMES);
    names.sort_unstable();
    names
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8], max: usize) -> io::Result<T> {
    decode_version(storage::codec::FIRST, bytes, max)
}

pub(crate) fn decode_version<T: DeserializeOwned>(version: u8, bytes: &[u8], max: usize) -> io::Result<T> {
    let invalid = |error: storage::Error| io::Error::new(io::ErrorKind::InvalidData, error.to_string());
    storage::codec::decode_version(version, bytes, max).map_err(invalid)
}
