//! The rules for each owner, and the table that the manual makes of them.

use std::sync::Arc;

use super::LogOperation::*;
use super::*;
use crate::controller::topology::{Origin, QueueSpec};
use crate::ids::{GroupId, TopicId};
use crate::stream::StreamLimits;

const MANUAL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/kinds.md");
const TABLE_START: &str = "<!-- `REWRITE=1 cargo test -p model the_manual_shows` writes this table. -->\n\n";
const REDIS_CHANGES: [LogOperation; 5] = [RedisKey, RedisTrim, RedisDelete, RedisExpire, RedisFlush];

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

fn on_topic(origin: Option<Origin>) -> Queue {
    Queue { made_topic: false, ..log("events", origin) }
}

fn image_with(stream: &Queue, rules: SubjectStream) -> Image {
    let mut image = Image::default();
    let sections = Arc::make_mut(&mut Arc::make_mut(&mut image.settings).sections);
    Arc::make_mut(&mut sections.subject_streams).insert(stream.partition_group.0, Arc::new(rules));
    image
}

fn rejection(image: &Image, queue: &Queue, operation: LogOperation) -> String {
    image.check_kind(queue, operation).unwrap_err().to_string()
}

#[test]
fn redis_manages_only_its_own_streams_and_is_told_the_owner_of_the_others() {
    let image = Image::default();
    for operation in REDIS_CHANGES {
        assert!(image.allows(&log("KV_limits", Some(Origin::Redis)), operation), "a name makes no bucket");
        assert!(!image.allows(&log("strings", Some(Origin::RedisStrings)), operation));
        for (foreign, words) in [
            (on_topic(Some(Origin::Partition)), "topic 'events' belongs to Kafka"),
            (on_topic(None), "queue 'events' belongs to Kafka"),
            (on_topic(Some(Origin::Amqp)), "RabbitMQ stream 'events' belongs to Kafka"),
            (log("jobs", None), "queue 'jobs' belongs to RabbitMQ"),
            (log("events", Some(Origin::Amqp)), "RabbitMQ stream 'events' belongs to RabbitMQ"),
            (log("audit", Some(Origin::Nats)), "JetStream stream 'audit' belongs to NATS"),
            (log("KV_limits", Some(Origin::Nats)), "bucket 'KV_limits' belongs to NATS"),
        ] {
            assert!(rejection(&image, &foreign, operation).starts_with(words), "{operation:?}: {words}");
        }
    }
}

#[test]
fn rabbitmq_deletes_and_limits_only_its_own_queues_and_streams() {
    let image = Image::default();
    for operation in [AmqpDelete, AmqpPolicy, AmqpDefine, AmqpConsumeAsQueue] {
        for own in [log("jobs", None), log("events", Some(Origin::Amqp)), on_topic(None), on_topic(Some(Origin::Amqp))]
        {
            assert!(image.allows(&own, operation), "{operation:?}: {own:?}");
        }
        for origin in [Origin::Partition, Origin::Redis, Origin::Nats, Origin::RedisStrings] {
            assert!(!image.allows(&log("events", Some(origin)), operation), "{operation:?}: {origin:?}");
        }
    }
}

#[test]
fn a_seal_or_deny_purge_binds_an_operator() {
    let stream = log("audit", Some(Origin::Nats));
    let with_option = |name: &str| {
        let note = format!(r#"{{"config": {{"{name}": true}}}}"#);
        image_with(&stream, SubjectStream { note, ..SubjectStream::default() })
    };
    let limits = StreamLimits { is_sealed: true, ..StreamLimits::default() };
    let sealed = image_with(&stream, SubjectStream { limits, ..SubjectStream::default() });

    assert!(with_option("deny_delete").allows(&stream, KafkaTrim));
    assert!(rejection(&with_option("deny_purge"), &stream, KafkaTrim).contains("has the option deny_purge"));
    assert!(with_option("deny_purge").allows(&stream, RedisSetId));
    for operation in [KafkaTrim, RedisSetId] {
        assert!(rejection(&sealed, &stream, operation).starts_with("JetStream stream 'audit' is sealed"));
    }
    assert!(sealed.allows(&stream, NatsChange));
}

#[test]
fn a_log_takes_transactions_unless_a_stream_governs_its_topic() {
    let image = Image::default();
    for shared in [on_topic(Some(Origin::Amqp)), log("jobs", None), log("orders", Some(Origin::Partition))] {
        assert!(image.allows(&shared, KafkaTransaction) && !image.allows(&shared, GovernTopic));
    }
    for origin in [Origin::Amqp, Origin::Redis, Origin::Nats, Origin::RedisStrings] {
        for name in ["events", "KV_limits"] {
            let stream = log(name, Some(origin));
            assert!(image.allows(&stream, GovernTopic));
            assert!(rejection(&image, &stream, KafkaTransaction).contains("write to a plain topic"));
        }
    }
}

fn manual_table() -> String {
    let own = |kind| LogState::unprotected(kind, true);
    let columns = [
        ("Topic", own(LogKind::Topic)),
        ("Queue", own(LogKind::Queue)),
        ("RabbitMQ stream", own(LogKind::RabbitStream)),
        ("RabbitMQ stream on a topic", LogState::unprotected(LogKind::RabbitStream, false)),
        ("Redis stream", own(LogKind::RedisStream)),
        ("JetStream stream", own(LogKind::JetStream)),
        ("With `deny_purge`", LogState { denies_purge: true, ..own(LogKind::JetStream) }),
        ("Sealed", LogState { is_sealed: true, ..own(LogKind::JetStream) }),
        ("Bucket", own(LogKind::Bucket)),
    ];
    let rows = [
        ("Kafka: write in a transaction", KafkaTransaction),
        ("Kafka: DeleteRecords, or a shorter retention", KafkaTrim),
        ("AMQP: `queue.delete`", AmqpDelete),
        ("Matched by a RabbitMQ policy", AmqpPolicy),
        ("Redis: listed by `SCAN` and `KEYS`", RedisKey),
        ("Redis: `XSETID`, `XADD` with an explicit ID", RedisSetId),
        ("Redis: `XTRIM`, `XDEL`, `XDELEX`, `XACKDEL`, `XADD` with `MAXLEN` or `MINID`", RedisTrim),
        ("Redis: `DEL`, `DELEX`, `UNLINK`", RedisDelete),
        ("Redis: `EXPIRE`", RedisExpire),
        ("Redis: deleted by `FLUSHALL`", RedisFlush),
        ("NATS: update, purge or delete, within the stream's own options", NatsChange),
    ];

    let mut lines = vec![format!("| Operation | {} |", columns.map(|(title, _)| title).join(" | "))];
    lines.push(format!("|{}", " --- |".repeat(columns.len() + 1)));
    for (title, operation) in rows {
        let cells = columns.map(|(_, state)| if state.decide(operation).is_ok() { "yes" } else { "no" });
        lines.push(format!("| {title} | {} |", cells.join(" | ")));
    }
    lines.join("\n")
}

#[test]
fn the_manual_shows_what_the_rules_decide() {
    let page = std::fs::read_to_string(MANUAL).unwrap();
    let (before, rest) = page.split_once(TABLE_START).expect("the page marks the start of its table");
    let (table, after) = rest.split_once("\n\n").expect("text follows the table");
    if std::env::var_os("REWRITE").is_some() {
        std::fs::write(MANUAL, format!("{before}{TABLE_START}{}\n\n{after}", manual_table())).unwrap();
        return;
    }
    assert_eq!(table, manual_table(), "REWRITE=1 writes the table");
}
