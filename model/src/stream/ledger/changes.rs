//! Counts what a cursor's own command does to its messages, by comparing the cursor before and after the command.
//! Invariant: a verdict gets no such allowance for its pending messages. It must count each one that it ends as
//! acknowledged, dead or dropped, or the account does not add up.

use super::{EVERYTHING, Ledger, RecentCount, dead, frontier, pending_with_record};
use crate::cursor::ackset::{OffsetSet, Ranges};
use crate::stream::{Change, Cursor, Extent};

/// A cursor before a command.
pub(in crate::stream) struct Before {
    number: u32,
    extent: Extent,
    /// The offsets at which the command can change whether a message is waiting.
    span: Extent,
    waiting: u64,
    delivered: u64,
    dead: u64,
    revived: u64,
    frontier: u64,
    /// The filter, if the command may change it.
    filter: Option<Vec<String>>,
    is_verdict: bool,
    is_seek: bool,
}

impl Ledger {
    /// `None` if the cursor has no account.
    pub(in crate::stream) fn before(
        &self,
        number: u32,
        cursor: &Cursor,
        change: &Change,
        gone: &OffsetSet,
        extent: Extent,
    ) -> Option<Before> {
        self.accounts.get(&number)?;
        let named = named_span(cursor, change, extent);
        let span = named.unwrap_or(extent);
        let is_seek = matches!(change, Change::Seek(_) | Change::Replace(_));
        let assigns = matches!(change, Change::Take(_) | Change::TakeRanges(_) | Change::Claim(_));
        let unassigns = matches!(change, Change::GiveBack(_) | Change::RemoveConsumer(_));
        Some(Before {
            number,
            extent,
            span,
            waiting: self.waiting(number, cursor, gone, span),
            delivered: delivered(cursor),
            dead: dead(cursor),
            revived: cursor.progress.revived,
            frontier: frontier(cursor, extent),
            filter: named.is_none().then(|| cursor.filter().to_vec()),
            is_verdict: !(is_seek || assigns || unassigns),
            is_seek,
        })
    }

    pub(in crate::stream) fn after(
        &mut self,
        before: Option<Before>,
        cursor: &mut Cursor,
        gone: &OffsetSet,
        now_ms: i64,
    ) {
        let dropped = std::mem::take(&mut cursor.dropped);
        let cursor = &*cursor;
        let Some(before) = before else { return };
        let Before { number, extent, span, .. } = before;

        let has_new_filter = before.filter.as_deref().is_some_and(|filter| filter != cursor.filter());
        if has_new_filter {
            self.marks.remove(number, EVERYTHING, &mut self.touched);
            self.filters.remove(number);
            self.filters.insert(number, cursor.filter());
        } else if before.waiting > 0 && self.marks.has_any(number) {
            let mut start = span.start;
            for (next, end) in cursor.unread(span).chain([(span.next, span.next)]) {
                self.marks.remove(number, Extent { start, next }, &mut self.touched);
                start = end;
            }
        }

        // The messages that the command has added to the cursor or, if negative, has skipped.
        let mut added = self.waiting(number, cursor, gone, span).wrapping_sub(before.waiting);
        if !before.is_verdict {
            added = added.wrapping_add(delivered(cursor).wrapping_add(dropped).wrapping_sub(before.delivered));
        }
        let added = added.cast_signed();
        let revived = cursor.progress.revived.saturating_sub(before.revived);

        self.edit(number, cursor, |account| {
            let received = account.received_base.wrapping_add(before.frontier).wrapping_add_signed(added.max(0));
            account.received_base = received.wrapping_sub(frontier(cursor, extent));
            account.skipped = account.skipped.wrapping_add(added.min(0).unsigned_abs());

            let lost = dropped.min(account.at_risk);
            account.lose(lost, now_ms);
            account.removed = account.removed.wrapping_add(dropped - lost);
            if account.at_risk > 0 {
                let with_record = pending_with_record(cursor, gone, extent);
                account.at_risk =
                    (account.at_risk - lost).min((cursor.owners.count as u64).saturating_sub(with_record));
            }

            account.recently_dead.add(dead(cursor).wrapping_sub(before.dead), now_ms);
            account.recently_dead.count = account.recently_dead.count.saturating_sub(revived);
            if before.is_seek {
                account.recently_dead = RecentCount::default();
                account.recently_lost = RecentCount::default();
            }
            if before.is_seek || has_new_filter || revived > 0 {
                account.unmarked_below = extent.next;
                account.version += 1;
            }
        });
    }

    /// Counts pending messages that a deletion has ended together with their records.
    pub(in crate::stream) fn count_removed(&mut self, number: u32, cursor: &Cursor, count: u64) {
        self.edit(number, cursor, |account| {
            account.removed = account.removed.wrapping_add(count);
            account.at_risk = account.at_risk.min(cursor.owners.count as u64);
        });
    }
}

/// The messages that the cursor itself counts: the pending, the acknowledged and the dead ones.
fn delivered(cursor: &Cursor) -> u64 {
    (cursor.owners.count as u64).wrapping_add(cursor.progress.acknowledged).wrapping_add(dead(cursor))
}

/// The part of the log to which a frequent command is confined, so that counting does not visit the whole backlog.
fn named_span(cursor: &Cursor, change: &Change, extent: Extent) -> Option<Extent> {
    let ranges = |ranges: &Ranges| ranges.within(extent.next).unwrap_or_default();
    let run = |first: i64, more: u8| (first, first.saturating_add(i64::from(more) + 1));
    let named: Vec<(i64, i64)> = match change {
        _ if change.only_accepts() => Vec::new(),
        Change::Letters(_) | Change::AddConsumer(_) => Vec::new(),
        Change::GiveBack(_) if !cursor.filter().is_empty() => Vec::new(),
        Change::Skip(skipped) => ranges(skipped),
        Change::Take(take) => take.messages.iter().map(|it| run(it.offset, 0)).chain(ranges(&take.skipped)).collect(),
        Change::TakeRanges(take) => {
            take.messages.iter().map(|it| run(it.first.offset, it.more)).chain(ranges(&take.skipped)).collect()
        }
        Change::Claim(claim) => claim.messages.iter().map(|message| run(message.offset, 0)).collect(),
        Change::Settle(receipts) => receipts.iter().map(|receipt| run(receipt.offset, 0)).collect(),
        Change::Acknowledge(acknowledge) => {
            acknowledge.ranges.iter().map(|range| (range.first, range.last.saturating_add(1))).collect()
        }
        _ => return None,
    };
    let start = named.iter().map(|(from, _)| *from).min().unwrap_or(0);
    let next = named.iter().map(|(_, to)| *to).max().unwrap_or(0);
    Some(Extent { start: start.max(extent.start), next: next.min(extent.next) })
}
