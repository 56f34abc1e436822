//! Chooses the nodes for new replicas, and validates the assignments that clients choose themselves.
//!
//! Placement prefers live nodes, then racks that the partition does not use yet, then the nodes with the fewest
//! replicas. Of the chosen live nodes, the one with the fewest preferred leaderships becomes the preferred leader.
//!
//! Every replica of the controller must reach the same result. Ties therefore go to the lower node id, and the command
//! itself says, in its [`Terms`], which nodes are dead.
//!
//! Invariant: in a placement that the controller chooses, a majority and the preferred leader are alive.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::check;
use crate::controller::indexes::Held;
use crate::controller::{
    AlterReplicas, Code, CreatePartitions, CreateTopics, Duty, Error, Image, Node, Registration, TopologyCommand,
};
use crate::ids::NodeId;
use crate::level::Level;
use crate::limits;

/// The inputs of replica placement that only the controller's leader knows, such as the dead nodes. The leader attaches
/// them to the command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The nodes that the leader considers dead. Unregistered ids are ignored.
    pub dead: BTreeSet<NodeId>,
    /// The most replicas that placement puts on one node. [`limits::REPLICAS_PER_NODE_MAX`] applies as well.
    pub replicas_per_node_max: u32,
}

impl Default for Terms {
    fn default() -> Self {
        Terms { dead: BTreeSet::new(), replicas_per_node_max: u32::MAX }
    }
}

/// The commands that place replicas, or depend on which nodes are alive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Placing {
    /// Kafka's CreateTopics, and auto-creation.
    CreateTopics(CreateTopics),
    CreatePartitions(CreatePartitions),
    /// Kafka's AlterPartitionReassignments.
    AlterReplicas(AlterReplicas),
    /// Registers the empty data directory of a node that has lost its previous one.
    ReplaceStore(Registration),
    /// Removes a node that is decommissioned and dead.
    RemoveNode(NodeId),
    /// A change of the topology, which may create the topic of a queue.
    Topology(Box<TopologyCommand>),
}

#[derive(Clone, Debug, Default)]
struct Load {
    dead: bool,
    /// The node is decommissioned, so even a dead node is a better choice. Set from storage level 7 on
    /// (`storage.version`).
    is_last_resort: bool,
    replicas: usize,
    leaders: usize,
    rack: Option<String>,
}

/// How many replicas and preferred leaders each registered node has, and may have.
#[derive(Clone, Debug)]
pub(super) struct Loads {
    nodes: BTreeMap<NodeId, Load>,
    replicas_max: usize,
}

impl Loads {
    pub(super) fn of(image: &Image, terms: &Terms) -> Self {
        let leaves = |node: &Node| image.duty(node.id) == Some(Duty::Leaving);
        let empty = |node: &Node| Load {
            dead: terms.dead.contains(&node.id) || leaves(node),
            is_last_resort: leaves(node) && image.settings.has(Level::V7),
            rack: node.rack.clone(),
            ..Load::default()
        };
        let nodes = image.nodes.values().map(|node| (node.id, empty(node))).collect();
        let replicas_max = limits::REPLICAS_PER_NODE_MAX.min(terms.replicas_per_node_max as usize);
        let mut loads = Loads { nodes, replicas_max };
        for (node, held) in image.indexes.by_node.iter() {
            loads.add_to(*node, *held);
        }
        loads
    }

    /// Adds one partition's replicas to the loads. The first node is the preferred leader.
    pub(super) fn add(&mut self, replicas: &[NodeId]) {
        for (place, node) in replicas.iter().enumerate() {
            self.add_to(*node, Held { replicas: 1, leaders: usize::from(place == 0) });
        }
    }

    fn add_to(&mut self, node: NodeId, held: Held) {
        let load = self.nodes.get_mut(&node);
        check!(load.is_some(), PlacementDistinct, "node {node} holds a replica and is not registered");
        if let Some(load) = load {
            load.replicas += held.replicas;
            load.leaders += held.leaders;
        }
    }

    /// Chooses `replication` nodes for each of `partitions` partitions. Like Kafka's controller, it uses dead nodes
    /// only if there are too few live ones. Kafka needs one live replica, whereas Raft needs a live majority.
    pub(super) fn place(&mut self, partitions: usize, replication: usize) -> Result<Vec<Vec<NodeId>>, Error> {
        let (registered, alive) = (self.nodes.len(), self.nodes.values().filter(|load| !load.dead).count());
        let reject = |why: String| {
            let message = format!("Unable to replicate the partition {replication} time(s): {why}");
            Err(Error::new(Code::InvalidReplicationFactor, message))
        };
        if replication == 0 || replication > registered {
            return reject(format!("only {registered} node(s) are registered."));
        }
        if alive <= replication / 2 {
            return reject(format!(
                "only {alive} of {registered} node(s) are up, which is not a majority of the replicas."
            ));
        }
        let mut placed = Vec::with_capacity(partitions);
        for _ in 0..partitions {
            let replicas = self.place_one(replication)?;
            self.add(&replicas);
            placed.push(replicas);
        }
        Ok(placed)
    }

