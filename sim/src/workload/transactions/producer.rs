//! An application that runs one transaction after another, and before healing ends some of them badly.
//! Invariant: the history allows a commit from before the first copy of its EndTxn, and only if that may succeed.

use std::mem;
use std::ops::Range;
use std::time::Duration;

use model::transaction::Outcome;
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::task::JoinSet;
use tokio::time::sleep;
use wire::kafka::ErrorCode;
use wire::kafka::messages::EndTxnRequest;

use super::session::{Held, Protocol, Rejection, Session, TRANSACTION_TIMEOUT};
use crate::history::transactions::{Proof, Record, RecordId};
use crate::plan::heal_time;
use crate::workload::{SharedHistory, now, produce};

/// Between two transactions.
const PAUSE_MS: Range<u64> = 300..900;
/// The share of transactions that begin without a pause, and so overlap the markers of the previous one.
const BACK_TO_BACK_SHARE: f64 = 0.35;
/// How long after its batches a producer aborts: about as long as their verification takes, or its retransmission.
const ABORT_DELAY_MS: Range<u64> = 0..150;
/// How long the network holds a batch that does not race with the abort: some arrive in the next transaction.
const BATCH_DELAY_MS: Range<u64> = 100..1_500;
/// How long a stalled producer outlasts its transaction's timeout.
const OVERTIME: Duration = Duration::from_millis(500);
/// One in so many transactions is followed by an EndTxn that must end nothing.
const EXTRA_END_INTERVAL: usize = 7;

/// What becomes of a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    Commit,
    Abort,
    /// The producer gives up its batches and aborts, while they are still on their way.
    HeldBatches,
    /// The producer abandons its last batch and aborts. Like librdkafka, it then reuses that batch's sequence numbers.
    ReusedSequence,
    /// A second instance takes the id, and the first goes on and commits.
    Fenced,
    /// The producer vanishes, and its successor has a new id. Only the timeout ends the transaction.
    Abandoned,
    /// The producer commits after the timeout.
    Stalled,
}

pub struct Producer {
    pub session: Session,
    pub rng: SmallRng,
    /// The beginning of its transactional ids.
    name: &'static str,
    favourite: Ending,
    history: SharedHistory,
    /// A copy of the last EndTxn, which arrives in the next transaction.
    held_end: Option<Held<EndTxnRequest>>,
    held_batches: JoinSet<()>,
}

impl Producer {
    pub fn new(
        name: &'static str,
        protocol: Protocol,
        favourite: Ending,
        history: SharedHistory,
        rng: SmallRng,
    ) -> Self {
        let session = Session::new(name.to_owned(), protocol, history.clone());
        Self { session, rng, name, favourite, history, held_end: None, held_batches: JoinSet::new() }
    }

    pub async fn pause(&mut self) {
        if !self.rng.random_bool(BACK_TO_BACK_SHARE) {
            sleep(Duration::from_millis(self.rng.random_range(PAUSE_MS))).await;
        }
    }

    /// Runs a transaction with these records, and with the copier's offset. Returns whether its commit is confirmed.
    pub async fn transact(&mut self, records: Vec<Record>, offset: Option<i64>) -> bool {
        let batches = self.history.borrow_mut().groups.transactions.begin(self.session.id.as_str(), records);
        let ending = self.choose_ending();
        let commit = self.session.end_request(Outcome::Commit);
        let played = match ending {
            Ending::HeldBatches => Box::pin(self.abort_beside(&batches)).await.map(|()| false),
            _ => Box::pin(self.play(&batches, offset, ending)).await,
        };
        if played.is_err() {
            self.count("transaction refused");
            self.session.init().await;
        }

        let number = batches[0][0].transaction;
        let has_ended = played.is_ok() && matches!(ending, Ending::Commit | Ending::Abort);
        if has_ended && (number + 1).is_multiple_of(EXTRA_END_INTERVAL) && now() < heal_time() {
            Box::pin(self.send_extra_end(number, &commit)).await;
        }
        played.unwrap_or(false)
    }

    /// Follows the transaction `number`, which `commit` has committed or would have committed.
    async fn send_extra_end(&mut self, number: usize, commit: &EndTxnRequest) {
        match self.session.protocol {
            Protocol::V1 => match self.session.abort_after_failed_add(number.is_multiple_of(2)).await {
                Ok(()) => self.count("abort followed a failed add"),
                Err(_) => self.session.init().await,
            },
            Protocol::V2 => {
                // If the transaction was aborted, the checkers reject this confirmation.
                if self.session.end_as_recovered(commit).await {
                    self.note_confirmed(number);
                    self.count("commit repeated with the older protocol");
                }
            }
        }
    }

    fn choose_ending(&mut self) -> Ending {
        if now() >= heal_time() {
            return Ending::Commit;
        }
        match self.rng.random_range(0..100) {
            0..35 => self.favourite,
            35..75 => Ending::Commit,
            75..80 => Ending::Abort,
            80..88 => Ending::ReusedSequence,
            88..92 => Ending::HeldBatches,
            92..95 => Ending::Fenced,
            95..98 => Ending::Abandoned,
            _ => Ending::Stalled,
        }
    }

