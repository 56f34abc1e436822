//! Decides how far the log's offsets are messages of the queue. Those from the last stable offset on wait. Below it,
//! the leader reads the stretches that may hold aborted records or unsettled markers, and settles those first.
//! Invariant: dispatch sees only messages. A log without transactions is never read for this.
use std::sync::Arc;

use futures::future::BoxFuture;
use model::command::{Payload, Tag};
use model::cursor::ackset::{AckSet, Command, Ranges, Settlement, Verdict};
use model::cursor::{Batch, CursorCommand};
use model::partition::PartitionMachine;
use model::planted::{self, Bug};
use storage::codec;
use tokio::time::sleep;

use super::{CURSOR, Leader, RETRY_DELAY, ServedLog, TURN_MAX, pending};
use crate::delivery::records::Visibility;

/// Bytes of committed batches that one check reads, unless one batch has more.
const READ_BYTES: usize = 4 << 20;

/// What a log says of its transactions.
#[derive(Clone, Copy)]
struct LogEnds {
    last_stable: i64,
    /// All markers lie below this offset.
    markers: i64,
    /// All aborted records lie below this offset.
    aborted: i64,
}

#[derive(Default)]
pub(super) struct OffsetCheck {
    /// Every unsettled offset below this one is a message.
    upto: i64,
    /// The end of the markers at the takeover, or after the last seek. Apply settles a marker when it is appended, but
    /// a late declaration or a seek leaves earlier ones unsettled, perhaps under another leader.
    old_markers: Option<i64>,
    /// Gives the next `upto`.
    checking: Option<BoxFuture<'static, i64>>,
}

impl OffsetCheck {
    /// Passes the offsets that are surely messages, and returns those to check next.
    fn advance(&mut self, cursor: &AckSet, ends: LogEnds) -> Vec<i64> {
        let old_markers = *self.old_markers.get_or_insert(ends.markers);
        let unsure = cursor.pinned(self.upto, old_markers.max(ends.aborted).min(ends.last_stable));
        let offsets: Vec<i64> = unsure.flat_map(|(from, to)| from..to).take(TURN_MAX).collect();
        self.upto = offsets.first().copied().unwrap_or(ends.last_stable);
        offsets
    }

    /// A seek brings back the markers and aborted records from `to` on.
    pub(super) fn rewind(&mut self, to: i64) {
        *self = Self { upto: self.upto.min(to), ..Self::default() };
    }

    /// Whether the cursor has offsets that dispatch does not see yet.
    pub(super) fn hides_some(&self, cursor: &AckSet) -> bool {
        self.upto < cursor.state().next
    }

    /// Whether a check is under way that may find messages below `end`.
    pub(super) fn is_short_of(&self, end: i64) -> bool {
        self.checking.is_some() && self.upto < end
    }

    /// Whether the offsets below `end` will be checked within a few reads. A backlog may take minutes.
    pub(super) fn is_about_to_reach(&self, end: i64) -> bool {
        self.is_short_of(end) && end - self.upto <= TURN_MAX as i64
    }

    /// Waits for the check that is under way. Cancel safe.
    pub(super) async fn progressed(&mut self) {
        let Some(checking) = &mut self.checking else { return std::future::pending().await };
        self.upto = checking.await;
        self.checking = None;
    }
}

impl Leader {
    /// Tells dispatch where the messages end, and starts the next check. `cursor` belongs to `machine`.
    pub(super) fn check_offsets(&mut self, machine: &PartitionMachine, cursor: &AckSet) {
        let checked = &mut self.background.checked;
        // A seek is applied before the loop hears of its commit.
        let proposed = self.in_flight.as_ref().and_then(pending::InFlight::seeks_to);
        if let Some(to) = self.pending.seeks_to().into_iter().chain(proposed).min() {
            checked.rewind(to);
        }

        if checked.checking.is_none() {
            let passes_open = planted::is(Bug::OpenRecordMissing);
            let last_stable = if passes_open { machine.high_watermark() } else { machine.last_stable_offset() };
            let ends = LogEnds { last_stable, markers: machine.markers_end(), aborted: machine.aborted_end() };
            let offsets = checked.advance(cursor, ends);
            if !offsets.is_empty() {
                checked.checking = Some(Box::pin(check(self.log.clone(), offsets)));
            }
        }
        self.deliveries.dispatch().end_at(checked.upto);
    }
}

/// Checks the first of these ascending offsets, and as many more as one read holds. Returns the offset after them.
async fn check(log: Arc<ServedLog>, offsets: Vec<i64>) -> i64 {
    if let Some(upto) = settle_missing(&log, &offsets).await {
        return upto.min(offsets[offsets.len() - 1] + 1);
    }
    sleep(RETRY_DELAY).await;
    offsets[0]
}

/// Returns the first offset that was not read, once the missing ones before it are settled.
async fn settle_missing(log: &ServedLog, offsets: &[i64]) -> Option<i64> {
    let located =
        log.context.records().stored_batches(Visibility::Committed, &log.local, offsets, READ_BYTES).await.ok()?;
    if !located.missing.is_empty() {
        let ranges = Ranges::of(located.missing.iter().map(|offset| (*offset, offset + 1)));
        let command = Command::Settle(vec![Settlement { verdict: Verdict::Accept, ranges }]);
        let body = codec::encode(&Batch(vec![CursorCommand::Run { cursor: CURSOR, command }]));
        let payload = Payload::command(Tag::CursorBatch, log.context.clock().now().earliest_ms, body);
        pending::commit(log.local.raft().clone(), payload).await.ok()?;
    }
    Some(located.upto)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::queue::leader::tests::{apply, published};

    fn accept(cursor: &mut AckSet, from: i64, to: i64) {
        apply(cursor, Command::Settle(vec![Settlement { verdict: Verdict::Accept, ranges: Ranges::of([(from, to)]) }]));
    }

    /// The offsets to check, and where the messages end meanwhile.
    fn advance(
        checked: &mut OffsetCheck,
        cursor: &AckSet,
        last_stable: i64,
        markers: i64,
        aborted: i64,
    ) -> (Vec<i64>, i64) {
        (checked.advance(cursor, LogEnds { last_stable, markers, aborted }), checked.upto)
    }

    #[test]
    fn only_an_abort_makes_a_running_leader_read() {
        let mut cursor = published(9);
        let mut checked = OffsetCheck::default();
        assert_eq!(advance(&mut checked, &cursor, 2, 0, 0), (vec![], 2), "a transaction is open");
        accept(&mut cursor, 4, 5);
        assert_eq!(advance(&mut checked, &cursor, 5, 5, 0), (vec![], 5), "it has committed");
        accept(&mut cursor, 8, 9);
        assert_eq!(advance(&mut checked, &cursor, 6, 9, 8), (vec![5], 5), "another one is open within the aborted one");

        checked.upto = 6;
        assert_eq!(advance(&mut checked, &cursor, 9, 9, 8), (vec![6, 7], 6));
    }

    #[test]
    fn old_markers_are_looked_for_after_a_takeover_and_after_a_seek() {
        let mut cursor = published(6);
        accept(&mut cursor, 0, 1);
        let mut checked = OffsetCheck::default();
        assert_eq!(advance(&mut checked, &cursor, 6, 3, 0), (vec![1, 2], 1));
        accept(&mut cursor, 1, 6);
        assert_eq!(advance(&mut checked, &cursor, 6, 6, 0), (vec![], 6));

        apply(&mut cursor, Command::Seek { to: 4 });
        checked.rewind(4);
        assert_eq!(advance(&mut checked, &cursor, 6, 6, 0), (vec![4, 5], 4));
    }
}
