//! Plans the takes that wait for one cursor: reads its due and its next unread records, and shares them out in order.
//! Invariant: a take is answered with the messages that apply has given it, whatever the plan was.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use model::cursor::ackset::Ranges;
use model::cursor::ackset::keys::Window;
use model::partition::PartitionMachine;
use model::stream::{self, Change, Command, Cursor, CursorRef, Leases, Position, Reply, StreamRefusal};

use super::ConsumerLeader;
use crate::delivery::key_order::windows::{self as ordered, Windows};
use crate::delivery::page::{Fetched, PAGE_BYTES, PAGE_MAX};
use crate::delivery::proposals::{QueuedTake, Result, TakeResult};
use crate::delivery::served_log::{extent_of, seen};
use crate::delivery::{
    Acquired, ByteLimit, DeliveryNumbers, Page, PullError, ReadWatermark, ServedLog, StreamEntry, TakeRequest,
};
use crate::log::StoredBatch;
use crate::rpc::streams::CallError;

pub(crate) struct PlannedTake {
    pub(crate) which: CursorRef,
    pub(crate) queued: QueuedTake,
    pub(crate) entries: Vec<StreamEntry>,
    pub(crate) selection: BatchSelection,
    pub(crate) skipped: Ranges,
    pub(crate) seen: ReadWatermark,
    /// The plan has left messages that could be handed out.
    pub(crate) has_more: bool,
}

/// What the take of a share group has instead of entries.
#[derive(Default)]
pub(crate) struct BatchSelection {
    pub(crate) messages: Vec<Position>,
    pub(crate) batches: Vec<StoredBatch>,
}

/// The next unread offsets of a cursor.
#[derive(Default)]
pub(crate) struct UnreadOffsets {
    /// Ascending.
    pub(crate) offsets: Vec<i64>,
    /// The ranges of removed records among them.
    pub(crate) removed: Vec<(i64, i64)>,
    pub(crate) has_more: bool,
}

impl PlannedTake {
    pub(crate) fn command(&self) -> Command {
        let QueuedTake { take: TakeRequest { consumer, .. }, token, .. } = &self.queued;
        let mut messages = self.selection.messages.clone();
        messages.extend(self.entries.iter().map(|entry| entry.position));
        let take = stream::Take { consumer: consumer.clone(), token: *token, skipped: self.skipped.clone(), messages };
        Command::Change(self.which, Change::Take(take))
    }

    fn page(&self, entries: Vec<StreamEntry>) -> Page {
        // A take that has lost messages to a trim, or to newer ones of their keys, looks again.
        let left = self.has_more || entries.len() < self.entries.len();
        Page { entries, rest: 0..0, left: left.into(), seen: self.seen }
    }

    /// Answers a take that would change nothing.
    pub(crate) fn complete_empty(self) {
        let taken = TakeResult { page: self.page(Vec::new()), acquired: Acquired::default() };
        let _gone = self.queued.responder.send(Ok(taken));
    }

    /// The messages of the portion that apply has given to this take.
    fn acquired(&mut self, log: &ServedLog) -> Result<Acquired> {
        let BatchSelection { messages, batches } = std::mem::take(&mut self.selection);
        let Some((first, last)) = messages.first().zip(messages.last()) else { return Ok(Acquired::default()) };
        log.with_cursor(self.which, |cursor, _| {
            let leased = cursor.leased_ranges(first.offset, last.offset + 1);
            Acquired::of(batches, leased.filter(|range| range.token == self.queued.token))
        })
    }
}

impl QueuedTake {
    /// How many of the first entries the take gets. An entry without one of the exact `sizes` is estimated.
    fn fitting_count(&self, entries: &VecDeque<StreamEntry>, sizes: &BTreeMap<i64, usize>) -> usize {
        let count = self.allotment.min(entries.len());
        let Some(ByteLimit { bytes, overhead, is_strict }) = self.fit else { return count };

        let names = overhead.saturating_sub(ByteLimit::DELIVERY_BYTES);
        let mut taken = 0;
        let fitting = entries.iter().take(count).take_while(|StreamEntry { position, record, .. }| {
            let body = record.key.iter().chain(&record.value).map(|part| part.len()).sum::<usize>();
            let estimate = overhead + body + record.headers.bytes() + 2 * record.headers.len();
            taken += sizes.get(&position.offset).map_or(estimate, |size| names + size);
            taken <= bytes
        });
        fitting.count().max(if is_strict { 0 } else { count.min(1) })
    }

    /// Whether the take should be repeated at once; `None` if the line has no say in that. A consumer that will not
    /// wait asks until the others have taken their shares, since one of them may be gone.
    fn goes_on(&self, taken: usize) -> Option<bool> {
        (self.is_capped && taken == self.allotment).then_some(taken == 0 && self.waiter_id.is_none())
    }
}

