//! Finds consecutive free ports for a test's cluster. No port is given out twice, not even to another process while
//! this one lives, so a node that restarts finds its ports free again.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use rustix::net::{AddressFamily, SocketType, bind, socket, sockopt};

/// Below the range that Linux hands out to outgoing connections, so that no client takes one of ours.
const FIRST: u16 = 20_000;
const LAST: u16 = 31_000;
/// A process reserves this many ports at a time.
const BLOCK_PORTS: u16 = 100;

/// The ports of one process. Its lock on a block of TCP ports is the UDP port with the block's first number, which
/// the kernel releases however the process ends.
struct Reservation {
    locks: Vec<UdpSocket>,
    unused: Range<u16>,
}

impl Reservation {
    const fn new() -> Self {
        Self { locks: Vec::new(), unused: 0..0 }
    }

    fn take(&mut self, count: u16) -> u16 {
        assert!(count <= BLOCK_PORTS, "{count} ports do not fit into a block of {BLOCK_PORTS}");
        loop {
            if self.unused.len() < usize::from(count) {
                self.reserve_block();
            }
            let base = self.unused.start;
            self.unused.start += count;
            if (base..base + count).all(is_free) {
                return base;
            }
        }
    }

    fn reserve_block(&mut self) {
        let blocks = (LAST - FIRST) / BLOCK_PORTS;
        // Processes begin at different blocks, because the nodes of a test that just ended may still be stopping.
        let offset = (std::process::id() % u32::from(blocks)) as u16;
        for block in offset..offset + blocks {
            let first = FIRST + (block % blocks) * BLOCK_PORTS;
            if let Ok(lock) = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) {
                self.locks.push(lock);
                self.unused = first..first + BLOCK_PORTS;
                return;
            }
        }
        panic!("all ports between {FIRST} and {LAST} are reserved");
    }
}

/// The first of `count` consecutive free ports.
pub fn free_ports(count: u16) -> u16 {
    static RESERVATION: Mutex<Reservation> = Mutex::new(Reservation::new());
    RESERVATION.lock().unwrap_or_else(PoisonError::into_inner).take(count)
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

#[test]
fn two_reservations_share_no_port() {
    let mut reservations = [Reservation::new(), Reservation::new()];
    let mut given = std::collections::BTreeSet::new();
    for turn in 0..10 {
        let base = reservations[turn % 2].take(30);
        assert!((base..base + 30).all(|port| given.insert(port)), "a port from {base} on is given out twice");
    }
}
