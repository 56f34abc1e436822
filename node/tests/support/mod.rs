//! What the tests of this package share: nodes, their addresses, and a raw Kafka client.
pub mod client;
pub mod node;

use std::net::SocketAddr;

/// An address that no other test and no outgoing connection gets, so that a node that restarts finds it free again.
pub fn free_address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], harness::free_ports(1)))
}
