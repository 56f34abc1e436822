//! Append: from a caller's batches to the inbox of the partition's actor, and the outcome back.
//! Invariants: only markers enter an inbox without the checks of `checked_job`. A job is queued before `append`
//! returns, so a caller's appends keep their order. A queue's leader admits the jobs of `append`, but never a marker.
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use model::controller::migrations::Side;
use model::controller::{Image, Topic};
use model::cursor::MessageMeta;
use model::machine::{AppendError, TransactionRejection};
use model::record::BatchFacts;
use model::stream::{IdRejection, UnmetCondition, mirror};
use model::transaction::{self, End, ProducerEpoch, Step};
use node_base::retry::Retry;
use node_base::router::{AppendChain, AppendJob, ChainGuard, Committed, LocalPartition, Refused};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use wire::kafka::batch::Marker;

use super::{AppendRequest, AppendResult, Log, deletions};
use crate::trace::TracedOperation;
use crate::{Error, Leader, PartitionRef};

type Outcome = oneshot::Receiver<Result<Committed, Refused>>;

/// How long the sender of a marker waits for its commit.
const MARKER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a producer waits for a replica that has no quorum. It exceeds the time for which the partition's actor
/// holds appends, so the actor rejects those first, in their order.
const NO_QUORUM_TIMEOUT: Duration = Duration::from_secs(6);
/// After a mirror has recorded a rejected write, its leader rejects writers for this long without an entry.
const MIRROR_REJECTION_INTERVAL_MS: u64 = 5_000;

