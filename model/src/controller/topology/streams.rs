//! Declares streams. A stream is a queue without a cursor, so routing, listing and permissions treat the two alike.
//! The stored type of a queue cannot say that it is a stream; the section `streams` does.
//! Invariant: the type `stream` makes a stream only while the cluster's switch is on, and never of a queue that exists.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::error::quoted;
use super::stream_arguments::{MAX_AGE, check_age, check_stream};
use super::{
    Arguments, DEFAULT_VHOST, EntityKind, NewQueue, Queue, QueueSpec, TopologyChange, TopologyError, VhostSnapshot,
};
use crate::controller::placement::Terms;
use crate::controller::sections::Sections;
use crate::controller::topology::queues;
use crate::controller::{Image, Topic};
use crate::exchange::{ArgValue, Args};
use crate::ids::{PartitionIndex, TopicId};

/// The configs of a topic that is made for a stream: only the stream's own limits delete, and ids follow the leader's
/// time. They are its defaults too, since Kafka's AlterConfigs erases the keys that it does not name.
pub const TOPIC_CONFIGS: [(&str, &str); 3] =
    [("message.timestamp.type", "LogAppendTime"), ("retention.bytes", "-1"), ("retention.ms", "-1")];

/// The value of `x-queue-type`.
const TYPE: &str = "stream";

/// Whether a new queue of the type `stream` is a stream, or an ordinary queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamSwitch {
    pub enabled: bool,
}

/// What has made a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    Amqp,
    Redis,
    /// Never stored: see [`Queue::of_partition`].
    Partition,
    Nats,
    /// Only [`TopologyChange::PutStrings`] makes such a stream. Storage level 5.
    RedisStrings,
}

/// A stream to create, unless a queue or a stream of its name exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewStream {
    pub queue: NewQueue,
    pub declared: Args,
    pub origin: Origin,
    /// Otherwise the declaration is rejected where a topic has the stream's name.
    pub may_take_topic: bool,
}

impl NewStream {
    /// A stream without arguments, which takes over no topic.
    pub fn of_own_topic(name: &str, topic: TopicId, origin: Origin) -> Self {
        let declared = Args::from([("x-queue-type".to_owned(), ArgValue::text(TYPE))]);
        let arguments = Arguments { queue_type: Some(TYPE.to_owned()), ..Arguments::default() };
        let spec = QueueSpec { durable: true, arguments, ..QueueSpec::default() };
        let queue = NewQueue { name: name.to_owned(), spec, topic, server_named: false };
        Self { queue, declared, origin, may_take_topic: false }
    }
}

impl Queue {
    /// A stream that stands in for a partition without a queue, which readers and named cursors use all the same.
    /// `None` if the topic has no such partition, or holds no records.
    pub fn of_partition(topic: &Topic, index: PartitionIndex) -> Option<Self> {
        let partition_group = topic.partition(index).filter(|_| !topic.is_internal())?.group;
        let spec = QueueSpec { stream: Some(Origin::Partition), ..QueueSpec::default() };
        let name = topic.name.clone();
        Some(Self { vhost: DEFAULT_VHOST.to_owned(), name, spec, topic: topic.id, partition_group, made_topic: false })
    }

    pub fn is_partition(&self) -> bool {
        self.spec.stream == Some(Origin::Partition)
    }

    /// Whether the log has no queue's cursor. What may be done to the log is asked of [`Image::allows`].
    pub fn is_stream(&self) -> bool {
        self.spec.stream.is_some()
    }

    /// Whether this is an ordinary queue of the type `stream`, which was declared while the switch was off.
    pub fn is_stream_in_name_only(&self) -> bool {
        !self.is_stream() && self.spec.arguments.queue_type.as_deref() == Some(TYPE)
    }
}

impl Sections {
    /// Fills the skipped field of queues that were decoded from a snapshot.
    pub(in crate::controller) fn mark_streams(&self, vhosts: &mut [VhostSnapshot]) {
        for queue in vhosts.iter_mut().flat_map(|vhost| &mut vhost.queues) {
            queue.spec.stream = self.streams.get(&queue.partition_group.0).copied();
        }
    }
}

/// Finds the streams of an image, and decides whether a declaration means a stream or an ordinary queue.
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
    pub fn streams_enabled(self) -> bool {
        self.image.settings.sections.streams_enabled
    }

    /// Whether a declaration names the type `stream`, or gets it from its virtual host.
    pub fn has_stream_type(self, vhost: &str, spec: &QueueSpec) -> bool {
        let typed = self.image.topology.vhost(vhost).map(|known| known.metadata.typed(spec.clone()));
        typed.as_ref().unwrap_or(spec).arguments.queue_type.as_deref() == Some(TYPE)
    }

    /// Turns the declaration of a queue into that of a stream where it means one. For the proposer.
    ///
    /// # Errors
    /// The change has a flag or an argument that a stream cannot honour.
    pub fn with_streams(self, vhost: &str, change: TopologyChange) -> Result<TopologyChange, TopologyError> {
        match change {
            TopologyChange::DeclareQueueAs(mut queue, mut declared) if self.means_stream(vhost, &queue) => {
                check_stream(vhost, &queue, &declared)?;
                // An export must name the type, also after the virtual host's default has changed.
                declared.insert("x-queue-type".to_owned(), ArgValue::text(TYPE));
                queue.spec.arguments.queue_type = Some(TYPE.to_owned());
                let origin = Origin::Amqp;
                Ok(TopologyChange::DeclareStream(NewStream { queue, declared, origin, may_take_topic: true }))
            }
            TopologyChange::SetPolicyAs(_, _, ref definition) | TopologyChange::PutPolicy(_, _, ref definition)
                if self.streams_enabled() =>
            {
                check_age(definition, "max-age").map(|()| change)
            }
            other => Ok(other),
        }
    }

    fn means_stream(self, vhost: &str, new: &NewQueue) -> bool {
        let known = self.image.topology.vhost(vhost).and_then(|known| known.queue(&new.name));
        known.map_or(self.streams_enabled(), |known| known.is_stream()) && self.has_stream_type(vhost, &new.spec)
    }
}

/// Tells whether the switch has changed.
pub(in crate::controller) fn switch_streams(image: &mut Image, switch: StreamSwitch) -> bool {
    let sections = Arc::make_mut(&mut Arc::make_mut(&mut image.settings).sections);
    std::mem::replace(&mut sections.streams_enabled, switch.enabled) != switch.enabled
}

pub(super) fn declare_stream(
    image: &mut Image,
    vhost: &str,
    new: NewStream,
    terms: &Terms,
) -> Result<bool, TopologyError> {
    let NewStream { queue, declared, origin, may_take_topic } = new;
    if !may_take_topic && image.would_take_topic(vhost, &queue.name) {
        return Err(TopologyError::AccessRefused(format!("topic '{}' exists already", queue.name)));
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

/// Keeps the sections in step with a queue that comes or goes.
pub(super) fn note_stream(image: &mut Image, queue: &Queue, exists: bool) {
    let Some(origin) = queue.spec.stream else { return };
    let sections = Arc::make_mut(&mut Arc::make_mut(&mut image.settings).sections);
    let streams = Arc::make_mut(&mut sections.streams);
    if exists {
        streams.insert(queue.partition_group.0, origin);
    } else {
        streams.remove(&queue.partition_group.0);
        Arc::make_mut(&mut sections.subject_streams).remove(&queue.partition_group.0);
    }
}
