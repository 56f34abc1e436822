//! The partitions for which a connection was told to send a batch again. Batches that were on their way behind it get
//! the same answer. Appended, they would overtake it; called out of order, they would make librdkafka raise its epoch
//! and send batches of unknown outcome as new ones.
//!
//! A partition keeps the order of a producer that it knows, but accepts any sequence number from a *new* producer. If
//! it stored that producer's second batch first, librdkafka would report the rejected first batch as delivered too.
//!
//! Invariants: no batch of a new producer overtakes a rejected one, however late it arrives. The connection closes
//! rather than forget such a gap, and its client then sends all unacknowledged batches again in order.
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use model::limits::PRODUCER_BATCHES_KEPT;
use model::planted::{self, Bug};
use model::record::BatchFacts;
use node_base::Leader;
use tokio::time::Instant;
use wire::kafka::{ErrorCode, Uuid};

use super::errors::KafkaError;

const PARTITIONS_MAX: usize = 10_000;
/// How long after a rejection every batch for its partition is rejected too. This is shorter than clients wait before
/// they retry, and keeps the order of most batches that have no sequence numbers. No guarantee depends on it.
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
    pub(super) rejection: KafkaError,
    /// The leader to go to instead, if that is the reason.
    pub(super) leader: Option<Leader>,
    /// The failure is that of an earlier batch.
    is_repeated: bool,
}

impl Failure {
    pub(super) fn new(rejection: KafkaError, leader: Option<Leader>) -> Self {
        Self { rejection, leader, is_repeated: false }
    }

    /// Whether the batch has left a gap that its client will fill by sending it again.
    fn leaves_gap(&self) -> bool {
        PASSING.contains(&self.rejection.code) && !self.is_repeated && !planted::is(Bug::RefusalOvertaken)
    }
}

struct Refused {
    failure: Failure,
    answered: Option<Instant>,
    /// How many more batches an idempotent producer may have sent before it read the rejection.
    behind: usize,
}

impl Refused {
    fn is_fresh(&self) -> bool {
        self.answered.is_none_or(|answered| answered.elapsed() < ON_ITS_WAY)
    }
}

/// The last batch of a partition that an idempotent producer has to send again.
struct Gap {
    failure: Failure,
    producer: (i64, i16),
    next_sequence: i32,
}

#[derive(Default)]
struct Gaps(BTreeMap<Key, Gap>);

impl Gaps {
    /// Forgets the partition's gap, and returns its failure if `batch` directly follows it. Any other batch shows that
    /// the client has read the failure.
    fn take(&mut self, key: Key, batch: &BatchFacts) -> Option<Failure> {
        let gap = self.0.remove(&key)?;
        let follows =
            gap.producer == (batch.producer_id, batch.producer_epoch) && gap.next_sequence == batch.base_sequence;
        follows.then_some(gap.failure)
    }

    fn note(&mut self, key: Key, batch: &BatchFacts, failure: &Failure) {
        if PASSING.contains(&failure.rejection.code) {
            let producer = (batch.producer_id, batch.producer_epoch);
            let next_sequence = batch.base_sequence.wrapping_add(batch.record_count) & i32::MAX;
            self.0.insert(
                key,
                Gap { failure: Failure { is_repeated: true, ..failure.clone() }, producer, next_sequence },
            );
        }
    }
}

#[derive(Default)]
pub(super) struct Rejections {
    recent: BTreeMap<Key, Refused>,
    /// The gaps in the order in which batches are appended.
    unappended: Gaps,
    /// The gaps in the order in which transactional batches are acknowledged.
    unacknowledged: Gaps,
    /// Whether the outcome of a new producer's batch is still open. No later request may begin until it is known.
    pub(super) awaits_new_producer: bool,
}

impl Rejections {
    /// Call it once for each request. Returns false if the connection has too many gaps to continue.
    pub(super) fn make_room(&mut self) -> bool {
        if self.recent.len() >= PARTITIONS_MAX {
            self.recent.retain(|_, refused| refused.is_fresh());
        }
        self.unappended.0.len().max(self.unacknowledged.0.len()) < PARTITIONS_MAX
    }

    /// Like [`Self::unless_behind`], for the batch of a new producer.
    pub(super) fn unless_behind_gap<T>(
        &mut self,
        key: Key,
        batch: &BatchFacts,
        append: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let queued = match self.unappended.take(key, batch).filter(|_| !planted::is(Bug::GapForgotten)) {
            Some(failure) => Err(failure),
            None => self.unless_behind(key, append),
        };
        match &queued {
            Ok(_) => self.awaits_new_producer = true,
            Err(failure) => self.unappended.note(key, batch, failure),
        }
        queued
    }

    /// Records the failure of a batch in a request for which the connection has waited.
    pub(super) fn note_gap(&mut self, key: Key, batch: &BatchFacts, failure: &Failure) {
        self.unappended.note(key, batch, failure);
    }

    /// Queues a batch with `append`, unless another batch for its partition has just been rejected.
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
            && failure.leaves_gap()
        {
            self.note(key, failure, Some(Instant::now()));
            return outcome;
        }
        let Some(refused) = self.recent.get_mut(&key) else { return outcome };

        if outcome.as_ref().is_err_and(|failure| failure.is_repeated) {
            // This may be a quick retry of the rejected batch, with a whole new window of batches behind it.
            refused.behind = PRODUCER_BATCHES_KEPT;
            return outcome;
        }

