//! The tables of the keys for groups (KIP-848, KIP-932) and for subscriptions to client metrics (KIP-714), in order of
//! name.

use super::Kind::{Boolean, Int, List, String};
use super::Rule::{Any, OneOf, Range};
use super::Support::{Honoured, Kept};
use super::hints::{ASSIGNS_AT_ONCE, NO_SUCH_GROUPS};
use super::share::{
    DEAD_LETTER_TOPIC, DEAD_LETTER_VALUES, OFFSET_RESET, ORDERED_BY, PINS, RETRY_BACKOFF, RETRY_BACKOFF_MAX,
};
use super::{Key, MAX_I32, key};

const STREAMS: &str = "A config of Kafka Streams groups.";
const NOT_COLLECTED: &str = "Flotilla does not collect client metrics.";

/// Every config key of a group.
#[rustfmt::skip]
pub const GROUP_KEYS: &[Key] = &[
    key("consumer.assignment.interval.ms", Int, "1000", Range(0, MAX_I32), Kept(ASSIGNS_AT_ONCE),
        "Minimum interval between partition assignments, in milliseconds."),
    Key {
        broker_name: "group.consumer.heartbeat.interval.ms",
        ..key("consumer.heartbeat.interval.ms", Int, "5000", Range(1, MAX_I32), Honoured,
            "Heartbeat interval of group members that use the consumer protocol, in milliseconds.")
    },
    Key {
        broker_name: "group.consumer.session.timeout.ms",
        ..key("consumer.session.timeout.ms", Int, "45000", Range(1, MAX_I32), Honoured,
            "Session timeout of group members that use the consumer protocol, in milliseconds.")
    },
    key(DEAD_LETTER_VALUES, Boolean, "false", Any, Honoured,
        "Whether a share group copies a record's key, value and headers to the dead-letter topic."),
    key(DEAD_LETTER_TOPIC, String, "", Any, Honoured, "The dead-letter topic of a share group."),
    key(ORDERED_BY, String, "", Any, Honoured,
        "What a share group orders records by: key, routing-key or header:NAME. Records with the same ordering key \
         are delivered one at a time and in order."),
    key(PINS, Boolean, "false", Any, Honoured,
        "Whether retention keeps the records that a share group has not finished processing."),
    key(RETRY_BACKOFF_MAX, Int, "3600000", Range(1, MAX_I32), Honoured,
        "Maximum delay before a share group redelivers a released record, in milliseconds."),
    key(RETRY_BACKOFF, Int, "0", Range(0, MAX_I32), Honoured,
        "Delay before a share group redelivers a released record, in milliseconds. It doubles with each delivery."),
    key("share.assignment.interval.ms", Int, "1000", Range(0, MAX_I32), Kept(ASSIGNS_AT_ONCE),
        "Minimum interval between partition assignments, in milliseconds."),
    key(OFFSET_RESET, String, "latest", Any, Honoured, "Where a share group begins to read a topic: earliest, latest, or for example by_duration:PT1H."),
    Key {
        broker_name: "group.share.delivery.count.limit",
        ..key("share.delivery.count.limit", Int, "5", Range(2, MAX_I32), Honoured,
            "Maximum number of times that a share group delivers a record.")
    },
    Key {
        broker_name: "group.share.heartbeat.interval.ms",
        ..key("share.heartbeat.interval.ms", Int, "5000", Range(1, MAX_I32), Honoured,
            "Heartbeat interval of share group members, in milliseconds.")
    },
    key("share.isolation.level", String, "read_uncommitted", OneOf(&["read_committed", "read_uncommitted"]), Honoured, "Whether a share group gets the records of open and aborted transactions."),
    Key {
        broker_name: "group.share.partition.max.record.locks",
        ..key("share.partition.max.record.locks", Int, "2000", Range(100, MAX_I32), Honoured,
            "Maximum number of unfinished records of a share group in one partition.")
    },
    Key {
        broker_name: "group.share.record.lock.duration.ms",
        ..key("share.record.lock.duration.ms", Int, "30000", Range(1_000, MAX_I32), Honoured,
            "How long a delivered record stays locked for a share group member, in milliseconds.")
    },
    key("share.renew.acknowledge.enable", Boolean, "true", Any, Honoured, "Whether a member of a share group may renew its lock on a record."),
    Key {
        broker_name: "group.share.session.timeout.ms",
        ..key("share.session.timeout.ms", Int, "45000", Range(1, MAX_I32), Honoured,
            "Session timeout of share group members, in milliseconds.")
    },
    key("streams.assignment.interval.ms", Int, "1000", Range(0, MAX_I32), Kept(NO_SUCH_GROUPS), STREAMS),
    key("streams.heartbeat.interval.ms", Int, "5000", Range(1, MAX_I32), Kept(NO_SUCH_GROUPS), STREAMS),
    key("streams.initial.rebalance.delay.ms", Int, "3000", Range(0, MAX_I32), Kept(NO_SUCH_GROUPS), STREAMS),
    key("streams.num.standby.replicas", Int, "0", Range(0, MAX_I32), Kept(NO_SUCH_GROUPS), STREAMS),
    key("streams.session.timeout.ms", Int, "45000", Range(1, MAX_I32), Kept(NO_SUCH_GROUPS), STREAMS),
];

/// Every config key of a subscription to client metrics.
#[rustfmt::skip]
pub const CLIENT_METRICS_KEYS: &[Key] = &[
    key("interval.ms", Int, "300000", Range(100, 3_600_000), Kept(NOT_COLLECTED),
        "Interval at which a client reports its metrics, in milliseconds."),
    key("match", List, "", Any, Kept(NOT_COLLECTED), "Patterns that select the clients."),
    key("metrics", List, "", Any, Kept(NOT_COLLECTED), "Prefixes that select the metrics."),
];
