//! Answers the calls for a cursor with leases. Before a pull the leader runs unread records through the cursor's
//! filter, and retires the due messages that cannot be delivered again. Invariant: filtering makes counts exact and
//! takes cheap, but no delivery relies on it, since each take applies the filter again.
use std::time::Duration;

use bytes::Bytes;
use model::cursor::ackset::Ranges;
use model::partition::{Extent, PartitionMachine};
use model::stream::{
    Change, Command, Cursor, CursorRef, Id, LeaseVerdict, NamedCursorView, Receipt, Reply, StreamRefusal,
};
use tokio::time::{Instant, timeout};

use crate::delivery::dispatch::stream_calls::{Result, extent_of};
use crate::delivery::page::PAGE_MAX;
use crate::delivery::records::Visible;
use crate::delivery::{Cursors, Delivery, Handle, Leased, PullError, StreamEntry, digest};
use crate::rpc::streams::{CallError, Outcome, Packed, Pull, Ticket};

/// How long one call filters. The gateway's next attempt goes on.
const FILTER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a view counts the messages that its filter has not reached. It gives an upper bound otherwise.
const COUNT_TIMEOUT: Duration = Duration::from_millis(250);
/// The due messages that a pull looks at, unless it asks for more.
const RETIRED_MIN: usize = 64;

impl Handle {
    /// Keeps a cursor from expiring for its own time after `more`.
    pub(crate) fn note_use(&self, cursor: &str, more: Duration) {
        let expiring = self.machine(|machine| {
            let (which, cursor) = machine.stream().cursor(cursor)?;
            cursor.leases()?.expires_ms.map(|_| which)
        });
        if let Ok(Some(which)) = expiring {
            let until = Instant::now() + more;
            let mut cache = self.of_named.cache();
            cache.used.entry(which).and_modify(|used| *used = until.max(*used)).or_insert(until);
            cache.abandoned.remove(&which);
        }
    }

    /// Returns the offsets of the messages that have died for their deliveries.
    pub(crate) async fn settle(&self, which: CursorRef, receipts: Vec<Receipt>) -> Result<Vec<i64>> {
        if receipts.is_empty() {
            return Ok(Vec::new());
        }
        let Reply::Claimed(dead) = self.of_named.turns.run(Command::Change(which, Change::Settle(receipts))).await?
        else {
            return Err(CallError::Retry);
        };
        self.note_letters(which);
        Ok(dead.messages.into_iter().map(|message| message.offset).collect())
    }

    /// After a command by which messages may have died.
    pub(crate) fn note_letters(&self, which: CursorRef) {
        if self.named(which, |cursor, _| cursor.set().unresolved().next().is_some()) == Ok(true) {
            self.of_named.has_letters.notify_one();
        }
    }

    /// Whether a record passes the cursor's filter.
    pub(crate) fn passes(&self, patterns: &[String], entry: &StreamEntry) -> bool {
        if patterns.is_empty() {
            return true;
        }
        let subject = entry.subject(&self.queue.name);
        patterns.iter().any(|pattern| model::subject::matches(pattern, &subject))
    }
}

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

/// The pending offsets whose record is gone, once they keep further messages from being handed out.
fn orphans<'a>(cursor: &'a Cursor, machine: &'a PartitionMachine) -> impl Iterator<Item = i64> + 'a {
    let extent @ Extent { start, next } = machine.extent();
    // A busy cursor is often without credit, and its log seldom lacks a pending record.
    let is_whole = || machine.stream().count(start, next) == next.abs_diff(start);
    let may_have_some = cursor.credit() == 0 && (cursor.leased_ranges(0, start).next().is_some() || !is_whole());
    let pending = cursor.owners(None, Id::ZERO).take(if may_have_some { PAGE_MAX } else { 0 });
    pending.map(|(_, owner)| owner.offset).filter(move |offset| !machine.stream().has(*offset, extent))
}

/// Whether some unread offsets may be no messages for the cursor: markers and aborted records pass no filter, and
/// neither do they reach a cursor without one. For a cursor that gets aborted records, see `skip_markers`.
pub(crate) fn needs_filtering(cursor: &Cursor, machine: &PartitionMachine) -> bool {
    !cursor.filter().is_empty() || (machine.has_transactions() && Visible::of(cursor) == Visible::Committed)
}

/// The parts of ascending ranges that lie below `end` and are none of the ascending offsets.
fn without(ranges: &[(i64, i64)], offsets: impl Iterator<Item = i64>, end: i64) -> Ranges {
    let mut offsets = offsets.peekable();
    let mut left = Vec::new();
    for &(mut from, to) in ranges {
        while let Some(offset) = offsets.next_if(|offset| *offset < to) {
            left.push((from, offset));
            // An offset before the range is not unread, and neither is what lies between them.
            from = from.max(offset + 1);
        }
        left.push((from, to.min(end)));
    }
    Ranges::of(left)
}

