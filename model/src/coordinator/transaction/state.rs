//! One transactional id: its producer, and its latest transaction. Storing `Prepare` is the decision.
//! Invariants: at most two transactions are unfinished, and the older one is decided (ADR 062); no client gets an epoch
//! above [`EPOCH_MAX`], so an abort can always raise the epoch, and never waits for a fresh producer id.

use serde::{Deserialize, Serialize};

use super::command::TransactionCode::{
    ConcurrentTransactions, InvalidProducerIdMapping, InvalidTxnState, ProducerFenced,
};
use super::command::{EPOCH_MAX, EndTransaction, InitProducer, Marker, Participants, TransactionCode};
use crate::apply::At;
use crate::named::is_default;
use crate::transaction::{End, Outcome, ProducerEpoch};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionState {
    /// The producer has not begun a transaction since InitProducerId.
    Empty,
    Ongoing,
    /// Decided. The shard's leader sends this marker to all participants, and then proposes the completion.
    Prepare(Marker),
    Complete(Outcome),
}

impl TransactionState {
    /// Kafka's name of the state.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::Prepare(marker) if marker.end.outcome == Outcome::Commit => "PrepareCommit",
            Self::Prepare(_) => "PrepareAbort",
            Self::Complete(Outcome::Commit) => "CompleteCommit",
            Self::Complete(Outcome::Abort) => "CompleteAbort",
        }
    }

    /// Whether a participant may still wait for a marker.
    pub fn is_unfinished(&self) -> bool {
        matches!(self, Self::Ongoing | Self::Prepare(_))
    }
}

/// A transactional id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    pub producer: ProducerEpoch,
    /// The pair of a client that may not have learned of `producer`: its retry is recognised until a transaction opens.
    pub previous: Option<ProducerEpoch>,
    pub timeout_ms: i32,
    pub state: TransactionState,
    /// The index of the entry that opened the latest transaction; 0 before the first.
    pub number: u64,
    /// Empty unless the transaction is unfinished.
    pub participants: Participants,
    /// When the latest transaction opened, ms since 1970; -1 while the state is `Empty`.
    pub started_ms: i64,
    /// When the id last changed, ms since 1970.
    pub updated_ms: i64,
    /// Whether the id comes from a backup and has no new producer id yet.
    pub is_restored: bool,
    /// The transaction before the latest one, until it is complete. Its state is `Prepare`. Storage level 6.
    #[serde(default, skip_serializing_if = "is_default")]
    pub predecessor: Option<Box<Transaction>>,
    /// Participants of the predecessor that get this transaction's marker even if the producer does not add them. A
    /// write to them therefore need not wait until its `Add` is committed. Storage level 6.
    #[serde(default, skip_serializing_if = "is_default")]
    pub inherited: Participants,
}

impl Transaction {
    pub(super) fn new(init: &InitProducer) -> Self {
        Self {
            producer: ProducerEpoch { id: init.fresh_id, epoch: 0 },
            previous: init.producer,
            timeout_ms: init.timeout_ms,
            state: TransactionState::Empty,
            number: 0,
            participants: Participants::default(),
            started_ms: -1,
            updated_ms: 0,
            is_restored: false,
            predecessor: None,
            inherited: Participants::default(),
        }
    }

    /// When the open transaction times out, ms since 1970.
    pub fn deadline_ms(&self) -> Option<i64> {
        (self.state == TransactionState::Ongoing).then(|| self.started_ms.saturating_add(self.timeout_ms.into()))
    }

    /// The marker that is left to send to all of `participants` and `inherited`.
    pub fn marker(&self) -> Option<Marker> {
        if let TransactionState::Prepare(marker) = self.state { Some(marker) } else { None }
    }

    /// The predecessor, if it is not complete, and then the latest transaction.
    pub fn with_predecessor(&self) -> impl Iterator<Item = &Self> {
        self.predecessor.as_deref().into_iter().chain([self])
    }

    /// The markers that are left to send, oldest first.
    pub fn markers(&self) -> impl Iterator<Item = Marker> {
        self.with_predecessor().filter_map(Self::marker)
    }

    /// Whether `added` can open the next transaction before this one is complete.
    pub fn can_overlap(&self, added: &Participants) -> bool {
        self.marker().is_some() && self.predecessor.is_none() && !added.is_empty()
    }

    /// Whether the producer has an open transaction whose marker will reach all of `wanted`.
    pub fn covers(&self, producer: ProducerEpoch, wanted: &Participants) -> bool {
        self.check(producer).is_ok()
            && self.state == TransactionState::Ongoing
            && (self.participants.includes(wanted) || self.inherited.includes(wanted))
    }

    pub(super) fn is_expired(&self, now_ms: i64, expiration_ms: i64) -> bool {
        !self.state.is_unfinished() && now_ms.saturating_sub(self.updated_ms) >= expiration_ms
    }

    /// Checks that a request comes from the id's current producer.
    fn check(&self, producer: ProducerEpoch) -> Result<(), TransactionCode> {
        if self.is_restored || producer.id != self.producer.id {
            return Err(InvalidProducerIdMapping);
        }
        if producer.epoch != self.producer.epoch || producer.epoch > EPOCH_MAX {
            return Err(ProducerFenced);
        }
        Ok(())
    }

