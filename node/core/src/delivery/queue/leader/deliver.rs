//! One turn over a queue's messages: requeues overdue deliveries, delivers, then applies expiry and the length limit.
//! Invariant: waiting consumers are offered a message before a rule of the queue can end it.
use std::time::Duration;

use model::cursor::ackset::{AckSet, Verdict};
use model::limits::{CONSUMER_HELD_SHARE, QUEUE_HELD_MAX};
use tokio::time::Instant;

use super::{CURSOR, Leader, Now, TURN_MAX, pending};

/// Between two warnings about one queue.
const WARNING_PAUSE: Duration = Duration::from_secs(600);

impl Leader {
    /// Returns whether consumers have taken all that they can, so that the ready messages are those that wait.
    /// With `commands_first`, new messages wait for the commands that are queued.
    pub(super) fn deliver_and_enforce(&mut self, now: Now, commands_first: bool) -> bool {
        // Held messages neither expire nor count towards the length, so they must be known first.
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

            // An acknowledgement or a cancel that was sent before a publish counts for that message, even if the
            // commit overtakes this loop. No message is applied while the cursor is locked, so the check misses none.
            let end = cursor.state().next;
            if commands_first && end > self.seen_end && log.queue_loop.has_commands() {
                return false;
            }
            self.seen_end = end;

            // A message that came after the turn began would not look expired by the turn's time.
            let now = self.now();
            let is_offered = !self.is_requeuing() && self.deliveries.deliver(cursor, now, deadline);
            let has_expired = self.expire(cursor, now);
            // A full cursor takes no more dead messages for now.
            if is_offered && has_expired && self.deferred.is_empty() {
                self.drop_surplus(cursor, now);
            }
            is_offered && has_expired
        });
        is_offered == Some(true)
    }

    /// Requeues the deliveries that are past the consumer timeout. It is no failure if a node was the slow side.
    fn take_back_overdue(&mut self, now: Now) {
        if self.deliveries.next_deadline().is_none_or(|deadline| deadline > now.steady) {
            return;
        }
        let deadline = self.deadline(now);
        self.deliveries.renew(deadline);

        let router = &self.log.context.router;
        // In a disk alarm, an acknowledgement may wait behind a blocked publish.
        let is_slow = router.tick().is_some() || !self.log.context.disk_alarms().is_empty();
        for (offset, counted) in self.deliveries.overdue(now, TURN_MAX, |node| !is_slow && router.is_alive(node)) {
            self.pending.settle(offset, Verdict::Release { counted, delay_ms: None });
        }
    }

    /// Settles ready messages by a rule of the queue.
    pub(super) fn end_messages(&mut self, offsets: Vec<i64>, verdict: Verdict) {
        for offset in offsets {
            self.deliveries.dispatch().take(offset);
            self.pending.settle(offset, verdict);
        }
    }

    /// Frees messages whose settlement is committed, one range for each. Those that are still live are delivered again.
    pub(super) fn applied(&mut self, ranges: Vec<(i64, i64)>) {
        let dispatch = self.deliveries.dispatch();
        self.log.cursor(|cursor| {
            for (from, to) in ranges {
                if cursor.is_live(from) {
                    dispatch.applied([(from, to)]);
                } else {
                    dispatch.finished(from, to);
                }
            }
        });
    }

    /// Lets consumers exceed their share from storage level 3 on, where any node can take such a queue over. Warns when
    /// the queue reaches `QUEUE_HELD_MAX`.
    fn watch_held(&mut self) {
        let held = self.deliveries.dispatch().in_flight();
        if self.log.context.image().has_level3() {
            self.deliveries.dispatch().allow_beyond_share();
        }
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

    /// Returns false if expired messages may be left for a later turn.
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

    fn is_settling(&self, verdict: impl Fn(Verdict) -> bool + Copy) -> bool {
        self.pending.settles(verdict) || self.in_flight.as_ref().is_some_and(|in_flight| in_flight.settles(verdict))
    }

    /// Whether an undelayed requeue awaits its commit.
    /// Delivery pauses meanwhile, so that later messages do not overtake it.
    fn is_requeuing(&self) -> bool {
        let waits = self.log.rules().retry.is_some();
        self.is_settling(|verdict| match verdict {
            Verdict::Release { delay_ms, .. } => delay_ms.map_or(!waits, |delay| delay <= 0),
            _ => false,
        })
    }
}
