//! Turns the metadata in a backup into that of a new cluster, on new data folders.
//! Invariants: no address of the copied cluster remains; equal inputs give equal images, so each machine can restore
//! alone.

use std::collections::{BTreeMap, BTreeSet};

use super::placement::{Loads, Terms};
use super::{Error, Image, Node, Partition, Retirements, Snapshot};
use crate::ids::{GroupId, NodeId, StoreId};

impl Snapshot {
    /// The same topics, queues and settings in cluster `cluster_id`, without the topics of the groups in `deleted`.
    /// Replicas stay on the nodes whose ids remain; the others go to the least loaded nodes.
    ///
    /// # Errors
    /// The nodes are too few for so many replicas.
    pub fn transplant(
        mut self,
        cluster_id: String,
        stores: &BTreeMap<NodeId, StoreId>,
        deleted: &BTreeSet<GroupId>,
    ) -> Result<Self, Error> {
        let node = |(&id, &store): (&NodeId, &StoreId)| {
            let rack = self.nodes.iter().find(|old| old.id == id).and_then(|old| old.rack.clone());
            Node { id, store, listeners: BTreeMap::new(), rack, epoch: self.version, incarnation: 1 }
        };
        self.nodes = stores.iter().map(node).collect();
        self.cluster_id = cluster_id;
        self.founders = stores.len() as u32;
        self.settings.nodes.retain(|node, _| stores.contains_key(node));
        self.duties.clear();
        self.operations.clear();
        self.retired = Retirements::default();
        self.place_anew(stores)?;
        let mut image = Image::restore(self);
        for group in deleted {
            if let Some(topic) = image.partition_of_group(*group).map(|(topic, _)| topic.clone()) {
                image.remove_topic(&topic);
            }
        }
        Ok(image.snapshot())
    }

    fn place_anew(&mut self, stores: &BTreeMap<NodeId, StoreId>) -> Result<(), Error> {
        let empty = Image::restore(Snapshot { nodes: self.nodes.clone(), ..Image::default().snapshot() });
        let mut loads = Loads::of(&empty, &Terms::default());
        for partition in self.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            let replication = partition.wanted().count().min(stores.len());
            let staying = partition.wanted().map(|replica| replica.node()).filter(|node| stores.contains_key(node));
            let nodes = loads.fill(staying.collect(), replication, 0)?;
            loads.add(&nodes);
            *partition = Partition::new(partition.group, &nodes);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::Topic;
    use crate::ids::TopicId;

    #[test]
    fn replicas_of_missing_nodes_move_and_deleted_topics_are_left_out() {
        let topic = |number: u8, nodes: [u32; 2]| Topic {
            id: TopicId([number; 16]),
            name: number.to_string(),
            configs: BTreeMap::new(),
            partitions: vec![Partition::new(GroupId(2_000 + u32::from(number)), &nodes.map(NodeId))],
        };
        let topics = vec![topic(1, [2, 1]), topic(2, [7, 2]), topic(3, [1, 2])];
        let stores = (1..=3).map(|id| (NodeId(id), StoreId(id.into()))).collect();
        let copied = Snapshot { topics, ..Image::default().snapshot() };
        let new = copied.transplant("new".to_owned(), &stores, &[GroupId(2_003)].into()).unwrap();
        assert_eq!(new.topics, [topic(1, [2, 1]), topic(2, [2, 3])]);
    }
}