    /// Chooses the nodes of one partition, with the preferred leader first.
    fn place_one(&self, replication: usize) -> Result<Vec<NodeId>, Error> {
        let mut chosen = self.fill(Vec::new(), replication, (replication - 1) / 2)?;
        let leader = chosen.iter().enumerate().min_by_key(|(_, id)| (self.is_dead(**id), self.leaders(**id), **id));
        if let Some((place, _)) = leader {
            chosen[..=place].rotate_right(1);
        }
        check!(chosen.len() == replication, PlacementDistinct, "{chosen:?}");
        Ok(chosen)
    }

    /// Adds nodes to a partition's `chosen` nodes until there are `replication` of them, of which at most `dead_max`
    /// are dead.
    pub(super) fn fill(
        &self,
        mut chosen: Vec<NodeId>,
        replication: usize,
        dead_max: usize,
    ) -> Result<Vec<NodeId>, Error> {
        while chosen.len() < replication {
            let used = |load: &Load| {
                load.rack.is_some()
                    && chosen.iter().any(|node| self.nodes.get(node).is_some_and(|l| l.rack == load.rack))
            };
            let dead = chosen.iter().filter(|node| self.is_dead(**node)).count();
            let may = |load: &Load| !load.dead || dead < dead_max;
            let free = self
                .nodes
                .iter()
                .filter(|(id, load)| !chosen.contains(id) && load.replicas < self.replicas_max && may(load));
            let best = free.min_by_key(|(id, load)| {
                (load.is_last_resort, load.dead, used(load), load.replicas, load.leaders, **id)
            });
            chosen.push(best.map(|(id, _)| *id).ok_or_else(|| self.full())?);
        }
        Ok(chosen)
    }

    fn leaders(&self, node: NodeId) -> usize {
        self.nodes.get(&node).map_or(0, |load| load.leaders)
    }

    fn is_dead(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|load| load.dead)
    }

    /// Checks replicas that a client chose itself.
    pub(super) fn check_manual(&self, replicas: &[NodeId], replication: usize) -> Result<(), Error> {
        let reject = |message: String| Err(Error::new(Code::InvalidReplicaAssignment, message));
        if replicas.is_empty() {
            return reject("The manual partition assignment includes an empty replica list.".to_owned());
        }
        if replicas.len() != replication {
            return reject(format!(
                "The manual partition assignment includes a partition with {} replica(s), but other partitions have {replication}.",
                replicas.len()
            ));
        }
        for (place, node) in replicas.iter().enumerate() {
            if replicas[..place].contains(node) {
                return reject(format!("The manual partition assignment includes the node {node} more than once."));
            }
            match self.nodes.get(node) {
                None => {
                    return reject(format!(
                        "The manual partition assignment includes node {node}, which is not registered."
                    ));
                }
                Some(load) if load.replicas >= self.replicas_max => return Err(self.full()),
                Some(_) => {}
            }
        }
        if replicas.iter().all(|node| self.is_dead(*node)) {
            return reject("All nodes of a partition in the manual partition assignment are down.".to_owned());
        }
        Ok(())
    }

    /// Checks the target `nodes` of a reassignment. `known` are the partition's current nodes.
    pub(super) fn check_wanted(&self, nodes: &[NodeId], known: &[NodeId]) -> Result<(), Error> {
        let reject = |message: String| Err(Error::new(Code::InvalidReplicaAssignment, message));
        let old = |node: &NodeId| known.contains(node);
        let movable = Loads { nodes: self.nodes.clone(), replicas_max: usize::MAX };
        movable.check_manual(nodes, nodes.len())?;
        if let Some(dead) = nodes.iter().find(|node| !old(node) && self.is_dead(**node)) {
            return reject(format!("Node {dead} is down and cannot receive a replica."));
        }
        let living = nodes.iter().filter(|node| !self.is_dead(**node)).count();
        if living <= nodes.len() / 2 {
            return reject(format!(
                "Only {living} of the {} requested nodes are up, which is not a majority.",
                nodes.len()
            ));
        }
        let is_full = |node: &NodeId| self.nodes.get(node).is_some_and(|load| load.replicas >= self.replicas_max);
        match nodes.iter().any(|node| !old(node) && is_full(node)) {
            true => Err(self.full()),
            false => Ok(()),
        }
    }

    fn full(&self) -> Error {
        let message = format!(
            "Every node that could take a replica holds {}, which is the limit (limits.partitions_max).",
            self.replicas_max
        );
        Error::new(Code::PolicyViolation, message)
    }
}
