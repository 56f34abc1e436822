//! One turn over a queue's messages: requeues overdue deliveries, delivers, then applies expiry and the length limit.
//! Invariant: waiting consumers are offered a message before a rule of the queue can end it.
use std::time::Duration;

use model::controller::topology::Overflow;
use model::cursor::ackset::{AckSet, Reason, Verdict};
use model::limits::{CONSUMER_HELD_SHARE, QUEUE_HELD_MAX};
use tokio::time::Instant;

use super::{Leader, Now, TURN_MAX, pending};

/// Between two warnings about one queue.
const WARNING_PAUSE: Duration = Duration::from_secs(600);

impl Leader {
    /// Call it only once all held messages are known: they neither expire nor count towards the length limit.
    pub(super) fn keep_rules(&mut self, now: Now) {
        let handle = self.handle.clone();
        let again = Verdict::Release { counted: true, delay_ms: None };
        for offset in pending::offsets(&self.deliveries.overdue(now, TURN_MAX)) {
            self.pending.settle(offset, again);
        }
        self.watch_held();
        if !self.gives_back() {
            let deadline = self.deadline(now);
            handle.cursor(|cursor| self.deliveries.deliver(cursor, now, deadline));
        }
        handle.cursor(|cursor| self.expire(cursor, now));
        // Only messages that no consumer took count towards the limit.
        if let Some(max) = handle.length_max()
            && handle.rules().overflow == Overflow::DropHead
        {
            handle.cursor(|cursor| self.keep_length(cursor, now, max));
        }
    }

    /// Frees messages whose settlement is committed, one range for each. Those that are still live are delivered again.
    pub(super) fn applied(&mut self, ranges: Vec<(i64, i64)>) {
        let dispatch = self.deliveries.dispatch();
        self.handle.cursor(|cursor| {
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
        if self.queues.image().has_level3() {
            self.deliveries.dispatch().allow_beyond_share();
        }
        if held >= QUEUE_HELD_MAX && self.timers.warned.is_none_or(|at| at.elapsed() >= WARNING_PAUSE) {
            self.timers.warned = Some(Instant::now());
            tracing::warn!(
                queue = self.handle.queue.name,
                unacknowledged = held,
                "consumers that hold {CONSUMER_HELD_SHARE} messages of this queue get no more until some are acknowledged"
            );
        }
    }

    fn expire(&mut self, cursor: &AckSet, now: Now) {
        if cursor.next_expiry().is_some_and(|time| time <= now.wall)
            && !self.is_settling(|verdict| verdict == Verdict::Expire)
        {
            let over = self.deliveries.dispatch().expired(cursor, now.wall, TURN_MAX);
            pending::offsets(&over).into_iter().for_each(|offset| self.pending.settle(offset, Verdict::Expire));
        }
    }

    fn is_settling(&self, verdict: impl Fn(Verdict) -> bool + Copy) -> bool {
        self.pending.settles(verdict) || self.in_flight.as_ref().is_some_and(|in_flight| in_flight.settles(verdict))
    }

    /// Whether an undelayed requeue awaits its commit.
    /// Delivery pauses meanwhile, so that later messages do not overtake it.
    fn gives_back(&self) -> bool {
        let waits = self.handle.rules().retry.is_some();
        self.is_settling(|verdict| match verdict {
            Verdict::Release { delay_ms, .. } => delay_ms.map_or(!waits, |delay| delay <= 0),
            _ => false,
        })
    }

    /// Rejects the ready messages in excess of `max`.
    fn keep_length(&mut self, cursor: &AckSet, now: Now, max: u64) {
        let over = self.deliveries.ready(cursor, now.wall).saturating_sub(max);
        let count = usize::try_from(over).unwrap_or(usize::MAX).min(TURN_MAX);
        if count > 0 {
            let surplus = pending::offsets(&self.deliveries.dispatch().surplus(cursor, now.wall, count));
            surplus.into_iter().for_each(|offset| self.pending.settle(offset, Verdict::Reject(Reason::Overflow)));
        }
    }
}
