//! The marks of the last messages that earlier leaders appended. A gateway resends publishes whose leader failed; the
//! next leader confirms those that its log has, without appending them again. Bounded by `RECORDS_MAX`, and in time by
//! `gateway::LEADER_TIMEOUT`. Records that look too old are read only once a writer asks for an id, so an idle log
//! costs no read and a stream relies on no clock. A deleted record takes its mark along.
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use model::partition::PartitionMachine;
use model::record::BatchFacts;
use model::stream::Position;
use tokio::time::Instant;

use crate::delivery::context::DeliveryContext;
use crate::delivery::queue::gateway::LEADER_TIMEOUT;
use crate::delivery::records::Visibility;
use crate::router::LocalPartition;

/// Records that are read in all, and in one read.
const RECORDS_MAX: i64 = 4_096;
const READ_MAX: i64 = 512;
/// Bytes of one read, unless one record has more.
const READ_BYTES: usize = 1 << 20;
/// The allowed skew of a gateway's clock, which stamps the records.
const CLOCKS_DIFFER_MS: i64 = 60_000;

/// A message as its gateway marked it: the time, and a number drawn for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Mark {
    timestamp: i64,
    number: (i16, i32),
}

impl Mark {
    /// A marked batch has an epoch and a sequence but no producer id.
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
    /// The offsets of the tail that are not read.
    unread: Range<i64>,
    /// Below this offset a record may be deleted, unreadable or too far back, so its mark is not known.
    known_from: i64,
}

impl RecentAppends {
    /// For a log whose records all have deduplication keys, which outlast the records: what those say of these resent
    /// batches and their keys.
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

    /// Where the message is, if it is in the log already.
    pub(super) fn find(&self, batch: &[u8]) -> Option<Position> {
        if self.marks.is_empty() {
            return None;
        }
        self.marks.get(&Mark::of(&BatchFacts::read(batch).ok()?)?).copied()
    }

    /// Whether a first copy at this offset or a later one would be found, once the whole tail is read.
    pub(super) fn covers(&self, floor: i64) -> bool {
        floor >= self.known_from
    }

    /// Whether a message that is not found may be in the tail all the same.
    pub(super) fn is_partial(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Takes the newest unread offsets, for one read.
    fn next_read(&mut self) -> Option<Range<i64>> {
        let next = self.unread.start.max(self.unread.end - READ_MAX)..self.unread.end;
        self.unread.end = next.start;
        Some(next).filter(|next| !next.is_empty())
    }

    /// Reads on, newest first, until a whole read is older than `oldest_ms`.
    pub(super) async fn read_back(
        mut self,
        context: DeliveryContext,
        local: Arc<LocalPartition>,
        oldest_ms: i64,
    ) -> Self {
        while let Some(Range { start: mut next, end }) = self.next_read() {
            let mut newest = i64::MIN;
            while next < end {
                let offsets: Vec<i64> = (next..end).collect();
                // A message may lie behind an open transaction, and a marker is no deleted record.
                let Ok(found) = context.records().records_among(Visibility::All, &local, &offsets, READ_BYTES).await
                else {
                    return Self { unread: Range::default(), known_from: self.known_from.max(end), ..self };
                };
                if let Some(deleted) = found.missing.last() {
                    self.known_from = self.known_from.max(deleted + 1);
                }
                for (offset, (_, batch)) in found.batches {
                    let Ok(facts) = BatchFacts::read_thinned(&batch) else { continue };
                    let id = local.raft().partition(|machine| machine.stream().id_of(offset, facts.max_timestamp));
                    self.add(&facts, Position { offset, id: id.unwrap_or_default() });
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

    /// Whether gateways have stopped resending these messages.
    pub(crate) fn is_over(&self) -> bool {
        self.until.is_some_and(|until| Instant::now() >= until)
    }
}

pub(crate) fn is_marked(batch: &[u8]) -> bool {
    BatchFacts::read(batch).is_ok_and(|facts| Mark::of(&facts).is_some())
}

/// Reads the part of the log's tail that is young enough to be resent, by this node's clock.
pub(crate) async fn read(context: DeliveryContext, local: Arc<LocalPartition>) -> RecentAppends {
    let timeout_ms = i64::try_from(LEADER_TIMEOUT.as_millis()).unwrap_or(i64::MAX);
    let oldest_ms = context.clock().wall_ms().saturating_sub(timeout_ms + CLOCKS_DIFFER_MS);
    let tail = local.raft().partition(|machine| {
        let end = machine.high_watermark();
        (machine.log_start().max(end - RECORDS_MAX)..end, machine.max_timestamp().0 >= oldest_ms)
    });
    let (unread, has_young) = tail.unwrap_or_default();

    let until = Some(Instant::now() + LEADER_TIMEOUT + Duration::from_secs(5));
    let recent = RecentAppends { marks: BTreeMap::new(), until, known_from: unread.start, unread };
    if has_young { recent.read_back(context, local, oldest_ms).await } else { recent }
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
    fn the_tail_is_partial_until_its_oldest_records_are_read() {
        let mut recent = RecentAppends { unread: 7..10 + READ_MAX, ..RecentAppends::default() };
        assert_eq!((recent.next_read(), recent.is_partial()), (Some(10..10 + READ_MAX), true));
        assert_eq!((recent.next_read(), recent.is_partial()), (Some(7..10), false));
        assert_eq!(recent.next_read(), None);
        assert!(!RecentAppends::default().is_partial(), "a leader that has forgotten the marks takes every message");
    }
}
