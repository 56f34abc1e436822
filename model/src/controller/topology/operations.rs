//! The table that says which operations are allowed on which kind of log.
//!
//! All protocols share the same logs, so a client of one protocol could damage data that another protocol manages. For
//! example, Redis's DEL may delete a Redis stream, but not a Kafka topic or a queue. The table omits what works on
//! every kind: reading, appending, Kafka's requests other than transactions, and deletion by an operator.

use std::fmt;

use super::{AppliesTo, LogKind, Policy, Queue};
use crate::controller::{Image, Topic};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogOperation {
    /// A stream overrides the settings of the topic that stores it: message ids follow the leader's clock, and the
    /// stream's own limits replace Kafka's default retention.
    GovernTopic,
    /// Writing to the log in a Kafka transaction. Most streams forbid this, because they enforce their size limits at
    /// each append, so a record that is later aborted could evict a confirmed one.
    KafkaTransaction,
    /// Trimming the log with Redis's XTRIM, XDEL, or XADD with MAXLEN or MINID.
    RedisTrim,
    /// Choosing message ids with Redis's XSETID, or with XADD and an explicit id.
    RedisSetId,
    /// Deleting the log with Redis's DEL or UNLINK.
    RedisDelete,
    /// Setting or clearing the expiry time of the whole log with Redis's EXPIRE or PERSIST.
    RedisExpire,
    /// Deleting the log with Redis's FLUSHALL or FLUSHDB.
    RedisFlush,
    /// Creating or changing a Redis consumer group under a name that a NATS JetStream consumer or a Kafka share group
    /// already uses on the same log.
    RedisUseConsumer,
    /// Deleting the log with AMQP's `queue.delete`, or through RabbitMQ's management API.
    AmqpDelete,
    /// Consuming with AMQP's `basic.consume` without `x-stream-offset`, after declaring the log as an ordinary queue.
    /// On a Redis or NATS stream, such a consumer would silently skip the existing messages.
    AmqpConsumeAsQueue,
    /// A NATS request that updates, purges or deletes a stream, or deletes a message.
    NatsChange,
    /// Applying a RabbitMQ policy with `apply-to: queues` to the log. Redis and NATS streams ignore such a policy.
    PolicyForQueues,
    /// Applying a RabbitMQ policy whose `apply-to` is `all` or one queue type, such as `streams`, to the log. Redis
    /// streams obey such a policy, but NATS streams do not.
    PolicyForAll,
}

/// Whether an operation, such as Redis's DEL, is allowed on one kind of log, such as a queue: always, never, or under a
/// condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    Yes,
    No,
    /// The operation is allowed only if the stream created its own topic. If the stream uses an existing Kafka topic,
    /// trimming it or changing its settings could remove records that the topic's other consumers still need.
    OwnTopic,
    /// Allowed only if the stream adopted an existing Kafka topic instead of creating its own.
    Shared,
    /// Allowed unless a NATS client has sealed the stream, which makes it read-only.
    Unsealed,
}

impl LogKind {
    #[rustfmt::skip]
    fn rule(self, operation: LogOperation) -> Rule {
        use LogOperation::*;
        use Rule::*;

        let [topic, queue, rabbit, redis, jetstream, bucket, strings] = match operation {
            //                     topic queue RabbitMQ  Redis JetStream bucket  strings
            GovernTopic        => [No,   No,   OwnTopic, Yes,  Yes,      Yes,    Yes],
            KafkaTransaction   => [Yes,  Yes,  Shared,   No,   No,       No,     No ],
            RedisTrim          => [No,   No,   OwnTopic, Yes,  Unsealed, No,     No ],
            RedisSetId         => [No,   No,   OwnTopic, Yes,  Unsealed, No,     No ],
            RedisDelete        => [No,   No,   OwnTopic, Yes,  Unsealed, No,     No ],
            RedisExpire        => [No,   No,   No,       Yes,  No,       No,     No ],
            RedisFlush         => [No,   No,   No,       Yes,  No,       No,     No ],
            RedisUseConsumer   => [No,   No,   No,       No,   No,       No,     No ],
            AmqpDelete         => [No,   Yes,  Yes,      Yes,  Unsealed, No,     No ],
            AmqpConsumeAsQueue => [No,   Yes,  Yes,      No,   No,       No,     No ],
            NatsChange         => [No,   No,   No,       No,   Yes,      Yes,    No ],
            PolicyForQueues    => [No,   Yes,  Yes,      No,   No,       No,     No ],
            PolicyForAll       => [No,   Yes,  Yes,      Yes,  No,       No,     No ],
        };
        match self {
            Self::Topic => topic,
            Self::Queue => queue,
            Self::RabbitStream => rabbit,
            Self::RedisStream => redis,
            Self::JetStream => jetstream,
            Self::Bucket => bucket,
            Self::RedisStrings => strings,
        }
    }
}

