//! The sets of objects that must move in the same cutover. Invariant: an object is in one set at most.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

#[derive(Debug, Default, Serialize)]
pub struct MovingSet {
    pub members: BTreeSet<String>,
    pub reasons: BTreeSet<String>,
}

#[derive(Debug, Default)]
pub struct MovingSets {
    /// A set that was merged into another stays here, empty.
    sets: Vec<MovingSet>,
    index_of: BTreeMap<String, usize>,
}

impl MovingSets {
    /// Adds a set, and merges it with the sets that have one of its members.
    pub fn join(&mut self, members: Vec<String>, reason: String) {
        let overlapping: BTreeSet<usize> = members.iter().filter_map(|name| self.index_of.get(name).copied()).collect();
        let largest = overlapping.iter().copied().max_by_key(|index| self.sets[*index].members.len());
        let target = largest.unwrap_or_else(|| {
            self.sets.push(MovingSet::default());
            self.sets.len() - 1
        });

        let mut added = members;
        for index in overlapping.into_iter().filter(|index| *index != target) {
            let merged = std::mem::take(&mut self.sets[index]);
            added.extend(merged.members);
            self.sets[target].reasons.extend(merged.reasons);
        }
        self.index_of.extend(added.iter().map(|name| (name.clone(), target)));
        self.sets[target].members.extend(added);
        self.sets[target].reasons.insert(reason);
    }

    pub fn list(&self) -> Vec<&MovingSet> {
        self.sets.iter().filter(|set| !set.members.is_empty()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_with_a_common_member_merge() {
        let mut sets = MovingSets::default();
        for members in ["ab", "cd", "xy", "bc", "ae"] {
            sets.join(members.chars().map(String::from).collect(), "reason".to_owned());
        }
        let listed: Vec<String> = sets.list().iter().map(|set| set.members.iter().cloned().collect()).collect();
        assert_eq!(listed, ["abcde", "xy"]);
    }
}
