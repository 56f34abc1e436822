//! Finds the consumers whose subject filters match a subject, without examining the other filters.
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use model::subject::{ONE, REST};

type ByPattern<T> = BTreeMap<String, BTreeSet<T>>;

/// Consumers of type `T`, indexed by the patterns of their filters.
pub(crate) struct PatternIndex<T>(ByPattern<T>);

impl<T> Default for PatternIndex<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Clone + Ord> PatternIndex<T> {
    pub(crate) fn insert(&mut self, patterns: &[String], consumer: &T) {
        for pattern in patterns {
            self.0.entry(pattern.clone()).or_default().insert(consumer.clone());
        }
    }

    pub(crate) fn remove(&mut self, patterns: &[String], consumer: &T) {
        for pattern in patterns {
            let Some(consumers) = self.0.get_mut(pattern) else { continue };
            consumers.remove(consumer);
            if consumers.is_empty() {
                self.0.remove(pattern);
            }
        }
    }

    pub(crate) fn patterns(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Returns each consumer once for every pattern of its filter that matches one of `subjects`.
    pub(crate) fn matching<'a>(&self, subjects: impl IntoIterator<Item = &'a str>) -> Vec<&T> {
        let mut patterns = BTreeSet::new();
        for subject in subjects {
            find(&self.0, "", subject, &mut patterns);
        }
        patterns.into_iter().filter_map(|pattern| self.0.get(pattern)).flatten().collect()
    }
}

/// Adds to `found` the patterns that start with `prefix` and whose remainder matches `words`, the rest of a subject.
/// The sorted map serves as a trie: the search descends by one word only if some pattern has the longer prefix.
fn find<'a, T>(all: &'a ByPattern<T>, prefix: &str, words: &str, found: &mut BTreeSet<&'a str>) {
    let pattern = |last: &str| all.get_key_value(&format!("{prefix}{last}")).map(|(pattern, _)| pattern.as_str());
    let (word, rest) = words.split_once('.').map_or((words, None), |(word, rest)| (word, Some(rest)));
    found.extend(pattern(REST));

    for own in [ONE].into_iter().chain(Some(word).filter(|word| *word != ONE)) {
        let Some(rest) = rest else {
            found.extend(pattern(own));
            continue;
        };
        let longer = format!("{prefix}{own}.");
        let mut from_there = all.range::<str, _>((Bound::Included(longer.as_str()), Bound::Unbounded));
        if from_there.next().is_some_and(|(next, _)| next.starts_with(&longer)) {
            find(all, &longer, rest, found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_finds_exactly_the_patterns_that_match_it() {
        let patterns = [">", "*", "a", "a.>", "a.*", "*.b", "a.b", "a.*.c", "*.*.>", "a-.b", "ab.c"];
        let all: ByPattern<u32> = patterns.iter().map(|pattern| ((*pattern).to_owned(), BTreeSet::new())).collect();
        for subject in ["a", "b", "a.b", "a.b.c", "b.b", "*", "a.*", "a.>", "ab.c"] {
            let mut found = BTreeSet::new();
            find(&all, "", subject, &mut found);
            let matching = patterns.into_iter().filter(|pattern| model::subject::matches(pattern, subject));
            assert_eq!(found, matching.collect::<BTreeSet<_>>(), "{subject}");
        }
    }
}
