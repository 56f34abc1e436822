//! Decides what each protocol may do to a log (ADR 080).
//!
//! All protocols share the same logs, so a client of one protocol could damage data that another protocol manages.
//! Every log therefore has an owner, the protocol that created it. Each [`LogOperation`] has a protocol and an effect,
//! and [`LogState::decide`] compares these with the owner. What works on every kind of log is no operation here:
//! reading, appending, acknowledging, and deletion by an operator. `takeover` decides whether a topic may become a
//! queue or a stream, and `retention` whether new configs shorten a log's retention.
//!
//! Invariant: apply never asks these rules, so they may change between releases. The node that gets a request asks.

#[cfg(test)]
mod tests;

use std::fmt;

use serde_json::Value;

use super::{LogKind, Policy, Queue, SubjectStream};
use crate::controller::{Image, Topic};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogOperation {
    /// A stream overrides the settings of the topic that stores it: message ids follow the leader's clock, and the
    /// stream's own limits replace Kafka's default retention.
    GovernTopic,
    /// Writing to the log in a Kafka transaction. Most streams forbid this, because they enforce their size limits at
    /// each append, so a record that is later aborted could evict a confirmed one.
    KafkaTransaction,
    /// Kafka's DeleteRecords, or a shorter retention in the configs of the log's topic.
    KafkaTrim,
    /// Counting the log as one of Redis's own keys, which SCAN and KEYS list and whose name no string can have.
    RedisKey,
    /// Deleting records with Redis's XTRIM, XDEL, XDELEX, XACKDEL, or XADD with MAXLEN or MINID.
    RedisTrim,
    /// Choosing message ids with Redis's XSETID, or with XADD and an explicit id.
    RedisSetId,
    /// Deleting the log with Redis's DEL, DELEX or UNLINK.
    RedisDelete,
    /// Setting or clearing the expiry time of the whole log with Redis's EXPIRE or PERSIST.
    RedisExpire,
    /// Deleting the log with Redis's FLUSHALL or FLUSHDB.
    RedisFlush,
    /// Creating or changing a Redis consumer group under a name that a NATS JetStream consumer or a Kafka share group
    /// already uses on the same log.
    RedisUseConsumer,
    /// Declaring the existing log as a RabbitMQ queue or stream in an import, a manifest, a form or a command. AMQP's
    /// `queue.declare` is exempt, because publishers declare their queues too.
    AmqpDefine,
    /// Deleting the log with AMQP's `queue.delete`, or through RabbitMQ's management API.
    AmqpDelete,
    /// Consuming with AMQP's `basic.consume` without `x-stream-offset`, after declaring the log as an ordinary queue.
    /// On a Redis or NATS stream, such a consumer would silently skip the existing messages.
    AmqpConsumeAsQueue,
    /// Applying a RabbitMQ policy to the log.
    AmqpPolicy,
    /// A NATS request that updates, purges or deletes a stream, or deletes a message. The stream's own options, such as
    /// `deny_delete`, can forbid it too.
    NatsChange,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Kafka,
    Amqp,
    Redis,
    Nats,
}

impl fmt::Display for Protocol {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Kafka => "Kafka",
            Self::Amqp => "RabbitMQ",
            Self::Redis => "Redis",
            Self::Nats => "NATS",
        })
    }
}

/// What an operation does to a log, as far as the rules tell operations apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// A client of this protocol deletes the log, trims it, or changes its limits.
    Manage(Protocol),
    /// An operator's tool deletes some of the log's records, at once or by a shorter retention.
    TrimAsOperator,
    /// An AMQP client deletes or limits the queue. A topic that is older than its queue keeps its records.
    ManageQueue,
    /// A client or a tool relies on the log being a RabbitMQ queue or stream.
    UseAsQueue,
    AppendWithId,
    AppendInTransaction,
    GovernTopic,
    UseForeignConsumer,
}

