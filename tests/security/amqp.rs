//! Enough of AMQP 0-9-1 to log in, to pass one message, and to hear why a connection ends. TLS is openssl's.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::PATIENCE;

const METHOD: u8 = 1;
const HEADER: u8 = 2;
const BODY: u8 = 3;
const HEARTBEAT: u8 = 8;
const FRAME_END: u8 = 0xCE;
/// Class and method of connection.close.
const CLOSE: [u8; 4] = [0, 10, 0, 50];
/// Why a connection ended without a connection.close.
pub const DROPPED: &str = "closed without a word";

trait Socket: Read + Write + Send {}
impl<T: Read + Write + Send> Socket for T {}

pub struct Amqp {
    socket: Box<dyn Socket>,
    openssl: Option<Child>,
}

impl Amqp {
    pub fn plain(address: SocketAddr) -> Self {
        let socket = TcpStream::connect(address).expect("the AMQP port");
        socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        Self { socket: Box::new(socket), openssl: None }
    }

    /// `identity` is a file with a certificate and its key.
    pub fn encrypted(address: SocketAddr, ca: &Path, identity: Option<&Path>) -> Self {
        let (socket, theirs) = UnixStream::pair().expect("a pair of sockets");
        socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        let end = || OwnedFd::from(theirs.try_clone().expect("a socket"));

        let mut openssl = Command::new("openssl");
        openssl
            .args(["s_client", "-quiet", "-verify_return_error", "-connect", &address.to_string(), "-CAfile"])
            .arg(ca);
        if let Some(identity) = identity {
            openssl.arg("-cert").arg(identity);
        }
        let openssl = openssl.stdin(end()).stdout(end()).stderr(Stdio::null()).spawn().expect("openssl starts");
        Self { socket: Box::new(socket), openssl: Some(openssl) }
    }

    /// The error is the reason for which the node ends the connection.
    pub fn log_in(self, name: &str, password: &str) -> Result<Self, String> {
        self.open("PLAIN", &format!("\0{name}\0{password}"))
    }

    pub fn log_in_by_certificate(self) -> Result<Self, String> {
        self.open("EXTERNAL", "")
    }

    fn open(mut self, mechanism: &str, response: &str) -> Result<Self, String> {
        self.write(b"AMQP\0\0\x09\x01");
        self.frame()?;

        let capabilities = long(&[&short("authentication_failure_close")[..], b"t\x01"].concat());
        let properties = long(&[&short("capabilities")[..], b"F", &capabilities].concat());
        let login = [properties, short(mechanism), long(response.as_bytes()), short("en_US")].concat();
        let tune = self.call(0, &[&[0, 10, 0, 11], &login])?;

        // connection.tune-ok agrees to the channels and the frame size, and asks for no heartbeats.
        self.send(METHOD, 0, &[&[0, 10, 0, 31], &tune[4..10], &[0, 0]]);
        self.call(0, &[&[0, 10, 0, 40], &short("/"), &[0, 0]])?;
        Ok(self)
    }

    /// Publishes `body` to `queue`, and returns the body of the queue's first message.
    pub fn round_trip(&mut self, queue: &str, body: &str) -> Result<String, String> {
        // channel.open and confirm.select.
        self.call(1, &[&[0, 20, 0, 10, 0]])?;
        self.call(1, &[&[0, 85, 0, 10, 0]])?;

        // basic.publish, and its confirm.
        self.send(METHOD, 1, &[&[0, 60, 0, 40, 0, 0, 0], &short(queue), &[0]]);
        self.send(HEADER, 1, &[&[0, 60, 0, 0], &(body.len() as u64).to_be_bytes(), &[0, 0]]);
        self.send(BODY, 1, &[body.as_bytes()]);
        self.frame()?;

        // basic.get without an acknowledgement, then the header and the body.
        self.call(1, &[&[0, 60, 0, 70, 0, 0], &short(queue), &[1]])?;
        self.frame()?;
        Ok(String::from_utf8_lossy(&self.frame()?).into_owned())
    }

    /// Waits until the node ends the connection, and returns the reason.
    pub fn end(mut self) -> String {
        self.frame().expect_err("an idle connection gets no frame")
    }

    fn call(&mut self, channel: u16, parts: &[&[u8]]) -> Result<Vec<u8>, String> {
        self.send(METHOD, channel, parts);
        self.frame()
    }

    fn send(&mut self, kind: u8, channel: u16, parts: &[&[u8]]) {
        self.write(&[&[kind][..], &channel.to_be_bytes(), &long(&parts.concat()), &[FRAME_END]].concat());
    }

    /// The next read reports a connection that has ended.
    fn write(&mut self, bytes: &[u8]) {
        drop(self.socket.write_all(bytes));
    }

    fn frame(&mut self) -> Result<Vec<u8>, String> {
        let head = self.read(7)?;
        let length = u32::from_be_bytes(head[3..].try_into().expect("four bytes"));
        let payload = self.read(length as usize)?;
        self.read(1)?;
        match head[0] {
            HEARTBEAT => self.frame(),
            METHOD if payload.starts_with(&CLOSE) => Err(String::from_utf8_lossy(&payload[7..]).into_owned()),
            _ => Ok(payload),
        }
    }

    fn read(&mut self, count: usize) -> Result<Vec<u8>, String> {
        let mut bytes = vec![0; count];
        match self.socket.read_exact(&mut bytes) {
            Ok(()) => Ok(bytes),
            Err(error) if error.kind() == ErrorKind::WouldBlock => panic!("no frame within {PATIENCE:?}"),
            Err(_ended) => Err(DROPPED.to_owned()),
        }
    }
}

impl Drop for Amqp {
    fn drop(&mut self) {
        if let Some(openssl) = &mut self.openssl {
            // openssl may have exited already.
            drop(openssl.kill());
            drop(openssl.wait());
        }
    }
}

/// Why a login that must fail has failed.
#[track_caller]
pub fn refusal(login: Result<Amqp, String>) -> String {
    login.err().expect("the login is refused")
}

fn short(text: &str) -> Vec<u8> {
    [&[text.len() as u8], text.as_bytes()].concat()
}

fn long(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}