impl Log {
    /// Appends batches; they are enqueued by this call, in call order, and the future only waits for the commit.
    /// Dropping the future takes nothing back.
    pub fn append(&self, request: AppendRequest) -> BoxFuture<'static, Result<AppendResult, Error>> {
        self.try_append(request).unwrap_or_else(|error| Box::pin(ready(Err(error))))
    }

    /// [`Log::append`] for a caller that must know at once whether the batches are enqueued.
    pub fn try_append(&self, request: AppendRequest) -> Result<BoxFuture<'static, Result<AppendResult, Error>>, Error> {
        let partition = request.partition;
        let timeout = request.timeout;
        let log = self.clone();
        let bytes: usize = request.batches.iter().map(Bytes::len).sum();
        let records: u64 = request.batches.iter().map(records_in).sum();
        let traced = self.traced_batch(partition, request.batches.first());
        let local = self.appendable(partition)?;
        if request.begin.is_some() {
            check_aborted_count(&local, &request.batches, self.0.aborted_max.load(Ordering::Relaxed))
                .inspect_err(|error| note_if_limit(self, partition, *error))?;
        }
        let note = request.begin.map(Step::Begin).map(note_of);
        let (job, outcome) = checked_job(self, &local, request.batches, note, None)?;
        local.inbox().push_produced(job);

        // The timeout starts with this call, not with the first poll.
        let enqueued_at = Instant::now();
        Ok(Box::pin(async move {
            // An abandoned job keeps its place in the log and its share of the budget, as it does after a timeout.
            let decided = tokio::select! {
                biased;
                decided = log.committed(partition, outcome, enqueued_at + timeout) => decided,
                () = until_quorum_is_lost(&local, enqueued_at) => Err(log.rejection(partition, Refused::Unknown(None))),
            };
            let appended = decided.map(|committed| {
                local.traffic().produced_bytes.inc_by(bytes as u64);
                local.traffic().produced_records.inc_by(records);
                appended(&local, committed)
            });
            if let Some(traced) = traced {
                let offset = appended.as_ref().ok().map(|appended| appended.base_offset);
                let result = appended.as_ref().err().map_or("ok".to_owned(), ToString::to_string);
                traced.log(TracedOperation { op: "produce", offset, result: &result });
            }
            appended
        }))
    }

    /// Appends the marker of a transaction; it is enqueued by this call, and the future waits until it is applied.
    /// Succeeds too if the transaction is not open here. Neither a full disk nor the node's budget rejects a marker,
    /// since readers wait for it.
    ///
    /// # Errors
    /// The partition does not exist, is not led here, or has not answered in time. Repeating a marker does no harm.
    pub fn end_transaction(
        &self,
        partition: PartitionRef,
        producer: ProducerEpoch,
        end: End,
        coordinator_epoch: i32,
    ) -> BoxFuture<'static, Result<(), Error>> {
        let is_commit = end.outcome == transaction::Outcome::Commit;
        let marker = Marker { producer_id: producer.id, producer_epoch: producer.epoch, is_commit, coordinator_epoch };
        let enqueued = self.enqueue_marker(partition, marker.build(self.clock.stamp_ms()), end);

        let log = self.clone();
        let deadline = Instant::now() + MARKER_TIMEOUT;
        Box::pin(async move { log.committed(partition, enqueued?, deadline).await.map(drop) })
    }

    fn enqueue_marker(&self, partition: PartitionRef, marker: Bytes, end: End) -> Result<Outcome, Error> {
        let local = self.appendable(partition)?;
        if local.shard().is_some() {
            return Err(Error::Rejected(AppendError::InvalidRecord));
        }

        let bytes = marker.len();
        let admission = local.appends().charge(bytes);
        let note = Some(note_of(Step::End(end)));
        let (reply, outcome) = oneshot::channel();
        let chain = ChainGuard::default();
        local.inbox().push(AppendJob { batches: vec![marker], note, stamp: false, bytes, admission, chain, reply });
        Ok(outcome)
    }

    async fn committed(
        &self,
        partition: PartitionRef,
        outcome: Outcome,
        deadline: Instant,
    ) -> Result<Committed, Error> {
        match timeout_at(deadline, outcome).await {
            Ok(Ok(decided)) => decided.map_err(|refused| self.rejection(partition, refused)),
            Ok(Err(_dropped)) => Err(Error::Unavailable("the partition failed and is restarting".to_owned())),
            Err(_elapsed) => Err(Error::Timeout),
        }
    }

    /// Queues batches for a partition that is led here, if the disks and the node's budget have room for them.
    /// `note` is the metadata of the first batch. The caller has applied the rules of the partition's queue.
    #[doc(hidden)]
    pub fn enqueue(
        &self,
        local: &LocalPartition,
        batches: Vec<Bytes>,
        note: Option<MessageMeta>,
        chain: Option<AppendChain>,
    ) -> Result<Outcome, Error> {
        let (job, outcome) = checked_job(self, local, batches, note, chain)?;
        local.inbox().push(job);
        Ok(outcome)
    }

    pub(super) fn rejection(&self, partition: PartitionRef, refused: Refused) -> Error {
        let leader = |hint| {
            let known = self.group(partition).map(|group| self.leader(group)).unwrap_or_default();
            // The hint comes from the Raft group itself; the heartbeats may know better by now.
            Leader { node: known.node.or(hint), ..known }
        };
        match refused {
            Refused::NotLeader(hint) | Refused::Unknown(hint) => Error::NotLeader { leader: leader(hint) },
            Refused::Rejected(error) => {
                note_if_limit(self, partition, error);
                Error::Rejected(error)
            }
            Refused::Busy => Error::Busy,
            Refused::Stopped(why) => Error::Unavailable(why),
        }
    }
}

/// Logs a rejection that a Kafka producer retries until it times out.
fn note_if_limit(log: &Log, partition: PartitionRef, error: AppendError) {
    if matches!(error, AppendError::QueueFull | AppendError::Transaction(TransactionRejection::TooMany)) {
        let image = log.image();
        let topic = image.topic_by_id(partition.topic).map_or("", |topic| topic.name.as_str());
        log.note_limit(&error.to_string(), format_args!("{topic}-{}", partition.index.0));
    }
}

