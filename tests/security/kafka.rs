//! Single Kafka requests in plain text and without a login. Unlike a client, these never try again.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::PATIENCE;

const METADATA: u16 = 3;
const INCREMENTAL_ALTER_CONFIGS: u16 = 44;
const BROKER_LOGGER: u8 = 8;
const ONE: [u8; 4] = [0, 0, 0, 1];

/// Whether the node tells an anonymous client its topics.
pub fn serves_strangers(address: SocketAddr) -> bool {
    is_answered(address, METADATA, &[0; 4])
}

/// Sets the level of node 1's root logger.
pub fn set_log_level(address: SocketAddr, level: &str) {
    let change = [&ONE[..], &string("root"), &[0], &string(level)].concat();
    let request = [&ONE[..], &[BROKER_LOGGER], &string("1"), &change, &[0]].concat();
    assert!(is_answered(address, INCREMENTAL_ALTER_CONFIGS, &request));
}

/// Sends version 0 of a request. False if the node closes the connection instead of answering.
fn is_answered(address: SocketAddr, api: u16, body: &[u8]) -> bool {
    let request = [&api.to_be_bytes()[..], &[0, 0], &ONE, &string("test"), body].concat();
    let mut socket = TcpStream::connect(address).expect("the Kafka port");
    socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    socket.write_all(&[&(request.len() as u32).to_be_bytes()[..], &request].concat()).expect("a request");

    let answer = socket.read_exact(&mut [0; 4]);
    assert!(!answer.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock), "neither answered nor closed");
    answer.is_ok()
}

fn string(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}
