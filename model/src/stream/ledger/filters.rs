//! Finds the cursors whose filters match a subject, without visiting the others. The sorted patterns serve as a trie.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::subject::{ONE, REST};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Filters {
    /// The numbers of the cursors, by pattern. Every word of a key ends with a dot.
    cursors: BTreeMap<String, BTreeSet<u32>>,
}

impl Filters {
    pub(super) fn is_empty(&self) -> bool {
        self.cursors.is_empty()
    }

    pub(super) fn insert(&mut self, number: u32, patterns: &[String]) {
        for pattern in patterns {
            self.cursors.entry(format!("{pattern}.")).or_default().insert(number);
        }
    }

    pub(super) fn remove(&mut self, number: u32) {
        self.cursors.retain(|_, numbers| {
            numbers.remove(&number);
            !numbers.is_empty()
        });
    }

    pub(super) fn matching(&self, subject: &str) -> BTreeSet<u32> {
        let mut found: BTreeSet<u32> = BTreeSet::new();
        let mut prefixes = BTreeSet::from([String::new()]);
        for word in subject.split('.') {
            for prefix in std::mem::take(&mut prefixes) {
                let extended = |word: &str| [prefix.as_str(), word, "."].concat();
                found.extend(self.cursors.get(&extended(REST)).into_iter().flatten());
                prefixes.extend([extended(word), extended(ONE)].into_iter().filter(|longer| self.has_prefix(longer)));
            }
        }
        found.extend(prefixes.iter().filter_map(|pattern| self.cursors.get(pattern)).flatten());
        found
    }

    fn has_prefix(&self, prefix: &str) -> bool {
        let mut later = self.cursors.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        later.next().is_some_and(|(pattern, _)| pattern.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_agrees_with_matching_each_pattern() {
        let patterns = [">", "*", "a", "a.*", "a.>", "*.b", "a.b", "ab.b", "a.*.c", "*.*.>"];
        let mut filters = Filters::default();
        for (number, pattern) in (0..).zip(patterns) {
            filters.insert(number, &[pattern.to_owned()]);
        }
        for subject in ["a", "b", "a.b", "ab.b", "a.bc", "a.b.c", "x.y.z.w", "a.*", "a.>"] {
            let matching = (0_u32..).zip(patterns).filter(|(_, pattern)| crate::subject::matches(pattern, subject));
            let expected: BTreeSet<u32> = matching.map(|(number, _)| number).collect();
            assert_eq!(filters.matching(subject), expected, "{subject}");
        }
    }
}
