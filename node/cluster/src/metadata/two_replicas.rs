//! Handles topics with two replicas. Raft needs both for a majority, so such a topic is unavailable while either node
//! is down. This file finds these topics, words the warning about them, and gives new topics a third replica if the
//! cluster is configured to do so. It never changes an existing topic.
use model::config::THREE_FOR_TWO;
use model::controller::internal::is_internal;
use model::controller::{ConfigResource, CreateTopics, Duty};

use super::Metadata;
use super::placement::is_exclusive;

pub const RAISE_REPLICAS: &str =
    "If the cluster has at least three nodes, run `flotilla topic raise-replicas` to add a third replica.";
/// The maximum number of topics that one warning lists by name.
const NAMED_MAX: usize = 3;

/// Formats topic names for a message: `topic a`, `topics a, b` or `topics a, b, c and 5 more`.
pub fn some_topics(topics: &[String]) -> String {
    let (named, more) = topics.split_at(topics.len().min(NAMED_MAX));
    let named = named.join(", ");
    match more.len() {
        0 if topics.len() == 1 => format!("topic {named}"),
        0 => format!("topics {named}"),
        more => format!("topics {named} and {more} more"),
    }
}

/// Returns the warning that these topics are unavailable while either of their two replicas is down.
pub fn two_replicas_warning(topics: &[String]) -> String {
    let (have, stop) = if topics.len() == 1 { ("has", "is unavailable") } else { ("have", "are unavailable") };
    format!("{} {have} two replicas, and {stop} while either replica is down", some_topics(topics))
}

impl Metadata {
    /// Returns the names of the topics that have a partition with exactly `replicas` replicas, except exclusive queues.
    pub fn topics_with_replicas(&self, replicas: usize) -> Vec<String> {
        let image = self.base.image();
        let mut names = Vec::new();
        for topic in image.topics.values() {
            let has_so_many = topic.partitions.iter().any(|partition| partition.wanted().count() == replicas);
            if has_so_many && !is_exclusive(&image, &topic.name) {
                names.push(topic.name.clone());
            }
        }
        names
    }

    /// Raises the replication factor of new topics from two to three, so that they keep a Raft majority when one node
    /// fails. Applies only if `three.replicas.for.two.enable` is set, the cluster has three nodes that are not being
    /// decommissioned, and the request does not assign the replicas itself.
    pub fn make_three_of_two(&self, create: &mut CreateTopics) {
        let image = self.base.image();
        let mut resources = [ConfigResource::Node(self.base.node_id()), ConfigResource::Cluster].into_iter();
        let set = resources.find_map(|resource| image.configs().configs_of(&resource).ok()?.get(THREE_FOR_TWO));
        let is_on = set.map_or(self.base.config.raft.three_replicas_for_two, |value| value == "true");
        let staying = image.nodes.keys().filter(|node| image.duty(**node) != Some(Duty::Leaving));
        if !is_on || staying.count() < 3 {
            return;
        }

        for topic in &mut create.topics {
            let is_two = match topic.replication {
                -1 => image.default_replication() == 2 && !is_internal(&topic.name),
                asked => asked == 2,
            };
            if is_two && topic.assignments.is_empty() {
                topic.replication = 3;
            }
        }
    }
}
