//! The marks of the last messages that earlier leaders appended. A gateway resends publishes whose leader failed; the
//! next leader confirms those that its log has, without appending them again. Bounded by `RECORDS_MAX`, and in time by
//! `gateway::PATIENCE`.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use model::record::BatchFacts;
use tokio::time::Instant;

use crate::queues::Queues;
use crate::queues::gateway::PATIENCE;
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

#[derive(Debug, Default)]
pub(super) struct Recent {
    marks: BTreeSet<Mark>,
    until: Option<Instant>,
}

impl Recent {
    fn add(&mut self, batch: &[u8]) {
        self.marks.extend(BatchFacts::read_thinned(batch).ok().and_then(|facts| Mark::of(&facts)));
    }

    /// Whether the message is in the log already.
    pub(super) fn has(&self, batch: &[u8]) -> bool {
        let mark = || BatchFacts::read(batch).ok().and_then(|facts| Mark::of(&facts));
        !self.marks.is_empty() && mark().is_some_and(|mark| self.marks.contains(&mark))
    }

    /// Whether gateways have stopped resending these messages.
    pub(super) fn is_over(&self) -> bool {
        self.until.is_some_and(|until| Instant::now() >= until)
    }
}

pub(super) fn is_marked(batch: &[u8]) -> bool {
    BatchFacts::read(batch).is_ok_and(|facts| Mark::of(&facts).is_some())
}

/// Reads the tail of the log, newest first. Unreadable records count as not appended.
pub(super) async fn read(queues: Queues, local: Arc<LocalPartition>) -> Recent {
    let mut recent = Recent { until: Some(Instant::now() + PATIENCE + Duration::from_secs(5)), ..Recent::default() };
    let patience_ms = i64::try_from(PATIENCE.as_millis()).unwrap_or(i64::MAX);
    let oldest = queues.clock().wall_ms().saturating_sub(patience_ms + CLOCKS_DIFFER_MS);
    let log = local.raft().partition(|machine| {
        let has_recent = machine.max_timestamp().0 >= oldest;
        has_recent.then(|| (machine.log_start(), machine.high_watermark()))
    });
    let (start, end) = log.flatten().unwrap_or_default();
    let mut upto = end;
    let last = start.max(end - RECORDS_MAX);
    while upto > last {
        let from = last.max(upto - READ_MAX);
        let mut next = from;
        let mut newest = i64::MIN;
        while next < upto {
            let offsets: Vec<i64> = (next..upto).collect();
            let Ok(found) = queues.records(&local, &offsets, READ_BYTES).await else { return recent };
            for (_, batch) in found.batches.values() {
                recent.add(batch);
                newest = newest.max(BatchFacts::read_thinned(batch).map_or(i64::MIN, |facts| facts.max_timestamp));
            }
            next = found.upto.max(next + 1);
        }
        if newest < oldest {
            break;
        }
        upto = from;
    }
    recent
}

/// Waits for the read of the log's tail. Stays pending if no read is in flight.
pub(super) async fn was_read(reading: &mut Option<BoxFuture<'static, Recent>>) -> Recent {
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
        let mut recent = Recent { until: Some(Instant::now() + PATIENCE), ..Recent::default() };
        let unmarked = sample_batch(&sample_facts(1, 5), 9);
        recent.add(&marked(5, 7));
        recent.add(&unmarked);
        assert!(recent.has(&marked(5, 7)) && !recent.has(&marked(5, 8)) && !recent.has(&marked(6, 7)));
        assert!(!recent.has(&unmarked), "two that are alike are two");
        assert!(!recent.is_over());
        tokio::time::advance(PATIENCE).await;
        assert!(recent.is_over());
    }
}