impl LogOperation {
    fn effect(self) -> Effect {
        use LogOperation::*;

        match self {
            RedisKey | RedisTrim | RedisDelete | RedisExpire | RedisFlush => Effect::Manage(Protocol::Redis),
            NatsChange => Effect::Manage(Protocol::Nats),
            KafkaTrim => Effect::TrimAsOperator,
            AmqpDelete | AmqpPolicy => Effect::ManageQueue,
            AmqpDefine | AmqpConsumeAsQueue => Effect::UseAsQueue,
            RedisSetId => Effect::AppendWithId,
            KafkaTransaction => Effect::AppendInTransaction,
            GovernTopic => Effect::GovernTopic,
            RedisUseConsumer => Effect::UseForeignConsumer,
        }
    }
}

impl LogKind {
    /// The protocol whose clients declare this kind of log.
    fn protocol(self) -> Protocol {
        match self {
            Self::Topic => Protocol::Kafka,
            Self::Queue | Self::RabbitStream => Protocol::Amqp,
            Self::RedisStream | Self::RedisStrings => Protocol::Redis,
            Self::JetStream | Self::Bucket => Protocol::Nats,
        }
    }
}

/// The facts about a log that the rules read.
#[derive(Clone, Copy, Debug)]
struct LogState {
    kind: LogKind,
    /// False for a queue or stream that was declared on an existing topic.
    made_topic: bool,
    /// A NATS client has made the stream read-only.
    is_sealed: bool,
    /// The stream has the JetStream option `deny_purge`.
    denies_purge: bool,
}

/// The rule that forbids an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    OtherOwner(Protocol),
    /// Only Redis's commands for strings reach the log of the strings.
    Hidden,
    Sealed,
    DeniesPurge,
    NotRabbitMq,
    OnlyNatsWrites,
    /// The log's ids and timestamps are those of a Kafka topic.
    KafkaGoverns,
    StreamGoverns,
    ForeignConsumer,
}

impl LogState {
    /// A log that no JetStream option protects.
    fn unprotected(kind: LogKind, made_topic: bool) -> Self {
        Self { kind, made_topic, is_sealed: false, denies_purge: false }
    }

    /// Looks up only the protection that `operation` depends on, because some operations are checked for each record.
    fn of(image: &Image, queue: &Queue, operation: LogOperation) -> Self {
        let mut state = Self::unprotected(queue.kind(), queue.made_topic);
        let effect = operation.effect();
        if state.kind.has_subjects()
            && matches!(effect, Effect::TrimAsOperator | Effect::AppendWithId)
            && let Some(stream) = image.streams().subject_stream(queue)
        {
            state.is_sealed = stream.limits.is_sealed;
            state.denies_purge = effect == Effect::TrimAsOperator && denies_purge(stream);
        }
        state
    }

    /// The protocol that created the log. A topic stays Kafka's when a queue or stream is declared on it.
    fn owner(self) -> Protocol {
        match self.kind.protocol() {
            Protocol::Amqp if !self.made_topic => Protocol::Kafka,
            protocol => protocol,
        }
    }

    /// Whether the log is a stream that was created with its topic, and so chooses the topic's ids and retention.
    fn governs_topic(self) -> bool {
        self.kind != LogKind::Queue && self.owner() != Protocol::Kafka
    }

    fn decide(self, operation: LogOperation) -> Result<(), Reason> {
        let require = |is_met: bool, reason: Reason| if is_met { Ok(()) } else { Err(reason) };
        let is_rabbitmq = self.kind.protocol() == Protocol::Amqp;
        match operation.effect() {
            Effect::GovernTopic => require(self.governs_topic(), Reason::KafkaGoverns),
            Effect::AppendInTransaction => require(!self.governs_topic(), Reason::StreamGoverns),
            _ if self.kind == LogKind::RedisStrings => Err(Reason::Hidden),
            Effect::Manage(protocol) => require(self.owner() == protocol, Reason::OtherOwner(self.owner())),
            Effect::ManageQueue => require(is_rabbitmq, Reason::OtherOwner(self.owner())),
            Effect::UseAsQueue => require(is_rabbitmq, Reason::NotRabbitMq),
            Effect::TrimAsOperator => {
                require(!self.is_sealed, Reason::Sealed)?;
                require(!self.denies_purge, Reason::DeniesPurge)
            }
            Effect::AppendWithId => {
                require(self.governs_topic(), Reason::KafkaGoverns)?;
                require(self.kind != LogKind::Bucket, Reason::OnlyNatsWrites)?;
                require(!self.is_sealed, Reason::Sealed)
            }
            Effect::UseForeignConsumer => Err(Reason::ForeignConsumer),
        }
    }
}

