//! Broker keys that tune parts of Kafka which Flotilla does not have, in order of name. They are taken from storage
//! level 3 on. With the table of `broker`, these are all keys that a running Kafka 4.3 lets a client change.
//! Numbers and switches have Kafka's defaults, since tools parse them. A list must have none: apply appends to it.

use super::Kind::{Boolean, Class, Double, Int, List, Long, Password, String};
use super::Rule::{Any, OneOf, Range};
use super::Support::{Kept, Only, ReadOnly};
use super::{Key, Kind, MAX_I32, Rule, key};

pub(super) const ASSIGNS_AT_ONCE: &str = "partitions are reassigned as soon as a group changes.";
pub(super) const NO_SUCH_GROUPS: &str = "the Streams group protocol is not supported.";
const CLEANER: &str =
    "use the node settings storage.compaction_memory and storage.compaction_bytes_per_second instead.";
const CONNECTIONS: &str = "use the node setting limits.connections_max to limit connections.";
const ONE_DIRECTORY: &str = "a node has only one data directory.";
const PLUGINS: &str = "Java plugins are not supported.";
const SECURITY: &str = "configure TLS and SASL with `flotilla tls`, `flotilla user` and the node settings tls.*.";
const THREADS: &str = "Flotilla has no equivalent thread pool or buffer.";
const TIERED: &str = "tiered storage is not supported.";
const UNBOUNDED: &str = "a group can use any session timeout that is longer than its heartbeat interval.";

const fn hint(name: &'static str, kind: Kind, rule: Rule, why: &'static str) -> Key {
    Key { name, kind, default: None, rule, support: Kept(why), broker_name: "", doc: "A Kafka broker config." }
}

const fn valued(name: &'static str, kind: Kind, default: &'static str, rule: Rule, why: &'static str) -> Key {
    Key { default: Some(default), ..hint(name, kind, rule, why) }
}

/// Keys that Kafka also has in hours. They are only described, with the value of the key in `broker_name`.
pub const HOURS_KEYS: &[Key] =
    &[in_hours("log.retention.hours", "log.retention.ms"), in_hours("log.roll.hours", "log.roll.ms")];

const fn in_hours(name: &'static str, broker_name: &'static str) -> Key {
    let doc = "The value of the corresponding .ms config, rounded up to hours.";
    Key { name, kind: Int, default: None, rule: Any, support: ReadOnly, broker_name, doc }
}

/// Only described, with the value of the node's setting `login.lifetime`.
pub const REAUTH_KEY: Key = Key {
    support: ReadOnly,
    doc: "Time after which a client must authenticate again. 0 disables reauthentication.",
    ..hint("connections.max.reauth.ms", Long, Any, SECURITY)
};

/// Stands for each broker key that no table has.
/// Kafka takes any name, for its plugins, and treats the value as a secret.
pub const UNKNOWN_BROKER_KEY: Key =
    Key { doc: "A config that Flotilla does not recognize.", ..hint("of an unknown name", Password, Any, PLUGINS) };

