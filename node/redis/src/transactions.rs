//! MULTI and EXEC: the commands that wait for EXEC, and the transactions that run on this node.
//! A transaction runs its commands in order and is not atomic. Only the blocked readers of this node wait for its end.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use node_base::memory::Charge;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use wire::resp::{Command, Request};

use super::Shared;
use super::failure::{Failure, Result};

/// A transaction may hold 1/`PART` of the budget, and `FREE_BYTES` besides.
const PART: usize = 8;
/// All together may hold 1/`PART_OF_ALL`, since an idle client keeps its transaction for ever.
const PART_OF_ALL: usize = 4;
const FREE_BYTES: usize = 16 << 10;
const STEP_BYTES: usize = 128 << 10;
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
    charge: Option<Charge>,
}

impl Transaction {
    pub async fn queue(&mut self, shared: &Shared, command: &'static Command, request: Request) -> Result<()> {
        if self.is_spoiled {
            return Ok(());
        }
        let bytes_max = shared.config().limits.request_memory_bytes / PART;
        self.bytes += request.bytes + size_of::<Queued>();
        if self.bytes > bytes_max {
            return Err(Failure::err(format!(
                "transaction exceeds the limit of {bytes_max} bytes: send fewer commands per transaction"
            )));
        }

        if self.bytes > FREE_BYTES {
            let bytes = (self.bytes - FREE_BYTES).next_multiple_of(STEP_BYTES);
            let charge = self.charge.get_or_insert_with(|| shared.transactions.charge(0));
            let full = "OOM other clients are using all of this node's transaction memory: try again later";
            timeout(MEMORY_WITHIN, cover(charge, bytes)).await.map_err(|_| Failure::Refused(full.to_owned()))?;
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

/// Grows a transaction's charge to `bytes`. It polls, because a wait in the share could give the transaction the
/// overdraft, which an idle client would never return.
async fn cover(charge: &mut Charge, bytes: usize) {
    while charge.bytes() < bytes {
        let all = charge.account();
        let has_room = all.held() - charge.bytes() + bytes <= all.capacity() / PART_OF_ALL;
        if !has_room || !charge.try_cover(bytes) {
            sleep(MEMORY_CHECK_INTERVAL).await;
        }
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

#[cfg(test)]
mod tests {
    use node_base::config::Limits;
    use node_base::memory::{Holder, Memory, Share};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn all_transactions_together_hold_a_quarter_of_the_share() {
        let all = Memory::new(&Limits::default()).account(Share::Requests, Holder::Task("test"));
        let bytes_max = all.capacity() / PART;
        let [mut first, mut second, mut third] = [(); 3].map(|()| all.charge(0));
        cover(&mut first, bytes_max).await;
        cover(&mut second, bytes_max).await;
        assert!(timeout(MEMORY_WITHIN, cover(&mut third, STEP_BYTES)).await.is_err());

        drop(first);
        cover(&mut third, STEP_BYTES).await;
        assert_eq!(all.held(), bytes_max + STEP_BYTES);
    }
}
