//! Tells the leader of a queue that its replica is about to transfer the leadership, so that it can first record which
//! messages it has delivered (`node/delivery/src/queue/leader/transfer.rs`).
//!
//! Invariant: a transfer never depends on that preparation, and waits only `PREPARE_TIMEOUT` for it.
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// The preparation takes one commit, which may first have to wake the Raft group.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(1);

/// The planned leadership transfers of one replica.
#[derive(Default)]
pub struct Transfers {
    planned: watch::Sender<usize>,
    prepared: Notify,
}

/// Dropping the guard ends the plan, whether or not the leadership has moved.
#[must_use]
pub struct PlannedTransfer<'a>(&'a Transfers);

impl Transfers {
    /// Announces a transfer, and waits until the subscriber, if there is one, has prepared it.
    pub async fn plan(&self) -> PlannedTransfer<'_> {
        let prepared = self.prepared.notified();
        self.planned.send_modify(|count| *count += 1);
        let planned = PlannedTransfer(self);
        if self.planned.receiver_count() > 0 {
            let _prepared_or_not = timeout(PREPARE_TIMEOUT, prepared).await;
        }
        planned
    }

    pub fn is_planned(&self) -> bool {
        *self.planned.borrow() > 0
    }

    /// Returns a receiver that changes whenever a plan begins or ends.
    pub fn subscribe(&self) -> watch::Receiver<usize> {
        self.planned.subscribe()
    }

    /// Lets the waiting transfers begin.
    pub fn note_prepared(&self) {
        self.prepared.notify_waiters();
    }
}

impl PlannedTransfer<'_> {
    /// Never ends the plan, because the node stops.
    pub fn keep(self) {
        std::mem::forget(self);
    }
}

impl Drop for PlannedTransfer<'_> {
    fn drop(&mut self) {
        self.0.planned.send_modify(|count| *count -= 1);
    }
}
