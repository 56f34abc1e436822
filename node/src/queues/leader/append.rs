//! Appends messages and dead letters on the queue's leader: checks the length limit, adds their metadata, and queues
//! them for the partition in the order of the calls.
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use model::controller::topology::Overflow;
use model::cursor::{DeadLetterMeta, MessageMeta, Once};
use model::machine::AppendError;
use model::planted::{self, Bug};
use tokio::sync::oneshot;

use super::{Handle, recent};
use crate::base::Error;
use crate::peer::queues::{DeadLetter, PublishOptions, Response, Unpublished};
use crate::queues::Queues;
use crate::router::{Committed, Refused};

/// The shortest life of a delayed message once it is due: the leader needs a moment to wake and offer it to consumers.
const DELAYED_TTL_MS_MIN: i64 = 100;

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
    /// How many more messages the queue accepts.
    /// Appends in flight are not counted, so the limit may be exceeded a little.
    fn room(&self, now_ms: i64) -> u64 {
        let refuses = self.rules().overflow != Overflow::DropHead;
        let Some(max) = self.length_max().filter(|_| refuses) else { return u64::MAX };
        let held = self.cursor(|cursor| cursor.counts(now_ms).ready).unwrap_or_default();
        max.saturating_sub(held.saturating_sub(self.shown().taken))
    }

    /// Whether a message that the queue is too full for goes to dead letters.
    fn dead_letters_overflow(&self, options: &PublishOptions) -> bool {
        let arguments = self.rules();
        let may = arguments.overflow == Overflow::RejectPublishDlx && arguments.dead_letter_exchange.is_some();
        may && !options.is_kept
    }

    fn heeds_keys(&self) -> bool {
        self.rules().dedup_ms.is_some()
    }

    /// Whether a committed message has the same deduplication key.
    fn knows(&self, options: &PublishOptions, now_ms: i64) -> bool {
        let key = options.key.filter(|_| self.heeds_keys());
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
    /// Appends messages to the queue that is led here; they are queued when this returns.
    pub(in crate::queues) fn publish_here(
        &self,
        handle: &Arc<Handle>,
        options: &[PublishOptions],
        batches: Vec<Bytes>,
    ) -> BoxFuture<'static, Response> {
        let now_ms = self.clock.wall_ms();
        let mut room = handle.room(now_ms);
        let mut keys = BTreeSet::new();
        let mut comes_again = false;
        let appended = handle.recent();
        let outcomes = options.iter().zip(batches).map(|(options, batch)| {
            if appended.has(&batch) || handle.knows(options, now_ms) {
                return Ok(Taken::Known);
            }
            // A duplicate within this request needs no room: apply drops it.
            let is_again = options.key.is_some_and(|key| keys.contains(&key)) && handle.heeds_keys();
            let surplus = room == 0 && !is_again;
            if !surplus && !is_again {
                room -= 1;
                keys.extend(options.key);
            }
            if surplus && !handle.dead_letters_overflow(options) {
                return Err(Unpublished::Full);
            }
            // Once one message must be resent, so must all later ones, to keep their order.
            if comes_again {
                return Err(Unpublished::NotHere);
            }
            let note = handle.note(options, now_ms, None);
            let note = if surplus { MessageMeta { once: note.once, surplus, ..MessageMeta::default() } } else { note };
            let queued = self.queue_up(handle, batch, note);
            comes_again = matches!(queued, Err(Unpublished::NotHere));
            queued
        });
        published(handle, outcomes.collect())
    }

    /// Appends dead letters of other queues. They ignore the length limit, since they have nowhere else to go.
    pub(in crate::queues) fn take_letters(
        &self,
        handle: &Arc<Handle>,
        letters: &[DeadLetter],
        batches: Vec<Bytes>,
    ) -> BoxFuture<'static, Response> {
        let outcomes = letters.iter().zip(batches).map(|(letter, batch)| {
            let DeadLetter { source, number, lowest, options } = *letter;
            let note = handle.note(&options, self.clock.wall_ms(), Some(DeadLetterMeta { source, number, lowest }));
            self.queue_up(handle, batch, note)
        });
        published(handle, outcomes.collect())
    }

    fn queue_up(&self, handle: &Arc<Handle>, batch: Bytes, note: MessageMeta) -> Result<Taken, Unpublished> {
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

fn published(handle: &Arc<Handle>, outcomes: Vec<Result<Taken, Unpublished>>) -> BoxFuture<'static, Response> {
    let handle = handle.clone();
    Box::pin(async move {
        let each = outcomes.into_iter().map(async |taken| {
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
        });
        Response::Published(join_all(each).await)
    })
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