impl Cursors {
    /// Skips unread records that the cursor's filter does not pass, until more than `wanted` are known to pass or the
    /// log's present end is reached. Returns that end, which the count of unread messages is true for.
    pub(crate) async fn apply_filter(
        &self,
        handle: &Handle,
        which: CursorRef,
        wanted: u64,
        until: Instant,
    ) -> Result<i64> {
        let filter = handle.named(which, |cursor, machine| {
            needs_filtering(cursor, machine).then(|| (cursor.filter().to_vec(), machine.last_stable_offset()))
        })?;
        let Some((patterns, end)) = filter else { return Ok(i64::MAX) };

        loop {
            let filtered = handle.of_named.cache().filtered.get(&which).copied().unwrap_or(0);
            let ranges: Vec<(i64, i64)> = handle.named(which, |cursor, machine| {
                let is_enough = cursor.unread_before(filtered, machine.stream(), machine.stable_extent()) > wanted;
                let within = Extent { start: filtered.max(machine.log_start()), next: end };
                if is_enough { Vec::new() } else { cursor.unread(within).take(PAGE_MAX).collect() }
            })?;
            let Some(&(_, ranges_end)) = ranges.last() else { return Ok(end) };
            if Instant::now() >= until {
                return Err(CallError::Retry);
            }

            let mut matches = self.matching(handle, &patterns, ranges[0].0..ranges_end, PAGE_MAX, false).await?;
            // One command skips to the next match, however far that is.
            while matches.offsets.is_empty() && !matches.rest.is_empty() && Instant::now() < until {
                matches = self.matching(handle, &patterns, matches.rest, PAGE_MAX, false).await?;
            }
            let upto = matches.rest.start.min(ranges_end);
            let skipped = without(&ranges, matches.offsets.into_iter(), upto);
            if handle.named(which, |cursor, _| cursor.filter() != patterns)? {
                return Err(CallError::Retry);
            }
            if skipped != Ranges::default() {
                handle.of_named.turns.run(Command::Change(which, Change::Skip(skipped))).await?;
            }
            handle.of_named.cache().filtered.insert(which, upto);
            tokio::task::yield_now().await;
        }
    }

    /// Skips the markers before the first unread record of a cursor that gets aborted records. Otherwise only a take
    /// would, and a share group without members would lag for ever.
    pub(crate) async fn skip_markers(&self, handle: &Handle, which: CursorRef) -> Result<()> {
        let filtered = handle.of_named.cache().filtered.get(&which).copied().unwrap_or(0);
        let offsets: Vec<i64> = handle.named(which, |cursor, machine| {
            let next = if Visible::of(cursor) == Visible::Uncommitted { machine.markers_end() } else { 0 };
            let unread = cursor.unread(Extent { start: machine.log_start(), next });
            let present = unread.flat_map(|(from, to)| machine.stream().present(from, to));
            present.flat_map(|(from, to)| from..to).take(PAGE_MAX).collect()
        })?;
        let Some(&last) = offsets.last().filter(|_| offsets[0] >= filtered) else { return Ok(()) };

        // The read ends with the first batch of records.
        let located = self.stored_batches(Visible::Uncommitted, &handle.local, &offsets, 1).await;
        let located = located.map_err(|_| CallError::Retry)?;
        if !located.missing.is_empty() {
            let markers = Ranges::of(located.missing.iter().map(|offset| (*offset, offset + 1)));
            handle.of_named.turns.run(Command::Change(which, Change::Skip(markers))).await?;
        }
        handle.of_named.cache().filtered.insert(which, located.upto.min(last + 1));
        Ok(())
    }

    pub(crate) async fn view_here(&self, handle: &Handle, which: CursorRef) -> Result<NamedCursorView> {
        // A client waits for as many messages as it is told of, so none that is too old may count.
        let _or_later = Box::pin(self.trim_by_age(handle)).await;
        let outcome = self.apply_filter(handle, which, PAGE_MAX as u64, Instant::now() + FILTER_TIMEOUT).await;
        let filtered = handle.of_named.cache().filtered.get(&which).copied().unwrap_or(0);
        let known = handle.named(which, |cursor, machine| {
            cursor.unread_before(filtered, machine.stream(), machine.stable_extent())
        })?;

        let counting = Box::pin(self.unread_passing(handle, which, filtered));
        let passing_max = match outcome {
            // Every unread offset is a message.
            Ok(i64::MAX) => u64::MAX,
            // An upper bound will not do while it is open whether any message passes.
            Ok(_) if known == 0 => counting.await?,
            Err(CallError::Retry) if known == 0 => return Err(CallError::Retry),
            // A cursor that is too full to skip must still be seen, and closed.
            _ => timeout(COUNT_TIMEOUT, counting).await.ok().and_then(Result::ok).unwrap_or(u64::MAX),
        };
        handle.named(which, |cursor, machine| {
            let view = cursor.view(machine.stream(), extent_of(cursor, machine));
            NamedCursorView { unread: view.unread.min(passing_max), ..view }
        })
    }

