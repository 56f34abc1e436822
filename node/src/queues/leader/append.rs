//! Appends messages and dead letters on the queue's leader: checks the length limit, adds their metadata, and queues
//! them for the partition in order. Invariant: a message is refused for the queue's length only while no append is in
//! flight, and after consumers have taken what they can.
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use model::controller::topology::Overflow;
use model::cursor::{DeadLetterMeta, MessageMeta, Once};
use model::limits::CURSOR_BYTES_PUBLISHED;
use model::machine::AppendError;
use model::planted::{self, Bug};
use tokio::sync::oneshot;

use super::shown::Length;
use super::{Command, Handle, recent};
use crate::base::Error;
use crate::base::message::body_sizes;
use crate::peer::queues::{DeadLetter, PublishOptions, Response, Unpublished};
use crate::queues::Queues;
use crate::router::{Committed, Refused};

/// The shortest life of a delayed message once it is due: the leader needs a moment to wake and offer it to consumers.
const DELAYED_TTL_MS_MIN: i64 = 100;

/// A message or a dead letter that is to be appended.
struct Arrival {
    options: PublishOptions,
    batch: Bytes,
    letter: Option<DeadLetterMeta>,
}

/// The length of a queue that refuses messages beyond `max`.
struct Room {
    length: Length,
    max: Length,
    /// `length` includes appends in flight, which consumers may take at once.
    is_upper_bound: bool,
}

impl Room {
    /// Counts the message in, if it fits.
    fn admits(&mut self, arrival: &Arrival) -> bool {
        // A delayed message is not ready.
        if arrival.options.delay_ms > Some(0) {
            return true;
        }

        let mut length = Length { messages: self.length.messages + 1, ..self.length };
        // A dead letter that is larger than the limit would wait for ever, so it passes when the queue is empty.
        let is_alone = arrival.letter.is_some() && self.length.messages == 0;
        if self.max.bytes < u64::MAX {
            length.bytes += body_sizes(&arrival.batch).iter().map(|(_, bytes)| bytes).sum::<u64>();
        }
        if length.exceeds(self.max) && !is_alone {
            return false;
        }

        self.length = length;
        self.is_upper_bound = true;
        true
    }
}

enum Taken {
    /// A duplicate of a message in the log.
    Known,
    /// It is queued for the partition.
    Queued {
        outcome: oneshot::Receiver<Result<Committed, Refused>>,
        bytes: usize,
        /// The queue is full: the message is dead-lettered and its publisher is refused.
        surplus: bool,
        /// The batch has a mark by which the next leader recognises a duplicate.
        marked: bool,
    },
}

impl Handle {
    /// The limit of a queue that refuses messages beyond it.
    fn refuses_beyond(&self) -> Option<Length> {
        let rules = self.rules();
        Length::max_of(&rules).filter(|_| rules.overflow != Overflow::DropHead)
    }

    /// Whether a message that the queue is too full for goes to dead letters.
    fn dead_letters_overflow(&self, options: &PublishOptions) -> bool {
        let arguments = self.rules();
        let may = arguments.overflow == Overflow::RejectPublishDlx && arguments.dead_letter_exchange.is_some();
        may && !options.is_kept
    }

    /// Whether a committed message has the same deduplication key.
    fn knows(&self, options: &PublishOptions, now_ms: i64) -> bool {
        let key = options.key.filter(|_| self.rules().dedup_ms.is_some());
        key.is_some_and(|key| self.local.raft().partition(|machine| machine.knows(key, now_ms)).unwrap_or_default())
    }

