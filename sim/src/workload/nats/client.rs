//! A small NATS client, which connects to any node. Invariant: after a failed exchange the client has a new connection
//! and a new inbox, so a message of a stream belongs to the pull that is under way.

use std::time::Duration;

use anyhow::Context;
use rand::RngExt;
use rand::rngs::SmallRng;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::{sleep, timeout};
use turmoil::net::TcpStream;

use crate::plan::{NATS_PORT, NODES, host};
use crate::workload::client::LOGIN;
use crate::workload::{PAUSE, SharedHistory, now};

/// Longer than a gateway waits for one leader, so that clients see its second attempt.
const DEADLINE: Duration = Duration::from_secs(6);

/// What the server sends. A PONG is a message without a subject.
#[derive(Clone, Default)]
pub struct Message {
    pub subject: String,
    pub reply: String,
    headers: String,
    pub payload: String,
}

pub struct Client {
    pub history: SharedHistory,
    pub rng: SmallRng,
    /// The node and the name of the present connection, which the next exchange opens if need be.
    pub node: u32,
    pub name: u64,
    connection: Option<BufReader<TcpStream>>,
    inboxes: u64,
}

/// The operation that publishes a message. `header` is one line, or empty.
pub fn publication(subject: &str, reply: &str, header: &str, payload: &str) -> String {
    if header.is_empty() {
        return format!("PUB {subject} {reply} {}\r\n{payload}\r\n", payload.len());
    }
    let block = format!("NATS/1.0\r\n{header}\r\n\r\n");
    format!("HPUB {subject} {reply} {} {}\r\n{block}{payload}\r\n", block.len(), block.len() + payload.len())
}

impl Message {
    /// The code and the text of a status, such as `404 No Messages`.
    pub fn status(&self) -> Option<&str> {
        self.headers.lines().next()?.strip_prefix("NATS/1.0 ")
    }

    /// The sequence in the answer to a direct get; `None` if the stream has no such message.
    pub fn stored_at(&self) -> Result<Option<u64>, String> {
        match self.status() {
            Some(status) if !status.starts_with("404") => Err(status.to_owned()),
            _ => Ok(self.headers.lines().find_map(|line| line.strip_prefix("Nats-Sequence:")?.trim().parse().ok())),
        }
    }

    /// The number with which every payload of the workload begins.
    pub fn number(&self) -> usize {
        self.payload.trim_end_matches('.').parse().expect("the server delivers only what the workload has sent")
    }
}

impl Client {
    pub fn new(history: SharedHistory, rng: SmallRng) -> Self {
        let mut client = Self { history, rng, node: 0, name: 0, connection: None, inboxes: 0 };
        client.vanish();
        client
    }

    pub fn vanish(&mut self) {
        self.connection = None;
        self.node = self.rng.random_range(1..=NODES);
        self.name = self.rng.random();
    }

    pub fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    pub async fn pause(&mut self, ms: std::ops::Range<u64>) {
        sleep(Duration::from_millis(self.rng.random_range(ms))).await;
    }

    /// A new subject that the present connection subscribes to.
    pub fn inbox(&mut self) -> String {
        self.inboxes += 1;
        format!("_INBOX.{:x}.{}", self.name, self.inboxes)
    }

    /// Sends a request whose answer is JSON. An error's text is the server's, if it has answered.
    pub async fn call(&mut self, subject: &str, header: &str, payload: &str) -> Result<Value, String> {
        let answer = self.request(&[(subject, payload)], header).await?.remove(0);
        let json: Value = serde_json::from_str(&answer.payload).unwrap_or_default();
        let Some(error) = answer.status().or(json["error"]["description"].as_str()) else { return Ok(json) };
        self.note(error);
        Err(error.to_owned())
    }