impl UnreadOffsets {
    pub(crate) fn of(cursor: &Cursor, machine: &PartitionMachine, count: usize) -> Self {
        let mut unread = UnreadOffsets::default();
        for (mut from, to) in cursor.unread(extent_of(cursor, machine)) {
            for (first, end) in machine.stream().present(from, to).chain([(to, to)]) {
                if from < first {
                    unread.removed.push((from, first));
                }
                let room = count - unread.offsets.len();
                unread.offsets.extend((first..end).take(room));
                if end - first > room as i64 || unread.removed.len() >= PAGE_MAX {
                    return UnreadOffsets { has_more: true, ..unread };
                }
                from = end;
            }
        }
        unread
    }

    /// With order by key. Removed records are passed once no unread one is before them.
    pub(crate) fn free(window: &mut Window, cursor: &Cursor, machine: &PartitionMachine, count: usize) -> Self {
        let mut offsets = ordered::free(window, cursor, machine, count + 1);
        let has_more = offsets.len() > count || window.can_read(extent_of(cursor, machine).next);
        offsets.truncate(count);
        UnreadOffsets { offsets, has_more, ..UnreadOffsets::of(cursor, machine, 0) }
    }
}

impl ConsumerLeader {
    /// The next `count` due and unread offsets, and those of their records that can be handed out.
    async fn read_unread(
        &self,
        windows: &mut Windows,
        which: CursorRef,
        count: usize,
        accepted: &[i64],
        credit: usize,
    ) -> Result<(UnreadOffsets, Fetched)> {
        let now_ms = self.log.wall_ms();
        let (unread, due, progress, filter) = self.log.with_cursor(which, |cursor, machine| {
            if cursor.pause_at(now_ms).is_some() {
                return (UnreadOffsets::default(), BTreeSet::new(), cursor.progress(), Vec::new());
            }
            let is_repeatable =
                |offset: &i64| cursor.leased(*offset).is_some_and(|(_, owner)| !cursor.is_spent(&owner));
            let due = cursor.due(now_ms, machine.stable_extent()).take(count + PAGE_MAX).filter(is_repeatable);
            let due: BTreeSet<i64> = due.filter(|offset| accepted.binary_search(offset).is_err()).take(count).collect();

            let new = (count - due.len()).min(credit);
            let mut unread = match windows.of(which) {
                Some(window) => UnreadOffsets::free(window, cursor, machine, new),
                None => UnreadOffsets::of(cursor, machine, new),
            };
            unread.has_more = (unread.has_more && credit > new) || due.len() == count;
            unread.offsets.extend(&due);
            unread.offsets.sort_unstable();
            unread.offsets.dedup();
            (unread, due, cursor.progress(), cursor.filter().to_vec())
        })?;
        let mut fetched = self.log.entries(&unread.offsets, PAGE_BYTES).await?;
        // A pending message has passed the filter of its time.
        let passes = |entry: &StreamEntry| self.filters.passes(&filter, entry) || due.contains(&entry.position.offset);
        fetched.entries.retain(|entry| !progress.passes_over(entry.position) && passes(entry));
        Ok((unread, fetched))
    }

