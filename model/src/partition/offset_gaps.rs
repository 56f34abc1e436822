//! The offsets that a log has skipped after recoveries and restores (ADR 066). Whatever takes a difference of offsets
//! for a number of records leaves them out. A gap stays listed after the log start has passed it, because positions and
//! totals reach below the start.
//! Invariant: the ranges are not empty, ascend and do not overlap.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetGaps(Vec<(i64, i64)>);

impl OffsetGaps {
    /// Adds the gap `from..to`, which must lie after all others.
    pub fn push(&mut self, from: i64, to: i64) {
        self.0.push((from, to));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn ranges(&self) -> &[(i64, i64)] {
        &self.0
    }

    pub fn contains(&self, offset: i64) -> bool {
        self.0.iter().any(|&(from, to)| (from..to).contains(&offset))
    }

    /// The number of offsets in `from..to` that the log has skipped.
    pub fn skipped(&self, from: i64, to: i64) -> i64 {
        self.0.iter().map(|&(first, end)| end.min(to).saturating_sub(first.max(from)).max(0)).sum()
    }

    /// The number of offsets in `from..to` that the log has not skipped.
    pub fn used(&self, from: i64, to: i64) -> u64 {
        (to.saturating_sub(from) - self.skipped(from, to)).max(0).unsigned_abs()
    }

    /// The offset that lies `count` used offsets before `end`. It can be negative.
    pub fn back_from(&self, end: i64, count: i64) -> i64 {
        let mut offset = end - count;
        for &(from, to) in self.0.iter().rev() {
            if from < end && offset < to.min(end) {
                offset -= to.min(end) - from;
            }
        }
        offset
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_and_steps_agree_with_a_list_of_the_used_offsets() {
        let gaps = OffsetGaps(vec![(2, 5), (5, 7), (9, 12)]);
        let used = [0, 1, 7, 8, 12, 13];
        for end in 0..=14 {
            let below = Vec::from_iter(used.into_iter().filter(|offset| *offset < end));
            for (count, offset) in (1..).zip(below.iter().rev()) {
                assert_eq!(gaps.back_from(end, count), *offset, "{count} before {end}");
            }
            for from in 0..=14 {
                assert_eq!(gaps.used(from, end), below.iter().filter(|offset| **offset >= from).count() as u64);
            }
        }
    }
}
