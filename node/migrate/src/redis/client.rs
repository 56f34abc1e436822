//! Sends each command to the server that has its key, on either side of a migration.
//! Invariants: only [`Client::write`] changes a server. After any failure, the primaries are found again.
//! Commands and results have the keys of the source. The client of Flotilla applies `--rename` to them.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use node_client::Credentials;
use redis::Value;
use tokio::time::{Instant, sleep_until};
use wire::resp::{shown, slot};

use super::primaries::Primaries;
use super::replies::ValueExt;
use super::server::{Command, Server, Transient};
use crate::rename::Renames;
use crate::source::Side;
use crate::way_back::RemovalPermit;

/// The most commands in one pipeline, and the most rows in one reply.
pub const PAGE: usize = 1_000;
const READS: [&str; 10] =
    ["EXISTS", "GET", "PTTL", "TYPE", "XINFO CONSUMERS", "XINFO GROUPS", "XINFO STREAM", "XLEN", "XPENDING", "XRANGE"];
pub const REMOVALS: [&str; 3] = ["DEL", "XDEL", "XTRIM"];

pub struct Client {
    pub side: Side,
    /// `Redis` or `Flotilla`.
    pub name: &'static str,
    /// Empty for database 0.
    pub database: String,
    /// The most bytes to read in a second.
    pub rate: Option<u64>,
    /// Empty for the source.
    pub renames: Renames,
    addresses: Vec<String>,
    credentials: Credentials,
    primaries: Option<Primaries>,
}

impl Client {
    pub fn new(side: Side, addresses: Vec<String>, credentials: Credentials) -> Self {
        let name = if side == Side::Source { "Redis" } else { "Flotilla" };
        let renames = Renames::default();
        Self { side, name, database: String::new(), rate: None, renames, addresses, credentials, primaries: None }
    }

    /// Connects, unless the client is connected.
    pub async fn primaries(&mut self) -> Result<&mut Primaries> {
        let primaries = match self.primaries.take() {
            Some(primaries) => primaries,
            None if self.side == Side::Flotilla => Primaries::of(Box::pin(self.any_node()).await?),
            None => {
                let open =
                    async |address: &str| Server::open(self.name, address, &self.credentials, &self.database).await;
                Box::pin(Primaries::find(&self.addresses, open)).await?
            }
        };
        Ok(self.primaries.insert(primaries))
    }

    /// A primary that has become a replica still serves reads on an old connection.
    pub fn disconnect(&mut self) {
        self.primaries = None;
    }

    pub async fn call(&mut self, command: Command) -> Result<Value> {
        Ok(self.read(&[command]).await?.remove(0))
    }

    pub async fn read(&mut self, commands: &[Command]) -> Result<Vec<Value>> {
        ensure!(commands.iter().all(|command| READS.contains(&command.verb)), "a command is not known as a read");
        self.send(commands).await
    }

    /// Later commands may run although one fails.
    pub async fn write(&mut self, commands: &[Command], permit: Option<&RemovalPermit>) -> Result<Vec<Value>> {
        check_permit(commands, permit)?;
        self.send(commands).await
    }

    /// Like [`Self::write`], in a transaction. A Redis Cluster needs one for each slot.
    pub async fn write_together(&mut self, commands: &[Command], permit: Option<&RemovalPermit>) -> Result<()> {
        check_permit(commands, permit)?;
        self.transaction(commands, "EXEC").await
    }

    /// Redis checks the permission for a command when it queues the command, so this changes nothing.
    pub async fn check_may_write(&mut self, commands: &[Command]) -> Result<()> {
        self.transaction(commands, "DISCARD").await
    }

    /// Sends a command without a key to every primary.
    pub async fn call_each(&mut self, command: Command) -> Result<Vec<Value>> {
        let mut replies = Vec::new();
        for index in 0..self.primaries().await?.servers.len() {
            replies.extend(self.send_to(index, &[&command]).await?);
        }
        Ok(replies)
    }

    /// The keys of one type that match the pattern.
    pub async fn keys(&mut self, pattern: &str, kind: &str) -> Result<BTreeSet<Bytes>> {
        let mut keys = BTreeSet::new();
        self.scan(pattern, Some(kind), async |_, page| {
            keys.extend(page);
            Ok(())
        })
        .await?;
        Ok(keys)
    }