/// The hints, and two keys that it would be unsafe to ignore.
#[rustfmt::skip]
pub const BROKER_HINTS: &[Key] = &[
    key("authorizer.class.name", String, "", Any,
        Only("", "authorization is built in. Enable it with `flotilla acl mode closed`."),
        "The Kafka authorizer plugin."),
    valued("background.threads", Int, "10", Range(1, MAX_I32), THREADS),
    hint("config.providers", List, Any, PLUGINS),
    hint("cordoned.log.dirs", List, Any, ONE_DIRECTORY),
    valued("follower.fetch.last.tiered.offset.enable", Boolean, "false", Any, TIERED),
    valued("group.consumer.assignment.interval.ms", Int, "1000", Range(0, MAX_I32), ASSIGNS_AT_ONCE),
    valued("group.consumer.max.heartbeat.interval.ms", Int, "15000", Range(1, MAX_I32), UNBOUNDED),
    valued("group.consumer.max.session.timeout.ms", Int, "60000", Range(1, MAX_I32), UNBOUNDED),
    valued("group.consumer.min.heartbeat.interval.ms", Int, "5000", Range(1, MAX_I32), UNBOUNDED),
    valued("group.consumer.min.session.timeout.ms", Int, "45000", Range(1, MAX_I32), UNBOUNDED),
    valued("group.coordinator.cached.buffer.max.bytes", Int, "1048588", Range(524_288, MAX_I32), THREADS),
    valued("group.share.assignment.interval.ms", Int, "1000", Range(0, MAX_I32), ASSIGNS_AT_ONCE),
    valued("group.streams.assignment.interval.ms", Int, "1000", Range(0, MAX_I32), NO_SUCH_GROUPS),
    hint("listener.security.protocol.map", String, Any, SECURITY),
    valued("log.cleaner.backoff.ms", Long, "15000", Range(0, i64::MAX), CLEANER),
    valued("log.cleaner.dedupe.buffer.size", Long, "134217728", Any, CLEANER),
    key("log.cleaner.enable", Boolean, "true", Any,
        Only("true", "compaction is always enabled; change cleanup.policy of the topics instead."),
        "Whether log compaction is enabled."),
    valued("log.cleaner.io.buffer.load.factor", Double, "0.9", Any, CLEANER),
    valued("log.cleaner.io.buffer.size", Int, "524288", Range(0, MAX_I32), CLEANER),
    valued("log.cleaner.io.max.bytes.per.second", Double, "1.7976931348623157E308", Any, CLEANER),
    valued("log.cleaner.threads", Int, "1", Range(1, MAX_I32), CLEANER),
    valued("max.connection.creation.rate", Int, "2147483647", Range(0, MAX_I32), CONNECTIONS),
    valued("max.connections", Int, "2147483647", Range(0, MAX_I32), CONNECTIONS),
    valued("max.connections.per.ip", Int, "2147483647", Range(0, MAX_I32), CONNECTIONS),
    hint("max.connections.per.ip.overrides", String, Any, CONNECTIONS),
    hint("metric.reporters", List, Any, PLUGINS),
    valued("num.io.threads", Int, "8", Range(1, MAX_I32), THREADS),
    valued("num.network.threads", Int, "3", Range(1, MAX_I32), THREADS),
    valued("num.recovery.threads.per.data.dir", Int, "2", Range(1, MAX_I32), THREADS),
    valued("num.replica.fetchers", Int, "1", Range(1, MAX_I32), THREADS),
    hint("principal.builder.class", Class, Any, SECURITY),
    valued("remote.fetch.max.wait.ms", Int, "500", Range(1, MAX_I32), TIERED),
    valued("remote.list.offsets.request.timeout.ms", Long, "30000", Range(1, i64::MAX), TIERED),
    valued("remote.log.index.file.cache.total.size.bytes", Long, "1073741824", Range(1, i64::MAX), TIERED),
    valued("remote.log.manager.copier.thread.pool.size", Int, "10", Range(1, MAX_I32), TIERED),
    valued("remote.log.manager.copy.max.bytes.per.second", Long, "9223372036854775807", Range(1, i64::MAX), TIERED),
    valued("remote.log.manager.expiration.thread.pool.size", Int, "10", Range(1, MAX_I32), TIERED),
    valued("remote.log.manager.fetch.max.bytes.per.second", Long, "9223372036854775807", Range(1, i64::MAX), TIERED),
    valued("remote.log.manager.follower.thread.pool.size", Int, "2", Range(1, MAX_I32), TIERED),
    valued("remote.log.reader.threads", Int, "10", Range(1, MAX_I32), TIERED),
    hint("sasl.enabled.mechanisms", List, Any, SECURITY),
    hint("sasl.jaas.config", Password, Any, SECURITY),
    hint("sasl.kerberos.kinit.cmd", String, Any, SECURITY),
    valued("sasl.kerberos.min.time.before.relogin", Long, "60000", Any, SECURITY),
    hint("sasl.kerberos.principal.to.local.rules", List, Any, SECURITY),
    hint("sasl.kerberos.service.name", String, Any, SECURITY),
    valued("sasl.kerberos.ticket.renew.jitter", Double, "0.05", Any, SECURITY),
    valued("sasl.kerberos.ticket.renew.window.factor", Double, "0.8", Any, SECURITY),
    valued("sasl.login.refresh.buffer.seconds", Int, "300", Any, SECURITY),
    valued("sasl.login.refresh.min.period.seconds", Int, "60", Any, SECURITY),
    valued("sasl.login.refresh.window.factor", Double, "0.8", Any, SECURITY),
    valued("sasl.login.refresh.window.jitter", Double, "0.05", Any, SECURITY),
    hint("sasl.mechanism.inter.broker.protocol", String, Any, SECURITY),
    valued("share.coordinator.cached.buffer.max.bytes", Int, "1048588", Range(524_288, MAX_I32), THREADS),
    hint("ssl.cipher.suites", List, Any, SECURITY),
    hint("ssl.client.auth", String, OneOf(&["required", "requested", "none"]), SECURITY),
    hint("ssl.enabled.protocols", List, Any, SECURITY),
    hint("ssl.endpoint.identification.algorithm", String, Any, SECURITY),
    hint("ssl.engine.factory.class", Class, Any, SECURITY),
    hint("ssl.key.password", Password, Any, SECURITY),
    hint("ssl.keymanager.algorithm", String, Any, SECURITY),
    hint("ssl.keystore.certificate.chain", Password, Any, SECURITY),
    hint("ssl.keystore.key", Password, Any, SECURITY),
    hint("ssl.keystore.location", String, Any, SECURITY),
    hint("ssl.keystore.password", Password, Any, SECURITY),
    hint("ssl.keystore.type", String, Any, SECURITY),
    hint("ssl.protocol", String, Any, SECURITY),
    hint("ssl.provider", String, Any, SECURITY),
    hint("ssl.secure.random.implementation", String, Any, SECURITY),
    hint("ssl.trustmanager.algorithm", String, Any, SECURITY),
    hint("ssl.truststore.certificates", Password, Any, SECURITY),
    hint("ssl.truststore.location", String, Any, SECURITY),
    hint("ssl.truststore.password", Password, Any, SECURITY),
    hint("ssl.truststore.type", String, Any, SECURITY),
    valued("transaction.partition.verification.enable", Boolean, "true", Any, "the partitions of a transaction are always verified."),
];
