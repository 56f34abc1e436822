//! The table of broker config keys: the defaults of the topic keys, and what Kafka's tools look for.
//! In order of name. Keys of a node's own config file are read-only here; the node supplies their values.

use super::Kind::{Boolean, Double, Int, List, Long, String};
use super::Rule::{Any, Fraction, OneOf, Range, UpTo};
use super::Support::{Honoured, Kept, Only, ReadOnly};
use super::{Key, Kind, Rule, key};

pub const TRANSACTION_TIMEOUT_MAX: &str = "transaction.max.timeout.ms";
pub const PRODUCER_ID_EXPIRATION: &str = "producer.id.expiration.ms";
pub const THROTTLED_RATE: &str = "leader.replication.throttled.rate";

const MAX32: i64 = i32::MAX as i64;
const LATER_TIERED: &str = "tiered storage is not supported.";
const NO_SEGMENTS: &str = "Flotilla does not store logs in segment files.";
const ALWAYS_SYNCED: &str = "every record is synced to disk on a majority of replicas before it is acknowledged.";
const LEVEL: &str = "the broker always uses a fast compression level.";

const fn unset(name: &'static str, kind: Kind, doc: &'static str) -> Key {
    Key { name, kind, default: None, rule: Any, support: ReadOnly, broker_name: "", doc }
}

const FOREVER: &str = "9223372036854775807";
const CODECS: &[&str] = &["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"];
const MIGRATIONS: &[&str] = &["bidirectional", "upgrade", "downgrade", "disabled"];
const POSITIVE: Rule = Range(1, MAX32);
const POSITIVE_LONG: Rule = Range(1, i64::MAX);

