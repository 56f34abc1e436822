//! Chooses the response to an EndTxn of the older protocol that apply has rejected, although a correct client may send
//! that request (ADR 032). Only the response changes, so the request cannot end any transaction.
//! Invariant: a request succeeds only if the client's transaction has the requested outcome.
use model::coordinator::transaction::{Changed, EndTransaction, Transaction, TransactionCode, TransactionState};
use model::transaction::{Outcome, ProducerEpoch};

use super::late_requests::Intent;

/// `known` is the state of the transactional id after apply has rejected `end` with `code`.
pub(super) fn response(
    known: &Transaction,
    end: &EndTransaction,
    intent: Option<Intent>,
    code: TransactionCode,
) -> Result<Changed, TransactionCode> {
    let unchanged = Changed { producer: end.producer, number: known.number };
    match end.outcome {
        // Flink commits with the newer protocol, and repeats the commit with the older one after a recovery.
        Outcome::Commit if has_committed(known, end.producer) => Ok(unchanged),
        // librdkafka sends an abort even if its AddPartitionsToTxn has failed, and `InvalidTxnState` is fatal for it.
        Outcome::Abort if code == TransactionCode::InvalidTxnState => match intent {
            Some(Intent::Write) if end.number == Some(known.number) => Ok(unchanged),
            Some(Intent::Finish) => Err(code),
            // The abort may refer to the committed transaction, or a delayed add has just opened a transaction. After
            // this error librdkafka completes its abort with InitProducerId, which is correct in either state.
            Some(Intent::Write) | None => Err(TransactionCode::InvalidProducerIdMapping),
        },
        Outcome::Commit | Outcome::Abort => Err(code),
    }
}

/// Whether the latest change of the id was a commit that ended the epoch of `producer`.
fn has_committed(known: &Transaction, producer: ProducerEpoch) -> bool {
    let outcome = match known.state {
        TransactionState::Prepare(marker) => marker.end.outcome,
        TransactionState::Complete(outcome) => outcome,
        TransactionState::Empty | TransactionState::Ongoing => return false,
    };
    outcome == Outcome::Commit && known.previous == Some(producer) && !known.is_restored
}
