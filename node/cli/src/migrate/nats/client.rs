//! A NATS client that only sends requests, to the source or to Flotilla.
//! Invariant: a connection serves one call at a time, and is reused only after all of its responses have arrived. A
//! call can therefore be dropped at any point.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, BytesMut};
use node_core::seams::{Net, Stream, TcpNet};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use wire::nats::{Message, Reply, is_word, next_reply};

use crate::client::Credentials;
use crate::migrate::source::Side;

const CONNECTIONS_MAX: usize = 8;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const SILENCE_TIMEOUT: Duration = Duration::from_secs(15);
/// An idle connection answers no PING, so the server would close it eventually.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Holds the largest message of NATS, 64 MiB, in base64.
const RESPONSE_BYTES_MAX: usize = 96 << 20;
const READ_BYTES: usize = 64 << 10;

pub struct Client {
    /// [`Side::Flotilla`] refuses any other server, so that a wrong address cannot change the source.
    pub side: Side,
    addresses: Vec<String>,
    credentials: Credentials,
    /// The number of calls that have lost their connection. Each of them makes the next address the first choice.
    pub failures: Mutex<usize>,
    idle: Mutex<Vec<(Instant, Connection)>>,
    permits: Semaphore,
}

impl Client {
    /// `addresses` must not be empty. A password without a user name is sent as a token.
    pub fn new(addresses: Vec<String>, credentials: Credentials) -> Self {
        let permits = Semaphore::new(CONNECTIONS_MAX);
        Self { side: Side::Source, addresses, credentials, failures: Mutex::default(), idle: Mutex::default(), permits }
    }

    /// What the server says about itself in its greeting.
    pub async fn server_info(&self) -> Result<Value> {
        if let Some((_, connection)) = self.idle.lock().last() {
            return Ok(connection.info.clone());
        }
        Ok(self.connect().await?.info)
    }

    /// Sends all requests at once, and returns the payloads of their responses in the same order.
    pub async fn pipeline(&self, requests: &[Message<'_>]) -> Result<Vec<Vec<u8>>> {
        let _permit = self.permits.acquire().await?;
        let idle = self.idle.lock().pop().filter(|(since, _)| since.elapsed() < IDLE_TIMEOUT);
        let mut connection = match idle {
            Some((_, connection)) => connection,
            None => self.connect().await?,
        };

        let responses = connection.exchange(requests).await;
        if responses.is_ok() {
            self.idle.lock().push((Instant::now(), connection));
        } else {
            *self.failures.lock() += 1;
            self.idle.lock().clear();
        }
        responses
    }

    async fn connect(&self) -> Result<Connection> {
        let (tried, untried) = self.addresses.split_at(*self.failures.lock() % self.addresses.len());
        let mut failures = Vec::new();
        for address in untried.iter().chain(tried) {
            match timeout(CONNECT_TIMEOUT, Box::pin(Connection::open(address, &self.credentials, self.side))).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(error)) => failures.push(format!("{address}: {error:#}")),
                Err(_) => failures.push(format!("{address}: no response within {CONNECT_TIMEOUT:?}")),
            }
        }
        bail!("cannot connect to the NATS port {}", failures.join("; "))
    }
}

struct Connection {
    stream: Stream,
    input: BytesMut,
    info: Value,
    /// A reply subject is this prefix and the number of the request.
    inbox: String,
    requests_sent: usize,
}

