//! A minimal HTTP client for a node's admin port. Every request has a timeout.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

const WAIT_TIMEOUT: Duration = Duration::from_secs(1);
const ANSWERED_WITHIN: Duration = Duration::from_secs(20);

/// Sends one GET and returns status and body, or `None` if no response arrives in time. Meant for polling.
pub fn get(address: SocketAddr, path: &str) -> Option<(u16, String)> {
    get_with(address, path, "")
}

fn get_with(address: SocketAddr, path: &str, header: &str) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect_timeout(&address, WAIT_TIMEOUT).ok()?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).ok()?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n{header}\r\n").as_bytes()).ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).ok()?;
    let (head, body) = text.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some((status, body.to_owned()))
}

/// Like [`get`], but retries until the node responds. Panics after `ANSWERED_WITHIN`.
pub fn ask(address: SocketAddr, path: &str) -> (u16, String) {
    ask_with(address, path, "")
}

/// Like [`ask`], authenticated as the user `guest`.
pub fn ask_as_guest(address: SocketAddr, path: &str) -> (u16, String) {
    ask_with(address, path, "Authorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\n")
}

fn ask_with(address: SocketAddr, path: &str, header: &str) -> (u16, String) {
    let started = Instant::now();
    loop {
        if let Some(answer) = get_with(address, path, header) {
            return answer;
        }
        assert!(started.elapsed() < ANSWERED_WITHIN, "{address}{path}: no answer within {ANSWERED_WITHIN:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
}
