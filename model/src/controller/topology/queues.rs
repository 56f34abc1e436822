//! Declares and deletes queues.
//!
//! Each queue is stored in a topic with one partition. In the default virtual host, the topic has the queue's name if
//! that is a valid topic name, so Kafka clients can use it too. If such a topic already exists, the queue uses it,
//! so the proposer first asks `takeover`. Every other queue gets a topic with a derived name.
//!
//! Invariants: no two queues share a topic. Deleting a queue deletes its topic only if the topic was created for it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::error::quoted;
use super::links::{forget_queue, put_queue};
use super::name::{check_name, check_reserved, derived_topic_name, is_topic_name, topic_name};
use super::{EntityKind, NewQueue, Queue, QueueSpec, STREAM_CONFIGS, TopologyError, Vhost, size_of};
use crate::config::QUEUE_DECLARE;
use crate::controller::placement::{Loads, Terms};
use crate::controller::quotas::QuotaKey;
use crate::controller::topics::NewTopic;
use crate::controller::{Code, Duty, Error, Image, Topic, topics};
use crate::exchange::Args;
use crate::ids::{NodeId, TopicId};
use crate::level::Level;
use crate::limits;

/// As in RabbitMQ, a quorum queue has message priorities up to 31, and a message without a priority gets 4.
const QUORUM_PRIORITY_MAX: u8 = 31;
const QUORUM_PRIORITY_DEFAULT: u8 = 4;

impl QueueSpec {
    /// Parses the `x-` arguments of `queue.declare`. The caller sets `durable`, `exclusive` and `auto_delete`.
    ///
    /// # Errors
    /// As [`super::Arguments::parse`].
    pub fn parse(args: Args) -> Result<Self, TopologyError> {
        Ok(Self { arguments: super::Arguments::parse(&args)?, declared: Some(args), ..Self::default() })
    }

    /// Whether RabbitMQ would call the queue classic: it has that type, or none. A policy's `delivery-limit` never
    /// discards a message of such a queue.
    pub fn is_classic(&self) -> bool {
        self.arguments.queue_type.as_deref().is_none_or(|queue_type| queue_type == "classic")
    }

    /// The queue's highest message priority, to which higher ones are lowered. `None` if the queue ignores priorities.
    pub fn priority_max(&self) -> Option<u8> {
        if self.has_quorum_priorities() { Some(QUORUM_PRIORITY_MAX) } else { self.arguments.max_priority }
    }

    /// The priority of a message that specifies none.
    pub fn priority_default(&self) -> u8 {
        if self.has_quorum_priorities() { QUORUM_PRIORITY_DEFAULT } else { 0 }
    }

    /// Whether the queue honors message priorities without `x-max-priority`, as RabbitMQ's quorum queues do. A quorum
    /// queue does not if it has `x-ordered-by`, or if it was declared below storage level 3 (`storage.version`),
    /// because its log then records no priorities.
    fn has_quorum_priorities(&self) -> bool {
        let is_quorum = self.arguments.queue_type.as_deref() == Some("quorum");
        is_quorum && self.arguments.max_priority.is_none() && self.declared.is_some() && self.ordered_by().is_none()
    }

    fn check_same(&self, wanted: &QueueSpec, name: &str, vhost: &str) -> Result<(), TopologyError> {
        if self.exclusive != wanted.exclusive && self.exclusive.is_some() {
            return Err(TopologyError::Locked { name: name.to_owned(), vhost: vhost.to_owned() });
        }
        let differ = |arg: &str, has: String, wants: String| {
            Err(TopologyError::not_equal(EntityKind::Queue, name, vhost, arg, has, wants))
        };
        let flags = |spec: &QueueSpec| {
            [("durable", spec.durable), ("exclusive", spec.exclusive.is_some()), ("auto_delete", spec.auto_delete)]
        };
        for ((arg, has), (_, wants)) in flags(self).into_iter().zip(flags(wanted)) {
            if has != wants {
                return differ(arg, format!("'{has}'"), format!("'{wants}'"));
            }
        }
        let has = self.arguments.named();
        let wants = wanted.arguments.named();
        let differs = |arg: &&&'static str| match (has.get(*arg), wants.get(*arg)) {
            // When a queue is declared again, `x-queue-type` conflicts only if both declarations set it. Definitions
            // exported from RabbitMQ include the type, but applications often omit it.
            (None, _) | (_, None) if **arg == "x-queue-type" => false,
            (has, wants) => has != wants,
        };
        match has.keys().chain(wants.keys()).find(differs) {
            Some(arg) => differ(arg, quoted(has.get(arg)), quoted(wants.get(arg))),
            None => Ok(()),
        }
    }
}

