//! Decides whether a queue or a stream may take over the Kafka topic of the same name (ADR 080).
//!
//! A queue turns the topic's records into jobs, so it takes only a topic that nobody has used yet, or that an operator
//! has marked. A RabbitMQ stream leaves the topic its retention, so it takes any topic with one partition, unless the
//! stream has limits. It would end compaction, however, so it follows the queue's rule on a compacted topic. A Redis
//! stream takes only an unused topic that was created automatically.
//!
//! Invariant: apply never asks [`Takeover`], because stored declarations must replay unchanged. Apply does ask
//! [`StreamCatalog::is_adoptable`], so that result must be the same in every release.

use std::sync::Arc;

use super::stream_arguments::MAX_AGE;
use super::{NewStream, StreamCatalog, TopologyChange, TopologyCommand, TopologyError};
use crate::config::QUEUE_DECLARE;
use crate::controller::{Image, Topic};
use crate::ids::TopicId;
use crate::level::Level;

const STREAM_LIMITS: [&str; 2] = [MAX_AGE, "x-max-length-bytes"];
const OTHER_NAME: &str = "Use another name or virtual host";

/// What the metadata says about a declaration that would take over a topic.
#[derive(Clone, Debug)]
pub struct Takeover {
    pub topic: Arc<Topic>,
    is_stream: bool,
    /// An argument that limits the stream.
    stream_limit: Option<&'static str>,
    /// The topic stores a queue of another name.
    is_taken: bool,
    is_compacted: bool,
    sign_of_use: Option<&'static str>,
    /// The cluster's storage level has the mark.
    can_mark: bool,
}

impl Takeover {
    /// Returns `None` unless `command` declares a new queue or stream that would take over a topic of `image`.
    pub fn of(image: &Image, command: &TopologyCommand) -> Option<Self> {
        let (new, stream_arguments) = match &command.change {
            TopologyChange::DeclareQueue(new) | TopologyChange::DeclareQueueAs(new, _) => (new, None),
            TopologyChange::DeclareStream(new) if new.may_take_topic => (&new.queue, Some(&new.declared)),
            _ => return None,
        };
        let topic = image.topic(&new.name).filter(|_| image.would_take_topic(&command.vhost, &new.name))?;

        Some(Self {
            topic: topic.clone(),
            is_stream: stream_arguments.is_some(),
            stream_limit: stream_arguments
                .and_then(|arguments| STREAM_LIMITS.into_iter().find(|name| arguments.contains_key(*name))),
            is_taken: image.queue_of_topic(topic.id).is_some(),
            is_compacted: image.configs().cleans_up_by("compact", topic, None),
            sign_of_use: sign_of_use(image, topic),
            can_mark: image.settings.has(Level::V8),
        })
    }

    /// Whether the decision depends on the topic's records, which only the leader of its partition knows.
    pub fn depends_on_records(&self) -> bool {
        self.check(false).is_ok() && self.check(true).is_err()
    }

    /// Decides the takeover of a topic that has had a record, or has not.
    ///
    /// # Errors
    /// The declaration must fail. The text says what to do, and is short because AMQP cuts it at 255 bytes.
    pub fn check(&self, has_had_records: bool) -> Result<(), TopologyError> {
        let Topic { name, configs, partitions, .. } = &*self.topic;
        let refuse = |why: String| Err(TopologyError::Precondition(why));
        if self.is_taken {
            return refuse(format!("topic '{name}' belongs to another queue. {OTHER_NAME}"));
        }
        if partitions.len() != 1 {
            let count = partitions.len();
            return refuse(format!(
                "topic '{name}' has {count} partitions: only a topic with a single partition can be a queue, even \
                 with {QUEUE_DECLARE}=true. {OTHER_NAME}"
            ));
        }
        if let Some(limit) = self.stream_limit {
            return refuse(format!(
                "{limit} would have no effect on the existing topic '{name}'. {OTHER_NAME}, or omit the argument and \
                 set the topic's retention"
            ));
        }
        let is_marked = configs.get(QUEUE_DECLARE).is_some_and(|value| value == "true");
        if is_marked || (self.is_stream && !self.is_compacted) {
            return Ok(());
        }

        let Some(sign) = self.sign_of_use.or(has_had_records.then_some("has had records")) else { return Ok(()) };
        let why = if self.is_stream {
            "is compacted, and a stream would end its compaction".to_owned()
        } else {
            format!("{sign}, and does not become a queue")
        };
        let when = if self.can_mark { "" } else { " after `flotilla cluster features finalize`" };
        refuse(format!("Kafka topic '{name}' {why}. {OTHER_NAME}, or set the topic config {QUEUE_DECLARE}=true{when}"))
    }

    /// Ties the declaration to the topic that was checked. The controller ignores a declaration that names the id of a
    /// deleted topic, so the declaration cannot take over a newer topic of the same name.
    #[must_use]
    pub fn tie(&self, mut command: TopologyCommand) -> TopologyCommand {
        if let TopologyChange::DeclareQueue(new)
        | TopologyChange::DeclareQueueAs(new, _)
        | TopologyChange::DeclareStream(NewStream { queue: new, .. }) = &mut command.change
        {
            new.topic = self.topic.id;
        }
        command
    }
}

impl StreamCatalog<'_> {
    /// Whether the topic may become a Redis stream, provided that it has never had a record. It must have been created
    /// automatically with one partition, and still be unused.
    pub fn is_adoptable(self, id: TopicId) -> bool {
        let Some(topic) = self.image.topic_by_id(id) else { return false };
        let [partition] = &topic.partitions[..] else { return false };
        self.image.settings.sections.auto_created_topics.contains(&partition.group.0)
            && !topic.is_internal()
            && self.image.queue_of_topic(id).is_none()
            && sign_of_use(self.image, topic).is_none()
    }
}

/// What shows in the metadata that somebody uses the topic, as words for an error.
fn sign_of_use(image: &Image, topic: &Topic) -> Option<&'static str> {
    if !topic.configs.is_empty() {
        return Some("has configs");
    }
    let migrations = image.settings.sections.migrations.values();
    let mut migrated = migrations.filter_map(|migration| migration.topics.get(&topic.name));
    migrated.any(|migrated| migrated.id == topic.id).then_some("belongs to a migration")
}
