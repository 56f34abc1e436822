//! The delivery pass of a queue's leader: requeues timed-out deliveries, delivers ready messages, and then enforces
//! message expiry and the length limit.
//!
//! Invariant: a message is offered to the waiting consumers before it can expire or be dropped.
use std::time::Duration;

use model::cursor::ackset::{AckSet, Verdict};
use model::limits::{CONSUMER_HELD_SHARE, QUEUE_HELD_MAX};
use tokio::time::Instant;

use super::{CURSOR, Leader, Now, TURN_MAX, pending, policy_limit};

/// The minimum interval between two warnings that a queue has too many unacknowledged messages.
const WARNING_PAUSE: Duration = Duration::from_secs(600);

impl Leader {
    /// Delivers ready messages, then enforces message expiry and the length limit. With `commands_first`, delivery is
    /// skipped if new messages have arrived while commands are queued.
    ///
    /// Returns whether the pass was complete, so that the remaining ready messages are those that no consumer can take.
    pub(super) fn deliver_and_enforce(&mut self, now: Now, commands_first: bool) -> bool {
        // Messages that consumers hold neither expire nor count toward the length, so a new leader must first learn
        // which messages are held.
        if self.holds_back() {
            return false;
        }
        self.take_back_overdue(now);
        self.watch_held();

        let log = self.log.clone();
        let deadline = self.deadline(now);
        let is_offered = log.local.raft().partition(|machine| {
            let Some(cursor) = machine.cursor(CURSOR) else { return false };
            self.check_offsets(machine, cursor);

            // An acknowledgement or a cancel that a client sent before a publish must take effect before that message
            // is delivered, even if the publish commits first. No entry is applied while the cursor is locked, so this
            // check cannot miss a new message.
            let end = cursor.state().next;
            if commands_first && end > self.seen_end && log.queue_loop.has_commands() {
                return false;
            }
            self.seen_end = end;

            // Read the clock again: a message that arrived after the turn began would not look expired at the turn's
            // start time.
            let now = self.now();
            let is_offered = !self.is_requeuing() && self.deliveries.deliver(cursor, now, deadline);
            let has_expired = self.expire(cursor, now);
            // Deferred settlements mean that the cursor is full and cannot record more dead messages yet.
            if is_offered && has_expired && self.deferred.is_empty() {
                self.drop_surplus(cursor, now);
            }
            is_offered && has_expired
        });
        is_offered == Some(true)
    }

    /// Requeues the deliveries that have exceeded the consumer timeout. A timeout does not count as a failed delivery
    /// if a node, rather than the consumer, may have caused it.
    fn take_back_overdue(&mut self, now: Now) {
        if self.deliveries.next_deadline().is_none_or(|deadline| deadline > now.steady) {
            return;
        }
        let deadline = self.deadline(now);
        self.deliveries.renew(deadline);

        let router = &self.log.context.router;
        // The consumer is not at fault if this process has just been paused, or during a disk alarm, when an
        // acknowledgement may be stuck behind a blocked publish.
        let is_slow = router.tick().is_some() || !self.log.context.disk_alarms().is_empty();
        for (offset, counted) in self.deliveries.overdue(now, TURN_MAX, |node| !is_slow && router.is_alive(node)) {
            self.pending.settle(offset, Verdict::Release { counted, delay_ms: None });
        }
    }

    /// Settles ready messages that have expired or exceed the length limit. They are marked as taken, so that they are
    /// not delivered before the settlement commits.
    pub(super) fn end_messages(&mut self, offsets: Vec<i64>, verdict: Verdict) {
        for offset in offsets {
            self.deliveries.dispatch().take(offset);
            self.pending.settle(offset, verdict);
        }
    }

    /// Stops tracking the messages whose settlements have been committed. Each range covers one message. Messages that
    /// are still live in the cursor, such as requeued ones, can be delivered again, unless they must first be checked
    /// against a policy's delivery limit.
    pub(super) fn applied(&mut self, ranges: Vec<(i64, i64)>) {
        let dispatch = self.deliveries.dispatch();
        let over_limit = &mut self.background.over_limit;
        let failures_max = policy_limit::failures_max(&self.log);
        self.log.cursor(|cursor| {
            for (from, to) in ranges {
                if !cursor.is_live(from) {
                    dispatch.finished(from, to);
                } else if failures_max.is_some_and(|max| cursor.exception(from).failures >= max) {
                    over_limit.add(from);
                } else {
                    dispatch.applied([(from, to)]);
                }
            }
        });
    }

    /// Logs a warning when the queue reaches `QUEUE_HELD_MAX`.
    fn watch_held(&mut self) {
        let held = self.deliveries.dispatch().in_flight();
        if held >= QUEUE_HELD_MAX && self.timers.warned.is_none_or(|at| at.elapsed() >= WARNING_PAUSE) {
            self.timers.warned = Some(Instant::now());
            tracing::warn!(
                queue = self.log.queue.name,
                unacknowledged = held,
                "the queue has too many unacknowledged messages; delivery is paused for consumers that have \
                 {CONSUMER_HELD_SHARE} or more, until they acknowledge some"
            );
        }
    }

    /// Settles the ready messages whose TTL has passed, unless the cursor is full. Returns false if `TURN_MAX` was
    /// reached, so that expired messages may remain for a later turn.
    fn expire(&mut self, cursor: &AckSet, now: Now) -> bool {
        if cursor.next_expiry().is_none_or(|time| time > now.wall) || !self.deferred.is_empty() {
            return true;
        }
        if self.pending.settlements() >= TURN_MAX {
            return false;
        }

        let over = pending::offsets(&self.deliveries.dispatch().expired(cursor, now.wall, TURN_MAX));
        let is_all = over.len() < TURN_MAX;
        self.end_messages(over, Verdict::Expire);
        is_all
    }

    /// Whether any pending or in-flight settlement has a verdict that matches the predicate.
    fn is_settling(&self, verdict: impl Fn(Verdict) -> bool + Copy) -> bool {
        self.pending.settles(verdict) || self.in_flight.as_ref().is_some_and(|in_flight| in_flight.settles(verdict))
    }

    /// Whether a requeue without a delay is waiting for its commit, or any requeue for the check of a policy's delivery
    /// limit. Delivery pauses during that time, so that later messages do not overtake the requeued message.
    fn is_requeuing(&self) -> bool {
        if self.background.over_limit.is_busy() {
            return true;
        }
        let waits = self.log.rules().retry.is_some();
        self.is_settling(|verdict| match verdict {
            Verdict::Release { delay_ms, .. } => delay_ms.map_or(!waits, |delay| delay <= 0),
            _ => false,
        })
    }
}
