//! Finds consecutive free ports for a test's cluster.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU16, Ordering};

use rustix::net::{AddressFamily, SocketType, bind, socket, sockopt};

/// Below the range that Linux hands out to outgoing connections, so that no client takes one of ours.
const FIRST: u16 = 20_000;
const LAST: u16 = 31_000;

/// The first of `count` consecutive free ports. Each test process starts at its own offset, so collisions are rare.
pub fn free_ports(count: u16) -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let spread = (std::process::id() % 500) as u16 * 20;
    for _ in 0..1_000 {
        let base = FIRST + (spread + NEXT.fetch_add(count, Ordering::Relaxed)) % (LAST - FIRST - count);
        if (base..base + count).all(is_free) {
            return base;
        }
    }
    panic!("no {count} consecutive free ports between {FIRST} and {LAST}");
}

/// Binds without listening. A process that another test starts at this moment gets a copy of the socket, and a copy
/// that listened would keep the port from the test that was given it.
fn is_free(port: u16) -> bool {
    let probe = socket(AddressFamily::INET, SocketType::STREAM, None).expect("a socket");
    sockopt::set_socket_reuseaddr(&probe, true).expect("an option of a new socket");
    bind(&probe, &SocketAddr::from((Ipv4Addr::LOCALHOST, port))).is_ok()
}

#[test]
fn a_port_is_free_unless_something_listens_there() {
    let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    assert!(!is_free(listener.local_addr().expect("an address").port()));
    assert!(is_free(free_ports(1)));
}
