//! Tracks when queues without a dead-letter exchange discard failed messages. A queue replicates only the total, so
//! its leader compares the total over time. A change of leader forgets the result.
use std::collections::BTreeMap;

use model::GroupId;
use model::cursor::ackset::{AckSet, Reason};
use model::stream::RecentCount;

#[derive(Default)]
pub(super) struct Discards {
    queues: BTreeMap<GroupId, Seen>,
    /// Logs from this one on did not exist at the last sample, so their totals have started at zero.
    next_log: Option<GroupId>,
}

#[derive(Default)]
struct Seen {
    failed: u64,
    recent: RecentCount,
}

impl Discards {
    /// Returns how many messages the queue has discarded recently. Call this only on the leader, because a replica that
    /// is catching up would take old failures for new ones.
    pub(super) fn observe(&mut self, log: GroupId, queue: &AckSet, now_ms: i64) -> u64 {
        // A TTL or a length limit removes messages on purpose.
        let dead = queue.state().dead;
        let failed = dead[Reason::Rejected as usize].saturating_add(dead[Reason::Failed as usize]);
        let first = if self.next_log.is_some_and(|next| log >= next) { 0 } else { failed };
        let seen = self.queues.entry(log).or_insert(Seen { failed: first, ..Seen::default() });

        if !queue.config().dead_letters {
            seen.recent.add(failed.saturating_sub(seen.failed), now_ms);
        }
        seen.failed = failed;
        seen.recent.at(now_ms)
    }

    /// Ends a sample of all logs, and forgets those that this node does not lead.
    pub(super) fn end_sample(&mut self, next_log: GroupId, led: impl Iterator<Item = GroupId>) {
        let mut before = std::mem::take(&mut self.queues);
        self.queues = led.filter_map(|log| before.remove_entry(&log)).collect();
        self.next_log = Some(next_log);
    }
}

#[cfg(test)]
mod tests {
    use model::At;
    use model::cursor::ackset::{Command, Ranges, Settlement, Verdict};
    use model::limits::LOSS_WARNING_MS;

    use super::*;

    #[test]
    fn only_new_failures_count_and_only_for_a_while() {
        let reject =
            |reason, from, to| Settlement { verdict: Verdict::Reject(reason), ranges: Ranges::of([(from, to)]) };
        let settle = Command::Settle(vec![reject(Reason::Rejected, 0, 2), reject(Reason::Overflow, 2, 5)]);
        let mut queue = AckSet::default();
        for command in [Command::Publish { next: 5, facts: Vec::new() }, settle] {
            queue.apply(At { index: 1, term: 1, leader_ts: 0 }, command, &mut Vec::new()).unwrap();
        }

        let mut discards = Discards::default();
        discards.end_sample(GroupId(9), std::iter::empty());
        assert_eq!(discards.observe(GroupId(8), &queue, 0), 0, "the age of these failures is unknown");
        assert_eq!([0, 1, LOSS_WARNING_MS].map(|now_ms| discards.observe(GroupId(9), &queue, now_ms)), [2, 2, 0]);
    }
}
