//! Broker keys that tune parts of Kafka which Flotilla does not have, in order of name. They are taken from storage
//! level 3 on. With the table of `broker`, these are all keys that a running Kafka 4.3 lets a client change.
//! A hint has no default: Kafka's would describe nothing that a node does.

use super::Kind::{Boolean, Class, Double, Int, List, Long, Password, String};
use super::Rule::{Any, OneOf, Range};
use super::Support::{Kept, Only};
use super::{Key, Kind, MAX_I32, Rule, key};

pub(super) const ASSIGNS_AT_ONCE: &str = "a group is assigned anew as soon as it changes.";
pub(super) const NO_SUCH_GROUPS: &str = "there are no share groups and no Streams groups.";
const CLEANER: &str =
    "storage.compaction_memory and storage.compaction_bytes_per_second in a node's config file tune compaction.";
const CONNECTIONS: &str = "limits.connections_max in a node's config file limits connections.";
const ONE_FOLDER: &str = "a node has one log folder.";
const PLUGINS: &str = "Java plugins are not loaded.";
const SECURITY: &str = "no listener speaks SASL or TLS.";
const THREADS: &str = "a node has no such pool of threads or buffers.";
const TIERED: &str = "there is no tiered storage.";
const TRANSACTIONS: &str = "there are no transactions.";
const UNBOUNDED: &str = "a group may have any session that is longer than its heartbeat interval.";

const fn hint(name: &'static str, kind: Kind, rule: Rule, why: &'static str) -> Key {
    Key { name, kind, default: None, rule, support: Kept(why), broker_name: "", doc: "A setting of Kafka's brokers." }
}

/// Stands for each broker key that no table has.
/// Kafka takes any name, for its plugins, and treats the value as a secret.
pub const UNKNOWN_BROKER_KEY: Key =
    Key { doc: "A name that Flotilla does not know.", ..hint("of an unknown name", Password, Any, PLUGINS) };

/// The hints, and two keys that it would be unsafe to ignore.
#[rustfmt::skip]
pub const BROKER_HINTS: &[Key] = &[
    key("authorizer.class.name", String, "", Any, Only("", "there are no permissions, so every client could still delete every topic."), "The plugin that checks permissions."),
    hint("background.threads", Int, Range(1, MAX_I32), THREADS),
    hint("config.providers", List, Any, PLUGINS),
    hint("cordoned.log.dirs", List, Any, ONE_FOLDER),
    hint("follower.fetch.last.tiered.offset.enable", Boolean, Any, TIERED),
    hint("group.consumer.assignment.interval.ms", Int, Range(0, MAX_I32), ASSIGNS_AT_ONCE),
    hint("group.consumer.max.heartbeat.interval.ms", Int, Range(1, MAX_I32), UNBOUNDED),
    hint("group.consumer.max.session.timeout.ms", Int, Range(1, MAX_I32), UNBOUNDED),
    hint("group.consumer.min.heartbeat.interval.ms", Int, Range(1, MAX_I32), UNBOUNDED),
    hint("group.consumer.min.session.timeout.ms", Int, Range(1, MAX_I32), UNBOUNDED),
    hint("group.coordinator.cached.buffer.max.bytes", Int, Range(524_288, MAX_I32), THREADS),
    hint("group.share.assignment.interval.ms", Int, Range(0, MAX_I32), NO_SUCH_GROUPS),
    hint("group.streams.assignment.interval.ms", Int, Range(0, MAX_I32), NO_SUCH_GROUPS),
    hint("listener.security.protocol.map", String, Any, SECURITY),
    hint("log.cleaner.backoff.ms", Long, Range(0, i64::MAX), CLEANER),
    hint("log.cleaner.dedupe.buffer.size", Long, Any, CLEANER),
    key("log.cleaner.enable", Boolean, "true", Any, Only("true", "compaction would go on removing records; change cleanup.policy of the topics."), "Whether compacted topics are compacted."),
    hint("log.cleaner.io.buffer.load.factor", Double, Any, CLEANER),
    hint("log.cleaner.io.buffer.size", Int, Range(0, MAX_I32), CLEANER),
    hint("log.cleaner.io.max.bytes.per.second", Double, Any, CLEANER),
    hint("log.cleaner.threads", Int, Range(1, MAX_I32), CLEANER),
    hint("max.connection.creation.rate", Int, Range(0, MAX_I32), CONNECTIONS),
    hint("max.connections", Int, Range(0, MAX_I32), CONNECTIONS),
    hint("max.connections.per.ip", Int, Range(0, MAX_I32), CONNECTIONS),
    hint("max.connections.per.ip.overrides", String, Any, CONNECTIONS),
    hint("metric.reporters", List, Any, PLUGINS),
    hint("num.io.threads", Int, Range(1, MAX_I32), THREADS),
    hint("num.network.threads", Int, Range(1, MAX_I32), THREADS),
    hint("num.recovery.threads.per.data.dir", Int, Range(1, MAX_I32), THREADS),
    hint("num.replica.fetchers", Int, Range(1, MAX_I32), THREADS),
    hint("principal.builder.class", Class, Any, SECURITY),
    hint("remote.fetch.max.wait.ms", Int, Range(1, MAX_I32), TIERED),
    hint("remote.list.offsets.request.timeout.ms", Long, Range(1, i64::MAX), TIERED),
    hint("remote.log.index.file.cache.total.size.bytes", Long, Range(1, i64::MAX), TIERED),
    hint("remote.log.manager.copier.thread.pool.size", Int, Range(1, MAX_I32), TIERED),
    hint("remote.log.manager.copy.max.bytes.per.second", Long, Range(1, i64::MAX), TIERED),
    hint("remote.log.manager.expiration.thread.pool.size", Int, Range(1, MAX_I32), TIERED),
    hint("remote.log.manager.fetch.max.bytes.per.second", Long, Range(1, i64::MAX), TIERED),
    hint("remote.log.manager.follower.thread.pool.size", Int, Range(1, MAX_I32), TIERED),
    hint("remote.log.reader.threads", Int, Range(1, MAX_I32), TIERED),
    hint("sasl.enabled.mechanisms", List, Any, SECURITY),
    hint("sasl.jaas.config", Password, Any, SECURITY),
    hint("sasl.kerberos.kinit.cmd", String, Any, SECURITY),
    hint("sasl.kerberos.min.time.before.relogin", Long, Any, SECURITY),
    hint("sasl.kerberos.principal.to.local.rules", List, Any, SECURITY),
    hint("sasl.kerberos.service.name", String, Any, SECURITY),
    hint("sasl.kerberos.ticket.renew.jitter", Double, Any, SECURITY),
    hint("sasl.kerberos.ticket.renew.window.factor", Double, Any, SECURITY),
    hint("sasl.login.refresh.buffer.seconds", Int, Any, SECURITY),
    hint("sasl.login.refresh.min.period.seconds", Int, Any, SECURITY),
    hint("sasl.login.refresh.window.factor", Double, Any, SECURITY),
    hint("sasl.login.refresh.window.jitter", Double, Any, SECURITY),
    hint("sasl.mechanism.inter.broker.protocol", String, Any, SECURITY),
    hint("share.coordinator.cached.buffer.max.bytes", Int, Range(524_288, MAX_I32), NO_SUCH_GROUPS),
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
    hint("transaction.partition.verification.enable", Boolean, Any, TRANSACTIONS),
];
