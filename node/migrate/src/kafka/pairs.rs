//! Pairs of offsets, by which positions are translated after a cutover.
//!
//! The source gets neither transaction markers nor aborted records, so its offsets fall behind Flotilla's.
//! Invariants: both sides got the same records below a pair. A translated position may repeat records, and skips none.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::source::Side;

/// The cluster stores all pairs of a partition with each checkpoint.
const PAIRS_MAX: usize = 24;

/// How the records between a pair and the previous one correspond. A later variant promises less.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Layout {
    /// Each offset got a record, on both sides.
    Dense,
    /// The order is the same, but some offsets have no record.
    Gapped,
    /// Late records were appended.
    Reordered,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair {
    pub flotilla: i64,
    pub source: i64,
    pub layout: Layout,
}

impl Pair {
    pub fn on(self, side: Side) -> i64 {
        if side == Side::Source { self.source } else { self.flotilla }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pairs {
    /// Offsets are equal up to here.
    pub cutover_end: i64,
    later: Vec<Pair>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Translation {
    Exact(i64),
    AtLeast(i64),
    /// The records between these pairs must be counted.
    Between(Range<Pair>),
}

impl Pairs {
    pub fn new(cutover_end: i64) -> Self {
        Self { cutover_end, later: Vec::new() }
    }

    pub fn last(&self) -> Pair {
        self.before(self.later.len())
    }

    fn before(&self, index: usize) -> Pair {
        let first = Pair { flotilla: self.cutover_end, source: self.cutover_end, layout: Layout::Dense };
        index.checked_sub(1).map_or(first, |previous| self.later[previous])
    }

    pub fn push(&mut self, pair: Pair) {
        self.later.pop_if(|last| last.layout == Layout::Dense && pair.layout == Layout::Dense);
        self.later.push(pair);
        if self.later.len() <= PAIRS_MAX {
            return;
        }

        // Most groups are near the end, so the distance between pairs grows with their age.
        let loss = |index: &usize| {
            let next = self.later[index + 1];
            let widens_reordering = self.later[*index].layout.max(next.layout) == Layout::Reordered;
            let distance = i128::from(next.flotilla - self.before(*index).flotilla);
            (widens_reordering, (distance << 32) / i128::from(pair.flotilla - next.flotilla + 1))
        };
        let index = (0..PAIRS_MAX).min_by_key(loss).unwrap_or(0);
        let removed = self.later.remove(index);
        self.later[index].layout = self.later[index].layout.max(removed.layout);
    }

    /// The offset on side `to` for an offset of the other side.
    pub fn translate(&self, to: Side, offset: i64) -> Translation {
        let index = self.later.partition_point(|pair| pair.on(to.other()) <= offset);
        let lower = self.before(index);
        let distance = offset - lower.on(to.other());
        match self.later.get(index) {
            _ if distance <= 0 => Translation::Exact(lower.on(to) + distance),
            Some(upper) if upper.layout == Layout::Dense => Translation::Exact(lower.on(to) + distance),
            Some(upper) if upper.layout == Layout::Gapped => Translation::Between(lower..*upper),
            _ => Translation::AtLeast(lower.on(to)),
        }
    }
}

/// Translates by counting `records`, the offsets between two pairs that have a record in Flotilla. Each direction
/// counts from the pair that makes the result lower if compaction or retention has removed records.
pub fn count(pairs: &Range<Pair>, records: &[Range<i64>], to: Side, offset: i64) -> i64 {
    if to == Side::Source {
        let done: i64 = records.iter().map(|run| (run.end.min(offset) - run.start).max(0)).sum();
        return pairs.start.source + done;
    }
    let mut remaining = pairs.end.source - offset;
    for run in records.iter().rev() {
        if remaining <= run.end - run.start {
            return run.end - remaining;
        }
        remaining -= run.end - run.start;
    }
    pairs.start.flotilla
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After a cutover at 10, each of 100 transactions has two records and a marker.
    fn translated(to: Side, offset: i64, is_kept: fn(&i64) -> bool) -> i64 {
        let mut pairs = Pairs::new(10);
        for number in 1..=100 {
            pairs.push(Pair { flotilla: 10 + 3 * number, source: 10 + 2 * number, layout: Layout::Gapped });
        }
        assert_eq!(pairs.later.len(), PAIRS_MAX);
        match pairs.translate(to, offset) {
            Translation::Exact(offset) | Translation::AtLeast(offset) => offset,
            Translation::Between(pairs) => {
                let firsts = (pairs.start.flotilla..pairs.end.flotilla).step_by(3).filter(is_kept);
                count(&pairs, &Vec::from_iter(firsts.map(|first| first..first + 2)), to, offset)
            }
        }
    }

    #[test]
    fn translation_is_exact_and_compaction_only_lowers_it() {
        for source in 0..=210_i64 {
            let flotilla = source + (source - 10).max(0) / 2;
            assert_eq!(translated(Side::Source, flotilla, |_| true), source);
            assert_eq!(translated(Side::Flotilla, source, |_| true), flotilla);
            assert!(translated(Side::Source, flotilla, |first| first % 2 == 0) <= source);
            assert!(translated(Side::Flotilla, source, |first| first % 2 == 0) <= flotilla);
        }
    }

    #[test]
    fn a_position_among_late_records_goes_back_before_them() {
        let mut pairs = Pairs::new(10);
        pairs.push(Pair { flotilla: 20, source: 20, layout: Layout::Reordered });
        pairs.push(Pair { flotilla: 30, source: 30, layout: Layout::Dense });
        assert_eq!(pairs.translate(Side::Source, 19), Translation::AtLeast(10));
        assert_eq!(pairs.translate(Side::Source, 25), Translation::Exact(25));
        assert_eq!(pairs.translate(Side::Source, 35), Translation::AtLeast(30));
    }
}