    /// Passes the keys to `visit` page by page. A key can be passed twice.
    pub async fn scan(
        &mut self,
        pattern: &str,
        kind: Option<&str>,
        mut visit: impl AsyncFnMut(&mut Self, Vec<Bytes>) -> Result<()>,
    ) -> Result<()> {
        for index in 0..self.primaries().await?.servers.len() {
            let mut cursor = Some(Bytes::from("0"));
            while let Some(current) = cursor {
                let scan = Command::new("SCAN").arg(current).arg("MATCH").arg(pattern).arg("COUNT").text(PAGE);
                let scan = kind.into_iter().fold(scan, |scan, kind| scan.arg("TYPE").arg(kind));
                let reply = self.send_to(index, &[&scan]).await?.remove(0);
                let keys = reply.at(1)?.strings()?.into_iter().filter_map(|key| self.key_at_source(key)).collect();
                visit(self, keys).await?;
                cursor = Some(reply.at(0)?.bytes()?).filter(|next| next != "0");
            }
        }
        Ok(())
    }

    /// `None` for the old name of a renamed stream, which is another application's key in Flotilla.
    fn key_at_source(&self, key: Bytes) -> Option<Bytes> {
        let Ok(name) = str::from_utf8(&key) else { return Some(key) };
        self.renames.log_on(self.side, name).map(|log| Bytes::copy_from_slice(log.as_bytes()))
    }

    fn renamed<'a>(&self, command: &'a Command) -> Cow<'a, Command> {
        match str::from_utf8(command.key()).ok().and_then(|key| self.renames.0.get(key)) {
            Some(name) => Cow::Owned(command.with_key(name)),
            None => Cow::Borrowed(command),
        }
    }

    async fn any_node(&mut self) -> Result<Server> {
        let mut failures = Vec::new();
        for address in self.addresses.clone() {
            self.addresses.rotate_left(1);
            let mut server = match Server::open(self.name, &address, &self.credentials, "").await {
                Err(error) if error.is::<Transient>() => {
                    failures.push(error.to_string());
                    continue;
                }
                server => server?,
            };
            let info = server.call(Command::new("INFO")).await?.bytes()?;
            let is_flotilla = String::from_utf8_lossy(&info).contains("flotilla_version");
            ensure!(is_flotilla, "the target is not Flotilla: check --target");
            return Ok(server);
        }
        Err(Transient(failures.join("; ")).into())
    }

    async fn owner(&mut self, command: &Command) -> Result<usize> {
        let key = command.key();
        let omitted = || format!("the key {} is in slot {}, which this migration omits", shown(key), slot(key));
        self.primaries().await?.owner(key).with_context(omitted)
    }

    /// Returns the replies in the order of the commands.
    async fn send(&mut self, commands: &[Command]) -> Result<Vec<Value>> {
        let commands = Vec::from_iter(commands.iter().map(|command| self.renamed(command)));
        let mut by_server = BTreeMap::<usize, Vec<usize>>::new();
        for (place, command) in commands.iter().enumerate() {
            by_server.entry(self.owner(command).await?).or_default().push(place);
        }
        let mut replies = BTreeMap::new();
        for (index, places) in by_server {
            for page in places.chunks(PAGE) {
                let commands = Vec::from_iter(page.iter().map(|place| &*commands[*place]));
                replies.extend(page.iter().copied().zip(self.send_to(index, &commands).await?));
            }
        }
        Ok(replies.into_values().collect())
    }

    async fn transaction(&mut self, commands: &[Command], ending: &'static str) -> Result<()> {
        let is_cluster = self.primaries().await?.servers.iter().any(|server| server.is_in_cluster);
        for together in commands.chunk_by(|one, next| !is_cluster || slot(one.key()) == slot(next.key())) {
            let index = self.owner(&together[0]).await?;
            // The commands would run at once behind a rejected MULTI, so its reply must come first.
            self.send_to(index, &[&Command::new("MULTI")]).await?;
            for page in together.chunks(PAGE) {
                self.send_to(index, &Vec::from_iter(page)).await?;
            }
            self.send_to(index, &[&Command::new(ending)]).await?;
        }
        Ok(())
    }

    async fn send_to(&mut self, index: usize, commands: &[&Command]) -> Result<Vec<Value>> {
        let began = Instant::now();
        let mut primaries = self.primaries.take().context("the connection is closed")?;
        let replies = Box::pin(primaries.servers[index].send(commands.iter().copied())).await?;
        self.primaries = Some(primaries);
        if let Some(rate) = self.rate {
            let bytes: usize = replies.iter().map(ValueExt::size).sum();
            sleep_until(began + Duration::from_secs_f64(bytes as f64 / rate as f64)).await;
        }
        Ok(replies)
    }
}

fn check_permit(commands: &[Command], permit: Option<&RemovalPermit>) -> Result<()> {
    let removes = commands.iter().any(|command| REMOVALS.contains(&command.verb));
    ensure!(permit.is_some() || !removes, "a removal has no permit");
    Ok(())
}
