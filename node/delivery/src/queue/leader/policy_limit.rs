//! Enforces a policy's `delivery-limit` in a queue without a type. Such a limit dead-letters a message only if another
//! queue receives it, and otherwise keeps the message.
//!
//! The cursor cannot know where a dead letter would go, so it stores only the queue's own limit. When a requeue has
//! committed and the message is over the policy's limit, the leader holds the message back, reads it and routes it. The
//! leader then rejects the message, or delivers it again from its old position. Only a requeue starts a check, so a
//! message without a route costs nothing while it waits. After a failover, the next requeue starts the check again.
//!
//! If the route disappears after the rejection, `dead_letters/queue.rs` puts the message back into the queue.
use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use model::cursor::ackset::{Dispatch, Reason, Verdict};
use node_base::message::{Content, Death};

use super::pending::PendingCommit;
use crate::Topology;
use crate::dead_letters::{ROUND_BYTES, ROUND_MAX};
use crate::records::Visibility;
use crate::served_log::ServedLog;

/// The verdict that dead-letters a message at its delivery limit.
pub(super) const EXHAUSTED: Verdict = Verdict::Reject(Reason::Failed);

/// Returns the number of failures from which a message needs a check, or `None` if the cursor enforces the queue's
/// whole delivery limit.
pub(super) fn failures_max(log: &ServedLog) -> Option<u32> {
    let spec = &log.queue.spec;
    let effective = log.rules().failures_max();
    (spec.is_classic() && effective > 0 && effective != spec.arguments.failures_max()).then_some(effective)
}

/// The messages that are over the policy's limit. They stay taken in the leader's `Dispatch` until they are checked.
#[derive(Default)]
pub(super) struct LimitCheck {
    waiting: BTreeSet<i64>,
    running: Option<BoxFuture<'static, Checked>>,
}

/// The result of one round of the check.
#[derive(Default)]
pub(super) struct Checked {
    /// The messages that another queue would receive.
    routable: Vec<i64>,
    /// The messages that no queue would receive, or that could not be read.
    kept: Vec<i64>,
    /// The messages that did not fit into the round's read.
    postponed: Vec<i64>,
}

impl LimitCheck {
    pub(super) fn add(&mut self, offset: i64) {
        self.waiting.insert(offset);
    }

    pub(super) fn is_busy(&self) -> bool {
        self.running.is_some() || !self.waiting.is_empty()
    }

    /// Whether commands must wait, so that a get or a count sees the result of the requeue that preceded it. Commands
    /// wait only for the last round, because a long check must not stall acknowledgements and publishers.
    pub(super) fn delays_commands(&self) -> bool {
        self.running.is_some() && self.waiting.is_empty()
    }

    /// Starts a round, if messages wait and no round is running.
    pub(super) fn start(&mut self, log: &Arc<ServedLog>, topology: &Arc<dyn Topology>) {
        if self.running.is_none() && !self.waiting.is_empty() {
            let offsets = std::iter::from_fn(|| self.waiting.pop_first()).take(ROUND_MAX).collect();
            self.running = Some(Box::pin(check(log.clone(), topology.clone(), offsets)));
        }
    }

    /// Waits for the running round, or forever if there is none.
    pub(super) async fn checked(&mut self) -> Checked {
        let Some(running) = &mut self.running else { return std::future::pending().await };
        let mut checked = running.await;
        self.running = None;
        self.waiting.extend(std::mem::take(&mut checked.postponed));
        checked
    }
}

impl Checked {
    /// Rejects the routable messages, and frees the others for delivery. `has_outbox` means that the cursor will
    /// dead-letter a rejected message. Otherwise the cursor would drop it, so all messages are kept.
    pub(super) fn conclude(mut self, has_outbox: bool, pending: &mut PendingCommit, dispatch: &mut Dispatch) {
        if !has_outbox {
            self.kept.append(&mut self.routable);
        }
        for offset in self.routable {
            pending.settle(offset, EXHAUSTED);
        }
        dispatch.applied(self.kept.into_iter().map(|offset| (offset, offset + 1)));
    }
}

/// Routes the messages at `offsets`, which ascend. A stale metadata image can only keep a message until its next
/// failure, so the check asks no other node.
async fn check(log: Arc<ServedLog>, topology: Arc<dyn Topology>, offsets: Vec<i64>) -> Checked {
    let records = log.context.records();
    let Ok(found) = records.records_among(Visibility::Unaborted, &log.local, &offsets, ROUND_BYTES).await else {
        return Checked { kept: offsets, ..Checked::default() };
    };

    let rules = log.rules();
    let death = Death { queue: &log.queue.name, reason: Reason::Failed, at_ms: log.context.clock().stamp_ms() };
    let is_routable = |offset: i64| {
        let content = found.batches.get(&offset).and_then(|(_, batch)| Content::from_batch(batch, offset, death.queue));
        content.is_some_and(|content| !topology.route_dead_letter(&log.queue, &rules, &death, &content).is_empty())
    };

    let mut checked = Checked::default();
    for (index, offset) in offsets.into_iter().enumerate() {
        // The first message is always decided, so that every round makes progress.
        if index > 0 && offset >= found.upto {
            checked.postponed.push(offset);
        } else if is_routable(offset) {
            checked.routable.push(offset);
        } else {
            checked.kept.push(offset);
        }
    }
    checked
}
