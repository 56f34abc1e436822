//! Finds the racks whose loss would leave a Raft group without a majority. Reports only groups that the cluster's
//! nodes could hold without that risk, so that the operator can always resolve the warning.

use std::collections::BTreeMap;

use model::NodeId;
use model::balance::RackLayout;
use model::controller::{Duty, Image};

use super::finding::Finding;

/// The Raft groups that depend on one rack.
#[derive(Default)]
struct Dependents {
    controller: bool,
    partitions: u64,
    topics: Vec<String>,
}

/// Returns one finding for each such rack. `voters` are the controller's voters.
pub(super) fn rack_findings(image: &Image, voters: &[NodeId]) -> Vec<Finding> {
    let layout = RackLayout::new(image.nodes.values().map(|node| (node.id, node.rack.as_deref())));
    let mut nodes: Vec<NodeId> = image.nodes.keys().copied().collect();
    if layout.crowding(&nodes) == 0 {
        return Vec::new();
    }
    nodes.retain(|node| image.duty(*node) != Some(Duty::Leaving));

    let mut by_rack = BTreeMap::<&str, Dependents>::new();
    // The controller gives up one of an even number of voters if that removes the risk.
    let seats = voters.len().saturating_sub(1) | 1;
    if layout.can_spread(seats, &nodes) {
        for rack in layout.critical(voters) {
            by_rack.entry(rack).or_default().controller = true;
        }
    }

    for topic in image.topics.values() {
        for partition in &topic.partitions {
            // A reassignment removes the risk only when it has finished.
            let replicas: Vec<NodeId> = partition.before().map(|replica| replica.node()).collect();
            for rack in layout.critical(&replicas).into_iter().filter(|_| layout.can_spread(replicas.len(), &nodes)) {
                let dependents = by_rack.entry(rack).or_default();
                dependents.partitions += 1;
                if dependents.topics.last() != Some(&topic.name) {
                    dependents.topics.push(topic.name.clone());
                }
            }
        }
    }

    let mut findings = Vec::new();
    for (rack, Dependents { controller, partitions, topics }) in by_rack {
        findings.push(Finding::RackHoldsMajority { rack: rack.to_owned(), controller, partitions, topics });
    }
    findings
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use model::StoreId;
    use model::controller::Node;

    use super::*;

    #[test]
    fn a_rack_is_reported_only_if_the_voters_could_be_spread() {
        // Each letter is the rack of a node. The first nodes are the voters, and `-` is a node without a rack.
        let reported = |racks: &str, voters: u32| {
            let mut image = Image::default();
            for (id, rack) in (1..).map(NodeId).zip(racks.chars()) {
                let rack = (rack != '-').then(|| rack.to_string());
                let node = Node { id, store: StoreId(1), listeners: BTreeMap::new(), rack, epoch: 1, incarnation: 1 };
                image.nodes.insert(id, Arc::new(node));
            }
            let voters: Vec<NodeId> = (1..=voters).map(NodeId).collect();
            rack_findings(&image, &voters).iter().map(Finding::what).collect::<Vec<_>>()
        };

        for (racks, voters) in [("aabbc", 3), ("aa--", 3), ("aabc", 4), ("aaabcb", 5)] {
            let expected = ["losing rack a would leave the controller without a majority"];
            assert_eq!(reported(racks, voters), expected, "{racks}");
        }
        for (racks, voters) in [("abcab", 3), ("aabb", 3), ("----", 3), ("aabbc", 5), ("aaabc", 5), ("aabc", 1)] {
            assert!(reported(racks, voters).is_empty(), "{racks}");
        }
    }
}
