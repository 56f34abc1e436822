//! A RESP2 client for either side of a migration. Invariants: a command is never resent, a failed call drops the
//! connection, and an error never contains a password or a value.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use bytes::{Bytes, BytesMut};
use node_core::seams::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use wire::resp::{Value, ValueDecoder, put_array, put_bulk, shown};

use super::replies::ValueExt;
use crate::client::Credentials;
use crate::migrate::source::Side;

/// The most commands in one pipeline, and the most rows in one reply.
pub const PAGE: usize = 1_000;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const REPLY_BYTES_MAX: usize = 1 << 30;
const READ_BYTES: usize = 64 << 10;
/// The last two errors occur while a server still runs the commands of an interrupted copy.
const TRANSIENT_ERRORS: [&str; 5] =
    ["TRYAGAIN", "LOADING", "BUSY ", "BUSYGROUP", "ERR The ID specified in XADD is equal or smaller"];

/// A failure after which the whole step can be repeated.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Transient(String);

/// `reply` is the server's error, and `message` what the operator is told.
fn rejection(reply: &str, message: String) -> anyhow::Error {
    let is_transient = TRANSIENT_ERRORS.iter().any(|start| reply.starts_with(start));
    if is_transient { Transient(message).into() } else { anyhow!(message) }
}

/// Repeats a step after [`Transient`] failures, until `limit` has passed since the first of them.
pub async fn retry<T>(limit: Duration, mut step: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let mut first_failure = None;
    loop {
        match Box::pin(step()).await {
            Err(error)
                if error.is::<Transient>() && first_failure.get_or_insert_with(Instant::now).elapsed() < limit =>
            {
                crate::output::warn(format!("{error:#}; trying again"));
                sleep(RETRY_DELAY).await;
            }
            result => return result,
        }
    }
}

pub struct Command(Vec<Bytes>);

impl Command {
    /// `words` are separated by spaces.
    pub fn new(words: &'static str) -> Self {
        Self(words.split(' ').map(Bytes::from).collect())
    }

    pub fn arg(mut self, word: impl AsRef<[u8]>) -> Self {
        self.0.push(Bytes::copy_from_slice(word.as_ref()));
        self
    }

    pub fn text(self, word: impl ToString) -> Self {
        self.arg(word.to_string())
    }

    fn summary(&self) -> String {
        let count = if self.0[0].starts_with(b"X") { 3 } else { 2 };
        self.0.iter().take(count).map(|word| shown(word)).collect::<Vec<_>>().join(" ")
    }
}

pub struct Client {
    pub side: Side,
    /// `Redis` or `Flotilla`.
    pub name: &'static str,
    /// Empty for database 0.
    pub database: String,
    /// The most bytes to read in a second.
    pub rate: Option<u64>,
    addresses: Vec<String>,
    credentials: Credentials,
    stream: Option<Stream>,
}

impl Client {
    pub fn new(side: Side, addresses: Vec<String>, credentials: Credentials) -> Self {
        let name = if side == Side::Source { "Redis" } else { "Flotilla" };
        Self { side, name, database: String::new(), rate: None, addresses, credentials, stream: None }
    }

    pub async fn call(&mut self, command: Command) -> Result<Value> {
        self.pipeline(&[command]).await?.pop().context("the reply is missing")
    }

    /// Fails if any reply is an error. Later commands may have run nevertheless.
    pub async fn pipeline(&mut self, commands: &[Command]) -> Result<Vec<Value>> {
        let mut replies = Vec::new();
        for page in commands.chunks(PAGE) {
            let mut stream = match self.stream.take() {
                Some(stream) => stream,
                None => Box::pin(self.connect()).await?,
            };
            for (command, reply) in page.iter().zip(self.exchange(&mut stream, page).await?) {
                if let Value::Error(error) = reply {
                    return Err(rejection(&error, format!("{} rejected {}: {error}", self.name, command.summary())));
                }
                replies.push(reply);
            }
            self.stream = Some(stream);
        }
        Ok(replies)
    }

