//! Lets a new leader recognize publishes that an earlier leader has already appended.
//!
//! A gateway stamps each publish with a *mark*, a timestamp and a number, and resends the publish if the leader fails.
//! The next leader reads the marks in the log's tail, and confirms the publishes that it finds there without appending
//! them again. The mark of a deleted record is lost.
//!
//! The marks are bounded in number by `RECORDS_MAX`, and in time by `gateway::LEADER_TIMEOUT`. Records that look too
//! old to be resent are read only once a writer requests a stream id. An idle log therefore costs no read, and a
//! stream's deduplication does not depend on clocks. Records before the tail are read only if a resent message may be
//! among them.
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use model::cursor::Once;
use model::partition::PartitionMachine;
use model::record::BatchFacts;
use model::stream::Position;
use tokio::time::Instant;

use crate::delivery::context::DeliveryContext;
use crate::delivery::queue::gateway::{LEADER_TIMEOUT, WINDOW_BYTES, WINDOW_MESSAGES};
use crate::delivery::records::Visibility;
use crate::router::LocalPartition;

/// The maximum number of records at the end of the log that a new leader searches for resent publishes.
/// This covers the messages that eight gateways can have in flight.
const RECORDS_MAX: i64 = 8 * WINDOW_MESSAGES as i64;
/// The number of records in the log's tail, which a new leader reads before it opens the log.
const TAIL_RECORDS: i64 = 4_096;
/// The search before the tail ends after this many bytes.
const OLDER_BYTES_MAX: usize = 8 * WINDOW_BYTES;
/// The maximum number of records in one read of the log's tail.
const READ_MAX: i64 = 512;
/// The byte limit of one read of the log's tail. A single larger record is still read.
const READ_BYTES: usize = 1 << 20;
/// The tolerated skew between this node's clock and the clock of the gateway that timestamped a record.
const CLOCKS_DIFFER_MS: i64 = 60_000;

/// Identifies a publish across resends by the timestamp and the number that its gateway assigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Mark {
    timestamp: i64,
    number: (i16, i32),
}

