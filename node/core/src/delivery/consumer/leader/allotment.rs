//! Connects a cursor's line with the cursor: gives each take its share, and tells gateways of their places' turns.
//! Invariant: a share only bounds a take. No message depends on the line, so the next leader begins without it.
use std::time::Duration;

use model::partition::PartitionMachine;
use model::stream::{Cursor, CursorRef};
use tokio::time::{Instant, sleep_until};

use super::pull::until_due;
use crate::delivery::dispatch::stream_calls::{Result, WAIT, extent_of};
use crate::delivery::key_order::windows::{self as ordered, Windows};
use crate::delivery::page::PAGE_MAX;
use crate::delivery::proposals::Waiting;
use crate::delivery::wait_queue::waiters::{Demand, Supply};
use crate::delivery::{Cursors, Handle};
use crate::rpc::streams::{CallError, Outcome, Ticket};

/// The most messages that a deal counts one by one.
const COUNTED_MAX: usize = 16 * PAGE_MAX;

impl Cursors {
    /// Lowers the share of each take to what the cursor's line leaves for it. Returns false if the line has nothing
    /// to deal, and the takes keep their counts. `credit` is the cursor's once the offsets `accepted` are settled.
    pub(crate) fn share_out(
        &self,
        handle: &Handle,
        windows: &mut Windows,
        which: CursorRef,
        takes: &mut [Waiting],
        accepted: &[i64],
        credit: usize,
    ) -> Result<bool> {
        let lines = &handle.of_named.lines;
        let demands: Vec<Demand> = takes.iter().map(|take| Demand { ticket: take.ticket, count: take.share }).collect();
        let of_line = lines.with(which, |line| line.wanted());
        let wanted = demands.iter().map(|demand| demand.count).fold(of_line, usize::saturating_add).min(COUNTED_MAX);

        let now_ms = self.clock().wall_ms();
        let filtered = handle.of_named.cache().filtered.get(&which).copied().unwrap_or(0);
        let supply = handle.named(which, |cursor, machine| {
            // No entry marks the end of a pause, so the line stays behind the log until then.
            if cursor.pause_at(now_ms).is_some() {
                return Supply { count: 0, applied: 0, is_batched: false };
            }
            let extent = extent_of(cursor, machine);
            // Messages that the filter has yet to see would move the line for nothing.
            let end = if cursor.filter().is_empty() { i64::MAX } else { filtered };
            let unread = match windows.of(which) {
                Some(window) => ordered::free(window, cursor, machine, wanted).partition_point(|offset| *offset < end),
                None => cursor.unread_before(end, machine.stream(), extent) as usize,
            };
            let due = cursor.due(now_ms, extent).filter(|offset| accepted.binary_search(offset).is_err());
            // So would due messages whose record is gone.
            let due = due.filter(|offset| machine.stream().has(*offset, extent));
            let count = due.take(wanted).count() + unread.min(credit);
            Supply { count, applied: machine.applied().0, is_batched: cursor.share().is_some() }
        })?;

        let (shares, has_places) =
            lines.with(which, |line| (line.deal(&demands, supply, Instant::now()), !line.is_empty()));
        if has_places || of_line > 0 {
            lines.changes.send_replace(());
        }
        // Without a supply the plan still looks, since the filter may be unable to go on.
        if supply.count > 0 {
            for (take, share) in takes.iter_mut().zip(shares) {
                take.is_rationed = share < take.share.min(supply.count);
                take.share = share;
            }
        }
        Ok(supply.count > 0)
    }

    pub(crate) async fn await_turns(
        &self,
        handle: &Handle,
        which: CursorRef,
        gateway: u64,
        places: Vec<(Ticket, usize)>,
    ) -> Result<Outcome> {
        let lines = &handle.of_named.lines;
        let mut news = handle.local.news();
        let mut changes = lines.changes.subscribe();
        let until = Instant::now() + WAIT;
        lines.with(which, |line| line.renew(gateway, &places, Instant::now()));

        while handle.is_open() {
            let now = Instant::now();
            let now_ms = self.clock().wall_ms();
            let (due, unread_at) = handle.named(which, |cursor, machine| {
                (until_due(cursor, machine, now_ms), unread_at(cursor, machine, now_ms))
            })?;
            let (turns, has_place, lapse) = lines.with(which, |line| {
                line.lapse(now);
                let has_news = due == Some(Duration::ZERO) || unread_at.is_some_and(|at| line.is_behind(at, now));
                if has_news && line.call_first(now) {
                    lines.changes.send_replace(());
                }
                (line.tell(gateway), line.has_place_of(gateway), line.next_lapse())
            });
            // A gateway without a place may have waiters that the line has lost, and names them in its next call.
            if !turns.is_empty() || !has_place || now >= until {
                return Ok(Outcome::Turns(turns));
            }

            let next_due = due.filter(|pause| !pause.is_zero()).map(|pause| now + pause.min(WAIT));
            let wake = next_due.into_iter().chain(lapse).fold(until, Instant::min);
            tokio::select! {
                biased;
                changed = news.changed() => changed.map_err(|_| CallError::Retry)?,
                _ = changes.changed() => {}
                () = sleep_until(wake) => {}
            }
        }
        Err(CallError::Retry)
    }
}

impl Handle {
    /// Removes the place of a take that has found enough without a deal. Its gateway would not give the place up.
    pub(crate) fn note_undealt(&self, which: CursorRef, waiting: &Waiting, taken: usize) {
        if let Some(ticket) = waiting.ticket
            && taken >= if ticket.wants_rest { waiting.share } else { 1 }
        {
            self.leave_line(which, ticket.gateway, &[ticket.number]);
        }
    }

    /// How many consumers of all nodes wait in the line of a cursor.
    pub(crate) fn waiting_in_line(&self, name: &str) -> usize {
        let which = self.machine(|machine| machine.stream().cursor(name).map(|(which, _)| which));
        which.ok().flatten().map_or(0, |which| self.of_named.lines.with(which, |line| line.waiting()))
    }

    pub(crate) fn leave_line(&self, which: CursorRef, gateway: u64, numbers: &[u64]) -> Outcome {
        self.of_named.lines.with(which, |line| line.leave(gateway, numbers));
        self.of_named.lines.changes.send_replace(());
        self.note_left(which);
        Outcome::Changed(0)
    }
}

/// The log's applied index, if the cursor has unread messages and may hand out more.
fn unread_at(cursor: &Cursor, machine: &PartitionMachine, now_ms: i64) -> Option<u64> {
    let has_unread = cursor.credit() > 0 && cursor.unread(extent_of(cursor, machine)).next().is_some();
    (has_unread && cursor.pause_at(now_ms).is_none()).then_some(machine.applied().0)
}