    /// Sends requests, each a subject and a payload, all at once. Returns the answers in their order.
    pub async fn request(&mut self, requests: &[(&str, &str)], header: &str) -> Result<Vec<Message>, String> {
        let inboxes: Vec<String> = requests.iter().map(|_| self.inbox()).collect();
        let publish =
            |((subject, payload), inbox): (&(&str, &str), &String)| publication(subject, inbox, header, payload);
        let operations: String = requests.iter().zip(&inboxes).map(publish).collect();

        let mut answers = vec![None; requests.len()];
        if !requests.is_empty() {
            let take = |message: Message| {
                if let Some(place) = inboxes.iter().position(|inbox| *inbox == message.subject) {
                    answers[place] = Some(message);
                }
                answers.iter().all(Option::is_some)
            };
            self.exchange(&operations, take).await?;
        }
        Ok(answers.into_iter().flatten().collect())
    }

    /// Sends the operations, and gives `take` each message until it returns true.
    pub async fn exchange(&mut self, operations: &str, take: impl FnMut(Message) -> bool) -> Result<(), String> {
        let error = match timeout(DEADLINE, self.converse(operations, take)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.downcast::<String>().unwrap_or_default(),
            Err(_) => String::new(),
        };
        self.note(&error);
        self.vanish();
        sleep(PAUSE).await;
        Err(error)
    }

    /// Tells the story of an error, unless one has come before that differs only in its numbers.
    fn note(&self, error: &str) {
        let mut history = self.history.borrow_mut();
        if !error.is_empty() && history.nats.errors.insert(error.replace(char::is_numeric, "")) {
            history.tell(now(), format!("the NATS door first answers: {error}"));
        }
    }

    async fn converse(&mut self, operations: &str, mut take: impl FnMut(Message) -> bool) -> anyhow::Result<()> {
        let connection = match self.connection.take() {
            Some(open) => open,
            None => {
                let mut socket = TcpStream::connect((host(self.node).as_str(), NATS_PORT)).await?;
                let greeting = format!("CONNECT {}\r\nSUB _INBOX.{:x}.* inbox\r\n", connect_options(), self.name);
                socket.write_all(greeting.as_bytes()).await?;
                BufReader::new(socket)
            }
        };
        let connection = self.connection.insert(connection);

        connection.write_all(operations.as_bytes()).await?;
        while !take(read(connection).await?) {}
        Ok(())
    }
}

fn connect_options() -> Value {
    let mut options = json!({"verbose": false, "headers": true, "no_responders": true, "protocol": 1});
    if let Some(login) = LOGIN.get() {
        options["user"] = login.name().into();
        options["pass"] = login.text().into();
    }
    options
}

/// Only the error of a line `-ERR` is a `String`.
async fn read(connection: &mut BufReader<TcpStream>) -> anyhow::Result<Message> {
    loop {
        let mut line = String::new();
        connection.read_line(&mut line).await?;
        let words: Vec<&str> = line.strip_suffix("\r\n").context("the connection is closed")?.split(' ').collect();
        let (subject, reply, header_bytes, bytes) = match words[..] {
            ["MSG", subject, _, ref reply @ .., bytes] => (subject, reply, 0, bytes.parse::<usize>()?),
            ["HMSG", subject, _, ref reply @ .., headers, bytes] => (subject, reply, headers.parse()?, bytes.parse()?),
            ["PONG"] => return Ok(Message::default()),
            ["PING"] => {
                connection.write_all(b"PONG\r\n").await?;
                continue;
            }
            ["INFO", ..] => continue,
            ["-ERR", ref why @ ..] => return Err(anyhow::Error::msg(why.join(" "))),
            _ => panic!("{line:?} is not the protocol of NATS"),
        };

        let mut body = vec![0; bytes + 2];
        connection.read_exact(&mut body).await?;
        let [headers, payload] =
            [&body[..header_bytes], &body[header_bytes..bytes]].map(|part| String::from_utf8_lossy(part).into_owned());
        return Ok(Message { subject: subject.to_owned(), reply: reply.concat(), headers, payload });
    }
}
