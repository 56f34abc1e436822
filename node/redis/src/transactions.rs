//! MULTI and EXEC: the commands that wait for EXEC, and the transactions that run on this node.
//! A transaction runs its commands in order and is not atomic. Only the blocked readers of this node wait for its end.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use node_base::memory::{Charge, Share};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{sleep, timeout};
use wire::resp::{Command, Request};

use super::client::Client;
use super::failure::{Failure, Result};
use super::input::STEP_BYTES;

/// A transaction may hold 1/`PART` of the budget, and `FREE_BYTES` besides.
const PART: usize = 8;
/// All together may hold 1/`PART_OF_ALL`, since an idle client keeps its transaction for ever.
pub const PART_OF_ALL: usize = 4;
const FREE_BYTES: usize = 16 << 10;
/// How long a command waits for memory: other transactions may hold theirs for ever.
const MEMORY_WITHIN: Duration = Duration::from_secs(10);
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long a woken reader waits for a transaction, whose client may be slow.
const READER_WAITS: Duration = Duration::from_secs(1);

pub struct Queued {
    pub command: &'static Command,
    pub words: Vec<Bytes>,
}

#[derive(Default)]
pub struct Transaction {
    pub commands: Vec<Queued>,
    /// A command was rejected, so none will run.
    pub is_spoiled: bool,
    bytes: usize,
    steps: Vec<OwnedSemaphorePermit>,
    /// In an account of its own, or the connection's next request would wait for the transaction to end.
    charge: Option<Charge>,
}

impl Transaction {
    pub async fn queue(&mut self, client: &Client, command: &'static Command, request: Request) -> Result<()> {
        if self.is_spoiled {
            return Ok(());
        }
        let bytes_max = client.shared.config().limits.request_memory_bytes / PART;
        self.bytes += request.bytes + size_of::<Queued>();
        if self.bytes > bytes_max {
            return Err(Failure::err(format!(
                "transaction exceeds the limit of {bytes_max} bytes: send fewer commands per transaction"
            )));
        }

        while self.bytes > FREE_BYTES + self.steps.len() * STEP_BYTES {
            let bytes = (self.steps.len() + 1) * STEP_BYTES;
            let charge = self.charge.get_or_insert_with(|| client.registered.account(Share::Requests).charge(0));
            let step = async {
                let permit = client.shared.transaction_steps.clone().acquire_owned().await.ok()?;
                // Waiting in the share could give the transaction the overdraft, which it might never return.
                while !charge.try_cover(bytes) {
                    sleep(MEMORY_CHECK_INTERVAL).await;
                }
                Some(permit)
            };
            let full = || {
                Failure::Refused(
                    "OOM other clients are using all of this node's transaction memory: try again later".to_owned(),
                )
            };
            self.steps.push(timeout(MEMORY_WITHIN, step).await.ok().flatten().ok_or_else(full)?);
        }
        // A slice would keep its whole read buffer.
        let words = request.words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        self.commands.push(Queued { command, words });
        Ok(())
    }

    pub fn spoil(&mut self) {
        *self = Self { is_spoiled: true, ..Self::default() };
    }
}

/// The keys of each running transaction.
#[derive(Default)]
pub struct Running {
    last: AtomicU64,
    keys: watch::Sender<BTreeMap<u64, BTreeSet<Bytes>>>,
}

/// Lists its transaction as running.
pub struct Listed<'a> {
    running: &'a Running,
    number: u64,
}

impl Running {
    pub fn list(&self, commands: &[Queued]) -> Listed<'_> {
        let number = self.last.fetch_add(1, Ordering::Relaxed);
        let keys = commands.iter().flat_map(|queued| queued.command.keys_in(&queued.words)).cloned().collect();
        self.keys.send_modify(|all| drop(all.insert(number, keys)));
        Listed { running: self, number }
    }

    /// Waits for the transactions that run on any of these keys now, but for no later one.
    pub async fn ended(&self, keys: &[&str]) {
        let mut watched = self.keys.subscribe();
        let concerns = |theirs: &BTreeSet<Bytes>| keys.iter().any(|key| theirs.contains(key.as_bytes()));
        let awaited: Vec<u64> =
            watched.borrow().iter().filter(|(_, theirs)| concerns(theirs)).map(|(number, _)| *number).collect();
        let ended = watched.wait_for(|all| !awaited.iter().any(|number| all.contains_key(number)));
        drop(timeout(READER_WAITS, ended).await);
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.running.keys.send_modify(|all| drop(all.remove(&self.number)));
    }
}