    /// Answers at once the takes that would change nothing, and returns the others. The entry acknowledges the
    /// ascending offsets `accepted` before its takes.
    pub(crate) async fn plan(
        &self,
        windows: &mut Windows,
        which: CursorRef,
        mut takes: Vec<QueuedTake>,
        accepted: &[i64],
    ) -> Result<Vec<PlannedTake>> {
        let count = takes.iter().map(|queued| queued.take.count.clamp(1, PAGE_MAX)).sum::<usize>().min(PAGE_MAX);
        let seen = self.log.machine(seen)?;
        windows.read_ahead(&self.log, which, count).await?;
        let credit = self.log.with_cursor(which, |cursor, _| cursor.credit_after(accepted))?;
        let is_allocated = self.allocate(windows, which, &mut takes, accepted, credit)?;
        // One message beyond the shares shows whether more are left.
        let count = count.min(takes.iter().map(|queued| queued.allotment.min(PAGE_MAX)).sum::<usize>() + 1);
        let (mut unread, mut fetched) = self.read_unread(windows, which, count, accepted, credit).await?;
        // Compaction or a transaction has left a gap, which may be wide.
        if fetched.entries.is_empty() && !unread.offsets.is_empty() {
            (unread, fetched) = self.read_unread(windows, which, PAGE_MAX, accepted, credit).await?;
        }

        let read = unread.offsets.iter().take_while(|offset| fetched.stopped_at.is_none_or(|stop| **offset < stop));
        let passed =
            read.filter(|offset| fetched.entries.binary_search_by_key(*offset, |entry| entry.position.offset).is_err());
        let mut skipped: Vec<(i64, i64)> = passed.map(|offset| (*offset, offset + 1)).chain(unread.removed).collect();

        // A skipped message may free its key.
        let has_more = unread.has_more || fetched.stopped_at.is_some() || !skipped.is_empty();
        let sizes = self.delivery_sizes(which, &takes, &fetched.entries)?;
        let mut left = VecDeque::from(fetched.entries);
        let mut planned = Vec::new();
        for queued in takes {
            let entries: Vec<StreamEntry> = left.drain(..queued.fitting_count(&left, &sizes)).collect();
            if entries.is_empty()
                && queued.allotment > 0
                && !left.is_empty()
                && !self.log.with_cursor(which, |cursor, _| cursor.knows(queued.token))?
            {
                let _gone = queued.responder.send(Err(PullError::TooLarge.into()));
                continue;
            }
            if !is_allocated {
                self.remove_if_served(which, &queued, entries.len());
            }
            let is_known = |cursor: &Cursor| cursor.has_consumer(&queued.take.consumer) && !cursor.knows(queued.token);
            let is_idle = entries.is_empty()
                && skipped.is_empty()
                && self.log.with_cursor(which, |cursor, _| is_known(cursor))?;

            let skipped = merge_ranges(std::mem::take(&mut skipped));
            let has_more = queued.goes_on(entries.len()).unwrap_or(has_more || !left.is_empty());
            let one =
                PlannedTake { which, queued, entries, selection: BatchSelection::default(), skipped, seen, has_more };
            if is_idle {
                self.activity.note_poll(which, one.queued.take.consumer.clone(), self.log.wall_ms());
                one.complete_empty();
            } else {
                planned.push(one);
            }
        }
        Ok(planned)
    }

    /// By offset, and without the names of the stream and the cursor. Empty unless a take has a strict limit.
    fn delivery_sizes(
        &self,
        which: CursorRef,
        takes: &[QueuedTake],
        entries: &[StreamEntry],
    ) -> Result<BTreeMap<i64, usize>> {
        if !takes.iter().any(|queued| queued.fit.is_some_and(|fit| fit.is_strict)) {
            return Ok(BTreeMap::new());
        }
        self.log.with_cursor(which, |cursor, machine| {
            let is_headers_only = cursor.leases().is_some_and(Leases::is_headers_only);
            let mut unread = cursor.unread_before(i64::MAX, machine.stream(), machine.stable_extent());
            let mut sizes = BTreeMap::new();
            for (entry, sequence) in entries.iter().zip(cursor.delivered().sequence + 1..) {
                let offset = entry.position.offset;
                let earlier = cursor.leased(offset).map(|(_, owner)| owner.deliveries);
                unread = unread.saturating_sub(u64::from(earlier.is_none()));

                let delivery = DeliveryNumbers { count: earlier.unwrap_or(0) + 1, sequence };
                sizes.insert(offset, self.log.delivery_size(entry, delivery, unread, is_headers_only));
            }
            sizes
        })
    }

    pub(crate) async fn complete_take(
        &self,
        mut planned: PlannedTake,
        reply: std::result::Result<Reply, StreamRefusal>,
    ) {
        self.note_room(planned.which, &reply);
        let entries = match reply {
            Ok(Reply::Claimed(_)) if !planned.selection.messages.is_empty() => Ok(Vec::new()),
            Ok(Reply::Claimed(taken))
                if taken.messages.iter().eq(planned.entries.iter().map(|entry| &entry.position)) =>
            {
                Ok(std::mem::take(&mut planned.entries))
            }
            // A repeated take gets the messages of its first attempt, which fitted into one page.
            Ok(Reply::Claimed(taken)) => {
                let offsets: Vec<i64> = taken.messages.iter().map(|message| message.offset).collect();
                self.log.entries(&offsets, usize::MAX).await.map(|fetched| fetched.entries)
            }
            Ok(Reply::Changed(_) | Reply::Deleted(_)) => Err(CallError::Retry),
            Err(refusal) => Err(refusal.into()),
        };
        let taken = entries
            .and_then(|entries| Ok(TakeResult { page: planned.page(entries), acquired: planned.acquired(&self.log)? }));
        let _gone = planned.queued.responder.send(taken);
    }
}

/// Takes ranges in any order. They may overlap, since a seek can make a due message unread too.
pub(crate) fn merge_ranges(mut ranges: Vec<(i64, i64)>) -> Ranges {
    ranges.sort_unstable();
    ranges.dedup_by(|later, earlier| {
        let overlaps = later.0 < earlier.1;
        earlier.1 = if overlaps { earlier.1.max(later.1) } else { earlier.1 };
        overlaps
    });
    Ranges::of(ranges)
}
