//! The tables of the keys for groups (KIP-848, KIP-932) and for subscriptions to client metrics (KIP-714), in order of
//! name.

use super::Kind::{Boolean, Int, List, String};
use super::Rule::{Any, OneOf, Range};
use super::Support::{Honoured, Kept};
use super::hints::{ASSIGNS_AT_ONCE, NO_SUCH_GROUPS};
use super::share::{DEAD_LETTER_TOPIC, DEAD_LETTER_VALUES, OFFSET_RESET, ORDERED_BY, PINS};
use super::{Key, MAX_I32, key};

const STREAMS: &str = "A setting of Kafka's Streams groups.";
const NOT_COLLECTED: &str = "clients are not asked for their metrics.";

/// Every config key of a group.
#[rustfmt::skip]
pub const GROUP_KEYS: &[Key] = &[
    key("consumer.assignment.interval.ms", Int, "1000", Range(0, MAX_I32), Kept(ASSIGNS_AT_ONCE), "Least time between two assignments, ms."),
    Key {
        broker_name: "group.consumer.heartbeat.interval.ms",
        ..key("consumer.heartbeat.interval.ms", Int, "5000", Range(1, MAX_I32), Honoured, "Time between two heartbeats of a member of the consumer protocol, ms.")
    },
    Key {
        broker_name: "group.consumer.session.timeout.ms",
        ..key("consumer.session.timeout.ms", Int, "45000", Range(1, MAX_I32), Honoured, "How long a silent member of the consumer protocol stays in the group, ms.")
    },
    key(DEAD_LETTER_VALUES, Boolean, "false", Any, Honoured, "Whether a share group's dead letter has the key and value of its record."),
    key(DEAD_LETTER_TOPIC, String, "", Any, Honoured, "The topic that gets a share group's dead letters."),
    key(ORDERED_BY, String, "", Any, Honoured, "Records that agree in this reach a share group one at a time and in order: key, routing-key or header:NAME."),
    key(PINS, Boolean, "false", Any, Honoured, "Whether retention spares the records that a share group has not finished."),
    key("share.assignment.interval.ms", Int, "1000", Range(0, MAX_I32), Kept(ASSIGNS_AT_ONCE), "Least time between two assignments, ms."),
    key(OFFSET_RESET, String, "latest", Any, Honoured, "Where a share group begins to read a topic: earliest, latest, or for example by_duration:PT1H."),
    Key {
        broker_name: "group.share.delivery.count.limit",
        ..key("share.delivery.count.limit", Int, "5", Range(2, MAX_I32), Honoured, "How often a share group delivers a record at most.")
    },
    Key {
        broker_name: "group.share.heartbeat.interval.ms",
        ..key("share.heartbeat.interval.ms", Int, "5000", Range(1, MAX_I32), Honoured, "Time between two heartbeats of a member of a share group, ms.")
    },
    key("share.isolation.level", String, "read_uncommitted", OneOf(&["read_committed", "read_uncommitted"]), Honoured, "Whether a share group gets the records of open and aborted transactions."),
    Key {
        broker_name: "group.share.partition.max.record.locks",
        ..key("share.partition.max.record.locks", Int, "2000", Range(100, MAX_I32), Honoured, "Most unfinished records of a share group in one partition.")
    },
    Key {
        broker_name: "group.share.record.lock.duration.ms",
        ..key("share.record.lock.duration.ms", Int, "30000", Range(1_000, MAX_I32), Honoured, "How long a member of a share group holds a record, ms.")
    },
    key("share.renew.acknowledge.enable", Boolean, "true", Any, Honoured, "Whether a member of a share group may renew its lock on a record."),
    Key {
        broker_name: "group.share.session.timeout.ms",
        ..key("share.session.timeout.ms", Int, "45000", Range(1, MAX_I32), Honoured, "How long a silent member stays in a share group, ms.")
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
    key("interval.ms", Int, "300000", Range(100, 3_600_000), Kept(NOT_COLLECTED), "Time between two reports of a client, ms."),
    key("match", List, "", Any, Kept(NOT_COLLECTED), "Patterns that select the clients."),
    key("metrics", List, "", Any, Kept(NOT_COLLECTED), "Prefixes that select the metrics."),
];
