//! C7: an old copy, a clone or a duplicate never runs a Raft group as an admitted member. A process that ran beside the
//! original marks its directory, and no recheck lifts the mark of an old copy. No node joins with the address of a
//! running node.

use std::collections::BTreeMap;

use model::{GroupId, NodeId, StoreId};
use storage::Owner;
use storage::engine::sim::SimDisk;

use crate::lifecycle::world::{DataDirectory, World};

const NAME: &str = "C7 ImpostorsRejected";

/// A directory that the cluster must not admit.
pub struct Impostor {
    node: u32,
    reason: &'static str,
    disk: SimDisk,
    /// The last index and term of each log that can grow only through another node.
    log_ends: BTreeMap<GroupId, Option<(u64, u64)>>,
}

impl Impostor {
    /// Call this before a process runs on `directory`, and while the original runs.
    pub fn new(world: &World, directory: &DataDirectory, reason: &'static str) -> Self {
        let mut log_ends = BTreeMap::new();
        for replica in world.host_of(directory.node).map(|host| world.replicas(host)).unwrap_or_default() {
            // A sole voter elects itself, and appends to its log without being admitted.
            let voter_sets = replica.metrics().voter_sets;
            if voter_sets.iter().all(|voters| voters.len() > 1) {
                log_ends.insert(replica.id(), directory.disk.durable_last(replica.id()));
            }
        }
        Self { node: directory.node, reason, disk: directory.disk.clone(), log_ends }
    }

    pub fn check_not_admitted(&self, world: &mut World) {
        let Self { node, reason, disk, log_ends } = self;
        if let Some((group, _)) = log_ends.iter().find(|(group, end)| disk.durable_last(**group) > **end) {
            world.violate(format!("{NAME}: a process of node {node} replicates group {group}, although {reason}"));
        }
    }

    /// Inspects a copy of the disk, because opening the disk would detach its process.
    pub fn is_marked(&self) -> bool {
        let engine = self.disk.copy(0).open();
        let owner = Owner { node: NodeId(self.node), cluster: None };
        matches!(storage::identity::claim(engine.as_ref(), &owner, StoreId(0)), Err(storage::Error::Condemned(_)))
    }

    pub fn check_marked(&self, world: &mut World, when: &str) {
        let Self { node, reason, .. } = self;
        if !self.is_marked() {
            world.violate(format!("{NAME}: a directory of node {node} is not marked {when}, although {reason}"));
        }
    }
}

/// The node on `host` has advertised the address of the running host `owner`.
pub fn check_wrong_address(world: &mut World, host: u32, owner: u32) {
    if world.directory(host).is_some_and(|directory| directory.was_registered) {
        world.violate(format!("{NAME}: the node on host {host} has joined with the address of host {owner}"));
    }
}
