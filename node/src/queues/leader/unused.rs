//! Deletes a queue that is not used: an auto-delete queue after its last consumer, any queue after its `x-expires`.
//! Invariant: no consumer of an auto-delete queue gets consume-ok before the next leader could tell that there was one
//! (`cursor_config`).
use std::time::Duration;

use tokio::time::Instant;

use super::{Leader, ReplySender};
use crate::peer::queues::Response;
use crate::queues::STRAY;

impl Leader {
    /// Answers a gateway that reported its consumers.
    pub(super) fn answer_consumers(&mut self, responder: ReplySender, answer: Response) {
        self.had_consumers |= self.deliveries.has_consumers();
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
        let unused = self.auto_delete_at().is_some_and(|time| time <= Instant::now());
        let expired = self.expires_at().is_some_and(|time| time <= Instant::now());
        if (unused || expired) && !std::mem::replace(&mut self.ending, true) {
            self.queues.end_queue(self.handle.queue.clone());
        }
    }

    /// When to delete an auto-delete queue that has lost its consumers. A new leader waits for `STRAY` while a node has
    /// not reported.
    pub(super) fn auto_delete_at(&self) -> Option<Instant> {
        if !self.handle.queue.spec.auto_delete || !self.had_consumers || self.deliveries.has_consumers() {
            return None;
        }
        let all_known = self.discovery.is_over() && !self.deliveries.has_strays();
        Some(if all_known { self.timers.led } else { self.timers.led + STRAY })
    }

    pub(super) fn expires_at(&self) -> Option<Instant> {
        let expires = u64::try_from(self.handle.rules().expires_ms?).ok()?;
        Some(self.timers.used + Duration::from_millis(expires))
    }
}
