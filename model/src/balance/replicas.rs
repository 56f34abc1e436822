//! Evens out the replicas and their bytes. Each node's *share* of the total weight is proportional to the size of its
//! disk.
//!
//! Invariant: each move lowers the sum, over all nodes, of the squared weight divided by the disk size, so balancing
//! terminates.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{Draft, Why};
use crate::ids::NodeId;

/// The weight that each node which takes replicas should have.
type Shares = BTreeMap<NodeId, u64>;

impl Draft<'_> {
    /// Moves replicas from nodes that carry more than their share to those that carry less, until all are within
    /// `tolerance_percent` of it.
    pub(super) fn level(&mut self, tolerance_percent: u64) {
        let total_weight: u64 = self.disk_sizes.keys().map(|node| self.weight(*node)).sum();
        let total_size: u64 = self.disk_sizes.values().sum();
        let shares: Shares =
            self.disk_sizes.iter().map(|(node, size)| (*node, total_weight * size / total_size)).collect();
        while let Some((place, from, to)) = self.next_move(&shares, tolerance_percent) {
            self.relocate(place, from, to);
        }

        // If unlimited disks would allow a further move, the plan says which disk is too small.
        let disks = std::mem::take(&mut self.disks);
        let wanted = self.next_move(&shares, tolerance_percent);
        self.disks = disks;
        if let Some((place, _, to)) = wanted
            && let Some(shortage) = self.disks.shortage_with(&self.fleet.pieces[place], to)
        {
            self.stay(place, Why::NoSpace(shortage));
        }
    }

    fn next_move(&self, shares: &Shares, tolerance_percent: u64) -> Option<(usize, NodeId, NodeId)> {
        let slack = |node: &NodeId| shares[node] * tolerance_percent / 100;
        let mut order: Vec<(u64, NodeId)> = shares.keys().map(|node| (self.relative_weight(*node, 0), *node)).collect();
        order.sort_unstable();

        for (high, from) in order.iter().rev() {
            for (_, to) in order.iter().take_while(|(low, _)| low < high) {
                let surplus = self.weight(*from).saturating_sub(shares[from]);
                let deficit = shares[to].saturating_sub(self.weight(*to));
                if surplus <= slack(from) && deficit <= slack(to) {
                    break;
                }
                let gap = self.gap(*from, *to);
                if let Some(place) = self.best_piece(*from, *to, surplus.max(deficit).min(gap / 2), gap) {
                    return Some((place, *from, *to));
                }
            }
        }
        None
    }

    /// Twice the weight that must move to make two nodes equally full. For equal disks, this is the difference of their
    /// weights.
    fn gap(&self, from: NodeId, to: NodeId) -> u64 {
        let (from_size, to_size) = (self.disk_size(from), self.disk_size(to));
        2 * (self.weight(from) * to_size).saturating_sub(self.weight(to) * from_size) / (from_size + to_size)
    }

    /// The heaviest partition up to `wish`, else the lightest below `gap`: a heavier one would only reverse the
    /// imbalance.
    fn best_piece(&self, from: NodeId, to: NodeId, wish: u64, gap: u64) -> Option<usize> {
        let held = self.held.get(&from)?.iter().copied();
        let movable: Vec<(u64, usize)> = held
            .filter(|place| self.weight_of(*place) < gap && self.may_go(*place, from, to))
            .filter(|place| self.crowding_change(*place, from, to).is_le())
            .filter(|place| self.disks.shortage_with(&self.fleet.pieces[*place], to).is_none())
            .map(|place| (self.weight_of(place), place))
            .collect();
        let fitting = movable.iter().filter(|(weight, _)| *weight <= wish);
        let fitting = fitting.max_by_key(|(weight, place)| (*weight, Reverse(*place)));
        fitting.or(movable.iter().min()).map(|(_, place)| *place)
    }
}
