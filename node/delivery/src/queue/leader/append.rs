//! Appends messages and dead letters on a queue's leader: detects duplicates, checks the length limit, adds metadata
//! such as priority, delay and expiry, and submits the records to the partition in order. Publishers are confirmed
//! after the commit. `produced.rs` applies the same TTL and length limit to the batches of Kafka producers.
//!
//! A resent message names its *floor*, the lowest offset that its first copy may have. The append fails if the leader
//! cannot search that far back and no deduplication key covers the message, unless the message allows a duplicate.
//!
//! Invariant: a message is rejected for the queue's length only while no append is in flight, and after consumers have
//! taken what they can. A queue that rejects publishes therefore appends in rounds.
mod expectations;
mod headers;
pub(crate) mod produced;
mod resends;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use model::controller::topology::{Arguments, LogOperation, Overflow};
use model::cursor::{DeadLetterMeta, MessageMeta, Once};
use model::limits::CURSOR_BYTES_PUBLISHED;
use model::machine::AppendError;
use model::planted::{self, Bug};
use model::stream::{Position, WantedId};
use node_base::message::body_sizes;
use node_base::router::{AppendChain, Committed, Refused};
use node_cluster::Error;
use node_peer::rpc::log_requests::queues::Publish;
use node_peer::rpc::queues::{Appended, DeadLetter, PublishOptions, PublishedMessage, Unpublished};
use tokio::sync::oneshot;

use self::resends::FirstCopies;
use super::stats::Length;
use super::{Command, ServedLog, recent_appends};

/// The minimum TTL of a delayed message, counted from when it is due. The leader needs this time to wake up and offer
/// the message to consumers.
const DELAYED_TTL_MS_MIN: i64 = 100;
/// The deduplication window for records that request a stream id, unless the queue configures its own window.
const DEDUP_MS: i64 = 100_000;
/// How long a queue remembers the resend key of an AMQP message, unless its window is longer. The library resends for
/// as long as the cluster is unavailable, so this covers a restart of all machines.
const RESEND_KEY_MS: i64 = 15 * 60 * 1000;

/// A published message or a dead letter that is waiting to be appended.
struct Arrival {
    options: PublishOptions,
    batch: Bytes,
    letter: Option<DeadLetterMeta>,
    id: Option<WantedId>,
    /// The lowest offset at which the first copy may be stored, if this is a resent message.
    floor: Option<i64>,
    allows_duplicate: bool,
    /// The only term in which the message may be appended.
    term: Option<u64>,
    chain: Option<AppendChain>,
}

/// The appends of one request.
pub(crate) struct Appending {
    /// Whether each message is already submitted to the partition or has its final outcome, so that a later request
    /// cannot overtake it.
    pub(crate) is_submitted: bool,
    pub(crate) outcomes: BoxFuture<'static, Vec<Appended>>,
}

/// Tracks a queue's length against its limit during one round of appends, for a queue that rejects publishes when full.
struct Room {
    length: Length,
    max: Length,
    /// Whether `length` includes appends in flight. Consumers may take those at once, so the real length may be lower.
    is_upper_bound: bool,
}

impl Room {
    /// Returns whether the message fits within the length limit and, if so, adds it to the tracked length.
    fn admits(&mut self, arrival: &Arrival) -> bool {
        // Only ready messages count toward the limit, and a delayed message is not ready.
        if arrival.options.delay_ms > Some(0) {
            return true;
        }

        let fitting = self.fitting(&arrival.batch, 1);
        if fitting.messages == 1 {
            self.add(fitting);
            return true;
        }

        // A dead letter that is larger than the limit would be retried forever, so an empty queue accepts it.
        let is_alone = arrival.letter.is_some() && self.length.messages == 0;
        if is_alone {
            self.fill();
        }
        is_alone
    }

    /// Returns the length of the first records of `batch` that fit within the limit. The batch has `records` in all.
    fn fitting(&self, batch: &Bytes, records: u64) -> Length {
        let messages = records.min(self.max.messages.saturating_sub(self.length.messages));
        if messages == 0 || self.max.bytes == u64::MAX {
            return Length { messages, bytes: 0 };
        }

        let mut fitting = Length::default();
        for (_, bytes) in body_sizes(batch) {
            if fitting.messages == messages || self.length.bytes + fitting.bytes + bytes > self.max.bytes {
                break;
            }
            fitting.messages += 1;
            fitting.bytes += bytes;
        }
        fitting
    }

    fn add(&mut self, added: Length) {
        self.length.messages += added.messages;
        self.length.bytes += added.bytes;
        self.is_upper_bound = true;
    }

