//! Evens out the replicas and their bytes. Each node's *share* of the total weight is proportional to the size of its
//! disk.
//!
//! Invariant: each move lowers the sum, over all nodes, of the squared weight divided by the disk size, so balancing
//! terminates.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::candidates::{ByWeight, Candidates};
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
        let mut candidates = Candidates::default();
        while let Some((place, from, to)) = self.next_move(&mut candidates, &shares, tolerance_percent) {
            self.relocate(place, from, to);
            candidates.update(self, place);
        }

        // If unlimited disks would allow a further move, the plan says which disk is too small.
        let disks = std::mem::take(&mut self.disks);
        let wanted = self.next_move(&mut candidates, &shares, tolerance_percent);
        self.disks = disks;
        if let Some((place, _, to)) = wanted
            && let Some(shortage) = self.disks.shortage_with(&self.fleet.pieces[place], to)
        {
            self.stay(place, Why::NoSpace(shortage));
        }
    }

    fn next_move(
        &self,
        candidates: &mut Candidates,
        shares: &Shares,
        tolerance_percent: u64,
    ) -> Option<(usize, NodeId, NodeId)> {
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
                let wish = surplus.max(deficit).min(gap / 2);
                if let Some(place) = self.best_piece(candidates.between(self, *from, *to), *to, wish, gap) {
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
    fn best_piece(&self, candidates: &ByWeight, to: NodeId, wish: u64, gap: u64) -> Option<usize> {
        let fits = |place: &usize| {
            self.is_free(*place, to) && self.disks.shortage_with(&self.fleet.pieces[*place], to).is_none()
        };
        let place_of = |key: &(u64, Reverse<usize>)| key.1.0;
        let upto = |weight: u64| candidates.range(..=(weight, Reverse(0))).rev().map(place_of).find(fits);

        let weight_max = gap.checked_sub(1)?;
        upto(wish.min(weight_max)).or_else(|| {
            let lightest = candidates.range(..=(weight_max, Reverse(0))).map(place_of).find(fits)?;
            // Of several partitions with that weight, the earliest moves.
            upto(self.weight_of(lightest))
        })
    }
}
