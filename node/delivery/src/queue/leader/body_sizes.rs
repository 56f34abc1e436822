//! Tracks the sizes of the message bodies in a queue with `x-max-length-bytes`.
//!
//! The sizes are not replicated, so the leader reads them from the log in offset order. They take 16 bytes per
//! unsettled message, and up to twice as much between cleanups.
//!
//! Invariant: a message that has not been measured yet counts as empty, so a sum is never too high.
use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use model::cursor::ackset::{AckSet, Dispatch};
use model::planted::{self, Bug};
use node_base::message::body_sizes;
use node_base::retry::Retry;
use tokio::time::sleep;

use super::{ServedLog, TURN_MAX};
use crate::records::Visibility;

/// The byte limit of one log read for measuring bodies. A single larger batch is still read.
const READ_BYTES: usize = 4 << 20;

/// The body sizes that one log read found for the offsets below `upto`.
struct Measured {
    /// Pairs of an offset and its body size in bytes, in ascending offset order.
    bodies: Vec<(i64, u64)>,
    upto: i64,
}

#[derive(Default)]
pub(super) struct BodySizes {
    /// Prefix sums: each measured offset with the total size of its body and of all bodies listed before it.
    sums: Vec<(i64, u64)>,
    /// Every unsettled message below this offset has been measured and is in `sums`.
    upto: i64,
    /// The end of the log when measuring began.
    backlog_end: i64,
    reading: Option<BoxFuture<'static, Measured>>,
}

impl BodySizes {
    pub(super) fn new(cursor: &AckSet) -> Self {
        Self { upto: cursor.state().floor, backlog_end: cursor.state().next, ..Self::default() }
    }

    /// Whether messages below `end` are still unmeasured but will be measured within a read or two, and so are worth
    /// waiting for. Measuring a large backlog may take minutes.
    pub(super) fn is_about_to_reach(&self, end: i64) -> bool {
        let backlog_left = self.backlog_end - self.upto;
        self.upto < end && backlog_left <= TURN_MAX as i64
    }

    /// Starts to read the sizes of the next unmeasured messages, unless a read is running.
    pub(super) fn measure(&mut self, log: &Arc<ServedLog>, cursor: &AckSet) {
        let next = cursor.state().next;
        if self.reading.is_some() || self.upto >= next {
            return;
        }
        self.forget_settled(cursor);

        let offsets: Vec<i64> = cursor.pinned(self.upto, next).flat_map(|(from, to)| from..to).take(TURN_MAX).collect();
        if offsets.is_empty() {
            self.upto = next;
        } else {
            self.reading = Some(Box::pin(read(log.clone(), offsets)));
        }
    }

    /// Waits for the running read and records its sizes. Stays pending if no read is running. Cancel safe.
    pub(super) async fn measured(sizes: &mut Option<Self>) {
        let Some(sizes) = sizes else { return std::future::pending().await };
        let Some(reading) = &mut sizes.reading else { return std::future::pending().await };
        let Measured { bodies, upto } = reading.await;

        sizes.reading = None;
        sizes.upto = upto;
        sizes.add(bodies);
    }

    fn add(&mut self, bodies: Vec<(i64, u64)>) {
        for (offset, mut bytes) in bodies {
            let before = self.sums.last().map_or(0, |(_, sum)| *sum);
            if planted::is(Bug::BytesEstimated) {
                bytes = bytes.max(self.sums.last().map_or(0, |(last, _)| self.of(*last)));
            }
            self.sums.push((offset, before + bytes));
        }
    }

    /// Rebuilds `sums` without the settled messages, once those clearly outnumber the unsettled messages.
    fn forget_settled(&mut self, cursor: &AckSet) {
        if self.sums.len() as u64 <= 2 * cursor.needed_in(0, self.upto) + TURN_MAX as u64 {
            return;
        }
        let unsettled = cursor.pinned(0, self.upto).flat_map(|(from, to)| from..to);
        let bodies = unsettled.map(|offset| (offset, self.of(offset))).collect();
        self.sums = Vec::new();
        self.add(bodies);
    }

    fn count_below(&self, offset: i64) -> usize {
        self.sums.partition_point(|(known, _)| *known < offset)
    }

    /// Returns the total size of the measured bodies below `offset`.
    fn below(&self, offset: i64) -> u64 {
        self.sums[..self.count_below(offset)].last().map_or(0, |(_, sum)| *sum)
    }

