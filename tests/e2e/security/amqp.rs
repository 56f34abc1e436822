//! Enough of AMQP 0-9-1 to log in, to call single methods, and to hear why a channel or a connection ends.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use harness::Socket;

use crate::WAIT_TIMEOUT;
use crate::site::password_of;
use crate::tunnel::Tunnel;

const METHOD: u8 = 1;
const HEADER: u8 = 2;
const BODY: u8 = 3;
const HEARTBEAT: u8 = 8;
const FRAME_END: u8 = 0xCE;
/// Class and method of connection.close and of channel.close.
const CLOSES: [&[u8]; 2] = [&[0, 10, 0, 50], &[0, 20, 0, 40]];
/// Why a connection ended without a connection.close.
pub const DROPPED: &str = "closed without a word";

pub struct Amqp {
    socket: Box<dyn Socket>,
}

impl Amqp {
    pub fn plain(address: SocketAddr) -> Self {
        let socket = TcpStream::connect(address).expect("the AMQP port");
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
        Self { socket: Box::new(socket) }
    }

    pub fn encrypted(address: SocketAddr, ca: &Path, identity: Option<&Path>) -> Self {
        Self { socket: Box::new(Tunnel::to(address, ca, identity)) }
    }

    /// The error is the code and the reason with which the node ends the connection.
    pub fn log_in(self, name: &str, password: &str) -> Result<Self, String> {
        self.open("PLAIN", &format!("\0{name}\0{password}"), "/")
    }

    /// Logs in with the user's usual password.
    pub fn enter(address: SocketAddr, user: &str, vhost: &str) -> Result<Self, String> {
        Self::plain(address).open("PLAIN", &format!("\0{user}\0{}", password_of(user)), vhost)
    }

    pub fn log_in_by_certificate(self) -> Result<Self, String> {
        self.open("EXTERNAL", "", "/")
    }

    fn open(mut self, mechanism: &str, response: &str, vhost: &str) -> Result<Self, String> {
        self.write(b"AMQP\0\0\x09\x01");
        self.frame()?;

        let capabilities = long(&[&short("authentication_failure_close")[..], b"t\x01"].concat());
        let properties = long(&[&short("capabilities")[..], b"F", &capabilities].concat());
        let login = [properties, short(mechanism), long(response.as_bytes()), short("en_US")].concat();
        let tune = self.call(0, &[&[0, 10, 0, 11], &login])?;

        // connection.tune-ok agrees to the channels and the frame size, and asks for no heartbeats.
        self.send(METHOD, 0, &[&[0, 10, 0, 31], &tune[4..10], &[0, 0]]);
        self.call(0, &[&[0, 10, 0, 40], &short(vhost), &[0, 0]])?;
        Ok(self)
    }

    /// Publishes `body` to `queue`, and returns the body of the queue's first message.
    pub fn round_trip(&mut self, queue: &str, body: &str) -> Result<String, String> {
        self.run(&format!("basic.publish  {queue} body={body}"))?;

        // basic.get without an acknowledgement, then the header and the body.
        self.call(1, &[&[0, 60, 0, 70, 0, 0], &short(queue), &[1]])?;
        self.frame()?;
        Ok(String::from_utf8_lossy(&self.frame()?).into_owned())
    }

