//! Topics with two replicas. A majority of two is both, so such a topic stops while either node is away.
//! Warns of them, and gives new ones a third replica if the cluster is set to. Never changes an existing topic.
use model::config::THREE_FOR_TWO;
use model::controller::internal::is_internal;
use model::controller::{ConfigResource, CreateTopics, Duty};

use super::Metadata;
use super::placement::is_exclusive;

/// What to do about topics with two replicas.
pub const RAISE_REPLICAS: &str =
    "If the cluster has at least three nodes, run `flotilla topic raise-replicas` to add a third replica.";
/// The topics that a warning names.
const NAMED_MAX: usize = 3;

/// `topic a`, `topics a, b` or `topics a, b, c and 5 more`.
pub fn some_topics(topics: &[String]) -> String {
    let (named, more) = topics.split_at(topics.len().min(NAMED_MAX));
    let named = named.join(", ");
    match more.len() {
        0 if topics.len() == 1 => format!("topic {named}"),
        0 => format!("topics {named}"),
        more => format!("topics {named} and {more} more"),
    }
}

/// Says what two replicas mean for these topics.
pub fn two_replicas_warning(topics: &[String]) -> String {
    let (have, stop) = if topics.len() == 1 { ("has", "is unavailable") } else { ("have", "are unavailable") };
    format!("{} {have} two replicas, and {stop} while either replica is down", some_topics(topics))
}

impl Metadata {
    /// The topics that have a partition with this many replicas, by name. Exclusive queues are left out.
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

    /// Asks for three replicas in place of two, if the setting says so and three nodes can take one.
    /// A client that names the nodes itself gets what it names.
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