/// The error for an operation that is forbidden on this kind of log, such as Redis's DEL on a NATS key-value bucket.
/// The operation has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KindRejection {
    kind: LogKind,
    name: String,
    operation: LogOperation,
}

impl fmt::Display for KindRejection {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, name, operation } = self;
        let why = if *operation == LogOperation::RedisUseConsumer {
            "has a JetStream consumer or a Kafka share group with this name, which Redis clients cannot use: choose \
             another group name"
        } else if *operation == LogOperation::AmqpConsumeAsQueue {
            "is not a queue, so this consumer would skip existing messages and lose requeued messages: consume with \
             x-stream-offset, or give the queue another name"
        } else if *operation == LogOperation::KafkaTransaction {
            "does not support transactions: write to a plain topic, which every protocol can read"
        } else if *operation == LogOperation::RedisExpire {
            "cannot expire: only streams created by a Redis client support expiration"
        } else if kind.rule(*operation) == Rule::Unsealed {
            "is sealed (read-only): only NATS clients and operators can delete the stream"
        } else if *kind == LogKind::Bucket {
            "belongs to NATS: only NATS clients and operators can change or delete the bucket"
        } else {
            "may have other consumers, which would lose messages: this operation requires a stream that was created \
             with its own topic"
        };
        write!(out, "{kind} '{name}' {why}")
    }
}

impl std::error::Error for KindRejection {}

impl Image {
    /// Whether `operation` is allowed on this queue or stream. For example, Redis's XTRIM is allowed on a Redis stream,
    /// but not on an AMQP queue.
    pub fn allows(&self, queue: &Queue, operation: LogOperation) -> bool {
        match queue.kind().rule(operation) {
            Rule::Yes => true,
            Rule::No => false,
            Rule::OwnTopic => queue.made_topic,
            Rule::Shared => !queue.made_topic,
            Rule::Unsealed => self.streams().subject_stream(queue).is_none_or(|stream| !stream.limits.is_sealed),
        }
    }

    /// Checks that an operation, such as Redis's XTRIM, is allowed on this queue or stream. The error tells the client
    /// why it is not.
    ///
    /// # Errors
    /// The kind of the log forbids the operation.
    pub fn check_kind(&self, queue: &Queue, operation: LogOperation) -> Result<(), KindRejection> {
        if self.allows(queue, operation) {
            return Ok(());
        }
        Err(KindRejection { kind: queue.kind(), name: queue.name.clone(), operation })
    }

    /// Checks that a Kafka transaction may write to a topic, which is forbidden if the topic was created to store a
    /// stream. The result never changes, because such a topic is also deleted with its stream.
    ///
    /// # Errors
    /// The topic was created for a stream.
    pub fn check_transactional(&self, topic: &Topic) -> Result<(), KindRejection> {
        self.queue_of_topic(topic.id).map_or(Ok(()), |log| self.check_kind(log, LogOperation::KafkaTransaction))
    }
}