impl Vhost {
    /// The nodes whose connections own exclusive queues in this virtual host, each with the boot id that identifies the
    /// node's process.
    pub fn owning_processes(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.exclusive.sets().keys().copied()
    }

    pub(super) fn put_queue(&mut self, queue: Arc<Queue>) {
        if let Some(owner) = queue.spec.exclusive {
            self.exclusive.insert((owner.node, owner.boot), queue.name.clone());
        }
        self.queues.insert(Arc::from(queue.name.as_str()), queue);
    }

    /// Removes a queue. The caller removes the bindings that lead to it.
    pub(super) fn remove_queue(&mut self, name: &str) {
        let Some(queue) = self.queues.remove(name) else { return };
        if let Some(owner) = queue.spec.exclusive {
            self.exclusive.remove(&(owner.node, owner.boot), &queue.name);
        }
    }
}

impl Image {
    /// Whether declaring this queue would make it adopt an existing Kafka topic of the same name, whose records would
    /// become the queue's messages.
    pub fn would_take_topic(&self, vhost: &str, queue: &str) -> bool {
        let is_new = self.topology.vhost(vhost).is_some_and(|known| known.queue(queue).is_none());
        is_new && is_topic_name(vhost, queue) && self.topic(queue).is_some()
    }
}

pub(super) fn declare_queue(
    image: &mut Image,
    vhost: &str,
    new: NewQueue,
    terms: &Terms,
) -> Result<bool, TopologyError> {
    let NewQueue { name, spec, topic, server_named } = new;
    let known = image.topology.vhost(vhost).ok_or_else(|| TopologyError::none(EntityKind::Vhost, vhost, vhost))?;
    if let Some(queue) = known.queue(&name) {
        return queue.spec.check_same(&spec, &name, vhost).map(|()| false);
    }
    check_name(&name)?;
    if name.is_empty() {
        return Err(TopologyError::Precondition("a queue needs a name".to_owned()));
    }
    if !server_named {
        check_reserved(EntityKind::Queue, &name, vhost)?;
    }
    if size_of(&spec.as_declared()) > limits::ARGUMENT_BYTES_MAX {
        return Err(TopologyError::Limit(format!("the arguments exceed {} bytes", limits::ARGUMENT_BYTES_MAX)));
    }
    // A declaration is retried after a lost reply. The retry must not bring back a queue that was deleted since.
    if image.was_deleted(topic) {
        return Ok(false);
    }
    if let Some(limit) = image.quotas().vhost_limit(vhost, QuotaKey::MaxQueues)
        && known.queues.len() as u64 >= limit
    {
        let why = format!("cannot declare queue '{name}': queue limit in vhost '{vhost}' ({limit}) is reached");
        return Err(TopologyError::Precondition(why));
    }
    let spec = known.metadata.typed(spec);
    let (made_topic, topic) = topic_for(image, vhost, &name, topic, &spec, terms)?;
    let partition_group = topic.partitions.first().map(|partition| partition.group);
    let none = || TopologyError::Precondition(format!("topic '{}' has no partition", topic.name));
    let partition_group = partition_group.ok_or_else(none)?;
    let vhost = vhost.to_owned();
    put_queue(image, Queue { vhost, name, spec, topic: topic.id, partition_group, made_topic });
    Ok(true)
}

/// Finds the Kafka topic of the same name that a new queue adopts, or else creates a topic to store the queue's
/// messages. The returned flag is true if the topic was created.
fn topic_for(
    image: &mut Image,
    vhost: &str,
    queue: &str,
    id: TopicId,
    spec: &QueueSpec,
    terms: &Terms,
) -> Result<(bool, Arc<Topic>), TopologyError> {
    let own = is_topic_name(vhost, queue);
    if let Some(topic) = image.topic(queue).filter(|_| own) {
        return check_topic(image, topic).map(|()| (false, topic.clone()));
    }
    match make_topic(image, topic_name(vhost, queue), id, spec, terms) {
        // Kafka forbids having both the topics `a.b` and `a_b`, but both are valid queue names. Store the second such
        // queue in a topic with a generated name.
        Err(error) if own && error.code == Code::InvalidTopic => {
            make_topic(image, derived_topic_name(vhost, queue), id, spec, terms)
        }
        made => made,
    }
    .map(|topic| (true, topic))
    .map_err(|error| TopologyError::Limit(format!("queue '{queue}' in vhost '{vhost}': {error}")))
}