    pub(super) fn verify(&self, producer: ProducerEpoch, wanted: &Participants) -> Result<u64, TransactionCode> {
        self.check(producer)?;
        match self.state {
            TransactionState::Ongoing if self.participants.includes(wanted) => Ok(self.number),
            TransactionState::Prepare(_) => Err(ConcurrentTransactions),
            _ => Err(InvalidTxnState),
        }
    }

    pub(super) fn init(&mut self, init: &InitProducer) -> Result<(), TransactionCode> {
        let is_retry = init.producer.is_some() && init.producer == self.previous;
        // A client that outlives a restore may have a later pair than the backup knows.
        if !is_retry && !self.is_restored && init.producer.is_some_and(|given| given != self.producer) {
            return Err(ProducerFenced);
        }
        if self.state == TransactionState::Ongoing {
            self.decide(Outcome::Abort, true);
            self.previous = init.producer;
            return Err(ConcurrentTransactions);
        }
        if self.state.is_unfinished() {
            return Err(ConcurrentTransactions);
        }

        let epoch = if is_retry { self.producer.epoch } else { self.producer.epoch.saturating_add(1) };
        let id = self.producer.id;
        let keeps_id = epoch <= EPOCH_MAX && !self.is_restored;
        *self = Self { number: self.number, ..Self::new(init) };
        if keeps_id {
            self.producer = ProducerEpoch { id, epoch };
        }
        Ok(())
    }

    pub(super) fn add(&mut self, at: At, producer: ProducerEpoch, added: Participants) -> Result<(), TransactionCode> {
        self.check(producer)?;
        match self.state {
            TransactionState::Prepare(_) => return Err(ConcurrentTransactions),
            TransactionState::Ongoing => {}
            TransactionState::Empty | TransactionState::Complete(_) => {
                self.state = TransactionState::Ongoing;
                self.number = at.index;
                self.started_ms = at.leader_ts;
                self.previous = None;
            }
        }
        self.participants.extend(added);
        Ok(())
    }

    pub(super) fn add_overlapping(
        &mut self,
        at: At,
        producer: ProducerEpoch,
        added: Participants,
    ) -> Result<(), TransactionCode> {
        self.check(producer)?;
        if self.can_overlap(&added) {
            let predecessor = self.clone();
            self.complete(self.number);
            // A producer that commits offsets adds its participants in at least two steps. Other producers would
            // mostly pay for the additional markers and gain nothing.
            if !predecessor.participants.groups.is_empty() {
                self.inherited = predecessor.participants.clone();
            }
            self.predecessor = Some(Box::new(predecessor));
        }
        self.add(at, producer, added)
    }

    pub(super) fn end(&mut self, end: &EndTransaction) -> Result<(), TransactionCode> {
        let is_retry = end.raises_epoch && !self.is_restored && self.previous == Some(end.producer);
        if !is_retry {
            self.check(end.producer)?;
        }
        if end.number.is_some_and(|number| number != self.number) {
            return Err(InvalidTxnState);
        }
        if end.needs_fresh_id() && end.fresh_id.is_none() {
            return Err(ConcurrentTransactions);
        }

        // Where each end raises the epoch, the current epoch means the transaction after the decided one.
        let is_next = end.raises_epoch && !is_retry;
        match self.state {
            TransactionState::Ongoing => self.decide(end.outcome, end.raises_epoch),
            TransactionState::Prepare(marker) if is_next || marker.end.outcome == end.outcome => {
                return Err(ConcurrentTransactions);
            }
            // The client cannot know whether its first batch has opened the transaction.
            _ if is_next && end.outcome == Outcome::Abort => self.decide(Outcome::Abort, true),
            TransactionState::Empty if is_retry => return Err(ProducerFenced),
            TransactionState::Complete(outcome) if !is_next && outcome == end.outcome => {}
            _ => return Err(InvalidTxnState),
        }

        if let Some(id) = end.fresh_id.filter(|_| self.producer.epoch > EPOCH_MAX) {
            self.producer = ProducerEpoch { id, epoch: 0 };
        }
        Ok(())
    }

    pub(super) fn abort(&mut self, number: u64) -> Result<(), TransactionCode> {
        if self.state != TransactionState::Ongoing || number != self.number {
            return Err(InvalidTxnState);
        }
        self.decide(Outcome::Abort, true);
        Ok(())
    }

    fn decide(&mut self, outcome: Outcome, raises_epoch: bool) {
        let producer = self.producer;
        if raises_epoch {
            self.previous = Some(producer);
            self.producer.epoch = producer.epoch.saturating_add(1);
        }
        let end = End { number: self.number, outcome, next_epoch: self.producer.epoch };
        self.state = if self.participants.is_empty() {
            TransactionState::Complete(outcome)
        } else {
            TransactionState::Prepare(Marker { producer, end })
        };
    }

    /// Completing a transaction also completes its predecessor.
    pub(super) fn complete(&mut self, number: u64) {
        self.predecessor.take_if(|predecessor| predecessor.number == number);
        if let Some(marker) = self.marker().filter(|marker| marker.end.number == number) {
            self.state = TransactionState::Complete(marker.end.outcome);
            self.participants = Participants::default();
            self.inherited = Participants::default();
            self.predecessor = None;
        }
    }
}
