//! Chooses the command with which an operator can give up a node that is lost for good, so that the automation advises
//! only a command that the cluster accepts in its present state.

use super::{Presence, Situation};
use crate::balance::RackLayout;
use crate::controller::Duty;
use crate::ids::NodeId;

/// The mildest command that takes a lost node out of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removal {
    /// A decommission, which is forced if some partition must lose a replica or a rack.
    Decommission { node: NodeId, is_forced: bool },
    /// A recovery, because some partition cannot move. It must name all these nodes, which are down.
    Recovery(Vec<NodeId>),
}

impl Situation<'_> {
    /// How to give up the node that holds up the automation, or else a node with replicas that no repair can move.
    /// `None` if no node with replicas is down.
    pub fn removal(&self) -> Option<Removal> {
        let used = self.silent_nodes().filter(|node| self.image.is_used(*node));
        let node = used.min_by_key(|node| self.has_repair_ended(*node))?;

        let layout = RackLayout::new(self.image.nodes.values().map(|node| (node.id, node.rack.as_deref())));
        let works =
            |node: &NodeId| matches!(self.seen.nodes.get(node), Some(Presence::Heard { working_for: Some(_), .. }));
        let takes = |node: &NodeId| works(node) && self.image.duty(*node) != Some(Duty::Leaving);
        let targets: Vec<NodeId> = self.seen.nodes.keys().copied().filter(takes).collect();

        let mut is_forced = false;
        for (_, _, partition) in self.image.groups_of_node(node) {
            let nodes: Vec<NodeId> = partition.wanted().map(|replica| replica.node()).collect();
            // A decommission supersedes only automatic moves, and other moves may wait for the lost node forever.
            let is_stuck = partition.is_changing && self.image.automatic_operation().is_none();
            if is_stuck || nodes.iter().copied().filter(works).count() <= nodes.len() / 2 {
                return Some(self.recovery());
            }
            let keeps_racks = |target: &NodeId| {
                let moved: Vec<NodeId> = nodes.iter().map(|old| if *old == node { *target } else { *old }).collect();
                !nodes.contains(target) && layout.spanned(&moved) >= layout.spanned(&nodes)
            };
            is_forced |= nodes.contains(&node) && !targets.iter().any(keeps_racks);
        }
        Some(Removal::Decommission { node, is_forced })
    }

    /// The recovery from the loss of all nodes that are down.
    pub fn recovery(&self) -> Removal {
        Removal::Recovery(self.silent_nodes().collect())
    }
}