/// Checks that a new queue can adopt an existing topic: it must have one partition, and belong to no other queue.
fn check_topic(image: &Image, topic: &Topic) -> Result<(), TopologyError> {
    let name = &topic.name;
    if topic.partitions.len() != 1 {
        let count = topic.partitions.len();
        let why = format!("topic '{name}' has {count} partitions: only a topic with a single partition can be a queue");
        return Err(TopologyError::Precondition(why));
    }
    match image.queue_of_topic(topic.id) {
        Some(other) => Err(TopologyError::Precondition(format!("topic '{name}' belongs to queue '{}'", other.name))),
        None => Ok(()),
    }
}

/// Creates the topic that stores a queue's messages. An exclusive queue is deleted with its connection, so it gets a
/// single replica on the connection's node, unless that node is unregistered or decommissioned.
fn make_topic(
    image: &mut Image,
    name: String,
    id: TopicId,
    spec: &QueueSpec,
    terms: &Terms,
) -> Result<Arc<Topic>, Error> {
    let mut topic = NewTopic::named(name, id);
    if spec.stream.is_some() {
        topic.configs.extend(STREAM_CONFIGS.map(|(key, value)| (key.to_owned(), value.to_owned())));
    }
    let here = spec.exclusive.map(|owner| owner.node);
    match here.filter(|node| image.nodes.contains_key(node) && image.duty(*node) != Some(Duty::Leaving)) {
        Some(node) => drop(topic.assignments.insert(0, vec![node])),
        None => topic.partitions = 1,
    }

    // `create_topics` would pin the partition of an exclusive queue, although no operator has chosen its node.
    let mut loads = Loads::of(image, terms);
    topics::create_topic(image, topic, &mut loads)?;
    let lost = || Error::new(Code::InvalidRequest, "the topic was not created");
    image.topic_by_id(id).cloned().ok_or_else(lost)
}

/// Deletes a queue and the topic that stores its messages, unless that topic existed before the queue. If `topic` is
/// given, only a queue stored in that topic is deleted, so a late request spares a newer queue with the same name.
pub(super) fn delete_queue(
    image: &mut Image,
    vhost: &str,
    name: &str,
    topic: Option<TopicId>,
) -> Result<bool, TopologyError> {
    let none = |kind| TopologyError::none(kind, name, vhost);
    let known = image.topology.vhost(vhost).ok_or_else(|| TopologyError::none(EntityKind::Vhost, vhost, vhost))?;
    let queue = known.queue(name).filter(|queue| topic.is_none_or(|topic| topic == queue.topic));
    let queue = queue.cloned().ok_or_else(|| none(EntityKind::Queue))?;
    let made = image.topic_by_id(queue.topic).filter(|_| queue.made_topic).cloned();
    forget_queue(image, &queue);
    if let Some(topic) = made {
        topics::remove_topic(image, &topic);
    } else if !queue.is_stream() && image.settings.has(Level::V8) {
        mark_topic(image, queue.topic);
    }
    Ok(true)
}

/// Marks the topic that a deleted queue leaves behind, so that its application can declare the queue again. An
/// operator's own value of the mark stays.
fn mark_topic(image: &mut Image, id: TopicId) {
    let Some(topic) = image.topic_by_id(id) else { return };
    let mut marked = Topic::clone(topic);
    marked.configs.entry(QUEUE_DECLARE.to_owned()).or_insert_with(|| "true".to_owned());
    image.put_topic(marked);
}

/// Deletes the exclusive queues that clients of `node` declared, except those from the run of the node whose boot id is
/// `but`. A restarted node uses this to remove the queues of its lost connections.
pub(super) fn delete_exclusive_queues(
    image: &mut Image,
    vhost: &str,
    node: NodeId,
    but: Option<u64>,
) -> Result<bool, TopologyError> {
    let known = image.topology.vhost(vhost).ok_or_else(|| TopologyError::none(EntityKind::Vhost, vhost, vhost))?;
    let ended = known.exclusive.sets().iter().filter(|((owner, boot), _)| *owner == node && but != Some(*boot));
    // Delete the queues in name order. The replicated metadata records the order of deletions, so replicas that used
    // different orders would diverge.
    let gone: BTreeSet<String> = ended.flat_map(|(_, names)| names).cloned().collect();
    for name in &gone {
        delete_queue(image, vhost, name, None)?;
    }
    Ok(!gone.is_empty())
}

/// Rejects new partitions for the topic of a queue, because a queue always has exactly one partition.
pub(in crate::controller) fn reject_if_queue(image: &Image, topic: &Topic) -> Result<(), Error> {
    match image.queue_of_topic(topic.id) {
        Some(queue) => {
            let message = format!("Topic '{}' belongs to queue '{}', which has one partition.", topic.name, queue.name);
            Err(Error::new(Code::InvalidPartitions, message))
        }
        None => Ok(()),
    }
}