impl Connection {
    async fn open(address: &str, credentials: &Credentials, side: Side) -> Result<Self> {
        let stream = TcpNet.connect(address).await?;
        let inbox = format!("_INBOX.{:032x}.", rand::random::<u128>());
        let mut connection = Self { stream, input: BytesMut::new(), info: Value::Null, inbox, requests_sent: 0 };
        let greeting = connection.receive(|reply| match reply {
            Reply::Info(json) => Ok(Some(serde_json::from_str::<Value>(json)?)),
            _ => bail!("the server sent no NATS greeting"),
        });
        connection.info = greeting.await?;
        let is_flotilla = connection.info["server_id"].as_str().is_some_and(|id| id.starts_with("flotilla"));
        ensure!(is_flotilla || side == Side::Source, "the target is not Flotilla: check --target");

        if let Some(tls) = &credentials.tls {
            connection.input.clear();
            connection.stream = tls.connect(connection.stream, address).await.context("TLS handshake failed")?;
        } else if connection.info["tls_required"] == true {
            bail!("the server requires TLS: use --source-ca for the source, or --ca for Flotilla");
        }

        let mut options = json!({"verbose": false, "headers": true, "no_responders": true, "name": "flotilla-migrate"});
        match &credentials.login()? {
            Some((name, token)) if name.is_empty() => options["auth_token"] = token.text().into(),
            Some((name, password)) => {
                options["user"] = name.as_str().into();
                options["pass"] = password.text().into();
            }
            None => {}
        }
        let login = format!("CONNECT {options}\r\nSUB {}* 1\r\nPING\r\n", connection.inbox);
        connection.send(login.as_bytes()).await?;
        connection.receive(|reply| Ok((reply == Reply::Pong).then_some(()))).await?;
        Ok(connection)
    }

    async fn exchange(&mut self, requests: &[Message<'_>]) -> Result<Vec<Vec<u8>>> {
        let first = self.requests_sent;
        self.requests_sent += requests.len();
        let inbox = self.inbox.clone();
        let mut output = Vec::new();
        for (number, &Message { subject, headers, payload, .. }) in (first..).zip(requests) {
            ensure!(is_word(subject), "{subject:?} is not a valid subject");
            match headers.len() {
                0 => write!(output, "PUB {subject} {inbox}{number} {}", payload.len())?,
                length => write!(output, "HPUB {subject} {inbox}{number} {length} {}", length + payload.len())?,
            }
            output.extend([b"\r\n", headers, payload, b"\r\n"].concat());
        }
        self.send(&output).await?;

        let mut responses = vec![None; requests.len()];
        let receiving = self.receive(|reply| {
            let Reply::Message(message) = reply else { return Ok(None) };
            let number = message.subject.strip_prefix(&inbox).and_then(|number| number.parse::<usize>().ok());
            let index = number.and_then(|number| number.checked_sub(first)).filter(|index| *index < requests.len());
            let Some(index) = index else { return Ok(None) };
            let has_responder = !message.headers.starts_with(b"NATS/1.0 503");
            ensure!(has_responder, "nothing responds to {}: is JetStream enabled?", requests[index].subject);
            responses[index] = Some(message.payload.to_vec());
            Ok(responses.iter().all(Option::is_some).then_some(()))
        });
        receiving.await?;
        Ok(responses.into_iter().flatten().collect())
    }

    async fn send(&mut self, bytes: &[u8]) -> Result<()> {
        let sending = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        Ok(timeout(SILENCE_TIMEOUT, sending).await.context("the NATS server does not read")??)
    }

    /// Passes replies to `handle` until it returns a value. Answers PING, and fails at -ERR.
    async fn receive<T>(&mut self, mut handle: impl FnMut(Reply<'_>) -> Result<Option<T>>) -> Result<T> {
        let mut deadline = Instant::now() + SILENCE_TIMEOUT;
        loop {
            let next = next_reply(&self.input, RESPONSE_BYTES_MAX).context("the server does not speak NATS")?;
            let Some((reply, length)) = next else {
                self.input.reserve(READ_BYTES);
                let read = tokio::time::timeout_at(deadline, self.stream.read_buf(&mut self.input)).await;
                ensure!(read.context("the NATS server does not respond")?? > 0, "the NATS server has disconnected");
                continue;
            };

            let mut result = None;
            match reply {
                Reply::Error(text) => bail!("the NATS server reports: {text}"),
                Reply::Ping => self.send(b"PONG\r\n").await?,
                reply => {
                    result = handle(reply)?;
                    deadline = Instant::now() + SILENCE_TIMEOUT;
                }
            }
            self.input.advance(length);
            if let Some(result) = result {
                return Ok(result);
            }
        }
    }
}