    /// Records an append that exceeds the limit, after which nothing fits in this round.
    fn fill(&mut self) {
        self.length.messages = u64::MAX;
        self.is_upper_bound = true;
    }
}

enum Taken {
    /// The message is a duplicate of a message in the log, whose position is included if known.
    Known(Option<Position>),
    /// The message has been submitted to the partition and is waiting for its commit.
    Queued {
        outcome: oneshot::Receiver<Result<Committed, Refused>>,
        bytes: usize,
        /// Whether the queue is full, so that the message is stored only to be dead-lettered and the publish is
        /// rejected.
        surplus: bool,
        /// Whether the batch carries a gateway's mark, by which the next leader can recognize a resent copy.
        marked: bool,
    },
}

impl ServedLog {
    /// Whether a message that the full queue rejects is also dead-lettered (`reject-publish-dlx`).
    fn dead_letters_overflow(&self, options: &PublishOptions) -> bool {
        let arguments = self.rules();
        let may = arguments.overflow == Overflow::RejectPublishDlx && arguments.dead_letter_exchange.is_some();
        may && !options.is_kept
    }

    /// Whether a committed message has the same deduplication key as `arrival`. Always false if `arrival` requests a
    /// stream id, because the original's id is determined only when the entry is applied.
    fn knows(&self, arrival: &Arrival, now_ms: i64) -> bool {
        let is_used = || arrival.options.has_resend_key() || self.rules().dedup_ms.is_some();
        let key = arrival.options.key.filter(|_| arrival.id.is_none() && is_used());
        key.is_some_and(|key| self.local.raft().partition(|machine| machine.knows(key, now_ms)).unwrap_or_default())
    }

    /// Removes the writer's announcement of a trim from `id`, unless the stream is so close to its size limit that the
    /// state machine needs the announcement.
    fn needed_of(&self, id: WantedId) -> WantedId {
        let uses_spare = || self.local.raft().partition(|machine| machine.stream().uses_spare()) == Some(true);
        if matches!(id, WantedId::Trimming { .. }) && !uses_spare() { id.without_trim() } else { id }
    }

    /// Builds the metadata that is stored with a message from its publish options and the queue's rules. Dead letters
    /// are not deduplicated by key, because they may legitimately return to a queue.
    fn note(&self, arrival: &Arrival, now_ms: i64) -> MessageMeta {
        let Arrival { options, letter, id, .. } = *arrival;
        let arguments = self.rules();
        let priority = self.queue.spec.priority_max().and_then(|max| Some(options.priority?.min(max)));
        let not_before = options.delay_ms.filter(|delay| *delay > 0).map(|delay| now_ms.saturating_add(delay));
        let expires_at = expiry_time(&arguments, options.ttl_ms, not_before, now_ms);
        let window = options.key.filter(|_| letter.is_none()).and_then(|_| match id {
            Some(WantedId::NextIf(_)) if planted::is(Bug::ResendJudgedAnew) => None,
            Some(WantedId::NextIf(_)) => self.local.raft().partition(|machine| machine.stream().limits().window_ms),
            None if options.has_resend_key() => arguments.dedup_ms.max(Some(RESEND_KEY_MS)),
            _ => arguments.dedup_ms.or(id.map(|_| DEDUP_MS)),
        });
        let once = window.zip(options.key).map(|(window, key)| {
            if headers::has_resend_key(arrival, self.queue.kind()) {
                // A gateway's key must outlast a failover, however short the stream's window is. A generated
                // `x-dedup-key` is stored, and a consumer may publish it again after the queue's window.
                let window = if id.is_some() { window.max(DEDUP_MS) } else { window };
                Once::for_resend(key, now_ms.saturating_add(window))
            } else {
                Once { until: now_ms.saturating_add(window), key }
            }
        });
        let id = id.map(|id| self.needed_of(id));
        MessageMeta { priority, not_before, expires_at, letter, once, id, ..MessageMeta::default() }
    }

    /// Appends messages to a queue that this node leads, and yields one outcome per message after the commit. Even a
    /// request that is alone in flight needs a `chain`, because its messages may be proposed in several entries.
    pub(crate) fn publish(self: Arc<Self>, request: Publish, chain: &AppendChain) -> Appending {
        let Publish { term, messages, batches, .. } = request;
        let arrivals = messages.into_iter().zip(batches).map(|(message, batch)| {
            let PublishedMessage { options, id, floor, allows_duplicate } = message;
            let floor = floor.map(|floor| resends::narrow_floor(&self, floor, &batch));
            Arrival { options, batch, letter: None, id, floor, allows_duplicate, term, chain: Some(chain.clone()) }
        });
        let arrivals = arrivals.collect();
        self.append_all(arrivals)
    }

