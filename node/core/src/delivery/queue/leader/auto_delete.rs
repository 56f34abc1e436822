//! Deletes a queue that is not used: an auto-delete queue after its last consumer, any queue after its `x-expires`.
//!
//! The leader closes the queue, commits a deletion mark to the queue's log, and only then asks the controller to delete
//! the queue. A later leader finds the mark, keeps the queue closed and repeats the request. Gateways retry at a closed
//! queue until it has left their metadata, so a late deletion never hits a queue that was renewed (ADR 037).
//!
//! Invariant: no consumer of an auto-delete queue gets consume-ok before the next leader could tell that there was one
//! (`cursor_config`); and no queue goes before its dead letters.
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::pending::InFlight;
use super::{Leader, RETRY_DELAY, ReplySender};
use crate::delivery::MISSING_QUEUE_TIMEOUT;
use crate::rpc::queues::Response;

/// The delay after a deletion that the controller has not confirmed.
const DELETION_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Usage {
    /// The queue had consumers in this term or, if it is auto-delete, in an earlier one.
    pub(super) had_consumers: bool,
    /// The queue is closed for deletion.
    pub(super) ending: bool,
}

impl Leader {
    /// Answers a gateway that reported its consumers.
    pub(super) fn answer_consumers(&mut self, responder: ReplySender, answer: Response) {
        self.usage.had_consumers |= self.deliveries.has_consumers();
        let spec = &self.log.queue.spec;
        // An exclusive queue has no next leader.
        if spec.auto_delete && spec.exclusive.is_none() && self.missing_config().is_some() {
            self.pending.answer_after_commit(responder, answer);
        } else {
            let _gone = responder.send(answer);
        }
    }

    /// Renews the queue for a declaration. Returns whether the next leader would keep the queue too.
    ///
    /// An auto-delete queue stays open after its last consumer while dead letters or a silent node delay its deletion.
    /// The delay has no bound, so a declaration cancels the deletion, and the queue waits for a new first consumer.
    pub(super) fn renew(&mut self) -> bool {
        self.timers.used = Instant::now();
        if !self.log.queue.spec.auto_delete || self.deliveries.has_consumers() {
            return true;
        }

        self.usage.had_consumers = false;
        let may_change = self.pending.configures() || self.in_flight.as_ref().is_some_and(InFlight::configures);
        !may_change && self.missing_config().is_none()
    }

    /// Closes the queue if its deletion is due.
    pub(super) fn end_if_unused(&mut self) {
        if self.deliveries.has_consumers() {
            self.timers.used = Instant::now();
        }
        if self.unused_at().is_none_or(|time| Instant::now() < time) {
            return;
        }

        // A topic that outlives the queue may pass its cursor on to a new queue, which has had no consumers.
        self.usage = Usage { had_consumers: false, ending: true };
        self.log.open.store(false, Ordering::Release);
        self.counting.requests.clear();
        self.background.get = None;

        // The commit also proves that this node still leads, so the config is proposed even if it is unchanged.
        let config = self.wanted_config();
        self.pending.open(config);
    }

    /// Asks the controller to delete the queue, once the entry of [`Self::end_if_unused`] is committed.
    pub(super) fn start_deletion(&mut self) {
        if self.background.deletion.is_some() {
            return;
        }

        let context = self.log.context.clone();
        let topology = self.services.topology.clone();
        let queue = self.log.queue.clone();
        self.background.deletion = Some(Box::pin(async move {
            while !context.is_deleted(&queue) && !topology.delete(queue.clone()).await {
                sleep(DELETION_RETRY_DELAY).await;
            }
            // The keeper ends the leader's loop, unless an equal queue takes over the same topic before it looks.
            while context.is_deleted(&queue) {
                sleep(RETRY_DELAY).await;
            }
        }));
    }

    /// When to delete the queue, if nothing happens until then. A new leader waits for `MISSING_QUEUE_TIMEOUT`
    /// while a node has not reported its consumers.
    pub(super) fn unused_at(&self) -> Option<Instant> {
        if self.usage.ending || self.deliveries.has_consumers() {
            return None;
        }
        let abandoned =
            if self.log.queue.spec.auto_delete && self.usage.had_consumers { Some(self.timers.led) } else { None };
        let expires = self.log.rules().expires_ms.map(|ms| self.timers.used + Duration::from_millis(ms.unsigned_abs()));
        let unused = abandoned.into_iter().chain(expires).min()?;
        if !self.discovery.is_over() || self.has_dead_letters() {
            return None;
        }
        Some(if self.deliveries.has_silent_nodes() {
            unused.max(self.timers.led + MISSING_QUEUE_TIMEOUT)
        } else {
            unused
        })
    }

    /// Whether dead letters have yet to leave, counting messages whose death is not committed, and those that a
    /// transaction keeps from expiring.
    fn has_dead_letters(&self) -> bool {
        let settles = !self.pending.is_empty() || self.in_flight.is_some() || !self.deferred.is_empty();
        let has_letters = self.log.cursor(|cursor| cursor.counts(0).dead_pending > 0) == Some(true);
        let may_die = settles || self.log.cursor(|cursor| self.background.checked.hides_some(cursor)) == Some(true);
        has_letters || (may_die && self.log.rules().dead_letter_exchange.is_some())
    }
}

/// Runs the deletion, if there is one. Returns only if a new queue has replaced the deleted one in the same topic.
pub(super) async fn replaced(deletion: &mut Option<BoxFuture<'static, ()>>) {
    match deletion {
        Some(deletion) => deletion.await,
        None => std::future::pending().await,
    }
}
