//! Finds the running nodes whose copy of the metadata stays behind the controller leader's. Such a node sends
//! heartbeats and is ready, but its clients see old topics and permissions, and their declarations time out.
//!
//! Heartbeats carry the version of each node's metadata. While the metadata keeps changing, every node is a little
//! behind, so a node is stale only if it lacks the version that the leader had several checks ago. Counting checks
//! instead of seconds keeps a pause of this process from looking like a delay of the others.
use std::collections::{BTreeMap, VecDeque};

use model::NodeId;

use crate::Base;

/// With one check a second, this is half of the time after which a change of the metadata fails.
const CHECKS_BEHIND_MAX: usize = 5;

/// For each running node, the leader's version at each recent check since the node last had that version, oldest first.
#[derive(Default)]
pub(super) struct StaleMetadata(BTreeMap<NodeId, VecDeque<u64>>);

impl StaleMetadata {
    /// Call it once a second. Without a leader of the controller, no node counts as behind.
    pub(super) fn check(&mut self, base: &Base) {
        let image = base.image();
        let mut versions = BTreeMap::from([(base.node_id(), image.version)]);
        for node in image.nodes.keys().copied().filter(|node| *node != base.node_id() && base.is_alive(*node)) {
            if let Some(peer) = base.router.peer(node) {
                versions.insert(node, peer.image_version);
            }
        }
        let newest = base.controller().and_then(|leader| versions.get(&leader)).copied();
        self.record(newest.unwrap_or(0), &versions);
    }

    fn record(&mut self, newest: u64, versions: &BTreeMap<NodeId, u64>) {
        self.0.retain(|node, _| versions.get(node).is_some_and(|version| *version < newest));
        for (node, version) in versions.iter().filter(|(_, version)| **version < newest) {
            let missed = self.0.entry(*node).or_default();
            missed.retain(|missed| missed > version);
            missed.push_back(newest);
            if missed.len() > CHECKS_BEHIND_MAX + 1 {
                missed.pop_front();
            }
        }
    }

    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.0.iter().filter(|(_, missed)| missed.len() > CHECKS_BEHIND_MAX).map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_stale_while_it_lacks_the_version_of_five_checks_ago() {
        let mut stale = StaleMetadata::default();
        // The leader makes one change for each check. Node 2 follows closely, node 3 from afar, and node 4 not at all.
        for newest in 100..120_u64 {
            let versions = [(1, newest), (2, newest - 5), (3, newest - 6), (4, 99)];
            stale.record(newest, &versions.map(|(node, version)| (NodeId(node), version)).into());
            let expected = if newest < 105 { Vec::new() } else { vec![NodeId(3), NodeId(4)] };
            assert_eq!(stale.nodes(), expected, "{newest}");
        }

        // Node 3 catches up, and node 4 stops.
        stale.record(120, &[(NodeId(1), 120), (NodeId(3), 120)].into());
        assert!(stale.nodes().is_empty());
    }
}
