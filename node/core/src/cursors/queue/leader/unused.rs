//! Deletes a queue that is not used: an auto-delete queue after its last consumer, any queue after its `x-expires`.
//! Invariant: no consumer of an auto-delete queue gets consume-ok before the next leader could tell that there was one
//! (`cursor_config`); and no queue goes before its dead letters.
use std::time::Duration;

use tokio::time::Instant;

use super::{Leader, ReplySender};
use crate::cursors::STRAY;
use crate::peer::queues::Response;

#[derive(Default)]
pub(super) struct Usage {
    /// The queue had consumers in this term or, if it is auto-delete, in an earlier one.
    pub(super) had_consumers: bool,
    /// The queue is being deleted.
    pub(super) ending: bool,
}

impl Leader {
    /// Answers a gateway that reported its consumers.
    pub(super) fn answer_consumers(&mut self, responder: ReplySender, answer: Response) {
        self.usage.had_consumers |= self.deliveries.has_consumers();
        let spec = &self.handle.queue.spec;
        // An exclusive queue has no next leader.
        if spec.auto_delete && spec.exclusive.is_none() && self.missing_config().is_some() {
            self.pending.answer_after_commit(responder, answer);
        } else {
            let _gone = responder.send(answer);
        }
    }

    pub(super) fn end_if_unused(&mut self) {
        if self.deliveries.has_consumers() {
            self.timers.used = Instant::now();
        }
        if self.unused_at().is_some_and(|time| time <= Instant::now()) {
            self.usage.ending = true;
            self.cursors.end_queue(self.topology.clone(), self.handle.clone());
        }
    }

    /// When to delete the queue, if nothing happens until then. A new leader waits for `STRAY` while a node has not
    /// reported its consumers.
    pub(super) fn unused_at(&self) -> Option<Instant> {
        if self.usage.ending || self.deliveries.has_consumers() {
            return None;
        }
        let abandoned =
            if self.handle.queue.spec.auto_delete && self.usage.had_consumers { Some(self.timers.led) } else { None };
        let expires =
            self.handle.rules().expires_ms.map(|ms| self.timers.used + Duration::from_millis(ms.unsigned_abs()));
        let unused = abandoned.into_iter().chain(expires).min()?;
        if !self.discovery.is_over() || self.has_dead_letters() {
            return None;
        }
        Some(if self.deliveries.has_strays() { unused.max(self.timers.led + STRAY) } else { unused })
    }

    /// Whether dead letters have yet to leave, counting messages whose death is not committed, and those that a
    /// transaction keeps from expiring.
    fn has_dead_letters(&self) -> bool {
        let settles = !self.pending.is_empty() || self.in_flight.is_some() || !self.deferred.is_empty();
        let has_letters = self.handle.cursor(|cursor| cursor.counts(0).dead_pending > 0) == Some(true);
        let may_die = settles || self.handle.cursor(|cursor| self.background.checked.hides_some(cursor)) == Some(true);
        has_letters || (may_die && self.handle.rules().dead_letter_exchange.is_some())
    }
}
