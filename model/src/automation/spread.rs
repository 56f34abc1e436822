//! Decides when a rebalance spreads partitions across racks, as after the return of a rack that was down while they
//! were created. The placement itself shows the need, so nothing is stored.
//!
//! Invariant: every move lowers the crowding of its partition's racks, so these rebalances end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Decision, Presence, Situation};
use crate::balance::{self, Fleet, RackLayout};
use crate::ids::NodeId;

impl Situation<'_> {
    pub(super) fn decide_spread(&self, fleet: Option<&Fleet>) -> Decision {
        match self.decide_rebalance_for(self.spreading_targets(), balance::plan_spread, fleet) {
            Decision::Start(_, moves) if moves.is_empty() => Decision::Idle,
            decision => decision,
        }
    }

    /// The healthy nodes in service on which a replica would spread its partition better, and how long each has been
    /// healthy.
    fn spreading_targets(&self) -> BTreeMap<NodeId, Duration> {
        let layout = RackLayout::new(self.image.nodes.values().map(|node| (node.id, node.rack.as_deref())));
        let registered: Vec<NodeId> = self.image.nodes.keys().copied().collect();
        let mut targets = BTreeMap::new();
        if layout.crowding(&registered) == 0 {
            return targets;
        }

        let mut crowded = self.movable_placements();
        crowded.retain(|placement| layout.crowding(placement) > 0);
        for (node, presence) in &self.seen.nodes {
            if let Presence::Heard { healthy_for: Some(time), .. } = presence
                && self.image.duty(*node).is_none()
                && crowded.iter().any(|placement| layout.is_spread_better_with(placement, *node))
            {
                targets.insert(*node, *time);
            }
        }
        targets
    }

    /// The distinct lists of nodes among the partitions that are not pinned. Many partitions share each of them.
    fn movable_placements(&self) -> BTreeSet<Vec<NodeId>> {
        let pins = &self.image.automation().pins;
        let partitions = self.image.topics.values().flat_map(|topic| &topic.partitions);
        let mut placements = BTreeSet::new();
        let mut nodes = Vec::new();
        for partition in partitions.filter(|partition| !pins.contains(&partition.group)) {
            nodes.clear();
            nodes.extend(partition.wanted().map(|replica| replica.node()));
            nodes.sort_unstable();
            if !placements.contains(&nodes) {
                placements.insert(nodes.clone());
            }
        }
        placements
    }
}