    /// Returns the total body size of the unsettled messages in `from..to`.
    ///
    /// Every transaction marker interrupts a run of unsettled offsets, so there may be very many runs. A large range is
    /// therefore bisected, and any part in which no measured message is settled is summed in one step.
    fn unsettled(&self, cursor: &AckSet, from: i64, to: i64) -> u64 {
        if to - from <= TURN_MAX as i64 {
            return cursor.pinned(from, to).map(|(from, to)| self.below(to) - self.below(from)).sum();
        }
        if cursor.needed_in(from, to) == (self.count_below(to) - self.count_below(from)) as u64 {
            return self.below(to) - self.below(from);
        }

        let middle = from.midpoint(to);
        self.unsettled(cursor, from, middle) + self.unsettled(cursor, middle, to)
    }

    /// Returns the body size of the message at `offset`, or zero if the message has not been measured.
    pub(super) fn of(&self, offset: i64) -> u64 {
        self.below(offset + 1) - self.below(offset)
    }

    /// Returns the total body size of the ready messages below `end` that are neither held by a consumer nor being
    /// settled.
    pub(super) fn ready(&self, cursor: &AckSet, dispatch: &Dispatch, end: i64, now_ms: i64) -> u64 {
        let untaken = dispatch.untaken(cursor.state().floor, self.upto.min(end));
        let unsettled: u64 = untaken.map(|(from, to)| self.unsettled(cursor, from, to)).sum();

        let withheld = cursor.withheld(now_ms).filter(|offset| *offset < end && !dispatch.is_taken(*offset));
        unsettled - withheld.map(|offset| self.of(offset)).sum::<u64>()
    }
}

/// Measures the bodies of as many of the ascending, non-empty `offsets` as fit into one read. After a read error,
/// sleeps and reports no progress.
async fn read(log: Arc<ServedLog>, offsets: Vec<i64>) -> Measured {
    let Ok(found) = log.context.records().records_among(Visibility::Unaborted, &log.local, &offsets, READ_BYTES).await
    else {
        sleep(Retry::STANDARD.delay()).await;
        return Measured { bodies: Vec::new(), upto: offsets[0] };
    };

    let mut batches: Vec<_> = found.batches.values().collect();
    batches.dedup_by_key(|(first, _)| *first);
    let upto = found.upto.min(offsets[offsets.len() - 1] + 1);
    let measured = offsets.iter().take_while(|offset| **offset < upto);
    let mut bodies: BTreeMap<i64, u64> = measured.map(|offset| (*offset, 0)).collect();
    for (_, batch) in batches {
        bodies.extend(body_sizes(batch).into_iter().filter(|(offset, _)| found.batches.contains_key(offset)));
        tokio::task::coop::consume_budget().await;
    }
    Measured { bodies: bodies.into_iter().collect(), upto }
}

#[cfg(test)]
mod tests {
    use model::cursor::ackset::{Command, Fact, Ranges, Settlement, Verdict};
    use model::machine::At;

    use super::*;

    #[test]
    fn only_ready_bodies_count_and_settled_ones_are_forgotten() {
        const COUNT: i64 = 10_000;
        let delayed = Fact { offset: COUNT - 1, not_before: Some(50), ..Fact::default() };
        let accepted = Settlement { verdict: Verdict::Accept, ranges: Ranges::of([(1, COUNT - 3)]) };
        let mut cursor = AckSet::default();
        for command in [Command::Publish { next: COUNT + 1, facts: vec![delayed] }, Command::Settle(vec![accepted])] {
            cursor.apply(At { index: 1, term: 1, leader_ts: 0 }, command, &mut Vec::new()).unwrap();
        }
        let mut dispatch = Dispatch::default();
        dispatch.take(COUNT - 2);
        let mut sizes = BodySizes { upto: COUNT, ..BodySizes::default() };
        sizes.add((0..COUNT).map(|offset| (offset, offset as u64 + 1)).collect());

        for remembered in [COUNT as usize, 4] {
            assert_eq!(sizes.sums.len(), remembered);
            assert_eq!(sizes.ready(&cursor, &dispatch, i64::MAX, 0), 1 + 9_998, "the last message is not measured");
            assert_eq!(sizes.ready(&cursor, &dispatch, i64::MAX, 50), 1 + 9_998 + 10_000);
            assert_eq!(sizes.ready(&cursor, &dispatch, 1, 0), 1, "a transaction hides the others");
            sizes.forget_settled(&cursor);
        }
    }
}
