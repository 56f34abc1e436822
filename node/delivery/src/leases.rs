//! Pure functions on the leases of named cursors: when messages are due, and which leases to prolong or retire.
//!
//! A *lease* is the time that a consumer has to acknowledge a delivery: JetStream's ack wait, or a share group's
//! acquisition lock. When the lease ends, the message is *due* for redelivery.
use std::time::Duration;

use model::partition::{Extent, PartitionMachine};
use model::stream::{Change, Command, Cursor, Id, LeaseVerdict, Receipt};

use crate::page::PAGE_MAX;
use crate::served_log::extent_of;

/// Returns the time until the cursor's pause ends or, without a pause, until a pending message is due for redelivery.
/// Zero means that a message is due or must be retired already. `None` means that there is no pause and no lease.
pub(crate) fn until_due(cursor: &Cursor, machine: &PartitionMachine, now_ms: i64) -> Option<Duration> {
    if let Some(until_ms) = cursor.pause_at(now_ms) {
        return Some(Duration::from_millis(until_ms.abs_diff(now_ms)));
    }
    let (first_ms, _) = cursor.due_between()?;
    let extent = extent_of(cursor, machine);
    // A share group that has switched to `read_committed` may have due records inside an open transaction. Those
    // records lie beyond `extent` and cannot be delivered yet.
    let is_due = cursor
        .due(now_ms, extent)
        .filter(|offset| *offset < extent.next)
        .chain(orphans(cursor, machine))
        .next()
        .is_some();
    Some(if is_due { Duration::ZERO } else { Duration::from_millis(first_ms.abs_diff(now_ms)) })
}

/// Returns the commands that extend leases so that none ends within `delay_ms`, for all cursors with a delivery limit.
/// The proposer uses them after a stall, which must not count as a failed delivery. A lease that a receipt has already
/// changed is left alone, so each delivery is prolonged at most once.
pub(crate) fn prolongations(machine: &PartitionMachine, now_ms: i64, delay_ms: i64) -> Vec<Command> {
    let verdict = LeaseVerdict::Release { delay_ms };
    let mut commands = Vec::new();
    for (which, cursor) in machine.stream().cursors().filter(|(_, cursor)| cursor.rules().delivery_limit.is_some()) {
        let ending = cursor.due(now_ms + delay_ms, machine.stable_extent()).filter_map(|offset| cursor.leased(offset));
        let receipts: Vec<Receipt> = ending
            .filter(|(_, owner)| cursor.has_own_lease(owner))
            .map(|(_, owner)| Receipt { offset: owner.offset, deliveries: owner.deliveries, verdict })
            .collect();
        commands.extend(receipts.chunks(PAGE_MAX).map(|some| Command::Change(which, Change::Settle(some.to_vec()))));
    }
    commands
}

/// Returns `Retire` receipts for pending messages that cannot be delivered again: those among the first `count` due
/// messages that have reached the delivery limit, and up to `count` messages that `orphans` finds.
pub(crate) fn retired(cursor: &Cursor, machine: &PartitionMachine, now_ms: i64, count: usize) -> Vec<Receipt> {
    let due = cursor.due(now_ms, machine.stable_extent()).take(count).filter_map(|offset| cursor.leased(offset));
    let exhausted = due.filter(|(_, owner)| cursor.is_spent(owner));
    exhausted
        .chain(orphans(cursor, machine).take(count).filter_map(|offset| cursor.leased(offset)))
        .map(|(_, owner)| Receipt { offset: owner.offset, deliveries: owner.deliveries, verdict: LeaseVerdict::Retire })
        .collect()
}

/// Returns pending offsets whose record has been removed from the log, but only while the cursor is at its limit of
/// pending messages, when such offsets block new deliveries. Examines at most one page.
fn orphans<'a>(cursor: &'a Cursor, machine: &'a PartitionMachine) -> impl Iterator<Item = i64> + 'a {
    let extent @ Extent { start, next } = machine.extent();
    // A busy cursor is often at its limit but rarely has orphans, so cheap checks come before the scan.
    let is_whole = || machine.stream().count(start, next) == next.abs_diff(start);
    let may_have_some = cursor.credit() == 0 && (cursor.leased_ranges(0, start).next().is_some() || !is_whole());
    let pending = cursor.owners(None, Id::ZERO).take(if may_have_some { PAGE_MAX } else { 0 });
    pending.map(|(_, owner)| owner.offset).filter(move |offset| !machine.stream().has(*offset, extent))
}

/// Converts milliseconds to a duration that is small enough to add to an `Instant`. A negative count becomes zero.
pub(crate) fn millis(count: i64) -> Duration {
    Duration::from_millis(count.clamp(0, model::limits::QUEUE_MS_MAX).unsigned_abs())
}
