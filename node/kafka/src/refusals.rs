//! The partitions for which a connection was lately told to send a batch again. Batches that were on their way behind
//! it get the same answer. Appended, they would overtake it; called out of order, they would make librdkafka raise its
//! epoch and send batches of unknown outcome as new ones. Bounded by `PARTITIONS_MAX`.
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use model::limits::PRODUCER_BATCHES_KEPT;
use model::planted::{self, Bug};
use model::record::BatchFacts;
use node_core::base::Leader;
use tokio::time::Instant;
use wire::kafka::{ErrorCode, Uuid};

use super::errors::KafkaError;

const PARTITIONS_MAX: usize = 10_000;
/// How long after a refusal is answered a batch may still have been sent before its client read it. Shorter than
/// clients wait before they retry.
const ON_ITS_WAY: Duration = Duration::from_millis(50);
/// The answers whose cause may have passed by the next batch.
const PASSING: [ErrorCode; 7] = [
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::NotEnoughReplicas,
    ErrorCode::KafkaStorageError,
    ErrorCode::RequestTimedOut,
    ErrorCode::UnknownTopicOrPartition,
    ErrorCode::UnknownTopicId,
    ErrorCode::ConcurrentTransactions,
];

/// A partition as a request names it, which may not exist. Two with one key only share a retriable answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key(u64);

impl Key {
    pub(super) fn of(topic: &str, id: Uuid, partition: i32) -> Self {
        let mut hasher = DefaultHasher::new();
        (topic, id, partition).hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// Why one partition's batch was not appended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) refusal: KafkaError,
    /// The leader to go to instead, if that is the reason.
    pub(super) leader: Option<Leader>,
    /// The failure is that of an earlier batch.
    is_repeated: bool,
}

impl Failure {
    pub(super) fn new(refusal: KafkaError, leader: Option<Leader>) -> Self {
        Self { refusal, leader, is_repeated: false }
    }

    /// Whether the batch has left a gap that its client will fill by sending it again.
    fn leaves_gap(&self) -> bool {
        PASSING.contains(&self.refusal.code) && !self.is_repeated && !planted::is(Bug::RefusalOvertaken)
    }
}

struct Refused {
    failure: Failure,
    answered: Option<Instant>,
    /// How many more batches an idempotent producer may have sent before it read the refusal.
    behind: usize,
}

impl Refused {
    fn is_fresh(&self) -> bool {
        self.answered.is_none_or(|answered| answered.elapsed() < ON_ITS_WAY)
    }
}

/// A transactional batch that its client has been told to retry.
struct Unacknowledged {
    failure: Failure,
    next_sequence: i32,
}

#[derive(Default)]
pub(super) struct Refusals {
    recent: BTreeMap<Key, Refused>,
    unacknowledged: BTreeMap<Key, Unacknowledged>,
}

impl Refusals {
    /// Call it once for each request.
    pub(super) fn make_room(&mut self) {
        if self.recent.len() >= PARTITIONS_MAX {
            self.recent.retain(|_, refused| refused.is_fresh());
        }
    }

    /// Queues a batch with `append`, unless it follows one that its client has yet to send again.
    pub(super) fn unless_behind<T>(
        &mut self,
        key: Key,
        append: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if let Some(refused) = self.recent.get(&key).filter(|refused| refused.is_fresh()) {
            return Err(refused.failure.clone());
        }
        append().inspect_err(|failure| self.note(key, failure, None))
    }

    /// The outcome that the client is told. Call it in the order of the requests.
    pub(super) fn answer<T>(&mut self, key: Key, outcome: Result<T, Failure>) -> Result<T, Failure> {
        if let Err(failure) = &outcome
            && (failure.leaves_gap() || failure.is_repeated)
        {
            self.note(key, failure, Some(Instant::now()));
            return outcome;
        }
        let Some(refused) = self.recent.get_mut(&key) else { return outcome };

        let outcome = outcome.map_err(|failure| match failure.refusal.code {
            ErrorCode::OutOfOrderSequenceNumber => refused.failure.clone(),
            _ => failure,
        });
        // A refusal that is not answered yet belongs to a later batch.
        refused.behind -= usize::from(refused.answered.is_some());
        if refused.behind == 0 {
            self.recent.remove(&key);
        }
        outcome
    }