/// Builds the job for `batches`, if the disks and the node's budget have room for them.
fn checked_job(
    log: &Log,
    local: &LocalPartition,
    batches: Vec<Bytes>,
    note: Option<MessageMeta>,
    chain: Option<AppendChain>,
) -> Result<(AppendJob, Outcome), Error> {
    if let Some(why) = log.lacks_space(local).filter(|_| !deletions::may_use_reserve(log, local, &batches)) {
        return Err(Error::Unavailable(why.to_owned()));
    }
    if batches.is_empty() || local.shard().is_some() {
        return Err(Error::Rejected(AppendError::InvalidRecord));
    }

    let image = log.image();
    let topic = image.topic_by_id(local.placement().id).ok_or(Error::UnknownPartition)?;
    check_mirror(log, &image, topic, local)?;
    let stamp = image.configs().is_log_append_time(topic, Some(log.node_id()));

    let bytes = batches.iter().map(Bytes::len).sum();
    let admission = local.appends().admit(bytes).ok_or(Error::Busy)?;

    let (reply, outcome) = oneshot::channel();
    let chain = ChainGuard::new(chain);
    Ok((AppendJob { batches, note, stamp, bytes, admission, chain, reply }, outcome))
}

/// Ends once an append has waited for [`NO_QUORUM_TIMEOUT`], and no quorum has answered the replica for as long.
async fn until_quorum_is_lost(local: &LocalPartition, enqueued_at: Instant) {
    let had_quorum = || local.raft().metrics().quorum_acked_ago.is_some_and(|ago| ago < NO_QUORUM_TIMEOUT);
    sleep_until(enqueued_at + NO_QUORUM_TIMEOUT).await;
    while local.role().leads || had_quorum() {
        sleep(Retry::SLOW.delay()).await;
    }
}

fn note_of(step: Step) -> MessageMeta {
    MessageMeta { transaction: Some(step), ..MessageMeta::default() }
}

/// Rejects a new transaction while the partition remembers too many aborted ones. Replicas differ in that number, so
/// apply cannot judge it.
fn check_aborted_count(local: &LocalPartition, batches: &[Bytes], aborted_max: usize) -> Result<(), AppendError> {
    let first = batches.first().and_then(|batch| BatchFacts::read(batch).ok());
    let is_refused = local.raft().partition(|machine| {
        let is_open = first.is_some_and(|facts| machine.transactions().open_of(facts.producer_id).is_some());
        !is_open && machine.transactions().aborted_count() >= aborted_max
    });
    if is_refused == Some(true) { Err(TransactionRejection::TooMany.into()) } else { Ok(()) }
}

/// Keeps writes out of a read-only log, which would store each as a dead batch.
fn check_mirror(log: &Log, image: &Image, topic: &Topic, local: &LocalPartition) -> Result<(), AppendError> {
    let mut namesakes = image.settings.sections.migrations.values().filter_map(|one| one.topics.get(&topic.name));
    let Some(migrated) = namesakes.find(|migrated| migrated.id == topic.id) else { return Ok(()) };

    let is_recent = |at_ms: i64| log.clock.wall_ms().abs_diff(at_ms) < MIRROR_REJECTION_INTERVAL_MS;
    let is_refused = match local.raft().partition(|machine| mirror::state(machine.stream())).flatten() {
        Some(state) => state.refused_at_ms.is_some_and(is_recent),
        // A new partition does not follow its topic yet, and one record would keep it from becoming a mirror.
        None => matches!(migrated.side, Side::Source | Side::Returning | Side::Returned),
    };
    if is_refused { Err(IdRejection::Unmet(UnmetCondition::Mirrored).into()) } else { Ok(()) }
}

fn records_in(batch: &Bytes) -> u64 {
    BatchFacts::read(batch).map_or(0, |facts| u64::try_from(facts.record_count).unwrap_or(0))
}

fn appended(local: &LocalPartition, committed: Committed) -> AppendResult {
    let log_start = local.raft().partition(|machine| machine.log_start()).unwrap_or(-1);
    let Committed { base_offset, is_duplicate, stamped_ms: log_append_time_ms, .. } = committed;
    AppendResult { base_offset, is_duplicate, log_append_time_ms, log_start }
}
