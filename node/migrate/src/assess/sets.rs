//! The sets of objects that must move in the same cutover. Invariant: an object is in one set at most.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub struct MovingSets {
    /// An undirected graph, whose connected components are the sets.
    neighbors: BTreeMap<String, Vec<String>>,
}

impl MovingSets {
    /// Adds a set, and merges it with the sets that have one of its members.
    pub fn join(&mut self, members: &[String]) {
        for member in members {
            self.neighbors.entry(member.clone()).or_default().push(members[0].clone());
            self.neighbors.entry(members[0].clone()).or_default().push(member.clone());
        }
    }

    pub fn list(&self) -> Vec<BTreeSet<String>> {
        let mut unvisited = self.neighbors.clone();
        let mut sets = Vec::new();
        while let Some((first, mut reached)) = unvisited.pop_first() {
            let mut set = BTreeSet::from([first]);
            while let Some(member) = reached.pop() {
                reached.extend(unvisited.remove(&member).unwrap_or_default());
                set.insert(member);
            }
            sets.push(set);
        }
        sets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_with_a_common_member_merge() {
        let mut sets = MovingSets::default();
        for members in ["ab", "cd", "xy", "bc", "ae"] {
            sets.join(&Vec::from_iter(members.chars().map(String::from)));
        }
        let listed: Vec<String> = sets.list().into_iter().map(String::from_iter).collect();
        assert_eq!(listed, ["abcde", "xy"]);
    }
}