    /// Appends dead letters from other queues. The source queue keeps any rejected dead letters and sends them again.
    pub(crate) fn append_dead_letters(
        self: Arc<Self>,
        letters: &[DeadLetter],
        batches: Vec<Bytes>,
    ) -> BoxFuture<'static, Vec<Appended>> {
        let arrivals = letters.iter().zip(batches).map(|(letter, batch)| {
            let DeadLetter { source, number, lowest, options } = *letter;
            let letter = Some(DeadLetterMeta { source, number, lowest });
            Arrival { options, batch, letter, id: None, floor: None, allows_duplicate: true, term: None, chain: None }
        });
        self.append_all(arrivals.collect()).outcomes
    }

    fn append_all(self: Arc<Self>, arrivals: VecDeque<Arrival>) -> Appending {
        if let Some(max) = Length::rejected_beyond(&self.rules()) {
            return Appending { is_submitted: false, outcomes: Box::pin(self.append_within(arrivals, max)) };
        }

        let Appending { is_submitted, outcomes } = expectations::append(self.clone(), arrivals);
        let outcomes = Box::pin(async move {
            let outcomes = outcomes.await;
            // The recount returns after the leader loop has processed these messages, so the publisher's next command
            // sees the length limit enforced.
            if Length::max_of(&self.rules()).is_some() {
                let _or_deposed = self.queue_loop.ask(Command::Recount).await;
            }
            outcomes
        });
        Appending { is_submitted, outcomes }
    }

    /// Appends to a queue that rejects publishes beyond `max`. Each round appends the messages that certainly fit,
    /// waits for their commit, and measures the length again after consumers have taken what they can.
    async fn append_within(self: Arc<Self>, mut arrivals: VecDeque<Arrival>, max: Length) -> Vec<Appended> {
        let _alone = self.queue_loop.admitting.lock().await;
        let count = arrivals.len();
        let mut outcomes: Vec<Appended> = Vec::with_capacity(count);
        while !arrivals.is_empty()
            && !outcomes.iter().any(will_be_resent)
            && let Some(length) = self.queue_loop.length().await
        {
            let taken = self.queue_some(&mut arrivals, Some(Room { length, max, is_upper_bound: false }));
            outcomes.extend(committed(&self, taken).await);
        }

        outcomes.resize(count, Err(Unpublished::NotHere));
        outcomes
    }

    /// Submits or rejects messages from the front of `arrivals`, and returns one result for each. Stops at the first
    /// message that fits only if consumers take earlier ones, and leaves that message for the next round.
    fn queue_some(&self, arrivals: &mut VecDeque<Arrival>, mut room: Option<Room>) -> Vec<Result<Taken, Unpublished>> {
        let now = self.context.clock.now();
        let term = self.local.role().term;
        let is_here = self.is_open() && arrivals.iter().all(|arrival| arrival.term.is_none_or(|wanted| wanted == term));
        let first_copies = FirstCopies::of(self, arrivals);
        let mut failed = (!is_here || first_copies.search_further(arrivals)).then_some(Unpublished::NotHere);
        let is_crowded = self.cursor(|cursor| cursor.bytes() >= CURSOR_BYTES_PUBLISHED) == Some(true);
        let mut outcomes = Vec::with_capacity(arrivals.len());
        let has_own_ids = self.context.image.borrow().allows(&self.queue, LogOperation::GovernTopic);
        if has_own_ids && self.awaits_upgrade() {
            self.needs_maintenance.notify_one();
            failed = Some(Unpublished::NotHere);
        }

        while let Some(arrival) = arrivals.pop_front() {
            let resent = first_copies.find(&arrival);
            if resent.is_some() || self.knows(&arrival, now.earliest_ms) {
                outcomes.push(Ok(Taken::Known(resent)));
                continue;
            }

            let mut note = self.note(&arrival, now.latest_ms);
            if failed.is_none()
                && !arrival.allows_duplicate
                && first_copies.may_miss(&arrival, note.once, now.latest_ms)
            {
                outcomes.push(Err(Unpublished::FirstCopyUnknown));
                continue;
            }

            let surplus = room.as_mut().is_some_and(|room| !room.admits(&arrival));
            if surplus && room.as_ref().is_some_and(|room| room.is_upper_bound) {
                arrivals.push_front(arrival);
                break;
            }

            let Arrival { options, batch, letter, chain, .. } = arrival;
            if surplus {
                // The library sends a rejected message again, and a known key would confirm it without storing it.
                let once = note.once.filter(|_| !options.has_resend_key());
                note = MessageMeta { once, letter, surplus, ..MessageMeta::default() };
            }
            let is_full = (surplus && !self.dead_letters_overflow(&options)) || (is_crowded && note.needs_room());
            let taken = match &failed {
                Some(error) => Err(error.clone()),
                None if is_full => Err(Unpublished::Full),
                None => self.queue_up(batch, note, chain),
            };
            // If this message will be resent, fail the following messages too, so that they do not overtake it.
            failed = taken.as_ref().err().filter(|error| **error != Unpublished::Full || letter.is_some()).cloned();
            outcomes.push(taken);
        }
        outcomes
    }

    fn queue_up(&self, batch: Bytes, note: MessageMeta, chain: Option<AppendChain>) -> Result<Taken, Unpublished> {
        if !self.is_open() {
            return Err(Unpublished::NotHere);
        }

        let bytes = batch.len();
        let surplus = note.surplus;
        let marked = recent_appends::is_marked(&batch);
        let note = (note != MessageMeta::default()).then_some(note);
        match self.context.node_logs().enqueue(&self.local, vec![batch], note, chain) {
            Ok(outcome) => Ok(Taken::Queued { outcome, bytes, surplus, marked }),
            Err(Error::Busy | Error::UnknownPartition) => Err(Unpublished::NotHere),
            Err(Error::Rejected(AppendError::Id(rejection))) => Err(Unpublished::Id(rejection)),
            Err(Error::Unavailable(why)) => Err(Unpublished::Failed(why)),
            Err(error) => Err(Unpublished::Failed(error.to_string())),
        }
    }
}

