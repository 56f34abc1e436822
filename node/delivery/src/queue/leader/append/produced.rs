//! Applies a queue's TTL and length limit to the batches of Kafka producers, the console and the admin API (ADR 082).
//!
//! The partition's inbox holds these batches while the queue has such a rule. This loop takes them in order, and
//! rejects each or passes it on with metadata for its records. The batch's bytes never change. A queue that rejects
//! publishes admits the batches in rounds, under the same lock as its publishes.
//!
//! Invariants: a rejected batch is not appended, so it uses no sequence numbers. The retry of a stored batch is never
//! rejected for lack of room. No record of a transaction is dead-lettered on arrival, because it may still be aborted.
use std::collections::{BTreeSet, VecDeque};
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use model::controller::topology::Arguments;
use model::cursor::WholeBatch;
use model::level::Level;
use model::limits::CURSOR_SETTLE_MAX;
use model::machine::AppendError;
use model::producer::SequenceCheck;
use model::record::BatchFacts;
use node_base::retry::Retry;
use node_base::router::{AppendJob, Committed, Refused};
use node_peer::rpc::queues::PublishOptions;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::{Length, Room, expiry_time};
use crate::served_log::{CURSOR, ServedLog, restricts_producers};

/// How long batches wait for a queue that is not open, or for a round that makes no progress. They use the node's
/// memory for appends meanwhile, which other partitions need too.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Admits the batches that the partition's inbox holds. Never returns.
pub(crate) async fn admit(log: &ServedLog) {
    let inbox = log.local.inbox();
    let mut rules = log.watch_rules();
    loop {
        let jobs = inbox.take_held(&log.admitter, || restricts_producers(&log.rules()));
        if jobs.is_empty() {
            tokio::select! {
                biased;
                () = log.admitter.until_held() => {}
                _the_log_has_the_sender = rules.changed() => {}
            }
        } else {
            Box::pin(Waiting { log, jobs, rejected: BTreeSet::new() }.finish()).await;
            tokio::task::coop::consume_budget().await;
        }
    }
}

/// The batches that were held at one moment, oldest first. A producer's job has one batch.
struct Waiting<'a> {
    log: &'a ServedLog,
    jobs: VecDeque<AppendJob>,
    /// The producers of the rejected batches, whose later batches must not overtake those. All producers without
    /// sequence numbers have the same id.
    rejected: BTreeSet<i64>,
}

enum Decision {
    Append(WholeBatch),
    Reject,
    /// The batch fits only if consumers take earlier messages of this round.
    NextRound,
}

/// A batch on its way into the log, whose producer gets the outcome from this loop.
struct Submitted {
    outcome: oneshot::Receiver<Result<Committed, Refused>>,
    reply: oneshot::Sender<Result<Committed, Refused>>,
}

