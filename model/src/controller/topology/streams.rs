//! Declares streams. A stream is a queue whose consumers read messages without removing them.
//!
//! A stream is stored as a queue, so routing, listing and permissions treat the two alike. A separate table in the
//! metadata records which queues are streams. The node that receives a declaration decides whether it means a stream,
//! before it sends the declaration to the controller.
//!
//! Invariant: the queue type `stream` creates a stream, and never converts an existing queue.

use serde::{Deserialize, Serialize};

use super::error::quoted;
use super::stream_arguments::{MAX_AGE, check_age, check_stream};
use super::{
    Arguments, DEFAULT_VHOST, EntityKind, NewQueue, Origin, Queue, QueueSpec, TopologyChange, TopologyError,
    VhostSnapshot,
};
use crate::controller::placement::Terms;
use crate::controller::sections::Sections;
use crate::controller::topology::queues;
use crate::controller::{Image, Topic};
use crate::exchange::{ArgValue, Args};
use crate::ids::{PartitionIndex, TopicId};

/// The value of `x-queue-type` that declares a stream.
const TYPE: &str = "stream";

/// Replay only: the setting by which nodes of 0.5.0 and earlier decide whether the queue type `stream` creates a
/// stream or an ordinary queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamSwitch {
    pub enabled: bool,
}

/// A request to create a stream. Nothing is created if a queue or a stream with the same name exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewStream {
    pub queue: NewQueue,
    pub declared: Args,
    pub origin: Origin,
    /// Whether the new stream may adopt an existing Kafka topic of the same name, with its records. If false, the
    /// declaration fails when such a topic exists.
    pub may_take_topic: bool,
}

impl NewStream {
    /// Builds the request for a stream with default settings. The request fails instead of adopting an existing Kafka
    /// topic of the same name.
    pub fn of_own_topic(name: &str, topic: TopicId, origin: Origin) -> Self {
        let declared = Args::from([("x-queue-type".to_owned(), ArgValue::text(TYPE))]);
        let arguments = Arguments { queue_type: Some(TYPE.to_owned()), ..Arguments::default() };
        let spec = QueueSpec { durable: true, arguments, ..QueueSpec::default() };
        let queue = NewQueue { name: name.to_owned(), spec, topic, server_named: false };
        Self { queue, declared, origin, may_take_topic: false }
    }
}

impl Queue {
    /// Presents a partition of a plain Kafka topic as a stream, so that the code for stream consumers can read it.
    /// Returns `None` if the topic has no such partition, or is internal.
    pub fn of_partition(topic: &Topic, index: PartitionIndex) -> Option<Self> {
        let partition_group = topic.partition(index).filter(|_| !topic.is_internal())?.group;
        let spec = QueueSpec { stream: Some(Origin::Partition), ..QueueSpec::default() };
        let name = topic.name.clone();
        Some(Self { vhost: DEFAULT_VHOST.to_owned(), name, spec, topic: topic.id, partition_group, made_topic: false })
    }

    pub fn is_partition(&self) -> bool {
        self.spec.stream == Some(Origin::Partition)
    }

    /// Whether this is a stream, whose messages remain after they are consumed, rather than an ordinary queue.
    pub fn is_stream(&self) -> bool {
        self.spec.stream.is_some()
    }

    /// Whether this is an ordinary queue that has the type `stream`, as releases up to 0.5.0 could create. Consuming
    /// removes its messages.
    pub fn is_stream_in_name_only(&self) -> bool {
        !self.is_stream() && self.spec.arguments.queue_type.as_deref() == Some(TYPE)
    }
}

impl Sections {
    /// Marks which of the queues decoded from a snapshot are streams, because the snapshot stores that fact separately.
    pub(in crate::controller) fn mark_streams(&self, vhosts: &mut [VhostSnapshot]) {
        for queue in vhosts.iter_mut().flat_map(|vhost| &mut vhost.queues) {
            queue.spec.stream = self.streams.get(&queue.partition_group.0).copied();
        }
    }
}

/// A view of the cluster metadata that finds streams, and decides whether a `queue.declare` creates a stream or an
/// ordinary queue.
#[derive(Clone, Copy)]
pub struct StreamCatalog<'a> {
    pub(super) image: &'a Image,
}

impl Image {
    pub fn streams(&self) -> StreamCatalog<'_> {
        StreamCatalog { image: self }
    }
}

impl StreamCatalog<'_> {
    /// Whether a queue declaration has the type `stream`, from `x-queue-type` or from the virtual host's default type.
    pub fn has_stream_type(self, vhost: &str, spec: &QueueSpec) -> bool {
        let typed = self.image.topology.vhost(vhost).map(|known| known.metadata.typed(spec.clone()));
        typed.as_ref().unwrap_or(spec).arguments.queue_type.as_deref() == Some(TYPE)
    }

    /// Converts the declaration of a queue of the type `stream` into a stream declaration, and validates the `max-age`
    /// of a policy. A node calls this before it sends the change to the controller.
    ///
    /// # Errors
    /// The change has a flag or an argument that a stream cannot honour.
    pub fn with_streams(self, vhost: &str, change: TopologyChange) -> Result<TopologyChange, TopologyError> {
        match change {
            TopologyChange::DeclareQueueAs(mut queue, mut declared) if self.means_stream(vhost, &queue) => {
                check_stream(vhost, &queue, &declared)?;
                // Store the queue type explicitly, so that exported definitions name it even after the virtual host's
                // default type has changed.
                declared.insert("x-queue-type".to_owned(), ArgValue::text(TYPE));
                queue.spec.arguments.queue_type = Some(TYPE.to_owned());
                let origin = Origin::Amqp;
                Ok(TopologyChange::DeclareStream(NewStream { queue, declared, origin, may_take_topic: true }))
            }
            TopologyChange::SetPolicyAs(_, _, ref definition) | TopologyChange::PutPolicy(_, _, ref definition) => {
                check_age(definition, "max-age").map(|()| change)
            }
            other => Ok(other),
        }
    }

    fn means_stream(self, vhost: &str, new: &NewQueue) -> bool {
        let known = self.image.topology.vhost(vhost).and_then(|known| known.queue(&new.name));
        known.is_none_or(|known| known.is_stream()) && self.has_stream_type(vhost, &new.spec)
    }
}

pub(super) fn declare_stream(
    image: &mut Image,
    vhost: &str,
    new: NewStream,
    terms: &Terms,
) -> Result<bool, TopologyError> {
    let NewStream { queue, declared, origin, may_take_topic } = new;
    if !may_take_topic && image.would_take_topic(vhost, &queue.name) {
        return Err(TopologyError::topic_exists(&queue.name));
    }
    let known = image.topology.vhost(vhost).and_then(|known| known.queue(&queue.name));
    if let Some(has) = known.filter(|known| known.is_stream()).map(|known| known.spec.as_declared())
        && has.get(MAX_AGE) != declared.get(MAX_AGE)
    {
        let [has, wants] = [&has, &declared].map(|args| quoted(args.get(MAX_AGE)));
        return Err(TopologyError::not_equal(EntityKind::Queue, &queue.name, vhost, MAX_AGE, has, wants));
    }

    let spec = QueueSpec { declared: Some(declared), stream: Some(origin), ..queue.spec };
    queues::declare_queue(image, vhost, NewQueue { spec, ..queue }, terms)
}
