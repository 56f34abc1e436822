//! S5: a reported log end covers everything that was acknowledged or read before the request. So a deposed leader must
//! not answer, nor a new leader that has not applied its log. From KIP-207 (no answer before the high watermark is
//! known), KIP-279 (ends of leader epochs), and etcd's stale reads.

use std::time::Duration;

use crate::history::{History, Partition, Place};

/// What clients know of a partition when a request begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Known {
    asked: Duration,
    partition: Partition,
    /// The offset after the last acknowledged record.
    acknowledged: i64,
    /// The newest leader epoch reported, and the highest end reported for it.
    epoch: Option<(i32, i64)>,
}

impl Known {
    pub fn of(history: &History, partition: Partition, asked: Duration) -> Self {
        let told = history.observed.epoch_ends.range((partition, i32::MIN)..=(partition, i32::MAX)).next_back();
        let epoch = told.map(|((_, epoch), (end, ..))| (*epoch, *end));
        Self { asked, partition, acknowledged: history.acknowledged_end(partition), epoch }
    }

    /// The newest leader epoch reported, or 0.
    pub fn epoch(&self) -> i32 {
        self.epoch.map_or(0, |(epoch, _)| epoch)
    }

    /// Checks the answer of `who` that the partition ends at `end`.
    pub fn end(&self, history: &History, who: &str, end: i64) -> Option<String> {
        let Self { asked, partition, acknowledged, .. } = *self;
        let place = Place { partition, offset: acknowledged - 1 };
        let (serial, at) =
            history.acknowledged.get(&place).zip(history.times.get(&place)).filter(|_| end < acknowledged)?;
        let before = asked.saturating_sub(*at);
        Some(format!(
            "{who}, asked at {asked:?}, says that {partition} ends at {end}, but {serial} was acknowledged at {place} {before:?} before"
        ))
    }

    /// Checks the answer of `who` that epoch `found` ends at `end`. Only the newest known epoch is checked: an older
    /// one may come from a deposed leader.
    pub fn epoch_end(&self, history: &History, who: &str, found: i32, end: i64) -> Option<String> {
        let Self { asked, partition, .. } = *self;
        let (_, told) = self.epoch.filter(|(epoch, told)| *epoch == found && end < *told)?;
        let (_, node, at) = history.observed.epoch_ends.get(&(partition, found))?;
        let first = format!("node {node} said at {at:?} that epoch {found} of {partition} goes up to {told} at least");
        Some(format!("{first}, but {who}, asked at {asked:?}, says that it ends at {end}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample;

    const ASKED: Duration = Duration::from_secs(3);

    #[test]
    fn an_end_before_what_was_acknowledged_is_seen() {
        let history = sample::ledger();
        let known = Known::of(&history, sample::place(0).partition, ASKED);
        assert_eq!(known.end(&history, "node 2", 4), None);
        assert!(known.end(&history, "node 2", 3).is_some());
    }

    #[test]
    fn an_epoch_that_ends_before_where_it_was_is_seen() {
        let mut history = sample::ledger();
        let partition = sample::place(0).partition;
        let known = Known::of(&history, partition, ASKED);
        assert_eq!(known.epoch_end(&history, "node 2", 7, 0), None);
        history.observed.epoch_ends.insert((partition, 6), (3, 1, ASKED));
        history.observed.epoch_ends.insert((partition, 7), (10, 1, ASKED));
        let known = Known::of(&history, partition, ASKED);
        assert_eq!(known.epoch_end(&history, "node 2", 7, 10), None);
        assert_eq!(known.epoch_end(&history, "node 2", 6, 2), None, "of a leader that was deposed");
        assert!(known.epoch_end(&history, "node 2", 7, 9).is_some());
    }
}
