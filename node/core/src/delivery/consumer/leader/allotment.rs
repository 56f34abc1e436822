//! Connects a cursor's line with the cursor: gives each take its share.
//! Invariant: a share only bounds a take. No message depends on the line, so the next leader begins without it.
use model::stream::CursorRef;

use super::ConsumerLeader;
use crate::delivery::key_order::windows::{self as ordered, Windows};
use crate::delivery::proposals::{QueuedTake, Result};
use crate::delivery::served_log::extent_of;
use crate::delivery::wait_queue::waiters::Supply;
use crate::rpc::streams::Outcome;

impl ConsumerLeader {
    /// Lowers the share of each take to what the cursor's line leaves for it. Returns false if the line has nothing
    /// to deal, and the takes keep their counts. `credit` is the cursor's once the offsets `accepted` are settled.
    pub(crate) fn allocate(
        &self,
        windows: &mut Windows,
        which: CursorRef,
        takes: &mut [QueuedTake],
        accepted: &[i64],
        credit: usize,
    ) -> Result<bool> {
        self.wait_queues.allocate(which, takes, |wanted| {
            let now_ms = self.log.wall_ms();
            let filtered = self.filters.position(which).unwrap_or(0);
            self.log.with_cursor(which, |cursor, machine| {
                // No entry marks the end of a pause, so the line stays behind the log until then.
                if cursor.pause_at(now_ms).is_some() {
                    return Supply { count: 0, applied: 0, is_batched: false };
                }
                let extent = extent_of(cursor, machine);
                // Messages that the filter has yet to see would move the line for nothing.
                let end = if cursor.filter().is_empty() { i64::MAX } else { filtered };
                let unread = match windows.of(which) {
                    Some(window) => {
                        ordered::free(window, cursor, machine, wanted).partition_point(|offset| *offset < end)
                    }
                    None => cursor.unread_before(end, machine.stream(), extent) as usize,
                };
                let due = cursor.due(now_ms, extent).filter(|offset| accepted.binary_search(offset).is_err());
                // So would due messages whose record is gone.
                let due = due.filter(|offset| machine.stream().has(*offset, extent));
                let count = due.take(wanted).count() + unread.min(credit);
                Supply { count, applied: machine.applied().0, is_batched: cursor.share().is_some() }
            })
        })
    }

    /// Removes the place of a take that has found enough without a deal. Its gateway would not give the place up.
    pub(crate) fn remove_if_served(&self, which: CursorRef, queued: &QueuedTake, taken: usize) {
        if let Some(waiter_id) = queued.waiter_id
            && taken >= if waiter_id.wants_rest { queued.allotment } else { 1 }
        {
            self.remove_waiters(which, waiter_id.gateway, &[waiter_id.number]);
        }
    }

    pub(super) fn remove_waiters(&self, which: CursorRef, gateway: u64, numbers: &[u64]) -> Outcome {
        self.wait_queues.leave(which, gateway, numbers);
        self.note_left(which);
        Outcome::Changed(0)
    }
}