    async fn play(
        &mut self,
        batches: &[Vec<RecordId>],
        offset: Option<i64>,
        ending: Ending,
    ) -> Result<bool, Rejection> {
        let number = batches[0][0].transaction;
        let early = match ending {
            Ending::Fenced => self.rng.random_range(1..=batches.len()),
            Ending::ReusedSequence => batches.len() - 1,
            _ => batches.len(),
        };
        for batch in &batches[..early] {
            self.session.write(batch).await?;
            if let Some(mut held) = self.held_end.take()
                && held.arrive().await.is_ok()
            {
                self.count("EndTxn arrived in the next transaction");
            }
        }
        if let Some(offset) = offset {
            self.session.send_offset(offset).await?;
        }

        match ending {
            Ending::Commit => return self.commit(number).await.map(|()| true),
            Ending::Stalled => {
                sleep(TRANSACTION_TIMEOUT + OVERTIME).await;
                let committed = self.commit(number).await;
                return committed.map(|()| true).inspect_err(|_| self.count("transaction timed out"));
            }
            Ending::Abort | Ending::HeldBatches => {
                self.hold_end(Outcome::Abort).await;
                self.session.end(Outcome::Abort).await?;
                self.count("transaction aborted");
            }
            Ending::ReusedSequence => {
                let is_late = self.rng.random_bool(0.5);
                Box::pin(self.session.abandon_batch(&batches[early], is_late)).await?;
                self.session.end(Outcome::Abort).await?;
            }
            Ending::Fenced => self.be_fenced(number, batches.get(early)).await,
            Ending::Abandoned => {
                self.count("transaction abandoned");
                self.take_new_id(number).await;
            }
        }
        Ok(false)
    }

    async fn commit(&mut self, number: usize) -> Result<(), Rejection> {
        self.history.borrow_mut().groups.transactions.all[number].may_commit = Some(now());
        let has_sent_copy = self.hold_end(Outcome::Commit).await;
        let committed = self.session.end(Outcome::Commit).await;
        match &committed {
            Ok(()) => self.note_confirmed(number),
            Err(rejection) if rejection.is_of_retry || has_sent_copy => self.count("transaction's outcome unknown"),
            Err(_) => self.history.borrow_mut().groups.transactions.all[number].may_commit = None,
        }
        committed
    }

    /// Sometimes leaves a copy of the EndTxn on an abandoned connection. Returns whether another copy has arrived.
    async fn hold_end(&mut self, outcome: Outcome) -> bool {
        if now() >= heal_time() || self.rng.random_bool(0.75) {
            return false;
        }
        let Some(mut held) = self.session.hold_end(outcome).await else { return false };
        let is_retry = self.rng.random_bool(0.3);
        if is_retry {
            held.become_retry().await;
        }
        self.held_end = Some(held);
        is_retry
    }

    async fn abort_beside(&mut self, batches: &[Vec<RecordId>]) -> Result<(), Rejection> {
        let mut all_held = Vec::new();
        for batch in batches {
            all_held.extend(self.session.hold_batch(batch).await?);
        }
        for mut held in all_held {
            let delay_ms = if self.rng.random_bool(0.3) { self.rng.random_range(BATCH_DELAY_MS) } else { 0 };
            let history = self.history.clone();
            self.held_batches.spawn_local(async move {
                sleep(Duration::from_millis(delay_ms)).await;
                let code = held.arrive().await.ok().and_then(|of| ErrorCode::from_i16(produce::outcome(&of).0));
                if matches!(code, Some(ErrorCode::InvalidTxnState | ErrorCode::InvalidProducerEpoch)) {
                    history.borrow_mut().count("batch refused after its abort");
                }
            });
        }

        sleep(Duration::from_millis(self.rng.random_range(ABORT_DELAY_MS))).await;
        self.session.end(Outcome::Abort).await?;
        // The older protocol keeps the epoch, in which a lost batch could join the next transaction (KIP-360).
        match self.session.protocol {
            Protocol::V1 if self.rng.random_bool(0.5) => self.session.init().await,
            Protocol::V1 => self.take_new_id(batches[0][0].transaction).await,
            Protocol::V2 => {}
        }
        Ok(())
    }

    async fn be_fenced(&mut self, number: usize, unsent: Option<&Vec<RecordId>>) {
        let successor = Session::new(self.session.id.as_str().to_owned(), self.session.protocol, self.history.clone());
        let mut zombie = mem::replace(&mut self.session, successor);
        self.session.init().await;

        if let Some(batch) = unsent {
            let _refused = zombie.write(batch).await;
        }
        match zombie.end(Outcome::Commit).await {
            Ok(()) => self.note_confirmed(number),
            Err(_) => self.count("zombie producer fenced"),
        }
    }

    /// The number of the last transaction makes the id unique.
    async fn take_new_id(&mut self, number: usize) {
        self.session = Session::new(format!("{}-{number}", self.name), self.session.protocol, self.history.clone());
        self.session.init().await;
    }

    fn note_confirmed(&self, number: usize) {
        let proof = Proof { at: now(), reader: None };
        self.history.borrow_mut().groups.transactions.all[number].committed.get_or_insert(proof);
        self.count("transaction committed");
    }

    fn count(&self, name: &'static str) {
        self.history.borrow_mut().count(name);
    }
}