/// Returns when a message that arrives at `now_ms` expires, by the queue's TTL and by its own `ttl_ms`. The TTL of a
/// delayed message counts from `not_before`.
fn expiry_time(rules: &Arguments, ttl_ms: Option<i64>, not_before: Option<i64>, now_ms: i64) -> Option<i64> {
    let ttl = rules.message_ttl_ms.into_iter().chain(ttl_ms).min()?;
    let ttl = if not_before.is_some() { ttl.max(DELAYED_TTL_MS_MIN) } else { ttl };
    let ttl = if planted::is(Bug::ExpiryEarly) { ttl / 2 } else { ttl };
    Some(not_before.unwrap_or(now_ms).saturating_add(ttl.max(0)))
}

/// Whether the sender will send the message again, so that no later message may overtake it.
fn will_be_resent(outcome: &Appended) -> bool {
    matches!(outcome, Err(Unpublished::NotHere | Unpublished::Early | Unpublished::MaybeAppended))
}

/// Waits until every submitted message has been committed or has failed, and returns the outcomes in order.
async fn committed(log: &ServedLog, all: Vec<Result<Taken, Unpublished>>) -> Vec<Appended> {
    let mut outcomes = Vec::with_capacity(all.len());
    for taken in all {
        outcomes.push(outcome(log, taken).await);
    }
    outcomes
}

async fn outcome(log: &ServedLog, taken: Result<Taken, Unpublished>) -> Appended {
    let (outcome, bytes, surplus, marked) = match taken? {
        Taken::Known(position) => return Ok(position),
        Taken::Queued { outcome, bytes, surplus, marked } => (outcome, bytes, surplus, marked),
    };
    if planted::is(Bug::ConfirmBeforeQuorum) {
        return Ok(None);
    }

    let outcome = outcome.await.unwrap_or(Err(Refused::Unknown(None)));
    // Even if the outcome is unknown, the gateway can safely resend a marked batch: the next leader recognizes the
    // mark.
    if marked && matches!(outcome, Err(Refused::Unknown(_))) {
        return Err(Unpublished::MaybeAppended);
    }
    let Committed { base_offset: offset, id, .. } = outcome.map_err(unpublished)?;
    let is_new = offset >= 0;
    if surplus && is_new {
        return Err(Unpublished::Full);
    }

    if is_new {
        log.local.traffic().produced_bytes.inc_by(bytes as u64);
        log.local.traffic().produced_records.inc();
    }
    Ok(id.map(|id| Position { offset, id }))
}

fn unpublished(refused: Refused) -> Unpublished {
    match refused {
        Refused::NotLeader(_) | Refused::Busy => Unpublished::NotHere,
        Refused::Rejected(AppendError::EarlyLetter) => Unpublished::Early,
        Refused::Rejected(AppendError::QueueFull) => Unpublished::Full,
        Refused::Rejected(AppendError::Id(rejection)) => Unpublished::Id(rejection),
        Refused::Rejected(error) => Unpublished::Failed(error.to_string()),
        Refused::Unknown(_) => Unpublished::Failed("the queue's leader changed during the append".to_owned()),
        Refused::Stopped(why) => Unpublished::Failed(why),
    }
}