    /// Combines the message's options with the queue's rules. Dead letters are not deduplicated by key, since they may
    /// come back.
    fn note(&self, options: &PublishOptions, now_ms: i64, letter: Option<DeadLetterMeta>) -> MessageMeta {
        let arguments = self.rules();
        let priority = self.queue.spec.priority_max().and_then(|max| Some(options.priority?.min(max)));
        let delay = options.delay_ms.filter(|delay| *delay > 0);
        let ttl = arguments.message_ttl_ms.into_iter().chain(options.ttl_ms).min();
        let ttl = ttl.map(|ttl| if delay.is_some() { ttl.max(DELAYED_TTL_MS_MIN) } else { ttl });
        let ttl = ttl.map(|ttl| if planted::is(Bug::ExpiryEarly) { ttl / 2 } else { ttl });
        let not_before = delay.map(|delay| now_ms.saturating_add(delay));
        let expires_at = ttl.map(|ttl| not_before.unwrap_or(now_ms).saturating_add(ttl.max(0)));
        let window = arguments.dedup_ms.filter(|_| letter.is_none());
        let once = window.zip(options.key).map(|(window, key)| Once { until: now_ms.saturating_add(window), key });
        MessageMeta { ordinal: 0, priority, not_before, expires_at, letter, once, surplus: false }
    }
}

impl Queues {
    /// Appends messages to the queue that is led here.
    pub(in crate::queues) fn publish_here(
        &self,
        handle: &Arc<Handle>,
        options: &[PublishOptions],
        batches: Vec<Bytes>,
    ) -> BoxFuture<'static, Response> {
        let arrivals = options.iter().zip(batches).map(|(&options, batch)| Arrival { options, batch, letter: None });
        self.append(handle.clone(), arrivals.collect())
    }

    /// Appends dead letters of other queues. A source keeps those that are refused, and sends them again.
    pub(in crate::queues) fn take_letters(
        &self,
        handle: &Arc<Handle>,
        letters: &[DeadLetter],
        batches: Vec<Bytes>,
    ) -> BoxFuture<'static, Response> {
        let arrivals = letters.iter().zip(batches).map(|(letter, batch)| {
            let DeadLetter { source, number, lowest, options } = *letter;
            Arrival { options, batch, letter: Some(DeadLetterMeta { source, number, lowest }) }
        });
        self.append(handle.clone(), arrivals.collect())
    }

    fn append(&self, handle: Arc<Handle>, mut arrivals: VecDeque<Arrival>) -> BoxFuture<'static, Response> {
        if let Some(max) = handle.refuses_beyond() {
            return Box::pin(self.clone().append_within(handle, arrivals, max));
        }

        let taken = self.queue_some(&handle, &mut arrivals, None);
        Box::pin(async move {
            let outcomes = committed(&handle, taken).await;
            // The count waits for a turn with these messages, so the publisher's next command sees the limit kept.
            if Length::max_of(&handle.rules()).is_some() {
                handle.ask(Command::Recount).await;
            }
            Response::Published(outcomes)
        })
    }

    /// Appends in rounds: what surely fits, then what fits once consumers have had their turn.
    async fn append_within(self, handle: Arc<Handle>, mut arrivals: VecDeque<Arrival>, max: Length) -> Response {
        let _alone = handle.admitting.lock().await;
        let count = arrivals.len();
        let mut outcomes = Vec::with_capacity(count);
        while !arrivals.is_empty()
            && !outcomes.contains(&Err(Unpublished::NotHere))
            && let Some(length) = handle.length().await
        {
            let taken = self.queue_some(&handle, &mut arrivals, Some(Room { length, max, is_upper_bound: false }));
            outcomes.extend(committed(&handle, taken).await);
        }

        outcomes.resize(count, Err(Unpublished::NotHere));
        Response::Published(outcomes)
    }

    /// Queues or refuses the arrivals, up to the first whose fate depends on those before it.
    fn queue_some(
        &self,
        handle: &Handle,
        arrivals: &mut VecDeque<Arrival>,
        mut room: Option<Room>,
    ) -> Vec<Result<Taken, Unpublished>> {
        let now_ms = self.clock.wall_ms();
        let appended = handle.recent();
        let is_crowded = handle.cursor(|cursor| cursor.bytes() >= CURSOR_BYTES_PUBLISHED) == Some(true);
        let mut outcomes = Vec::with_capacity(arrivals.len());
        let mut failed: Option<Unpublished> = None;

        while let Some(arrival) = arrivals.pop_front() {
            if appended.has(&arrival.batch) || handle.knows(&arrival.options, now_ms) {
                outcomes.push(Ok(Taken::Known));
                continue;
            }
            let surplus = room.as_mut().is_some_and(|room| !room.admits(&arrival));
            if surplus && room.as_ref().is_some_and(|room| room.is_upper_bound) {
                arrivals.push_front(arrival);
                break;
            }

            let Arrival { options, batch, letter } = arrival;
            let mut note = handle.note(&options, now_ms, letter);
            if surplus {
                note = MessageMeta { once: note.once, letter, surplus, ..MessageMeta::default() };
            }
            let is_full = (surplus && !handle.dead_letters_overflow(&options)) || (is_crowded && note.needs_room());
            let taken = match &failed {
                Some(error) => Err(error.clone()),
                None if is_full => Err(Unpublished::Full),
                None => self.queue_up(handle, batch, note),
            };
            // What follows a message that will be sent again must not overtake it.
            failed = taken.as_ref().err().filter(|error| **error != Unpublished::Full || letter.is_some()).cloned();
            outcomes.push(taken);
        }
        outcomes
    }

    fn queue_up(&self, handle: &Handle, batch: Bytes, note: MessageMeta) -> Result<Taken, Unpublished> {
        if !handle.is_open() {
            return Err(Unpublished::NotHere);
        }

        let bytes = batch.len();
        let surplus = note.surplus;
        let marked = recent::is_marked(&batch);
        let note = (note != MessageMeta::default()).then_some(note);
        match self.0.log.enqueue(&handle.local, vec![batch], note) {
            Ok(outcome) => Ok(Taken::Queued { outcome, bytes, surplus, marked }),
            Err(Error::Busy | Error::UnknownPartition) => Err(Unpublished::NotHere),
            Err(Error::Unavailable(why)) => Err(Unpublished::Failed(why)),
            Err(error) => Err(Unpublished::Failed(error.to_string())),
        }
    }
}

