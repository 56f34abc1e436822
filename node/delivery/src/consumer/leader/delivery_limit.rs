//! Retires exhausted messages in the background, even if no client pulls. A message is *exhausted* when the lease of
//! its last permitted delivery has ended.
//!
//! Invariant: a JetStream message is retired here only if the listener's channel has capacity for its advisory. Without
//! a listener, the next pull retires the message. Share groups have no advisories.
use std::time::Duration;

use model::partition::PartitionMachine;
use model::stream::{Cursor, LeaseVerdict, Receipt};

use super::ConsumerLeader;
use crate::page::PAGE_MAX;
use crate::proposals::Result;
use crate::{Advisory, ConsumerEvent, StreamHandle};

impl ConsumerLeader {
    /// Retires the messages whose last permitted delivery has timed out. Returns the delay until the next check: zero
    /// if any were found, and `Duration::MAX` if no relevant lease is running.
    pub(crate) async fn retire_exhausted(&self) -> Result<Duration> {
        let listener = self.advisory_listener.sender();
        let now_ms = self.log.wall_ms();
        let mut delay = Duration::MAX;
        let mut retirements = Vec::new();
        self.log.machine(|machine| {
            for (which, cursor) in machine.stream().cursors() {
                let is_reported = cursor.share().is_none();
                let limit = cursor.rules().delivery_limit.filter(|_| listener.is_some() || !is_reported);
                let Some(limit) = limit else { continue };
                let (receipts, until_next) = exhausted(cursor, machine, now_ms);
                delay = delay.min(until_next);
                if !receipts.is_empty() {
                    retirements.push((which, is_reported.then(|| cursor.name().to_owned()), limit, receipts));
                }
            }
        })?;

        for (which, name, limit, receipts) in retirements {
            delay = Duration::ZERO;
            let Some((name, listener)) = name.zip(listener.as_ref()) else {
                self.log.settle(which, receipts).await?;
                continue;
            };
            let Ok(slot) = listener.try_reserve() else { continue };
            let offsets = self.log.settle(which, receipts).await?;
            let cursor = StreamHandle::from_queue(self.log.queue.clone()).cursor(&name);
            slot.send(Advisory { cursor, event: ConsumerEvent::Exhausted { offsets, delivery_limit: limit.into() } });
        }
        Ok(delay)
    }
}

/// Returns `Retire` receipts for up to a page of due messages that have reached the delivery limit, and the time until
/// the next lease ends (`Duration::MAX` if there is none).
fn exhausted(cursor: &Cursor, machine: &PartitionMachine, now_ms: i64) -> (Vec<Receipt>, Duration) {
    let mut receipts = Vec::new();
    for offset in cursor.due(i64::MAX, machine.extent()).filter(|offset| *offset >= machine.log_start()) {
        let Some(((_, owner), lease)) = cursor.leased(offset).zip(cursor.lease(offset)) else { continue };
        if lease.due_ms > now_ms || receipts.len() == PAGE_MAX {
            return (receipts, Duration::from_millis(lease.due_ms.abs_diff(now_ms)));
        }
        if cursor.is_spent(&owner) {
            receipts.push(Receipt { offset, deliveries: owner.deliveries, verdict: LeaseVerdict::Retire });
        }
    }
    (receipts, Duration::MAX)
}