impl Mark {
    /// Extracts the mark from a batch header, if it has one. A marked batch has a producer epoch and a sequence number
    /// but no producer id.
    fn of(facts: &BatchFacts) -> Option<Self> {
        let is_marked = facts.producer_id < 0 && facts.producer_epoch >= 0 && facts.base_sequence >= 0;
        let number = (facts.producer_epoch, facts.base_sequence);
        is_marked.then_some(Self { timestamp: facts.base_timestamp, number })
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct RecentAppends {
    marks: BTreeMap<Mark, Position>,
    until: Option<Instant>,
    /// The offsets of the log's tail that have not been read yet.
    unread: Range<i64>,
    /// The offsets before the tail that `read_more` can still search.
    older: Range<i64>,
    /// The offset below which marks may be unknown, because records are deleted, unreadable or too far back.
    known_from: i64,
}

impl RecentAppends {
    /// Finds the first copies of the `resent` batches by their deduplication keys instead of reading the log. This
    /// requires a log in which every record has such a key; the keys outlast the records.
    pub(super) fn of_keys(machine: &PartitionMachine, resent: &[(&[u8], u128)]) -> Self {
        let mut recent = Self { known_from: machine.stream().originals_from(machine.extent()), ..Self::default() };
        for (batch, key) in resent {
            if let (Ok(facts), Some(position)) = (BatchFacts::read(batch), machine.stream().original(*key)) {
                recent.add(&facts, position);
            }
        }
        recent
    }

    fn add(&mut self, facts: &BatchFacts, position: Position) {
        self.marks.extend(Mark::of(facts).map(|mark| (mark, position)));
    }

    /// Returns the position of an earlier copy of `batch` in the log, if one is known.
    pub(super) fn find(&self, batch: &[u8]) -> Option<Position> {
        if self.marks.is_empty() {
            return None;
        }
        self.marks.get(&Mark::of(&BatchFacts::read(batch).ok()?)?).copied()
    }

    /// Whether `find` would detect a first copy at the offset `floor` or later, once nothing is left to read.
    pub(super) fn covers(&self, floor: i64) -> bool {
        floor >= self.known_from
    }

    /// Whether part of the log's tail is unread, so that `find` may miss a duplicate.
    pub(super) fn is_partial(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Whether `read_more` can search records before the tail that have the offset `floor` or a later one.
    pub(super) fn can_extend_to(&self, floor: i64) -> bool {
        !self.older.is_empty() && floor < self.older.end
    }

    /// Reads the rest of the tail or, if the tail is complete, the records before it.
    pub(super) async fn read_more(mut self, context: DeliveryContext, local: Arc<LocalPartition>) -> Self {
        let mut bytes_max = usize::MAX;
        if !self.is_partial() {
            self.unread = std::mem::take(&mut self.older);
            bytes_max = OLDER_BYTES_MAX;
        }
        self.read_back(context, local, i64::MIN, bytes_max).await
    }

    /// Ends the search, and leaves the marks below the offset `end` unknown.
    fn stop_at(self, end: i64) -> Self {
        Self { unread: Range::default(), older: Range::default(), known_from: self.known_from.max(end), ..self }
    }

    /// Removes and returns the newest `READ_MAX` unread offsets, or `None` if the whole tail has been read.
    fn next_read(&mut self) -> Option<Range<i64>> {
        let next = self.unread.start.max(self.unread.end - READ_MAX)..self.unread.end;
        self.unread.end = next.start;
        Some(next).filter(|next| !next.is_empty())
    }

    /// Collects marks from the unread tail, newest first, until all records of one read are older than `oldest_ms`. A
    /// read error ends the search and leaves the remaining marks unknown, and so does reading more than `bytes_max`.
    async fn read_back(
        mut self,
        context: DeliveryContext,
        local: Arc<LocalPartition>,
        oldest_ms: i64,
        bytes_max: usize,
    ) -> Self {
        let mut bytes = 0;
        while let Some(Range { start: mut next, end }) = self.next_read() {
            let mut newest = i64::MIN;
            while next < end {
                if bytes > bytes_max {
                    return self.stop_at(end);
                }
                let offsets: Vec<i64> = (next..end).collect();
                // Read uncommitted records too: a message may follow an open transaction, and a transaction marker must
                // not be mistaken for a deleted record.
                let Ok(found) = context.records().records_among(Visibility::All, &local, &offsets, READ_BYTES).await
                else {
                    return self.stop_at(end);
                };
                if let Some(deleted) = found.missing.last() {
                    self.known_from = self.known_from.max(deleted + 1);
                }
                for (offset, (_, batch)) in found.batches {
                    let Ok(facts) = BatchFacts::read_thinned(&batch) else { continue };
                    let id = local.raft().partition(|machine| machine.stream().id_of(offset, facts.max_timestamp));
                    self.add(&facts, Position { offset, id: id.unwrap_or_default() });
                    bytes += batch.len() / usize::try_from(facts.record_count).unwrap_or(1).max(1);
                    newest = newest.max(facts.max_timestamp);
                }
                next = found.upto.max(next + 1);
            }
            if newest < oldest_ms {
                break;
            }
        }
        self
    }

    /// Whether the marks can be discarded, because gateways have stopped resending publishes from before the takeover.
    pub(crate) fn is_over(&self) -> bool {
        self.until.is_some_and(|until| Instant::now() >= until)
    }
}

pub(crate) fn is_marked(batch: &[u8]) -> bool {
    BatchFacts::read(batch).is_ok_and(|facts| Mark::of(&facts).is_some())
}

/// Whether the deduplication window is long enough that a first copy of `batch` would still have its key. `once` is the
/// key that the batch gets at `now_ms`. The answer depends on clocks only for a window below `LEADER_TIMEOUT`.
pub(super) fn outlasts_resend(once: Once, batch: &[u8], now_ms: i64) -> bool {
    let timeout_ms = i64::try_from(LEADER_TIMEOUT.as_millis()).unwrap_or(i64::MAX);
    let age_ms = BatchFacts::read(batch).map_or(timeout_ms, |facts| now_ms.saturating_sub(facts.base_timestamp));
    !once.has_expired(now_ms.saturating_add(age_ms.clamp(0, timeout_ms)))
}

/// Reads the marks of the records in the log's tail that are, by this node's clock, recent enough to be resent.
pub(crate) async fn read(context: DeliveryContext, local: Arc<LocalPartition>) -> RecentAppends {
    let timeout_ms = i64::try_from(LEADER_TIMEOUT.as_millis()).unwrap_or(i64::MAX);
    let oldest_ms = context.clock().wall_ms().saturating_sub(timeout_ms + CLOCKS_DIFFER_MS);
    let tail = local.raft().partition(|machine| {
        let end = machine.high_watermark();
        (machine.log_start().max(end - RECORDS_MAX)..end, machine.max_timestamp().0 >= oldest_ms)
    });
    let (searchable, has_young) = tail.unwrap_or_default();
    let unread = searchable.start.max(searchable.end - TAIL_RECORDS)..searchable.end;
    let older = searchable.start..unread.start;

    let until = Some(Instant::now() + LEADER_TIMEOUT + Duration::from_secs(5));
    let recent = RecentAppends { marks: BTreeMap::new(), until, known_from: older.start, unread, older };
    if has_young { recent.read_back(context, local, oldest_ms, usize::MAX).await } else { recent }
}

/// Waits for the read of the log's tail. Stays pending if no read is in flight.
pub(crate) async fn was_read(reading: &mut Option<BoxFuture<'static, RecentAppends>>) -> RecentAppends {
    let Some(under_way) = reading else { return std::future::pending().await };
    let recent = under_way.await;
    *reading = None;
    recent
}

#[cfg(test)]
mod tests {
    use model::record::{sample_batch, sample_facts};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_marked_message_is_remembered_until_the_time_for_republishing_ends() {
        let marked = |timestamp, number| {
            sample_batch(&BatchFacts { producer_epoch: 3, base_sequence: number, ..sample_facts(1, timestamp) }, 9)
        };
        let mut recent = RecentAppends { until: Some(Instant::now() + LEADER_TIMEOUT), ..RecentAppends::default() };
        let unmarked = sample_batch(&sample_facts(1, 5), 9);
        let position = Position { offset: 3, id: model::stream::Id { ms: 5, seq: 4 } };
        for batch in [marked(5, 7), unmarked.clone()] {
            recent.add(&BatchFacts::read(&batch).unwrap(), position);
        }
        assert_eq!(
            [marked(5, 7), marked(5, 8), marked(6, 7)].map(|batch| recent.find(&batch)),
            [Some(position), None, None]
        );
        assert_eq!(recent.find(&unmarked), None, "two that are alike are two");
        assert!(!recent.is_over());
        tokio::time::advance(LEADER_TIMEOUT).await;
        assert!(recent.is_over());
    }

    #[test]
    fn a_window_shorter_than_the_failover_does_not_cover_a_resend() {
        let batch = sample_batch(&sample_facts(1, 0), 9);
        for (window_ms, now_ms, covers) in [(1_000, 3_000, false), (5_000, 3_000, true), (100_000, 900_000, true)] {
            for once in [Once { until: now_ms + window_ms, key: 7 }, Once::for_resend(7, now_ms + window_ms)] {
                assert_eq!(outlasts_resend(once, &batch, now_ms), covers, "{window_ms} ms at {now_ms}");
            }
        }
    }

    #[test]
    fn records_before_the_tail_are_read_only_for_a_floor_below_the_tail() {
        let recent = RecentAppends { older: 10..20, known_from: 10, ..RecentAppends::default() };
        assert_eq!([0, 19, 20].map(|floor| recent.can_extend_to(floor)), [true, true, false]);

        let stopped = recent.stop_at(15);
        assert!(!stopped.can_extend_to(0) && !stopped.covers(14) && stopped.covers(15));
    }

    #[test]
    fn the_tail_is_partial_until_its_oldest_records_are_read() {
        let mut recent = RecentAppends { unread: 7..10 + READ_MAX, ..RecentAppends::default() };
        assert_eq!((recent.next_read(), recent.is_partial()), (Some(10..10 + READ_MAX), true));
        assert_eq!((recent.next_read(), recent.is_partial()), (Some(7..10), false));
        assert_eq!(recent.next_read(), None);
        assert!(!RecentAppends::default().is_partial(), "a leader that has forgotten the marks takes every message");
    }
}