    /// Queues the commands after MULTI, which checks their permissions. `ending` is EXEC or DISCARD.
    pub async fn transaction(&mut self, commands: &[Command], ending: &'static str) -> Result<()> {
        // The commands would run at once behind a rejected MULTI, so its reply must come first.
        self.call(Command::new("MULTI")).await?;
        self.pipeline(commands).await?;
        self.call(Command::new(ending)).await.map(drop)
    }

    /// The keys of one type that match the pattern.
    pub async fn keys(&mut self, pattern: &str, kind: &str) -> Result<BTreeSet<Bytes>> {
        let mut keys = BTreeSet::new();
        let mut cursor = Bytes::from("0");
        loop {
            let scan = Command::new("SCAN").arg(&cursor).arg("MATCH").arg(pattern).arg("COUNT").text(PAGE);
            let reply = self.call(scan.arg("TYPE").arg(kind)).await?;
            keys.extend(reply.at(1)?.strings()?);
            cursor = reply.at(0)?.bytes()?;
            if cursor == "0" {
                return Ok(keys);
            }
        }
    }

    async fn connect(&mut self) -> Result<Stream> {
        let mut failures = Vec::new();
        for address in self.addresses.clone() {
            self.addresses.rotate_left(1);
            match timeout(CONNECT_TIMEOUT, self.credentials.dial(&address)).await {
                Ok(Ok(stream)) => return self.log_in(stream).await,
                Ok(Err(error)) => failures.push(format!("{address}: {error}")),
                Err(_) => failures.push(format!("{address}: no response within {CONNECT_TIMEOUT:?}")),
            }
        }
        Err(Transient(format!("cannot connect to {} at {}", self.name, failures.join("; "))).into())
    }

    async fn log_in(&mut self, mut stream: Stream) -> Result<Stream> {
        if let Some((user, password)) = &self.credentials.login()? {
            let auth = Command::new("AUTH").arg(if user.is_empty() { "default" } else { user }).arg(password.text());
            if let [Value::Error(error)] = &self.exchange(&mut stream, &[auth]).await?[..] {
                // The server's text may repeat the arguments.
                let message = format!("{} rejected the login: check the user and the password", self.name);
                return Err(rejection(error, message));
            }
        }
        if !self.database.is_empty() {
            let select = Command::new("SELECT").arg(&self.database);
            if let [Value::Error(error)] = &self.exchange(&mut stream, &[select]).await?[..] {
                bail!("{} rejected the database number in the URL: {error}", self.name);
            }
        }
        Ok(stream)
    }

    async fn exchange(&mut self, stream: &mut Stream, commands: &[Command]) -> Result<Vec<Value>> {
        let name = self.name;
        let lost = |error: std::io::Error| Transient(format!("the connection to {name} failed: {error}"));
        let silent = |_| Transient(format!("{name} did not respond within {SILENCE_TIMEOUT:?}"));
        let mut output = Vec::new();
        for Command(words) in commands {
            put_array(&mut output, words.len());
            words.iter().for_each(|word| put_bulk(&mut output, word));
        }
        timeout(SILENCE_TIMEOUT, stream.write_all(&output)).await.map_err(silent)?.map_err(lost)?;
        timeout(SILENCE_TIMEOUT, stream.flush()).await.map_err(silent)?.map_err(lost)?;

        let began = Instant::now();
        let mut received = 0;
        let mut input = BytesMut::new();
        let mut decoder = ValueDecoder::default();
        let mut replies = Vec::new();
        while replies.len() < commands.len() {
            let reply = decoder.next(&mut input, REPLY_BYTES_MAX);
            if let Some(reply) = reply.with_context(|| format!("cannot read from {name}: check its port and TLS"))? {
                replies.push(reply);
                continue;
            }
            input.reserve(READ_BYTES);
            match timeout(SILENCE_TIMEOUT, stream.read_buf(&mut input)).await.map_err(silent)?.map_err(lost)? {
                0 => return Err(Transient(format!("{name} closed the connection")).into()),
                count => received += count,
            }
        }

        if let Some(rate) = self.rate {
            sleep_until(began + Duration::from_secs_f64(received as f64 / rate as f64)).await;
        }
        Ok(replies)
    }
}