    /// Makes the client retry a stored batch if it has to retry the preceding one. librdkafka takes a success as the
    /// acknowledgement of all earlier batches, but an abandoned batch may hold their sequence numbers (ADR 032).
    /// Call it in the order of the requests.
    pub(super) fn acknowledge_in_order<T>(
        &mut self,
        key: Key,
        batch: &BatchFacts,
        outcome: Result<T, Failure>,
    ) -> Result<T, Failure> {
        let preceding = self.unacknowledged.remove(&key).filter(|last| last.next_sequence == batch.base_sequence);
        let failure = match (outcome, preceding) {
            (Ok(appended), None) => return Ok(appended),
            (Ok(_), Some(preceding)) => preceding.failure,
            (Err(failure), _) => failure,
        };

        if PASSING.contains(&failure.refusal.code) {
            if self.unacknowledged.len() >= PARTITIONS_MAX {
                self.unacknowledged.pop_first();
            }
            let next_sequence = batch.base_sequence.wrapping_add(batch.record_count) & i32::MAX;
            self.unacknowledged.insert(key, Unacknowledged { failure: failure.clone(), next_sequence });
        }
        Err(failure)
    }

    fn note(&mut self, key: Key, failure: &Failure, answered: Option<Instant>) {
        if failure.leaves_gap() && (self.recent.len() < PARTITIONS_MAX || self.recent.contains_key(&key)) {
            let failure = Failure { is_repeated: true, ..failure.clone() };
            self.recent.insert(key, Refused { failure, answered, behind: PRODUCER_BATCHES_KEPT });
        }
    }
}

#[cfg(test)]
mod tests {
    use ErrorCode::{NotLeaderOrFollower, OutOfOrderSequenceNumber};

    use super::*;

    const KEY: Key = Key(1);

    fn failed(code: ErrorCode) -> Result<(), Failure> {
        Err(Failure::new(code.into(), None))
    }

    fn code(outcome: Result<(), Failure>) -> ErrorCode {
        outcome.err().map_or(ErrorCode::None, |failure| failure.refusal.code)
    }

    #[tokio::test(start_paused = true)]
    async fn no_batch_is_appended_until_the_client_can_have_read_a_refusal() {
        let mut refusals = Refusals::default();
        let first = refusals.unless_behind(KEY, || failed(NotLeaderOrFollower));
        tokio::time::advance(100 * ON_ITS_WAY).await;
        let second = refusals.unless_behind(KEY, || Ok(()));
        assert_eq!(code(refusals.unless_behind(Key(2), || Ok(()))), ErrorCode::None);

        assert_eq!(code(refusals.answer(KEY, first)), NotLeaderOrFollower);
        assert_eq!(code(refusals.unless_behind(KEY, || Ok(()))), NotLeaderOrFollower);
        tokio::time::advance(ON_ITS_WAY).await;
        assert_eq!(code(refusals.answer(KEY, second)), NotLeaderOrFollower);
        assert_eq!(code(refusals.unless_behind(KEY, || Ok(()))), ErrorCode::None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_sequence_error_between_two_refusals_repeats_them() {
        let mut refusals = Refusals::default();
        assert_eq!(code(refusals.answer(KEY, failed(NotLeaderOrFollower))), NotLeaderOrFollower);
        tokio::time::advance(ON_ITS_WAY).await;
        let third = refusals.unless_behind(KEY, || failed(NotLeaderOrFollower));
        assert_eq!(code(refusals.answer(KEY, failed(OutOfOrderSequenceNumber))), NotLeaderOrFollower);
        assert_eq!(code(refusals.answer(KEY, third)), NotLeaderOrFollower);
    }

    #[test]
    fn no_batch_is_acknowledged_before_the_retry_of_the_preceding_one() {
        let mut refusals = Refusals::default();
        let mut answer = |base_sequence: i32, outcome: Result<(), Failure>| {
            let batch = BatchFacts { base_sequence, ..model::record::sample_facts(2, 0) };
            code(refusals.acknowledge_in_order(KEY, &batch, outcome))
        };
        answer(0, failed(NotLeaderOrFollower));
        assert_eq!([2, 4].map(|sequence| answer(sequence, Ok(()))), [NotLeaderOrFollower; 2]);
        assert_eq!([0, 2, 4, 6].map(|sequence| answer(sequence, Ok(()))), [ErrorCode::None; 4]);

        answer(8, failed(ErrorCode::InvalidRecord));
        assert_eq!(answer(10, Ok(())), ErrorCode::None, "a final error is not repeated");
    }

    #[test]
    fn a_sequence_error_behind_a_refusal_repeats_it_for_one_window_of_batches() {
        let mut refusals = Refusals::default();
        let mut answer = |error| code(refusals.answer(KEY, failed(error)));
        assert_eq!(answer(OutOfOrderSequenceNumber), OutOfOrderSequenceNumber);
        answer(NotLeaderOrFollower);
        for _ in 0..PRODUCER_BATCHES_KEPT {
            assert_eq!(answer(OutOfOrderSequenceNumber), NotLeaderOrFollower);
        }
        assert_eq!(answer(OutOfOrderSequenceNumber), OutOfOrderSequenceNumber);
    }
}
