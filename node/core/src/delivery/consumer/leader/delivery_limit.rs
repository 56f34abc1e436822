//! Retires the messages whose last delivery is over, although no client pulls, and reports them to a listener.
//! Invariant: a message is retired here only with room for its report. Without a listener it waits for a pull.
//! A share group has no reports.
use std::time::Duration;

use model::partition::PartitionMachine;
use model::stream::{Cursor, LeaseVerdict, Receipt};

use super::ConsumerLeader;
use crate::delivery::page::PAGE_MAX;
use crate::delivery::proposals::Result;
use crate::delivery::{Advisory, ConsumerEvent, StreamHandle};

impl ConsumerLeader {
    /// Returns when the next message may be spent.
    pub(crate) async fn retire_exhausted(&self) -> Result<Duration> {
        let listener = self.advisory_listener.sender();
        let now_ms = self.log.wall_ms();
        let mut pause = Duration::MAX;
        let mut retirements = Vec::new();
        self.log.machine(|machine| {
            for (which, cursor) in machine.stream().cursors() {
                let is_reported = cursor.share().is_none();
                let limit = cursor.rules().delivery_limit.filter(|_| listener.is_some() || !is_reported);
                let Some(limit) = limit else { continue };
                let (receipts, until_next) = exhausted(cursor, machine, now_ms);
                pause = pause.min(until_next);
                if !receipts.is_empty() {
                    retirements.push((which, is_reported.then(|| cursor.name().to_owned()), limit, receipts));
                }
            }
        })?;

        for (which, name, limit, receipts) in retirements {
            pause = Duration::ZERO;
            let Some((name, listener)) = name.zip(listener.as_ref()) else {
                self.log.settle(which, receipts).await?;
                continue;
            };
            let Ok(room) = listener.try_reserve() else { continue };
            let offsets = self.log.settle(which, receipts).await?;
            let cursor = StreamHandle::from_queue(self.log.queue.clone()).cursor(&name);
            room.send(Advisory { cursor, event: ConsumerEvent::Exhausted { offsets, delivery_limit: limit.into() } });
        }
        Ok(pause)
    }
}

/// The verdicts for up to a page of spent messages that are due, and how long it is until a further lease ends.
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
