//! Pure functions on the leases of named cursors: when messages are due, and which leases to prolong or retire.
use std::time::Duration;

use model::partition::{Extent, PartitionMachine};
use model::stream::{Change, Command, Cursor, Id, LeaseVerdict, Receipt};

use super::page::PAGE_MAX;
use super::served_log::extent_of;

/// How long it is until the cursor's pause ends, or else until a message is due; `None` without pending ones.
pub(crate) fn until_due(cursor: &Cursor, machine: &PartitionMachine, now_ms: i64) -> Option<Duration> {
    if let Some(until_ms) = cursor.pause_at(now_ms) {
        return Some(Duration::from_millis(until_ms.abs_diff(now_ms)));
    }
    let (first_ms, _) = cursor.due_between()?;
    let extent = extent_of(cursor, machine);
    // A share group that turns to committed records may have due ones in an open transaction.
    let is_due = cursor
        .due(now_ms, extent)
        .filter(|offset| *offset < extent.next)
        .chain(orphans(cursor, machine))
        .next()
        .is_some();
    Some(if is_due { Duration::ZERO } else { Duration::from_millis(first_ms.abs_diff(now_ms)) })
}

/// The commands by which no lease that counts against a delivery limit ends within `delay_ms`. Each delivery is
/// prolonged at most once.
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

/// The verdicts for those of the first `count` due messages that have had all their deliveries, and for orphans.
pub(crate) fn retired(cursor: &Cursor, machine: &PartitionMachine, now_ms: i64, count: usize) -> Vec<Receipt> {
    let due = cursor.due(now_ms, machine.stable_extent()).take(count).filter_map(|offset| cursor.leased(offset));
    let exhausted = due.filter(|(_, owner)| cursor.is_spent(owner));
    exhausted
        .chain(orphans(cursor, machine).take(count).filter_map(|offset| cursor.leased(offset)))
        .map(|(_, owner)| Receipt { offset: owner.offset, deliveries: owner.deliveries, verdict: LeaseVerdict::Retire })
        .collect()
}

/// The pending offsets whose record is gone, once they keep further messages from being handed out.
fn orphans<'a>(cursor: &'a Cursor, machine: &'a PartitionMachine) -> impl Iterator<Item = i64> + 'a {
    let extent @ Extent { start, next } = machine.extent();
    // A busy cursor is often without credit, and its log seldom lacks a pending record.
    let is_whole = || machine.stream().count(start, next) == next.abs_diff(start);
    let may_have_some = cursor.credit() == 0 && (cursor.leased_ranges(0, start).next().is_some() || !is_whole());
    let pending = cursor.owners(None, Id::ZERO).take(if may_have_some { PAGE_MAX } else { 0 });
    pending.map(|(_, owner)| owner.offset).filter(move |offset| !machine.stream().has(*offset, extent))
}

/// Converts milliseconds to a duration that can be added to an instant. A negative count becomes zero.
pub(crate) fn millis(count: i64) -> Duration {
    Duration::from_millis(count.clamp(0, model::limits::QUEUE_MS_MAX).unsigned_abs())
}
