//! The one writer of a stream that expires: it follows each `XADD` with a `PEXPIRE`, and sometimes falls silent until
//! the stream is gone. Invariant: it reads only on a connection that has confirmed an entry, so that node's image has
//! the stream.

use std::time::Duration;

use rand::RngExt;
use tokio::time::sleep;

use crate::history::locks::Lease;
use crate::plan::heal_time;
use crate::workload::now;
use crate::workload::streams::client::Client;

const CHAT: &str = "chat";
const TTL_MS: u64 = 2_000;
/// The checkers at the end of a run look for the groups that existed this long before.
const DELETION_DELAY: Duration = Duration::from_secs(3);

struct Writer {
    client: Client,
    /// The stream that gets the next entry lives for a TTL from this time on, at least.
    renewed: Duration,
}

/// Ends once the stream has expired after healing, and a new one without a TTL has taken its place.
pub async fn run(client: Client) {
    let mut writer = Writer { client, renewed: Duration::ZERO };
    let last = loop {
        writer.client.pause(300..700).await;
        let Ok(Some(token)) = writer.add_and_renew().await else { continue };
        let is_healed = now() >= heal_time();
        let falls_silent = is_healed || writer.client.rng.random_bool(0.1);
        if falls_silent && writer.await_expiry(token).await.is_ok() && is_healed {
            break token;
        }
    };

    while writer.add_anew(last).await != Ok(true) {
        writer.client.pause(100..300).await;
    }
    sleep(DELETION_DELAY).await;
}

impl Writer {
    async fn add(&mut self) -> Result<usize, String> {
        let token = self.client.history.borrow_mut().streams.locks.token();
        self.client.call(&format!("XADD {CHAT} * number {token}")).await?;
        let lease = Lease::new(CHAT, token, Some(TTL_MS), self.renewed, now());
        self.client.history.borrow_mut().streams.locks.leases.push(lease);
        Ok(token)
    }

    /// The tokens of the stream's entries.
    async fn read(&mut self) -> Result<Vec<usize>, String> {
        let asked = now();
        let entries = self.client.call(&format!("XRANGE {CHAT} - +")).await?.entries();
        let found: Vec<usize> = entries.into_iter().map(|(_, token)| token).collect();
        self.client.history.borrow_mut().streams.locks.note_read(CHAT, asked, now(), |token| found.contains(&token));
        Ok(found)
    }

    /// Returns the new entry if its stream is surely renewed. An `XADD` with an unknown outcome may make a new stream
    /// at any time, so only a later read tells which entries the renewal has reached.
    async fn add_and_renew(&mut self) -> Result<Option<usize>, String> {
        let token = self.add().await?;
        let sent = now();
        let is_renewed = self.client.call(&format!("PEXPIRE {CHAT} {TTL_MS}")).await?.texts() == ["1"];
        let found = self.read().await?;
        if !is_renewed || !found.contains(&token) {
            return Ok(None);
        }

        self.renewed = sent;
        let mut history = self.client.history.borrow_mut();
        for lease in history.streams.locks.of(CHAT).filter(|lease| found.contains(&lease.token)) {
            lease.renewed = sent;
        }
        Ok(Some(token))
    }

    async fn await_expiry(&mut self, token: usize) -> Result<(), String> {
        let mut last_found = self.renewed;
        loop {
            self.client.pause(150..350).await;
            let asked = now();
            if !self.read().await?.contains(&token) {
                break;
            }
            last_found = asked;
        }

        // The next stream is younger than that read, and so is any TTL that it gets.
        self.renewed = last_found;
        self.client.history.borrow_mut().count("stream expired");
        Ok(())
    }

    /// Returns whether the stream has a new entry, and lacks the `old` one.
    async fn add_anew(&mut self, old: usize) -> Result<bool, String> {
        let token = self.add().await?;
        let found = self.read().await?;
        Ok(found.contains(&token) && !found.contains(&old))
    }
}