impl Policy {
    /// Whether a matching RabbitMQ policy has any effect on this kind of log. For example, NATS streams and plain Kafka
    /// topics ignore all policies.
    pub fn reaches(&self, kind: LogKind) -> bool {
        let is_for_queues = self.applies_to == AppliesTo::Queues;
        kind.rule(if is_for_queues { LogOperation::PolicyForQueues } else { LogOperation::PolicyForAll }) == Rule::Yes
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::LogOperation::*;
    use super::*;
    use crate::controller::topology::{Origin, QueueSpec, SubjectStream};
    use crate::ids::{GroupId, TopicId};
    use crate::stream::StreamLimits;

    const REDIS_CHANGES: [LogOperation; 3] = [RedisTrim, RedisSetId, RedisDelete];

    fn log(name: &str, origin: Option<Origin>) -> Queue {
        Queue {
            vhost: "/".to_owned(),
            name: name.to_owned(),
            spec: QueueSpec { stream: origin, ..QueueSpec::default() },
            topic: TopicId([1; 16]),
            partition_group: GroupId(1024),
            made_topic: true,
        }
    }

    fn rejection(image: &Image, queue: &Queue, operation: LogOperation) -> String {
        image.check_kind(queue, operation).unwrap_err().to_string()
    }

    #[test]
    fn only_nats_deletes_in_or_of_a_bucket() {
        let image = Image::default();
        let bucket = log("KV_limits", Some(Origin::Nats));
        for operation in [RedisTrim, RedisSetId, RedisDelete, AmqpDelete] {
            assert!(rejection(&image, &bucket, operation).starts_with("bucket 'KV_limits' belongs to NATS"));
            assert!(image.allows(&log("KV_limits", Some(Origin::Redis)), operation), "a name makes no bucket");
        }
        assert!(image.allows(&bucket, NatsChange));
    }

    #[test]
    fn a_seal_binds_redis_and_amqp() {
        let open = Image::default();
        let stream = log("orders", Some(Origin::Nats));
        let limits = StreamLimits { is_sealed: true, ..StreamLimits::default() };
        let mut sealed = Image::default();
        let sections = Arc::make_mut(&mut Arc::make_mut(&mut sealed.settings).sections);
        let rules = Arc::new(SubjectStream { limits, ..SubjectStream::default() });
        Arc::make_mut(&mut sections.subject_streams).insert(stream.partition_group.0, rules);

        for operation in [RedisTrim, RedisSetId, RedisDelete, AmqpDelete] {
            assert!(open.allows(&stream, operation));
            assert!(rejection(&sealed, &stream, operation).starts_with("JetStream stream 'orders' is sealed"));
        }
        assert!(sealed.allows(&stream, NatsChange));
    }

    #[test]
    fn a_stream_that_has_taken_over_a_topic_leaves_its_records_alone() {
        let image = Image::default();
        let own = log("events", Some(Origin::Amqp));
        let taken_over = Queue { made_topic: false, ..own.clone() };
        for operation in REDIS_CHANGES {
            assert!(image.allows(&own, operation));
            for shared in [&taken_over, &log("jobs", None), &log("orders", Some(Origin::Partition))] {
                assert!(rejection(&image, shared, operation).contains("its own topic"));
            }
        }
        assert!(image.allows(&own, GovernTopic) && !image.allows(&taken_over, GovernTopic));
        assert!(image.allows(&taken_over, AmqpDelete));
    }

    #[test]
    fn a_log_takes_transactions_unless_a_stream_governs_its_topic() {
        let image = Image::default();
        let taken_over = Queue { made_topic: false, ..log("events", Some(Origin::Amqp)) };
        for shared in [taken_over, log("jobs", None), log("orders", Some(Origin::Partition))] {
            assert!(image.allows(&shared, KafkaTransaction) && !image.allows(&shared, GovernTopic));
        }
        for origin in [Origin::Amqp, Origin::Redis, Origin::Nats, Origin::RedisStrings] {
            for name in ["events", "KV_limits"] {
                assert!(
                    rejection(&image, &log(name, Some(origin)), KafkaTransaction).contains("write to a plain topic")
                );
            }
        }
    }

    #[test]
    fn what_goes_by_pattern_keeps_to_its_own_kinds() {
        let reached = |operation| Vec::from_iter(LogKind::ALL.into_iter().filter(|it| it.rule(operation) != Rule::No));
        assert_eq!(reached(RedisFlush), [LogKind::RedisStream]);
        assert_eq!(reached(RedisExpire), [LogKind::RedisStream]);
        assert_eq!(reached(PolicyForQueues), [LogKind::Queue, LogKind::RabbitStream]);
        assert_eq!(reached(PolicyForAll), [LogKind::Queue, LogKind::RabbitStream, LogKind::RedisStream]);
    }
}
