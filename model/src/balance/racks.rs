//! Measures how well the members of a Raft group are spread across racks. The rebalance planner, the controller and
//! the health check share these rules. A node without a rack counts as a rack of its own.

use std::collections::BTreeMap;

use crate::ids::NodeId;

/// The rack of each node that has one.
pub struct RackLayout<'a> {
    racks: BTreeMap<NodeId, &'a str>,
}

impl<'a> RackLayout<'a> {
    pub fn new(nodes: impl Iterator<Item = (NodeId, Option<&'a str>)>) -> Self {
        Self { racks: nodes.filter_map(|(node, rack)| Some((node, rack?))).collect() }
    }

    /// The number of racks that `members` span.
    pub fn spanned(&self, members: &[NodeId]) -> usize {
        self.capacity(members, 1)
    }

    /// The number of pairs of `members` that share a rack. Lower is better. Unlike the number of racks, this measure
    /// prefers a, a, b, b, c, which survives the loss of any rack, to a, a, a, b, c, which does not.
    pub fn crowding(&self, members: &[NodeId]) -> usize {
        self.counts(members).into_values().map(|count| count * (count - 1) / 2).sum()
    }

    /// Whether `members` are less crowded if `node` replaces a member from their fullest rack.
    pub fn is_spread_better_with(&self, members: &[NodeId], node: NodeId) -> bool {
        let counts = self.counts(members);
        let in_same_rack = self.racks.get(&node).and_then(|rack| counts.get(rack)).copied().unwrap_or(0);
        !members.contains(&node) && counts.values().any(|count| *count > in_same_rack + 1)
    }

    /// The named racks without which `members` have no majority.
    pub fn critical(&self, members: &[NodeId]) -> Vec<&'a str> {
        let tolerated = tolerated_failures(members.len());
        self.counts(members).into_iter().filter(|(_, count)| *count > tolerated).map(|(rack, _)| rack).collect()
    }

    /// Whether a group of `size` members can be placed on `nodes` so that it survives the loss of any one rack.
    pub fn can_spread(&self, size: usize, nodes: &[NodeId]) -> bool {
        self.capacity(nodes, tolerated_failures(size)) >= size
    }

    /// How many of `nodes` a group can use if it takes at most `per_rack` from each rack.
    fn capacity(&self, nodes: &[NodeId], per_rack: usize) -> usize {
        let without_rack = nodes.iter().filter(|node| !self.racks.contains_key(*node)).map(|_| 1_usize);
        self.counts(nodes).into_values().chain(without_rack).map(|count| count.min(per_rack)).sum()
    }

    fn counts(&self, nodes: &[NodeId]) -> BTreeMap<&'a str, usize> {
        let mut counts = BTreeMap::new();
        for rack in nodes.iter().filter_map(|node| self.racks.get(node)) {
            *counts.entry(*rack).or_insert(0) += 1;
        }
        counts
    }
}

fn tolerated_failures(members: usize) -> usize {
    members.saturating_sub(1) / 2
}