impl Waiting<'_> {
    /// Submits or rejects every batch.
    async fn finish(mut self) {
        let log = self.log;
        let deadline = Instant::now() + STALL_TIMEOUT;
        while !self.jobs.is_empty() {
            if self.run_round().await {
                continue;
            }

            // Like the partition's actor, keep the batches while the followers may only be late.
            let may_lead = log.local.role().leads || log.context.router.may_still_lead(&log.local);
            if may_lead && Instant::now() < deadline {
                sleep(Retry::POLL.delay()).await;
            } else {
                self.reject_all();
            }
        }
    }

    /// Makes the producers retry all batches that are not submitted, including those that the inbox still holds.
    fn reject_all(&mut self) {
        let role = self.log.local.role();
        let refused = if role.leads { Refused::Busy } else { Refused::NotLeader(None) };
        self.jobs.extend(self.log.local.inbox().take_held(&self.log.admitter, || true));
        for job in self.jobs.drain(..) {
            let _gone = job.reply.send(Err(refused.clone()));
        }
    }

    /// Waits for one step of a round. A step lasts as long as the partition has no quorum, so the batches behind it are
    /// rejected at intervals.
    async fn wait_for<T>(&mut self, step: impl Future<Output = T>) -> T {
        let mut step = pin!(step);
        loop {
            match timeout(STALL_TIMEOUT, step.as_mut()).await {
                Ok(result) => return result,
                Err(_elapsed) => self.reject_all(),
            }
        }
    }

    /// Submits or rejects at least the first batch. Returns false instead if the queue is not open on this node.
    async fn run_round(&mut self) -> bool {
        let log = self.log;
        let rules = log.rules();
        let Some(max) = Length::rejected_beyond(&rules) else {
            // The cursor stores the expiry times, and a new queue has none until its first leader has opened it.
            if rules.message_ttl_ms.is_some() && log.cursor(|_| ()).is_none() {
                return false;
            }
            while let Some(job) = self.next_admitted(&rules, None) {
                log.local.inbox().push(job);
            }
            return true;
        };

        let _alone = self.wait_for(log.queue_loop.admitting.lock()).await;
        let Some(length) = self.wait_for(log.queue_loop.length()).await else { return false };
        let mut room = Room { length, max, is_upper_bound: false };
        let mut submitted = Vec::new();
        while let Some(mut job) = self.next_admitted(&rules, Some(&mut room)) {
            let (reply, outcome) = oneshot::channel();
            submitted.push(Submitted { outcome, reply: std::mem::replace(&mut job.reply, reply) });
            log.local.inbox().push(job);
            tokio::task::coop::consume_budget().await;
        }

        for Submitted { outcome, reply } in submitted {
            let outcome = self.wait_for(outcome).await;
            let _gone = reply.send(outcome.unwrap_or(Err(Refused::Unknown(None))));
        }
        true
    }

    /// Returns the next job to submit in this round, with its metadata. Rejects the jobs before it.
    fn next_admitted(&mut self, rules: &Arguments, mut room: Option<&mut Room>) -> Option<AppendJob> {
        loop {
            let mut job = self.jobs.pop_front()?;
            // The state machine rejects a batch that cannot be read.
            let Some(Ok(facts)) = job.batches.first().map(|batch| BatchFacts::read(batch)) else { return Some(job) };

            match self.decide(&job.batches[0], &facts, rules, room.as_deref_mut()) {
                Decision::Append(whole_batch) => {
                    if whole_batch != WholeBatch::default() {
                        job.note.get_or_insert_default().whole_batch = Some(whole_batch);
                    }
                    return Some(job);
                }
                Decision::Reject => {
                    self.rejected.insert(facts.producer_id);
                    let _gone = job.reply.send(Err(Refused::Rejected(AppendError::QueueFull)));
                }
                Decision::NextRound => {
                    self.jobs.push_front(job);
                    return None;
                }
            }
        }
    }

    fn decide(&self, batch: &Bytes, facts: &BatchFacts, rules: &Arguments, room: Option<&mut Room>) -> Decision {
        let log = self.log;
        let now_ms = log.context.clock.now().latest_ms;
        let expires_at = expiry_time(rules, None, None, now_ms).filter(|_| stores_whole_batches(log));
        let mut whole_batch = WholeBatch { expires_at, surplus: 0 };
        if is_stored(log, facts) {
            return Decision::Append(whole_batch);
        }
        if self.rejected.contains(&facts.producer_id) {
            return Decision::Reject;
        }

        if let Some(room) = room {
            let records = facts.record_count.unsigned_abs();
            let fitting = room.fitting(batch, records.into());
            let surplus = records - fitting.messages as u32;
            if surplus > 0 && room.is_upper_bound {
                return Decision::NextRound;
            }

            if surplus == 0 || may_dead_letter(log, facts, surplus) {
                whole_batch.surplus = surplus;
                room.add(fitting);
            } else if would_wait_forever(log, facts, room) {
                room.fill();
            } else {
                return Decision::Reject;
            }
        }

        let needs_memory = whole_batch != WholeBatch::default();
        if needs_memory && log.cursor(|cursor| whole_batch.fits(facts.record_count, cursor, 0)) == Some(false) {
            return Decision::Reject;
        }
        Decision::Append(whole_batch)
    }
}

/// Whether the cluster's storage level allows metadata for the records of a producer's batch.
fn stores_whole_batches(log: &ServedLog) -> bool {
    log.context.image.borrow().require(Level::V8).is_ok()
}

/// Whether the batch repeats one that the log has. The state machine acknowledges such a batch and stores no record.
fn is_stored(log: &ServedLog, facts: &BatchFacts) -> bool {
    let judge = || log.machine(|machine| machine.producers().judge(facts));
    facts.has_producer() && matches!(judge(), Ok(Ok(SequenceCheck::Duplicate { .. })))
}

/// Whether the batch can be appended with its last `surplus` records as dead letters (`reject-publish-dlx`).
fn may_dead_letter(log: &ServedLog, facts: &BatchFacts, surplus: u32) -> bool {
    // A cursor that has not learned of a new dead-letter exchange yet would drop the records.
    log.dead_letters_overflow(&PublishOptions::default())
        && log.cursor(|cursor| cursor.config().dead_letters) == Some(true)
        && !facts.is_transactional()
        && surplus as usize <= CURSOR_SETTLE_MAX
        && stores_whole_batches(log)
}

/// Whether consumers cannot make more room for a batch: the queue is empty, or the producer has an open transaction and
/// all messages wait for a transaction. A limit of 0 is meant to keep every message out.
fn would_wait_forever(log: &ServedLog, facts: &BatchFacts, room: &Room) -> bool {
    if room.max.messages == 0 || room.max.bytes == 0 {
        return false;
    }

    let now_ms = log.context.queue_now().wall;
    let blocked = log.machine(|machine| {
        let is_open = machine.transactions().open_of(facts.producer_id).is_some();
        let cursor = machine.cursor(CURSOR).filter(|_| is_open);
        cursor.map_or(0, |cursor| cursor.ready_in(machine.last_stable_offset(), cursor.state().next, now_ms))
    });
    room.length.messages <= blocked.unwrap_or(0)
}
