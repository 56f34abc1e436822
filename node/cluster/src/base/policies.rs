//! Finds the policy of a queue or an exchange, and what a topic retains under the policy of its stream. Owns this
//! node's compiled patterns, and refreshes them when the image has other policies.
mod index;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::controller::topology::{LogKind, LogOperation, Policy, Queue, RetentionArguments, Topology};
use model::controller::{Image, Topic};
use model::{GroupId, NodeId, retention};
use parking_lot::Mutex;

use self::index::PolicyIndex;
pub use self::rules::Rules;

/// What an operator is told about a stream of [`Policies::sparing`].
pub const SPARED_BY_POLICY: &str = "policies apply only to RabbitMQ's queues and streams; to limit a Redis stream, set \
     retention.ms or retention.bytes on its topic with `flotilla topic alter`";
/// The log of one process names so many such streams. `flotilla policy ls` counts them all.
const WARNINGS_MAX: usize = 100;

#[derive(Default)]
pub struct Policies {
    /// The compiled policies of each virtual host.
    by_vhost: Mutex<BTreeMap<String, PolicyIndex>>,
    /// The spared streams that the log has named.
    warned: Mutex<BTreeSet<GroupId>>,
}

impl Policies {
    /// How long a topic keeps records: by its configs, and by the limits of the stream that it was made for.
    pub fn retention(&self, image: &Image, topic: &Topic, node: Option<NodeId>) -> retention::Rules {
        let rules = image.configs().retention(topic, node);
        let stream = image.queue_of_topic(topic.id).filter(|queue| image.allows(queue, LogOperation::GovernTopic));
        let Some(stream) = stream else { return rules };
        // No policy for queues takes messages from a stream that has rules of its own.
        if let Some(own) = image.streams().subject_stream(stream) {
            return rules.within(own.limits.age_ms, None);
        }
        let policy = self.of_queue(&image.topology, stream);
        if policy.is_none() {
            self.warn_if_spared(&image.topology, stream);
        }
        let RetentionArguments { age_ms, bytes } = stream.stream_limits(policy.as_ref().map(|(_, policy)| &**policy));
        rules.within(age_ms, bytes)
    }

    /// The policy of a queue, with its name. Only RabbitMQ's queues and streams have a policy.
    pub fn of_queue(&self, topology: &Topology, queue: &Queue) -> Option<(Arc<str>, Arc<Policy>)> {
        self.winner(topology, queue).filter(|(_, policy)| policy.reaches(queue.kind()))
    }

    /// The name of the policy that would limit a Redis stream if that stream were RabbitMQ's.
    pub fn sparing(&self, topology: &Topology, stream: &Queue) -> Option<Arc<str>> {
        if stream.kind() != LogKind::RedisStream {
            return None;
        }
        let (name, policy) = self.winner(topology, stream)?;
        let has_limits = stream.stream_limits(Some(&*policy)) != RetentionArguments::default();
        has_limits.then_some(name)
    }

    fn winner(&self, topology: &Topology, queue: &Queue) -> Option<(Arc<str>, Arc<Policy>)> {
        self.find(topology, &queue.vhost, &queue.name, |policy| policy.takes(&queue.spec))
    }

    fn warn_if_spared(&self, topology: &Topology, stream: &Queue) {
        let Some(policy) = self.sparing(topology, stream) else { return };
        let mut warned = self.warned.lock();
        if warned.len() < WARNINGS_MAX && warned.insert(stream.partition_group) {
            tracing::warn!(stream = stream.name, %policy, "{SPARED_BY_POLICY}");
        }
    }

    /// The policy of an exchange, with its name.
    pub fn of_exchange(&self, topology: &Topology, vhost: &str, exchange: &str) -> Option<(Arc<str>, Arc<Policy>)> {
        self.find(topology, vhost, exchange, Policy::takes_exchanges)
    }

    /// Of the policies that apply and match the name, the one of highest priority; of these the first by name.
    pub fn find(
        &self,
        topology: &Topology,
        vhost: &str,
        name: &str,
        applies: impl Fn(&Policy) -> bool,
    ) -> Option<(Arc<str>, Arc<Policy>)> {
        let with_policies = |vhost: &str| topology.vhosts.get(vhost).filter(|known| !known.policies.is_empty());
        let known = with_policies(vhost)?;
        let mut indexes = self.by_vhost.lock();
        if !indexes.get(vhost).is_some_and(|index| index.is_current(known)) {
            indexes.retain(|vhost, _| with_policies(vhost).is_some());
            indexes.entry(vhost.to_owned()).or_default().update(known);
        }
        indexes.get_mut(vhost)?.find(name, applies)
    }
}
