//! The Flotilla server as a library: the core with all its doors (ADR 026). `run` is one node, a future over three
//! seams. Only assembles, and gives each part its public path.
#![forbid(unsafe_code)]

#[cfg(feature = "rocks")]
pub mod cli;
pub mod run;

#[cfg(feature = "rocks")]
pub use node_cli::{bench, client};
pub use node_core::{
    access, actors, archive, backup, base, cluster, config, delivery, delivery as cursors, groups, keys, listening,
    log, message, metrics, mirrors, monitor, peer, queues, recovery, rooms, router, rpc, seams, shares, subjects,
    tasks, telemetry,
};
pub use run::{Addresses, DOORS, Error, Node, run};
pub use {
    node_admin as admin, node_amqp as amqp, node_console as console, node_kafka as kafka, node_nats as nats,
    node_redis as redis,
};