    /// Opens the connection's one channel, and calls a method there. `line` is the method, its names in the order of
    /// the protocol, and arguments or headers as `name=value`. The default exchange is `""` or the empty word.
    pub fn run(&mut self, line: &str) -> Result<Vec<u8>, String> {
        let (pairs, words): (Vec<&str>, Vec<&str>) = line.split(' ').partition(|word| word.contains('='));
        let names: Vec<u8> = words[1..].iter().flat_map(|name| short(name.trim_matches('"'))).collect();
        let pairs = pairs.iter().filter_map(|pair| pair.split_once('='));
        let (body, pairs): (Vec<_>, Vec<_>) = pairs.partition(|(name, _)| *name == "body");
        let table = table(&pairs);

        // The flags make things durable. A consumer has no tag of its own, and nothing is acknowledged.
        let (class, method, rest): (u8, u8, &[&[u8]]) = match words[0] {
            "exchange.declare" => (40, 10, &[&[2], &table]),
            "exchange.passive" => (40, 10, &[&[0, 1], &table]),
            "exchange.delete" => (40, 20, &[&[0]]),
            "exchange.bind" => (40, 30, &[&[0], &table]),
            "exchange.unbind" => (40, 40, &[&[0], &table]),
            "queue.declare" => (50, 10, &[&[2], &table]),
            "queue.passive" => (50, 10, &[&[1], &table]),
            "queue.bind" => (50, 20, &[&[0], &table]),
            "queue.purge" => (50, 30, &[&[0]]),
            "queue.delete" => (50, 40, &[&[0]]),
            "queue.unbind" => (50, 50, &[&table]),
            "basic.consume" => (60, 20, &[&[0, 0], &table]),
            "basic.publish" => (60, 40, &[&[0]]),
            "basic.get" => (60, 70, &[&[0]]),
            other => panic!("{other} is no method of this client"),
        };

        // channel.open and confirm.select.
        self.call(1, &[&[0, 20, 0, 10, 0]])?;
        self.call(1, &[&[0, 85, 0, 10, 0]])?;
        if words[0] == "basic.consume" {
            // basic.qos, since a stream takes no consumer without a prefetch count.
            self.call(1, &[&[0, 60, 0, 10, 0, 0, 0, 0, 0, 100, 0]])?;
        }
        self.send(METHOD, 1, &[&[0, class, 0, method, 0, 0], &names, &rest.concat()]);
        if words[0] == "basic.publish" {
            let body = body.first().map_or("x", |(_, body)| body).as_bytes();
            self.send(HEADER, 1, &[&[0, 60, 0, 0], &(body.len() as u64).to_be_bytes(), &[0x20, 0], &table]);
            self.send(BODY, 1, &[body]);
        }
        self.frame()
    }

    /// Waits until the node ends the channel or the connection, and returns the code and the reason.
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
            METHOD if CLOSES.contains(&&payload[..4]) => {
                let code = u16::from_be_bytes([payload[4], payload[5]]);
                Err(format!("{code} {}", String::from_utf8_lossy(&payload[7..])))
            }
            _ => Ok(payload),
        }
    }

    fn read(&mut self, count: usize) -> Result<Vec<u8>, String> {
        let mut bytes = vec![0; count];
        match self.socket.read_exact(&mut bytes) {
            Ok(()) => Ok(bytes),
            Err(error) if error.kind() == ErrorKind::WouldBlock => panic!("no frame within {WAIT_TIMEOUT:?}"),
            Err(_ended) => Err(DROPPED.to_owned()),
        }
    }
}

/// Why a login that must fail has failed.
#[track_caller]
pub fn rejection(login: Result<Amqp, String>) -> String {
    login.err().expect("the login is refused")
}

/// Values are strings, except in the headers that RabbitMQ wants as arrays. That of `x-death` is a queue.
fn table(pairs: &[(&str, &str)]) -> Vec<u8> {
    let typed = |kind: &[u8], bytes: &[u8]| [kind, &long(bytes)].concat();
    let entry = |(name, value): &(&str, &str)| {
        let text = typed(b"S", value.as_bytes());
        let value = match *name {
            "CC" | "BCC" => typed(b"A", &text),
            "x-death" => typed(b"A", &typed(b"F", &[short("queue"), text].concat())),
            _ => text,
        };
        [short(name), value].concat()
    };
    long(&pairs.iter().flat_map(entry).collect::<Vec<u8>>())
}

fn short(text: &str) -> Vec<u8> {
    [&[text.len() as u8], text.as_bytes()].concat()
}

fn long(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}
