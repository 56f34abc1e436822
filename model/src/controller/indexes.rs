//! In-memory indexes of the topics, so that a lookup or a command for one topic does not scan all topics.
//!
//! Invariant: the indexes depend only on the topics, not on the commands that led to them. They are never stored, and a
//! restored snapshot yields the same indexes.

use std::sync::Arc;

use super::{Partition, Topic};
use crate::check;
use crate::ids::{GroupId, NodeId, TopicId};
use crate::shared::SharedMap;

/// Consecutive partitions of one topic whose Raft group ids are consecutive too, so that one index entry covers all of
/// them. The entry covers `count` partitions, starting at partition `first`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GroupBlock {
    pub topic: TopicId,
    pub first: i32,
    pub count: u32,
}

/// The number of partitions that have a replica on a node, and the number whose preferred leader is that node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Held {
    pub replicas: usize,
    pub leaders: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Indexes {
    pub by_id: SharedMap<TopicId, Arc<Topic>>,
    pub by_group: SharedMap<GroupId, GroupBlock>,
    /// For each node, how many replicas it holds and how many partitions prefer it as leader. A node without replicas
    /// has no entry.
    pub by_node: SharedMap<NodeId, Held>,
    by_collision_key: SharedMap<String, TopicId>,
}

/// The topic name with each '.' replaced by '_', or `None` if it has neither character. Kafka forbids two topics such
/// as `a.b` and `a_b`, because their metrics would have the same names.
fn collision_key(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}

impl Indexes {
    /// The existing topic whose name equals `name` if '.' and '_' count as the same character, as in `a.b` and `a_b`.
    pub fn colliding(&self, name: &str) -> Option<&Arc<Topic>> {
        self.by_id.get(self.by_collision_key.get(&collision_key(name)?)?)
    }

    /// Adds a topic, or replaces the topic with the same id. Returns the Raft groups of the new and changed partitions.
    pub fn put(&mut self, topic: &Arc<Topic>) -> Vec<GroupId> {
        let old = self.by_id.get(&topic.id).cloned();
        let mut changed = Vec::new();
        for (index, partition) in topic.partitions.iter().enumerate() {
            match old.as_ref().and_then(|old| old.partitions.get(index)) {
                Some(before) if before == partition => continue,
                Some(before) => self.subtract_replicas(before),
                None => self.add_group(partition.group, topic.id, index as i32),
            }
            self.add_replicas(partition);
            changed.push(partition.group);
        }
        if let Some(key) = collision_key(&topic.name) {
            self.by_collision_key.insert(key, topic.id);
        }
        self.by_id.insert(topic.id, topic.clone());
        changed
    }

    pub fn remove(&mut self, id: TopicId) {
        let Some(topic) = self.by_id.remove(&id) else { return };
        for partition in &topic.partitions {
            self.by_group.remove(&partition.group);
            self.subtract_replicas(partition);
        }
        if let Some(key) = collision_key(&topic.name) {
            self.by_collision_key.remove(&key);
        }
    }

    /// Records which partition a new Raft group replicates. If the topic's previous partition has the previous group
    /// id, extends that partition's index entry instead of adding one.
    fn add_group(&mut self, group: GroupId, topic: TopicId, index: i32) {
        let before = self.by_group.range(..=group).next_back();
        if let Some((&first, &block)) = before {
            let last = first.0 + (block.count - 1);
            check!(last < group.0, GroupNeverReused, "group {group} was given to {block:?}");
            if block.topic == topic && last + 1 == group.0 && block.first + block.count as i32 == index {
                return self.by_group.insert(first, GroupBlock { count: block.count + 1, ..block });
            }
        }
        self.by_group.insert(group, GroupBlock { topic, first: index, count: 1 });
    }

    fn add_replicas(&mut self, partition: &Partition) {
        for (place, node) in partition.nodes().into_iter().enumerate() {
            let held = self.by_node.or_default(node);
            held.replicas += 1;
            held.leaders += usize::from(place == 0);
        }
    }

    fn subtract_replicas(&mut self, partition: &Partition) {
        for (place, node) in partition.nodes().into_iter().enumerate() {
            let Some(held) = self.by_node.get_mut(&node) else { continue };
            held.replicas -= 1;
            held.leaders -= usize::from(place == 0);
            if held.replicas == 0 {
                self.by_node.remove(&node);
            }
        }
    }
}