/// Reads `deny_purge` from the JetStream configuration, which the metadata stores as JSON.
fn denies_purge(stream: &SubjectStream) -> bool {
    serde_json::from_str::<Value>(&stream.note).is_ok_and(|note| note["config"]["deny_purge"].as_bool() == Some(true))
}

/// The error for an operation that the rules forbid on a log, such as Redis's DEL on a NATS key-value bucket. The
/// operation has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KindRejection {
    kind: LogKind,
    name: String,
    operation: LogOperation,
    reason: Reason,
}

impl fmt::Display for KindRejection {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, name, operation, reason } = self;
        write!(out, "{kind} '{name}' ")?;
        let why = match (reason, operation) {
            (Reason::OtherOwner(owner), _) => {
                let action = match operation {
                    LogOperation::RedisExpire => "make it expire",
                    _ => "delete or trim it",
                };
                return write!(out, "belongs to {owner}: only {owner} clients and operators can {action}");
            }
            (Reason::Hidden, _) => "can be used only with Redis commands for strings",
            (Reason::Sealed, LogOperation::KafkaTrim) => {
                "is sealed (read-only): you can delete the whole stream, but not trim it or shorten its retention"
            }
            (Reason::Sealed, _) => "is sealed (read-only): write to another stream",
            (Reason::DeniesPurge, _) => {
                "has the option deny_purge: you can delete the whole stream, but not trim it or shorten its topic's \
                 retention"
            }
            (Reason::NotRabbitMq, LogOperation::AmqpConsumeAsQueue) => {
                "is not a queue, so this consumer would skip existing messages and lose requeued messages: consume \
                 with x-stream-offset, or give the queue another name"
            }
            (Reason::NotRabbitMq, _) => "is not a queue: give the queue another name or virtual host",
            (Reason::OnlyNatsWrites, _) => "belongs to NATS: only NATS clients can write to it",
            (Reason::KafkaGoverns, _) => "takes its ids from the offsets of its topic: use the id *",
            (Reason::StreamGoverns, _) => {
                "does not support transactions: write to a plain topic, which every protocol can read"
            }
            (Reason::ForeignConsumer, _) => {
                "has a JetStream consumer or a Kafka share group with this name, which Redis clients cannot use: \
                 choose another group name"
            }
        };
        out.write_str(why)
    }
}

impl std::error::Error for KindRejection {}

impl Image {
    /// Whether `operation` is allowed on this queue or stream. For example, Redis's XTRIM is allowed on a Redis stream,
    /// but not on an AMQP queue.
    pub fn allows(&self, queue: &Queue, operation: LogOperation) -> bool {
        LogState::of(self, queue, operation).decide(operation).is_ok()
    }

    /// Checks that an operation, such as Redis's XTRIM, is allowed on this queue or stream. The error tells the client
    /// why it is not.
    ///
    /// # Errors
    /// The log's owner, kind or protection forbids the operation.
    pub fn check_kind(&self, queue: &Queue, operation: LogOperation) -> Result<(), KindRejection> {
        let decision = LogState::of(self, queue, operation).decide(operation);
        decision.map_err(|reason| KindRejection { kind: queue.kind(), name: queue.name.clone(), operation, reason })
    }

    /// Checks that a Kafka transaction may write to a topic, which is forbidden if the topic was created to store a
    /// stream, or has become a Redis stream. A transaction that has already written to the topic can still end.
    ///
    /// # Errors
    /// The topic was created for a stream.
    pub fn check_transactional(&self, topic: &Topic) -> Result<(), KindRejection> {
        self.queue_of_topic(topic.id).map_or(Ok(()), |log| self.check_kind(log, LogOperation::KafkaTransaction))
    }
}

impl Policy {
    /// Whether a matching RabbitMQ policy has any effect on this kind of log: only on RabbitMQ's queues and streams.
    pub fn reaches(&self, kind: LogKind) -> bool {
        LogState::unprotected(kind, true).decide(LogOperation::AmqpPolicy).is_ok()
    }
}
