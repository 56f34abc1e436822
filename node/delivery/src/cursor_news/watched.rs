//! The subject filters of a log's cursors, each with the offsets at which it is known to match nothing.
//!
//! Invariant: noting a record touches only the filters that match it.
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use model::stream::CursorRef;

use crate::patterns::PatternIndex;

#[derive(Default)]
pub(super) struct WatchedFilters {
    all: BTreeMap<CursorRef, WatchedFilter>,
    by_pattern: PatternIndex<CursorRef>,
    /// The offset of the next record to match against the filters.
    scanned: i64,
}

struct WatchedFilter {
    patterns: Vec<String>,
    /// No record from this offset up to `WatchedFilters::scanned` matches.
    unmatched_from: i64,
    /// An earlier range without a match. It spares a woken cursor the search through everything that it slept through.
    gap: Range<i64>,
}

impl WatchedFilters {
    /// Returns the offset of the next record to match, or `None` if no filter is watched.
    pub(super) fn scanned(&self) -> Option<i64> {
        if self.all.is_empty() { None } else { Some(self.scanned) }
    }

    /// Watches the cursor's filter in a log that ends at `end`, and returns the latest range without a match. The range
    /// is empty for a new or changed filter.
    pub(super) fn watch(&mut self, which: CursorRef, patterns: &[String], end: i64) -> Range<i64> {
        if let Some(known) = self.get(which, patterns) {
            return known.unmatched_from..self.scanned;
        }
        self.remove(which);
        if self.all.is_empty() {
            self.scanned = end;
        }
        self.by_pattern.insert(patterns, &which);
        self.all.insert(which, WatchedFilter { patterns: patterns.to_vec(), unmatched_from: self.scanned, gap: 0..0 });
        self.scanned..self.scanned
    }

    /// Notes all new records below `end`, given the last offset of each subject. Returns the cursors that they match.
    pub(super) fn note_records<'a>(
        &mut self,
        lasts: impl IntoIterator<Item = (&'a str, i64)>,
        end: i64,
    ) -> BTreeSet<CursorRef> {
        let mut matching = BTreeSet::new();
        let scanned = self.scanned;
        for (subject, last) in lasts.into_iter().filter(|(_, last)| *last >= scanned) {
            for which in self.by_pattern.matching([subject]) {
                let Some(filter) = self.all.get_mut(which) else { continue };
                if filter.unmatched_from < scanned {
                    filter.gap = filter.unmatched_from..scanned;
                }
                filter.unmatched_from = filter.unmatched_from.max(last + 1);
                matching.insert(*which);
            }
        }
        self.scanned = scanned.max(end);
        matching
    }

    pub(super) fn next_candidate(&self, which: CursorRef, patterns: &[String], from: i64) -> i64 {
        match self.get(which, patterns) {
            Some(filter) if from >= filter.unmatched_from => from.max(self.scanned),
            Some(filter) if filter.gap.contains(&from) => filter.gap.end,
            _ => from,
        }
    }

    /// Removes and returns the cursors that are not in `open`.
    pub(super) fn retain(&mut self, open: &BTreeSet<CursorRef>) -> Vec<CursorRef> {
        let removed: Vec<CursorRef> = self.all.keys().filter(|which| !open.contains(*which)).copied().collect();
        for which in &removed {
            self.remove(*which);
        }
        removed
    }

    fn get(&self, which: CursorRef, patterns: &[String]) -> Option<&WatchedFilter> {
        self.all.get(&which).filter(|known| known.patterns == patterns)
    }

    fn remove(&mut self, which: CursorRef) {
        if let Some(filter) = self.all.remove(&which) {
            self.by_pattern.remove(&filter.patterns, &which);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: CursorRef = CursorRef { number: 1, generation: 1 };
    const SECOND: CursorRef = CursorRef { number: 2, generation: 2 };

    fn filter(pattern: &str) -> Vec<String> {
        vec![pattern.to_owned()]
    }

    /// Two filters that have matched nothing from offset 10 to 20.
    fn watched() -> WatchedFilters {
        let mut filters = WatchedFilters::default();
        filters.watch(FIRST, &filter("a.*"), 10);
        filters.watch(SECOND, &filter("b"), 12);
        assert!(filters.note_records([("c", 19)], 20).is_empty());
        filters
    }

    #[test]
    fn a_record_affects_only_the_filters_that_match_it() {
        let mut filters = watched();
        assert_eq!(filters.note_records([("a.1", 25), ("a.2", 22)], 30), BTreeSet::from([FIRST]));
        assert!(filters.note_records([("a.2", 22)], 23).is_empty());

        assert_eq!(filters.watch(FIRST, &filter("a.*"), 40), 26..30);
        assert_eq!(filters.watch(SECOND, &filter("b"), 40), 10..30);
        let candidates = [9, 10, 20, 25, 26, 35].map(|from| filters.next_candidate(FIRST, &filter("a.*"), from));
        assert_eq!(candidates, [9, 20, 20, 25, 30, 35]);
    }

    #[test]
    fn nothing_is_known_of_a_changed_filter() {
        let mut filters = watched();
        assert_eq!(filters.next_candidate(SECOND, &filter("c"), 10), 10);
        assert_eq!(filters.watch(SECOND, &filter("c"), 21).start, 20);
        assert!(filters.note_records([("b", 20)], 21).is_empty());
        assert_eq!(filters.note_records([("c", 21)], 22), BTreeSet::from([SECOND]));
    }
}
