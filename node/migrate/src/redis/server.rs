//! A connection to one Redis server, or to a node of Flotilla, with the `redis` crate.
//! Invariants: a command is never sent twice, and an error never contains a password or a value.

use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use bytes::Bytes;
use futures::future::join_all;
use node_base::platform::{Net, TcpNet};
use node_base::retry::Retry;
use node_client::Credentials;
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{AsyncConnectionConfig, RedisConnectionInfo, Value};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};
use wire::resp::shown;

use super::replies::ValueExt;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The errors of the first list occur during failovers. Those of the second list occur while a server still runs the
/// commands of an interrupted copy.
const TRANSIENT_ERRORS: [&[&str]; 2] = [
    &["TRYAGAIN", "LOADING", "BUSY ", "READONLY", "MOVED", "ASK", "CLUSTERDOWN", "UNBLOCKED"],
    &["BUSYGROUP", "ERR The ID specified in XADD is equal or smaller"],
];

/// A failure after which the whole step can be repeated.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Transient(pub String);

/// Repeats a step after [`Transient`] failures, until `limit` has passed since the first of them.
pub async fn retry<T>(limit: Duration, mut step: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let mut first_failure = None;
    loop {
        match Box::pin(step()).await {
            Err(error)
                if error.is::<Transient>() && first_failure.get_or_insert_with(Instant::now).elapsed() < limit =>
            {
                node_tools::output::warn(format!("{error:#}; trying again"));
                sleep(Retry::BACKGROUND.delay()).await;
            }
            result => return result,
        }
    }
}

/// Tells a source that is shut down from one that rejects the login or the TLS settings.
pub async fn is_any_listening(addresses: &[String]) -> bool {
    join_all(addresses.iter().map(String::as_str).map(is_listening)).await.contains(&true)
}

async fn is_listening(address: &str) -> bool {
    timeout(CONNECT_TIMEOUT, TcpNet.connect(address)).await.is_ok_and(|outcome| outcome.is_ok())
}

#[derive(Clone)]
pub struct Command {
    /// One or two words, separated by a space.
    pub verb: &'static str,
    arguments: Vec<Bytes>,
}

impl Command {
    pub fn new(verb: &'static str) -> Self {
        Self { verb, arguments: Vec::new() }
    }

    pub fn arg(mut self, word: impl AsRef<[u8]>) -> Self {
        self.arguments.push(Bytes::copy_from_slice(word.as_ref()));
        self
    }

    pub fn text(self, word: impl ToString) -> Self {
        self.arg(word.to_string())
    }

    /// Replaces the first argument.
    pub fn with_key(&self, key: &str) -> Self {
        let mut command = self.clone();
        if let Some(first) = command.arguments.first_mut() {
            *first = Bytes::copy_from_slice(key.as_bytes());
        }
        command
    }

    pub fn key(&self) -> &[u8] {
        self.arguments.first().map_or(&[], |key| key)
    }
}

pub struct Server {
    pub address: String,
    pub is_primary: bool,
    pub is_in_cluster: bool,
    /// `Redis` or `Flotilla`.
    name: &'static str,
    connection: MultiplexedConnection,
    driver: AbortHandle,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl Server {
    /// `database` is empty for database 0.
    pub async fn open(name: &'static str, address: &str, credentials: &Credentials, database: &str) -> Result<Self> {
        let unreachable = |cause: String| Transient(format!("cannot connect to {name} at {address}: {cause}"));
        let opening = Box::pin(async {
            let stream = credentials.dial(address).await.map_err(|error| unreachable(error.to_string()))?;
            let settings = RedisConnectionInfo::default().set_skip_set_lib_name();
            let config = AsyncConnectionConfig::new().set_response_timeout(Some(RESPONSE_TIMEOUT));
            let (connection, driver) = MultiplexedConnection::new_with_config(&settings, stream, config).await?;
            let driver = tokio::spawn(driver).abort_handle();
            let address = address.to_owned();
            let server = Self { address, is_primary: false, is_in_cluster: false, name, connection, driver };
            server.log_in(credentials, database).await
        });
        timeout(CONNECT_TIMEOUT, opening)
            .await
            .map_err(|_| unreachable(format!("no response in {CONNECT_TIMEOUT:?}")))?
    }

    async fn log_in(mut self, credentials: &Credentials, database: &str) -> Result<Self> {
        if let Some((user, password)) = &credentials.login()? {
            let auth = Command::new("AUTH").arg(if user.is_empty() { "default" } else { user }).arg(password.text());
            match self.send(&[auth]).await {
                // The server's text may repeat the arguments.
                Err(error) if !error.is::<Transient>() => {
                    bail!("{} rejected the login: check the user and the password", self.name)
                }
                outcome => drop(outcome?),
            }
        }
        // Unlike INFO and ROLE, HELLO needs no permission.
        let hello = self.call(Command::new("HELLO").arg("2")).await?;
        let mode = hello.field("mode")?.bytes()?;
        if mode == "sentinel" {
            bail!("{} is a Sentinel: name the primary and its replicas in the URL instead", self.address);
        }
        self.is_in_cluster = mode == "cluster";
        self.is_primary = hello.field("role")?.bytes()? == "master";
        if !database.is_empty() {
            self.call(Command::new("SELECT").arg(database)).await?;
        }
        Ok(self)
    }

    pub async fn call(&mut self, command: Command) -> Result<Value> {
        Ok(self.send([&command]).await?.remove(0))
    }

    /// Fails if any reply is an error. Later commands may have run nevertheless.
    pub async fn send<'a>(&mut self, commands: impl IntoIterator<Item = &'a Command>) -> Result<Vec<Value>> {
        let Self { name, address, .. } = self;
        let commands = Vec::from_iter(commands);
        let mut pipeline = redis::pipe();
        for Command { verb, arguments } in &commands {
            let words = verb.split(' ').map(str::as_bytes).chain(arguments.iter().map(|word| &word[..]));
            pipeline.add_command(redis::Cmd::new().arg(Vec::from_iter(words)).take());
        }
        let replies = self.connection.req_packed_commands(&pipeline, 0, commands.len()).await;
        let replies = replies.map_err(|error| match error.kind() {
            redis::ErrorKind::Parse => anyhow!("cannot read from {name} at {address}: check its port and TLS"),
            _ => Transient(format!("the connection to {name} at {address} failed: {error}")).into(),
        })?;

        let checked = commands.iter().zip(replies).map(|(command, reply)| {
            reply.extract_error().map_err(|error| {
                let text = format!("{} {}", error.code().unwrap_or_default(), error.detail().unwrap_or_default());
                let summary = format!("{} {}", command.verb, shown(command.key()));
                let message = format!("{name} rejected {}: {text}", summary.trim_end());
                let is_transient = TRANSIENT_ERRORS.concat().iter().any(|start| text.starts_with(start));
                if is_transient { Transient(message).into() } else { anyhow!(message) }
            })
        });
        checked.collect()
    }
}
