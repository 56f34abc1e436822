//! Kafka's transactions in a shard (ADR 032): the coordinator of its transactional ids, and the pending offsets of its
//! groups. Timers and the sending of markers are the leader's work, and follow from the views here.
//! Invariant: only a command that names an open transaction's producer or number can decide that transaction.

mod command;
pub mod eviction;
mod growth;
mod pending;
mod state;

use std::collections::btree_map::Entry;

pub use command::{
    Changed, EPOCH_MAX, EndTransaction, InitProducer, Marker, Participants, PendingCommit, TransactionChange,
    TransactionCode, TransactionCommand,
};
pub use pending::OpenOffsets;
pub(super) use pending::PendingOffsets;
pub use state::{Transaction, TransactionState};

use super::{CoordinatorMachine, Reply};
use crate::apply::At;
use crate::transaction::ProducerEpoch;

impl CoordinatorMachine {
    pub(super) fn apply_transaction(&mut self, at: At, command: TransactionCommand) -> Reply {
        match command {
            TransactionCommand::Change { id, completed, change } => {
                if let Some(number) = completed {
                    self.complete_transaction(&id, number);
                }
                return Reply::Transaction(self.change_transaction(at, id, change));
            }
            TransactionCommand::CommitOffsets(commit) => return Reply::Pending(self.commit_pending(at, commit)),
            TransactionCommand::Complete(completed) => {
                for (id, number) in completed {
                    self.complete_transaction(&id, number);
                }
            }
            TransactionCommand::ExpireIds { expiration_ms } => {
                self.sections.transactions.retain(|_, known| !known.is_expired(at.leader_ts, expiration_ms));
            }
            TransactionCommand::Marker(marker) => self.end_pending(at, marker),
            TransactionCommand::EvictIds(victims) => eviction::apply(self, &victims),
        }
        Reply::Done(Ok(()))
    }

    fn complete_transaction(&mut self, id: &str, number: u64) {
        if let Some(transaction) = self.sections.transactions.get_mut(id) {
            transaction.complete(number);
        }
    }

    fn change_transaction(
        &mut self,
        at: At,
        id: String,
        change: TransactionChange,
    ) -> Result<Changed, TransactionCode> {
        let transaction = match (self.sections.transactions.entry(id), change) {
            (_, TransactionChange::Init(init)) if !(1..=init.timeout_max_ms).contains(&init.timeout_ms) => {
                return Err(TransactionCode::InvalidTimeout);
            }
            (Entry::Vacant(unknown), TransactionChange::Init(init)) => unknown.insert(Transaction::new(&init)),
            (Entry::Vacant(_), _) => return Err(TransactionCode::InvalidProducerIdMapping),
            (Entry::Occupied(known), change) => {
                let known = known.into_mut();
                match change {
                    TransactionChange::Init(init) => known.init(&init)?,
                    TransactionChange::Add { producer, participants } => known.add(at, producer, participants)?,
                    TransactionChange::End(end) => known.end(&end)?,
                    TransactionChange::Abort { number } => known.abort(number)?,
                    TransactionChange::AddOverlapping { producer, participants } => {
                        known.add_overlapping(at, producer, participants)?
                    }
                }
                known
            }
        };
        transaction.updated_ms = at.leader_ts;
        Ok(Changed { producer: transaction.producer, number: transaction.number })
    }

    pub fn transaction(&self, id: &str) -> Option<&Transaction> {
        self.sections.transactions.get(id)
    }

    /// All transactional ids, in order.
    pub fn transactions(&self) -> impl Iterator<Item = (&String, &Transaction)> {
        self.sections.transactions.iter()
    }

    /// The number of the producer's open transaction, if that includes all of `wanted` (KIP-890).
    ///
    /// # Errors
    /// `InvalidProducerIdMapping`, `ProducerFenced`; `ConcurrentTransactions` while an end is unfinished; otherwise
    /// `InvalidTxnState`.
    pub fn verify_transaction(
        &self,
        id: &str,
        producer: ProducerEpoch,
        wanted: &Participants,
    ) -> Result<u64, TransactionCode> {
        self.transaction(id).ok_or(TransactionCode::InvalidProducerIdMapping)?.verify(producer, wanted)
    }

    /// Whether `ExpireIds` would change anything: asked before it is proposed.
    pub fn has_expired_ids(&self, now_ms: i64, expiration_ms: i64) -> bool {
        self.transactions().any(|(_, known)| known.is_expired(now_ms, expiration_ms))
    }

    /// Rewrites a shard that comes from a backup. A client that outlives the restore must not commit a transaction
    /// whose later records the backup lacks, so open transactions abort, and each id needs a new producer id. Decided
    /// transactions finish. Returns the number of aborted transactions.
    pub fn restore_transactions(&mut self) -> usize {
        let mut aborted = 0;
        for transaction in self.sections.transactions.values_mut() {
            aborted += usize::from(transaction.abort(transaction.number).is_ok());
            transaction.is_restored = true;
        }
        aborted
    }
}

#[cfg(test)]
mod tests;
