//! Removes nodes from the cluster, and remembers them so that a removed node cannot return with its old data.
//!
//! A node can be removed once it is decommissioned, dead and without replicas. Its id may be used again, but only with
//! a new data directory. Recent removals are kept in full; of older removals, only the highest incarnation is kept.
//!
//! Invariant: a reused node id gets an incarnation that it never had, so its controller replica is a new Raft member.

use std::collections::VecDeque;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::placement::Terms;
use super::sections::change_automation;
use super::{Code, Duty, Error, Image, Node, Outcome};
use crate::check;
use crate::ids::{NodeId, StoreId};
use crate::limits::RETIRED_NODES_KEPT;

/// A node that was removed from the cluster, recorded so that it cannot rejoin with its old data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retired {
    pub node: NodeId,
    /// The id of the data directory that the node had when it was removed.
    pub store: StoreId,
    /// A counter that increases each time the node id gets a new data directory, as it stood when the node was removed.
    pub incarnation: u32,
}

/// The record of removed nodes, which keeps them from returning with their old data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retirements {
    /// The most recently removed nodes, oldest first. The list is bounded.
    known: VecDeque<Retired>,
    /// Only the most recently removed nodes are remembered individually. This is the highest data directory counter
    /// among the older ones. That counter is part of a node's Raft member id, so a new node starts above it to get an
    /// unused id.
    forgotten: u32,
}

impl Retirements {
    /// Whether `node` was removed from the cluster while it had the data directory `store`, and so must not rejoin with
    /// it.
    pub fn has(&self, node: NodeId, store: StoreId) -> bool {
        self.known.iter().any(|retired| (retired.node, retired.store) == (node, store))
    }

    /// The ids of the nodes that were most recently removed from the cluster.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.known.iter().map(|retired| retired.node)
    }

    /// Whether a node with this id is among those that were most recently removed from the cluster.
    pub(super) fn has_node(&self, node: NodeId) -> bool {
        self.known.iter().any(|retired| retired.node == node)
    }

    /// The number that distinguishes a newly joining node from all removed nodes that had the same node id. It is
    /// higher than theirs, so the controller's Raft group treats the node as a new member.
    pub(super) fn next_incarnation(&self, node: NodeId) -> u32 {
        let known = self.known.iter().filter(|retired| retired.node == node).map(|retired| retired.incarnation);
        known.max().unwrap_or(self.forgotten) + 1
    }

    fn add(&mut self, node: &Node) {
        let again = |known: &Retired| known.node == node.id && known.incarnation >= node.incarnation;
        check!(!self.known.iter().any(again), ReplicaIdNeverReused, "node {} had {}", node.id, node.incarnation);
        self.known.push_back(Retired { node: node.id, store: node.store, incarnation: node.incarnation });
        if self.known.len() > RETIRED_NODES_KEPT
            && let Some(oldest) = self.known.pop_front()
        {
            self.forgotten = self.forgotten.max(oldest.incarnation);
        }
    }
}

impl Image {
    /// The reasons why `node` cannot be removed from the cluster, such as "the node holds 3 replica(s)". The caller
    /// must check separately whether the node is still a voter of the controller.
    pub fn stands_against_removal(&self, node: NodeId, is_dead: bool) -> Vec<String> {
        let mut against = Vec::new();
        if !is_dead {
            against.push("the node is running, or stopped only a moment ago".to_owned());
        }
        if self.duty(node) != Some(Duty::Leaving) {
            against.push("the node is not decommissioned".to_owned());
        }
        let replicas = self.groups_of_node(node).count();
        if replicas > 0 {
            against.push(format!("the node holds {replicas} replica(s)"));
        }
        let about = self.open_operations().filter(|operation| operation.kind.node() == Some(node));
        against.extend(about.map(|operation| format!("operation {} on the node is still in progress", operation.id)));
        against
    }
}

pub(super) fn remove_node(image: &mut Image, node: NodeId, terms: &Terms) -> (bool, Outcome) {
    let result = try_remove_node(image, node, terms);
    (result.is_ok(), Outcome::Node(result))
}

fn try_remove_node(image: &mut Image, node: NodeId, terms: &Terms) -> Result<u64, Error> {
    let Some(known) = image.nodes.get(&node).cloned() else {
        return Err(Error::new(Code::NodeNotRegistered, format!("node {node} is not registered")));
    };
    let against = image.stands_against_removal(node, terms.dead.contains(&node));
    if !against.is_empty() {
        let message = format!("node {node} cannot be removed: {}", against.join(", "));
        return Err(Error::new(Code::InvalidRequest, message));
    }
    image.nodes.remove(&node);
    image.duties.remove(&node);
    change_automation(image, |state| state.newcomers.retain(|other| *other != node));
    Arc::make_mut(&mut image.settings).nodes.remove(&node);
    Arc::make_mut(&mut image.retired).add(&known);
    Ok(known.epoch)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u32, incarnation: u32) -> Node {
        let (id, store) = (NodeId(id), StoreId(u64::from(incarnation) << 32 | u64::from(id)));
        Node { id, store, listeners: Default::default(), rack: None, epoch: 1, incarnation }
    }

    #[test]
    fn an_incarnation_is_never_given_twice_though_the_memory_is_bounded() {
        let mut retired = Retirements::default();
        assert_eq!(retired.next_incarnation(NodeId(7)), 1);
        retired.add(&node(7, 1));
        retired.add(&node(7, 3));
        assert!(retired.has(NodeId(7), node(7, 1).store) && !retired.has(NodeId(8), node(7, 1).store));
        assert_eq!((retired.next_incarnation(NodeId(7)), retired.next_incarnation(NodeId(8))), (4, 1));
        for id in 0..RETIRED_NODES_KEPT as u32 {
            retired.add(&node(100 + id, 1));
        }
        assert_eq!(retired.known.len(), RETIRED_NODES_KEPT);
        assert!(!retired.has(NodeId(7), node(7, 3).store));
        assert_eq!((retired.next_incarnation(NodeId(7)), retired.next_incarnation(NodeId(9))), (4, 4));
    }
}