    /// At most how many unread messages pass the cursor's filter, if all below `filtered` do. Counts to the log's end,
    /// since new messages may have replaced earlier ones, whose keys a listing would lack if it ended here.
    async fn unread_passing(&self, handle: &Handle, which: CursorRef, filtered: i64) -> Result<u64> {
        let (known, first, patterns) = handle.named(which, |cursor, machine| {
            let extent = machine.stable_extent();
            let beyond = Extent { start: filtered.max(extent.start), ..extent };
            let first = if beyond.start < beyond.next { cursor.unread(beyond).next() } else { None };
            (cursor.unread_before(filtered, machine.stream(), extent), first, cursor.filter().to_vec())
        })?;
        let Some((from, _)) = first else { return Ok(known) };
        if known == 0 {
            return self.count_to_end(handle, &patterns, from).await;
        }
        Ok(known + self.count_matching(handle, &patterns, from..i64::MAX).await?)
    }

    pub(crate) async fn pull_here(
        &self,
        handle: &Handle,
        which: CursorRef,
        pull: Pull,
        token: u64,
        ticket: Option<Ticket>,
    ) -> Result<(Outcome, Vec<Bytes>)> {
        let Pull { take, fit, note } = pull;
        let now_ms = self.clock().wall_ms();
        let (is_as_known, retired) = handle.named(which, |cursor, machine| {
            let leases = cursor.rules().consumer_leases();
            let is_as_known = leases.is_some_and(|leases| digest(&[leases.protocol_config.as_bytes()]) == note);
            // A repeated pull must get the messages of its first attempt.
            let count = if cursor.knows(token) { 0 } else { take.count.clamp(RETIRED_MIN, PAGE_MAX) };
            (is_as_known, retired(cursor, machine, now_ms, count))
        })?;
        if !is_as_known {
            return Err(PullError::Reconfigured.into());
        }

        let has_retired = !retired.is_empty();
        let dead = handle.settle(which, retired).await?;
        // The first attempt of a repeated pull may have been committed meanwhile.
        if has_retired && !handle.named(which, |cursor, _| cursor.knows(token))? {
            let leased = Leased { dead, ..Leased::default() };
            return Ok((Outcome::Pulled(Packed { left: 1, ..Packed::default() }, leased), Vec::new()));
        }

        let end = match self
            .apply_filter(handle, which, take.count.min(PAGE_MAX) as u64, Instant::now() + FILTER_TIMEOUT)
            .await
        {
            // Only delivering the due messages again can make room.
            Err(CallError::Refused(StreamRefusal::LogFull | StreamRefusal::CursorFull)) => i64::MAX,
            end => end?,
        };
        let mut page = handle.take(which, take, Some(fit), token, ticket).await?;
        let mut leased = handle.named(which, |cursor, machine| {
            let delivery = |entry: &StreamEntry| {
                let offset = entry.position.offset;
                Some(Delivery { count: cursor.leased(offset)?.1.deliveries, sequence: cursor.lease(offset)?.sequence })
            };
            // An acknowledgement of an earlier delivery may have come meanwhile.
            page.entries.retain(|entry| delivery(entry).is_some());
            let deliveries = page.entries.iter().filter_map(delivery).collect();
            let unread = cursor.unread_before(end, machine.stream(), machine.stable_extent());
            Leased { deliveries, unread, dead }
        })?;
        // A take that has left nothing ends a listing, or a busy writer would keep it going for ever.
        if leased.unread == 0 && page.left > 0 {
            leased.unread = Box::pin(self.unread_passing(handle, which, end)).await?;
        }
        let (packed, parts) = page.pack();
        Ok((Outcome::Pulled(packed, leased), parts))
    }
}

/// The verdicts for those of the first `count` due messages that have had all their deliveries, and for orphans.
pub(crate) fn retired(cursor: &Cursor, machine: &PartitionMachine, now_ms: i64, count: usize) -> Vec<Receipt> {
    let due = cursor.due(now_ms, machine.stable_extent()).take(count).filter_map(|offset| cursor.leased(offset));
    let spent = due.filter(|(_, owner)| cursor.is_spent(owner));
    spent
        .chain(orphans(cursor, machine).take(count).filter_map(|offset| cursor.leased(offset)))
        .map(|(_, owner)| Receipt { offset: owner.offset, deliveries: owner.deliveries, verdict: LeaseVerdict::Retire })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unread_offsets_that_were_read_and_do_not_pass_are_skipped() {
        let skipped = without(&[(0, 4), (6, 7), (9, 20), (30, 40)], [1, 2, 6, 10].into_iter(), 15);
        assert_eq!(skipped.within(40), Some(vec![(0, 1), (3, 4), (9, 10), (11, 15)]));
        assert_eq!(without(&[(5, 7)], [5, 6].into_iter(), 7), Ranges::default());
    }

    #[test]
    fn a_match_between_the_unread_ranges_skips_no_pending_message() {
        let skipped = without(&[(0, 2), (8, 12)], [3, 9].into_iter(), 12);
        assert_eq!(skipped.within(12), Some(vec![(0, 2), (8, 9), (10, 12)]));
    }
}
