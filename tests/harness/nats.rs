//! Enough of NATS' client protocol to log in, publish, subscribe and ask, and to hear each error of the node.
//! An error is the text of `-ERR`, or [`DROPPED`].

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

use crate::Socket;

/// Why a connection ended without `-ERR`.
pub const DROPPED: &str = "closed without a word";
/// The limit of every read. It only catches hangs.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Numbers the subscriptions and the inboxes of all clients.
static NUMBER: AtomicU64 = AtomicU64::new(0);

pub struct Nats {
    socket: BufReader<Box<dyn Socket>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    pub subject: String,
    pub reply: String,
    /// The whole block, from `NATS/1.0` to the empty line.
    pub headers: String,
    pub body: String,
}

impl Message {
    pub fn new(subject: &str, body: &str) -> Self {
        Self { subject: subject.to_owned(), body: body.to_owned(), ..Self::default() }
    }

    #[must_use]
    pub fn replying_to(self, reply: &str) -> Self {
        Self { reply: reply.to_owned(), ..self }
    }

    /// `lines` are `Name: value`, with CR LF between them.
    #[must_use]
    pub fn with_headers(self, lines: &str) -> Self {
        Self { headers: format!("NATS/1.0\r\n{lines}\r\n\r\n"), ..self }
    }

    /// The code and the text behind the version, such as `404 No Messages`. Empty for an ordinary message.
    pub fn status(&self) -> &str {
        self.headers.lines().next().unwrap_or_default().trim_start_matches("NATS/1.0").trim()
    }

    /// Null unless the body is JSON.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

impl Nats {
    /// A connection on which nothing is sent or read yet.
    pub fn plain(address: SocketAddr) -> Result<Self, String> {
        let socket = TcpStream::connect(address).map_err(|_| DROPPED)?;
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
        socket.set_nodelay(true).expect("an option of TCP");
        Ok(Self::over(socket))
    }

    pub fn over(socket: impl Socket + 'static) -> Self {
        Self { socket: BufReader::new(Box::new(socket)) }
    }

    /// The node's first line.
    pub fn info(&mut self) -> Result<Value, String> {
        let line = self.line()?;
        Ok(serde_json::from_str(line.strip_prefix("INFO ").expect("a line INFO")).expect("JSON"))
    }

    /// Sends CONNECT with the fields of `login`, and waits until the node has taken it.
    pub fn connect(mut self, mut login: Value) -> Result<Self, String> {
        for (option, value) in [("verbose", false), ("headers", true), ("no_responders", true)] {
            login[option] = value.into();
        }
        self.send(&format!("CONNECT {login}\r\n"));
        self.flush()?;
        Ok(self)
    }

    /// Connects without a login.
    pub fn anonymous(address: SocketAddr) -> Result<Self, String> {
        Self::plain(address)?.connect(json!({}))
    }

    /// The next read reports a connection that has ended.
    pub fn send(&mut self, text: &str) {
        drop(self.socket.get_mut().write_all(text.as_bytes()));
    }

    pub fn publish(&mut self, message: &Message) {
        let Message { subject, reply, headers, body } = message;
        let bytes = headers.len() + body.len();
        self.send(&format!("HPUB {subject} {reply} {} {bytes}\r\n{headers}{body}\r\n", headers.len()));
    }

    /// `pattern` may go on with a blank and a queue group.
    pub fn subscribe(&mut self, pattern: &str) {
        self.send(&format!("SUB {pattern} {}\r\n", NUMBER.fetch_add(1, Ordering::Relaxed)));
    }

    /// Subscribes to a subject that no other client has, and returns it.
    pub fn inbox(&mut self) -> String {
        let inbox = format!("_INBOX.{}", NUMBER.fetch_add(1, Ordering::Relaxed));
        self.subscribe(&inbox);
        inbox
    }

    /// Publishes with a new inbox as the reply subject, and returns the next message.
    pub fn request(&mut self, message: Message) -> Result<Message, String> {
        let inbox = self.inbox();
        self.publish(&message.replying_to(&inbox));
        self.receive()
    }

    /// Sends a request of JetStream, whose subject goes on from `$JS.API.`. It must succeed.
    #[track_caller]
    pub fn ask(&mut self, subject: &str, body: &Value) -> Value {
        let answer = self.request(Message::new(&format!("$JS.API.{subject}"), &body.to_string())).expect(subject);
        assert!(answer.json().is_object() && answer.json()["error"].is_null(), "{subject}: {answer:?}");
        answer.json()
    }

    /// Waits for the next message.
    pub fn receive(&mut self) -> Result<Message, String> {
        Ok(self.message_or_pong()?.expect("a PONG answers only `flush`"))
    }

    /// Returns the messages that come before the answer to a PING, or the first error among them.
    pub fn flush(&mut self) -> Result<Vec<Message>, String> {
        self.send("PING\r\n");
        let mut heard = Vec::new();
        while let Some(next) = self.message_or_pong().transpose() {
            let has_ended = next.as_ref().is_err_and(|error| error == DROPPED);
            heard.push(next);
            if has_ended {
                break;
            }
        }
        heard.into_iter().collect()
    }

    fn message_or_pong(&mut self) -> Result<Option<Message>, String> {
        loop {
            let line = self.line()?;
            let (verb, rest) = line.split_once(' ').unwrap_or((&line, ""));
            match verb {
                "MSG" | "HMSG" => return self.message(rest, verb == "HMSG").map(Some),
                "PONG" => return Ok(None),
                "-ERR" => return Err(rest.trim_matches('\'').to_owned()),
                "PING" => self.send("PONG\r\n"),
                "INFO" => {}
                _ => panic!("the node has sent {line:?}"),
            }
        }
    }

    /// `arguments` are the subject, the subscription, perhaps a reply subject, and the lengths.
    fn message(&mut self, arguments: &str, has_headers: bool) -> Result<Message, String> {
        let mut words: Vec<&str> = arguments.split_whitespace().collect();
        let mut length = || words.pop().and_then(|word| word.parse::<usize>().ok()).expect("a length");
        let all_bytes = length();
        let header_bytes = if has_headers { length() } else { 0 };

        let mut bytes = vec![0; all_bytes + "\r\n".len()];
        self.socket.read_exact(&mut bytes).map_err(|_| DROPPED)?;
        let (headers, body) = bytes[..all_bytes].split_at(header_bytes);
        Ok(Message {
            subject: words[0].to_owned(),
            reply: words.get(2).copied().unwrap_or_default().to_owned(),
            headers: String::from_utf8_lossy(headers).into_owned(),
            body: String::from_utf8_lossy(body).into_owned(),
        })
    }

    fn line(&mut self) -> Result<String, String> {
        let mut line = String::new();
        let read = self.socket.read_line(&mut line);
        assert!(!read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock), "no line within {WAIT_TIMEOUT:?}");
        Ok(line.strip_suffix("\r\n").ok_or(DROPPED)?.to_owned())
    }
}
