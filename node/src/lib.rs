//! The Flotilla server as a library. `run` runs one node with every protocol, on the network, clock and storage engine
//! of a `Platform`.
//!
//! This crate has no logic of its own. It connects `node_server` to the protocol crates, and re-exports the modules of
//! the crates in `node/` under their public paths (ADR 071).
#![forbid(unsafe_code)]

#[cfg(feature = "rocks")]
pub mod cli;
mod manual;
pub mod run;

pub use node_archive::backup;
pub use node_base::{config, memory, message, metrics, platform, router, tasks, telemetry};
#[cfg(feature = "rocks")]
pub use node_cli::{bench, client};
pub use node_cluster::{access, listening, log};
pub use node_delivery::mirrors;
pub use node_peer::{peer, rpc};
pub use node_queues::{keys, shares, subjects};
pub use node_server::actors;
pub use node_services::{handles, monitor, recovery};
pub use run::{Addresses, Error, Node, PROTOCOLS, run};
pub use {
    node_admin as admin, node_amqp as amqp, node_archive as archive, node_cluster as cluster, node_console as console,
    node_delivery as delivery, node_groups as groups, node_kafka as kafka, node_nats as nats, node_queues as queues,
    node_redis as redis,
};