/// The broker keys of every storage level. A key that is added here changes what older entries of the controller do.
#[rustfmt::skip]
pub const BROKER_KEYS: &[Key] = &[
    unset("advertised.listeners", String, "Addresses advertised to clients."),
    key("auto.create.topics.enable", Boolean, "true", Any, Honoured,
        "Whether a missing topic is created automatically when a client requests it."),
    unset("broker.rack", String, "Rack of the node. The replicas of a partition are spread across racks."),
    key("compression.gzip.level", Int, "-1", Range(-1, 9), Kept(LEVEL), "Level used when the broker compresses with gzip."),
    key("compression.lz4.level", Int, "9", Range(1, 17), Kept(LEVEL), "Level used when the broker compresses with lz4."),
    key("compression.type", String, "producer", OneOf(CODECS), Honoured,
        "How the log is compressed on disk and between nodes. Consumers receive batches as they were produced."),
    key("compression.zstd.level", Int, "3", Range(-131072, 22), Kept(LEVEL), "Level used when the broker compresses with zstd."),
    key("default.replication.factor", Int, "3", Range(1, 32767), Honoured,
        "Default replication factor of new topics, limited by the number of nodes."),
    key("delete.topic.enable", Boolean, "true", Any, Honoured, "Whether topics may be deleted."),
    key("follower.replication.throttled.rate", Long, FOREVER, POSITIVE_LONG,
        Kept("only the sender's limit, leader.replication.throttled.rate, applies."),
        "Maximum bytes per second that the node's new replicas receive."),
    key("group.consumer.assignors", List, "uniform,range", Any, Only("uniform,range", "this list is fixed."), "Server-side assignors; the first is the default."),
    key("group.consumer.heartbeat.interval.ms", Int, "5000", POSITIVE, Honoured,
        "Heartbeat interval of group members that use the consumer protocol, in milliseconds."),
    key("group.consumer.max.size", Int, "2147483647", POSITIVE, Honoured,
        "Maximum number of members in a group that uses the consumer protocol."),
    key("group.consumer.migration.policy", String, "bidirectional", OneOf(MIGRATIONS), Honoured,
        "Whether a group can switch between the classic and consumer protocols while it has members."),
    key("group.consumer.session.timeout.ms", Int, "45000", POSITIVE, Honoured,
        "Session timeout of group members that use the consumer protocol, in milliseconds."),
    key("group.coordinator.rebalance.protocols", List, "classic,consumer", Any,
        Only("classic,consumer", "this list is fixed."),
        "Supported group protocols."),
    key("group.initial.rebalance.delay.ms", Int, "3000", Range(0, MAX32), Honoured,
        "How long a new group waits for more members, in milliseconds."),
    key("group.max.session.timeout.ms", Int, "1800000", POSITIVE, Honoured,
        "Maximum session timeout of a group member, in milliseconds."),
    key("group.max.size", Int, "2147483647", POSITIVE, Honoured, "Maximum number of members in a group."),
    key("group.min.session.timeout.ms", Int, "6000", POSITIVE, Honoured,
        "Minimum session timeout of a group member, in milliseconds."),
    key(THROTTLED_RATE, Long, FOREVER, POSITIVE_LONG, Honoured,
        "Maximum bytes per second that the node sends to new replicas, across all partitions."),
    unset("listeners", String, "Addresses that the node listens on."),
    key("log.cleaner.delete.retention.ms", Long, "86400000", Range(0, i64::MAX), Honoured,
        "How long tombstones of a compacted topic are kept, in milliseconds."),
    key("log.cleaner.max.compaction.lag.ms", Long, FOREVER, Range(1, i64::MAX), Honoured,
        "Maximum time that a record stays uncompacted, in milliseconds."),
    key("log.cleaner.min.cleanable.ratio", Double, "0.5", Fraction(0.0, 1.0), Honoured,
        "Fraction of uncompacted bytes at which a log becomes eligible for compaction."),
    key("log.cleaner.min.compaction.lag.ms", Long, "0", Range(0, i64::MAX), Honoured,
        "Minimum time that a record stays uncompacted, in milliseconds."),
    key("log.cleanup.policy", List, "delete", OneOf(&["delete", "compact"]), Honoured,
        "How old records are removed: by retention (delete), by compaction (compact), or both."),
    unset("log.dirs", String, "The node's data directory."),
    key("log.flush.interval.messages", Long, FOREVER, Range(1, i64::MAX), Kept(ALWAYS_SYNCED),
        "Number of records between forced syncs to disk."),
    key("log.flush.interval.ms", Long, FOREVER, Range(0, i64::MAX), Kept(ALWAYS_SYNCED),
        "Interval between forced syncs to disk, in milliseconds."),
    key("log.index.interval.bytes", Int, "4096", Range(0, MAX32),
        Kept("the sparse index has an entry about every 256 KiB."),
        "Number of bytes between entries of the offset index."),
    key("log.index.size.max.bytes", Int, "10485760", Range(4, MAX32), Kept(NO_SEGMENTS),
        "Size of a segment's index in bytes."),
    key("log.local.retention.bytes", Long, "-2", Range(-2, i64::MAX), Kept(LATER_TIERED), "Bytes of a tiered partition that stay on the node."),
    key("log.local.retention.ms", Long, "-2", Range(-2, i64::MAX), Kept(LATER_TIERED),
        "How long records of a tiered partition stay on the node, in milliseconds."),
    key("log.message.timestamp.after.max.ms", Long, "3600000", Range(0, i64::MAX), Honoured,
        "How far a record's timestamp may be ahead of the broker, in milliseconds."),
    key("log.message.timestamp.before.max.ms", Long, FOREVER, Range(0, i64::MAX), Honoured,
        "How far a record's timestamp may be behind the broker, in milliseconds."),
    key("log.message.timestamp.type", String, "CreateTime", OneOf(&["CreateTime", "LogAppendTime"]), Honoured,
        "Whether a record keeps the producer's timestamp or gets the time at which the broker appends it."),
    key("log.preallocate", Boolean, "false", Any, Kept(NO_SEGMENTS), "Whether segment files are preallocated."),
    key("log.retention.bytes", Long, "-1", Range(-1, i64::MAX), Honoured,
        "Size of a partition in bytes above which the oldest records are deleted. -1 means no limit."),
    unset("log.retention.check.interval.ms", Long, "Interval between retention checks, in milliseconds."),
    key("log.retention.ms", Long, "604800000", Range(-1, i64::MAX), Honoured,
        "How long records are kept, in milliseconds. -1 means no limit."),
    key("log.roll.jitter.ms", Long, "0", Range(0, i64::MAX), Kept(NO_SEGMENTS),
        "Random jitter of the interval between segment files, in milliseconds."),
    key("log.roll.ms", Long, "604800000", Range(1, i64::MAX), Honoured,
        "Time span of a segment, in milliseconds. Retention deletes whole segments."),
    key("log.segment.bytes", Int, "1073741824", Range(14, MAX32), Honoured,
        "Size of a segment in bytes. Retention deletes whole segments. The effective value is at most 16 MiB."),
    key("log.segment.delete.delay.ms", Long, "60000", Range(0, i64::MAX), Kept(NO_SEGMENTS),
        "Delay before a deleted segment file is removed from disk, in milliseconds."),
    key("message.max.bytes", Int, "1048588", Range(0, MAX32), Honoured,
        "Maximum size of a record batch in bytes, after compression."),
    key("min.insync.replicas", Int, "1", POSITIVE,
        Kept("an acknowledged record is always on a majority of the replicas."),
        "Number of replicas that must store a record before it is acknowledged."),
    unset("node.id", Int, "Id of the node."),
    key("num.partitions", Int, "4", POSITIVE, Honoured, "Default number of partitions of new topics."),
    key("offsets.metadata.max.bytes", Int, "4096", Range(0, MAX32), Honoured,
        "Maximum size of a committed offset's metadata in bytes."),
    key("offsets.retention.check.interval.ms", Long, "600000", Range(1, i64::MAX), Honoured,
        "Interval between checks for expired offsets, in milliseconds."),
    key("offsets.retention.minutes", Int, "10080", POSITIVE, Honoured,
        "How long the committed offsets of an empty group are kept, in minutes."),
    key("offsets.topic.num.partitions", Int, "8", POSITIVE, Honoured,
        "Number of coordinator shards (partitions of __consumer_offsets). The shards are created with the first \
         consumer group, and their number cannot change afterwards."),
    key("offsets.topic.replication.factor", Int, "3", Range(1, 32767), Honoured,
        "Replication factor of __consumer_offsets."),
    unset("process.roles", List, "Roles of the node: broker and controller."),
    key(PRODUCER_ID_EXPIRATION, Int, "86400000",
        UpTo(86_400_000, "sequences are kept for a day, so a later retry could be written twice."), Honoured,
        "How long the sequence numbers of an inactive producer are kept, in milliseconds. The effective value is at \
         least 15 minutes."),
    key("replica.alter.log.dirs.io.max.bytes.per.second", Long, FOREVER, POSITIVE_LONG,
        Kept("a node has only one data directory."),
        "Maximum bytes per second moved between log directories."),
    unset("replica.lag.time.max.ms", Long,
        "How long a replica can lag behind its leader before it is out of sync, in milliseconds."),
    key(TRANSACTION_TIMEOUT_MAX, Int, "900000", POSITIVE, Honoured,
        "Maximum transaction timeout that a producer may request, in milliseconds."),
    key("unclean.leader.election.enable", Boolean, "false", Any, Kept("a replica that lacks acknowledged records never becomes leader."), "Whether a replica that lacks records may become leader."),
];
