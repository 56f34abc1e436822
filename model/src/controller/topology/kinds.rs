//! Tells whether a log is a Kafka topic, a queue, a stream of RabbitMQ, Redis or NATS, or a key-value store. This
//! *kind* depends on how the log was created. It changes only when a queue or a stream takes over a topic.

use std::fmt;

use super::{Origin, Queue};
use crate::controller::{Image, Topic};

/// NATS' clients name the stream of a key-value bucket with this prefix.
pub const BUCKET_PREFIX: &str = "KV_";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogKind {
    Topic,
    Queue,
    RabbitStream,
    RedisStream,
    JetStream,
    Bucket,
    RedisStrings,
}

impl LogKind {
    pub const ALL: [Self; 7] = [
        Self::Topic,
        Self::Queue,
        Self::RabbitStream,
        Self::RedisStream,
        Self::JetStream,
        Self::Bucket,
        Self::RedisStrings,
    ];

    /// A topic config whose value says what the topic stores, such as `queue` or `redis_stream`. Kafka's
    /// DescribeConfigs returns it only if the request asks for no other config.
    pub const CONFIG: &str = "flotilla.log.kind";

    /// The name for this kind of log in JSON and in metric labels, such as `redis_stream`.
    pub fn key(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::Queue => "queue",
            Self::RabbitStream => "rabbitmq_stream",
            Self::RedisStream => "redis_stream",
            Self::JetStream => "jetstream_stream",
            Self::Bucket => "bucket",
            Self::RedisStrings => "redis_strings",
        }
    }

    /// Whether a log of this kind stores each message's NATS subject as the record's key.
    pub fn has_subjects(self) -> bool {
        match self {
            Self::Topic | Self::Queue | Self::RabbitStream | Self::RedisStream | Self::RedisStrings => false,
            Self::JetStream | Self::Bucket => true,
        }
    }

    /// Classifies a NATS stream by its name: a key-value bucket if it begins with `KV_`, or else an ordinary stream.
    pub fn of_nats(name: &str) -> Self {
        if name.starts_with(BUCKET_PREFIX) { Self::Bucket } else { Self::JetStream }
    }

    pub fn of_key(key: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.key() == key)
    }
}

/// Formats the kind of log for use in a sentence, such as an error message.
impl fmt::Display for LogKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Topic => "topic",
            Self::Queue => "queue",
            Self::RabbitStream => "RabbitMQ stream",
            Self::RedisStream => "Redis stream",
            Self::JetStream => "JetStream stream",
            Self::Bucket => "bucket",
            Self::RedisStrings => "Redis strings",
        })
    }
}

impl Queue {
    pub fn kind(&self) -> LogKind {
        match self.spec.stream {
            None => LogKind::Queue,
            Some(Origin::Partition) => LogKind::Topic,
            Some(Origin::Amqp) => LogKind::RabbitStream,
            Some(Origin::Redis) => LogKind::RedisStream,
            Some(Origin::Nats) => LogKind::of_nats(&self.name),
            Some(Origin::RedisStrings) => LogKind::RedisStrings,
        }
    }
}

impl Image {
    /// Whether `topic` is a plain Kafka topic, or stores a queue, a stream or key-value data for another protocol.
    pub fn kind_of(&self, topic: &Topic) -> LogKind {
        self.queue_of_topic(topic.id).map_or(LogKind::Topic, |queue| queue.kind())
    }
}