/// Waits for the outcome of each message.
async fn committed(handle: &Handle, all: Vec<Result<Taken, Unpublished>>) -> Vec<Result<(), Unpublished>> {
    join_all(all.into_iter().map(|taken| outcome(handle, taken))).await
}

async fn outcome(handle: &Handle, taken: Result<Taken, Unpublished>) -> Result<(), Unpublished> {
    let Taken::Queued { outcome, bytes, surplus, marked } = taken? else { return Ok(()) };
    if planted::is(Bug::ConfirmBeforeQuorum) {
        return Ok(());
    }

    let outcome = outcome.await.unwrap_or(Err(Refused::Unknown(None)));
    // Resending is safe: the next leader recognises the mark.
    if marked && matches!(outcome, Err(Refused::Unknown(_))) {
        return Err(Unpublished::NotHere);
    }
    let is_new = judge(outcome)?;
    if surplus && is_new {
        return Err(Unpublished::Full);
    }

    if is_new {
        handle.local.traffic().produced_bytes.inc_by(bytes as u64);
        handle.local.traffic().produced_records.inc();
    }
    Ok(())
}

/// Returns whether the message was appended; false for a duplicate.
fn judge(outcome: Result<Committed, Refused>) -> Result<bool, Unpublished> {
    match outcome {
        Ok(committed) => Ok(committed.base_offset >= 0),
        Err(Refused::NotLeader(_) | Refused::Busy) => Err(Unpublished::NotHere),
        Err(Refused::Rejected(AppendError::EarlyLetter)) => Err(Unpublished::Early),
        Err(Refused::Rejected(AppendError::QueueFull)) => Err(Unpublished::Full),
        Err(Refused::Rejected(error)) => Err(Unpublished::Failed(error.to_string())),
        Err(Refused::Unknown(_)) => Err(Unpublished::Failed("the queue's leader changed during the append".to_owned())),
        Err(Refused::Stopped(why)) => Err(Unpublished::Failed(why)),
    }
}