        let outcome = outcome.map_err(|failure| match failure.rejection.code {
            ErrorCode::OutOfOrderSequenceNumber => refused.failure.clone(),
            _ => failure,
        });
        // A rejection that is not answered yet belongs to a later batch.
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
        let failure = match (outcome, self.unacknowledged.take(key, batch)) {
            (Ok(appended), None) => return Ok(appended),
            (Ok(_), Some(failure)) | (Err(failure), _) => failure,
        };
        self.unacknowledged.note(key, batch, &failure);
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
        outcome.err().map_or(ErrorCode::None, |failure| failure.rejection.code)
    }

    #[tokio::test(start_paused = true)]
    async fn no_batch_is_appended_until_the_client_can_have_read_a_rejection() {
        let mut rejections = Rejections::default();
        let first = rejections.unless_behind(KEY, || failed(NotLeaderOrFollower));
        tokio::time::advance(100 * ON_ITS_WAY).await;
        let second = rejections.unless_behind(KEY, || Ok(()));
        assert_eq!(code(rejections.unless_behind(Key(2), || Ok(()))), ErrorCode::None);

        assert_eq!(code(rejections.answer(KEY, first)), NotLeaderOrFollower);
        assert_eq!(code(rejections.unless_behind(KEY, || Ok(()))), NotLeaderOrFollower);
        tokio::time::advance(ON_ITS_WAY).await;
        assert_eq!(code(rejections.answer(KEY, second)), NotLeaderOrFollower);
        assert_eq!(code(rejections.unless_behind(KEY, || Ok(()))), ErrorCode::None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_sequence_error_between_two_rejections_repeats_them() {
        let mut rejections = Rejections::default();
        assert_eq!(code(rejections.answer(KEY, failed(NotLeaderOrFollower))), NotLeaderOrFollower);
        tokio::time::advance(ON_ITS_WAY).await;
        let third = rejections.unless_behind(KEY, || failed(NotLeaderOrFollower));
        assert_eq!(code(rejections.answer(KEY, failed(OutOfOrderSequenceNumber))), NotLeaderOrFollower);
        assert_eq!(code(rejections.answer(KEY, third)), NotLeaderOrFollower);
    }

    #[tokio::test(start_paused = true)]
    async fn a_sequence_error_behind_a_quick_retry_repeats_the_rejection() {
        let answer_rest_of_window = |rejections: &mut Rejections| {
            for _ in 1..PRODUCER_BATCHES_KEPT {
                assert_eq!(code(rejections.answer(KEY, failed(OutOfOrderSequenceNumber))), NotLeaderOrFollower);
            }
        };
        let mut rejections = Rejections::default();
        assert_eq!(code(rejections.answer(KEY, failed(NotLeaderOrFollower))), NotLeaderOrFollower);
        answer_rest_of_window(&mut rejections);

        let retry = rejections.unless_behind(KEY, || Ok(()));
        assert_eq!(code(rejections.answer(KEY, retry)), NotLeaderOrFollower);
        tokio::time::advance(ON_ITS_WAY).await;
        answer_rest_of_window(&mut rejections);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_producer_fills_its_gap_first_or_gives_it_up() {
        let mut rejections = Rejections::default();
        let mut send = async |base_sequence: i32, outcome: Result<(), Failure>| {
            tokio::time::advance(Duration::from_secs(3_600)).await;
            let batch = BatchFacts { base_sequence, ..model::record::sample_facts(2, 0) };
            let queued = rejections.unless_behind_gap(KEY, &batch, || outcome);
            code(rejections.answer(KEY, queued))
        };
        for resent in [0, 2] {
            send(0, failed(NotLeaderOrFollower)).await;
            assert_eq!([send(2, Ok(())).await, send(4, Ok(())).await], [NotLeaderOrFollower; 2]);
            assert_eq!(send(resent, Ok(())).await, ErrorCode::None);
        }
        assert!(rejections.awaits_new_producer);
    }

    #[test]
    fn a_connection_with_too_many_gaps_cannot_continue() {
        let mut rejections = Rejections::default();
        let failure = failed(NotLeaderOrFollower).unwrap_err();
        for key in 0..PARTITIONS_MAX as u64 {
            assert!(rejections.make_room());
            rejections.note_gap(Key(key), &model::record::sample_facts(1, 0), &failure);
        }
        assert!(!rejections.make_room());
    }

    #[test]
    fn no_batch_is_acknowledged_before_the_retry_of_the_preceding_one() {
        let mut rejections = Rejections::default();
        let mut answer = |base_sequence: i32, outcome: Result<(), Failure>| {
            let batch = BatchFacts { base_sequence, ..model::record::sample_facts(2, 0) };
            code(rejections.acknowledge_in_order(KEY, &batch, outcome))
        };
        answer(0, failed(NotLeaderOrFollower));
        assert_eq!([2, 4].map(|sequence| answer(sequence, Ok(()))), [NotLeaderOrFollower; 2]);
        assert_eq!([0, 2, 4, 6].map(|sequence| answer(sequence, Ok(()))), [ErrorCode::None; 4]);

        answer(8, failed(ErrorCode::InvalidRecord));
        assert_eq!(answer(10, Ok(())), ErrorCode::None, "a final error is not repeated");
    }

    #[test]
    fn a_sequence_error_behind_a_rejection_repeats_it_for_one_window_of_batches() {
        let mut rejections = Rejections::default();
        let mut answer = |error| code(rejections.answer(KEY, failed(error)));
        assert_eq!(answer(OutOfOrderSequenceNumber), OutOfOrderSequenceNumber);
        answer(NotLeaderOrFollower);
        for _ in 0..PRODUCER_BATCHES_KEPT {
            assert_eq!(answer(OutOfOrderSequenceNumber), NotLeaderOrFollower);
        }
        assert_eq!(answer(OutOfOrderSequenceNumber), OutOfOrderSequenceNumber);
    }
}
