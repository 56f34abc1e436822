//! Finds out whether a log of the source clashes with what the cluster already has. The dry run and the migration of
//! every source decide with [`Target::check`].
//!
//! Invariant: a log never joins one that another protocol or another migration owns, or one that has records. The
//! caller skips the logs that its own migration has copied.

use std::collections::BTreeMap;

use anyhow::Result;
use model::controller::topology::{DEFAULT_VHOST, LogKind, SUBJECTS_EXCHANGE, topic_name};
use model::subject;
use node_services::migrations::Migration;
use node_tools::{api, output};

use crate::endpoint::Protocol;
use crate::notes::{self, Side};
use crate::rename::Renames;
use crate::source::Log;

/// Why a log stays at the source.
#[derive(Clone, Debug, thiserror::Error)]
#[error("name clash: {reason}. {remedy}")]
pub struct Clash {
    pub reason: String,
    pub remedy: &'static str,
}

/// By the name of the log at the source.
pub type Clashes = BTreeMap<String, Clash>;

impl Clash {
    pub fn new(protocol: Protocol, reason: String) -> Self {
        let remedy = match protocol {
            Protocol::Kafka | Protocol::Redis => {
                "Give it another name with `run --rename OLD=NEW`, or leave it out with --only"
            }
            Protocol::Nats | Protocol::Amqp => {
                "Use another virtual host with --vhost, give it another name with `run --rename OLD=NEW`, or leave it \
                 out with --only"
            }
        };
        Self { reason, remedy }
    }

    pub fn with_kind(protocol: Protocol, kind: LogKind, name: &str) -> Self {
        Self::new(protocol, format!("Flotilla already has the {kind} {name}"))
    }

    pub fn with_migration(protocol: Protocol, name: &str, source: &str) -> Self {
        Self::new(protocol, format!("{name} in Flotilla belongs to the migration from {source}"))
    }

    fn with_records(protocol: Protocol, kind: LogKind, name: &str) -> Self {
        let mut clash = Self::new(protocol, format!("Flotilla already has records in the {kind} {name}"));
        match protocol {
            Protocol::Redis => {
                clash.remedy = "Give it another name with `run --rename OLD=NEW`, leave it out with --only, or merge \
                                the two streams with `cutover --stream OLD --late`";
            }
            Protocol::Amqp => {
                clash.remedy = "Use another virtual host with --vhost, give it another name with --rename OLD=NEW, or \
                                merge the two queues with --rename OLD=OLD";
            }
            Protocol::Kafka | Protocol::Nats => {}
        }
        clash
    }
}

/// A log of the source, and where it is to go.
pub struct Arrival<'a> {
    pub protocol: Protocol,
    pub vhost: &'a str,
    pub log: &'a Log,
    pub renames: &'a Renames,
}

/// A log that Flotilla has.
#[derive(Clone, Copy)]
pub struct Occupant {
    pub kind: LogKind,
    pub partitions: i32,
    /// Whether a queue or a stream has ever had a message. True if that is unknown.
    pub is_used: bool,
}

pub struct Binding {
    pub vhost: String,
    pub exchange: String,
    pub destination: String,
    pub key: String,
}

/// What the cluster has at one time.
#[derive(Default)]
pub struct Target {
    topics: BTreeMap<String, Occupant>,
    /// Queues and streams, by virtual host and name. The topic of a queue can have another name.
    queues: BTreeMap<(String, String), Occupant>,
    /// The names of the topics, with each `.` replaced by `_`.
    by_collision_key: BTreeMap<String, String>,
    /// The URL of the source of each topic that another migration has.
    owners: BTreeMap<String, String>,
    pub bindings: Vec<Binding>,
}

impl Target {
    /// Reads what a source with this protocol can clash with. `others` are the migrations from other sources.
    pub async fn read(admin: &str, protocol: Protocol, others: &[Migration]) -> Result<Self> {
        let mut target = Self::default();
        for other in others {
            let renames = Renames::stored(other);
            for key in notes::redis_streams(other) {
                let topic = topic_name(DEFAULT_VHOST, renames.name_on(Side::Flotilla, key));
                target.owners.insert(topic, other.source.url.clone());
            }
        }

        let kind_of = |key: &str| LogKind::of_key(key).unwrap_or(LogKind::Topic);
        for topic in api::topics(admin).bulk().await? {
            let has_topic =
                |other: &&Migration| other.topics.get(&topic.name).is_some_and(|it| it.id.to_string() == topic.id);
            if let Some(owner) = others.iter().find(has_topic) {
                target.owners.insert(topic.name.clone(), owner.source.url.clone());
            }
            let partitions = i32::try_from(topic.partitions.len())?;
            target.add_topic(topic.name, Occupant { kind: kind_of(&topic.log_kind), partitions, is_used: true });
        }

        if protocol != Protocol::Kafka {
            for queue in api::queues(admin).bulk().await? {
                // The queue of a running application is empty most of the time.
                let is_used = queue.stats.is_none_or(|stats| stats.traffic.published > 0);
                let occupant = Occupant { kind: kind_of(&queue.log_kind), partitions: 1, is_used };
                target.queues.insert((queue.vhost, queue.name), occupant);
            }
        }
        if matches!(protocol, Protocol::Nats | Protocol::Amqp) {
            for it in api::bindings(admin).bulk().await? {
                let binding =
                    Binding { vhost: it.vhost, exchange: it.source, destination: it.destination, key: it.key };
                target.bindings.push(binding);
            }
        }
        Ok(target)
    }

    fn add_topic(&mut self, name: String, occupant: Occupant) {
        self.by_collision_key.insert(name.replace('.', "_"), name.clone());
        self.topics.insert(name, occupant);
    }

    pub fn occupant(&self, vhost: &str, name: &str) -> Option<Occupant> {
        let queue = self.queues.get(&(vhost.to_owned(), name.to_owned()));
        queue.or_else(|| self.topics.get(&topic_name(vhost, name))).copied()
    }

    /// The URL of the source of another migration that has a log of this name.
    pub fn owner(&self, vhost: &str, name: &str) -> Option<&str> {
        self.owners.get(&topic_name(vhost, name)).map(String::as_str)
    }

    /// `has_records` asks the log in Flotilla, and runs only if that has the right kind.
    pub async fn check(
        &self,
        arrival: &Arrival<'_>,
        has_records: impl Future<Output = Result<bool>>,
    ) -> Result<Option<Clash>> {
        let Arrival { protocol, vhost, log, renames } = *arrival;
        let name = renames.name_on(Side::Flotilla, &log.name);
        let occupant = self.occupant(vhost, name);
        if let Some(other) = renames.log_on(Side::Flotilla, name).filter(|other| *other != log.name) {
            return Ok(Some(Clash::new(protocol, format!("--rename has given the name {name} to {other}"))));
        }
        // A Redis rollback goes by name, so a stream stays with its migration even after its deletion.
        if let Some(source) = self.owner(vhost, name).filter(|_| occupant.is_some() || protocol == Protocol::Redis) {
            return Ok(Some(Clash::with_migration(protocol, name, source)));
        }

        if let Some(Occupant { kind, partitions, .. }) = occupant {
            if !protocol.owns(kind) {
                return Ok(Some(Clash::with_kind(protocol, kind, name)));
            }
            if Box::pin(has_records).await? {
                return Ok(Some(Clash::with_records(protocol, kind, name)));
            }
            // Keys would change their partitions. An offline log has an unknown number of partitions.
            if (1..partitions).contains(&log.partitions) {
                let count = output::counted(log.partitions.unsigned_abs().into(), "partition");
                let reason = format!("the log has {count} at the source, and {partitions} in Flotilla");
                let remedy = "Delete the empty topic in Flotilla, or choose another name with `run --rename OLD=NEW`";
                return Ok(Some(Clash { reason, remedy }));
            }
        }
        Ok(self.collision(arrival, name).or_else(|| self.overlap(arrival, name)))
    }

    /// A queue or a Redis stream avoids a collision with a generated topic name. A mirror needs the name itself.
    fn collision(&self, arrival: &Arrival<'_>, name: &str) -> Option<Clash> {
        if matches!(arrival.protocol, Protocol::Redis | Protocol::Amqp) {
            return None;
        }
        let topic = topic_name(arrival.vhost, name);
        let other = self.by_collision_key.get(&topic.replace('.', "_")).filter(|other| **other != topic)?;
        let reason = format!("Flotilla has the topic {other}, and does not tell . from _ in the name {name}");
        Some(Clash::new(arrival.protocol, reason))
    }

    /// A NATS stream is bound to an exchange with each of its subjects. In the key, `*.#` stands for `>`.
    fn overlap(&self, arrival: &Arrival<'_>, name: &str) -> Option<Clash> {
        let Arrival { vhost, log, .. } = *arrival;
        if log.subjects.is_empty() {
            return None;
        }
        let is_other = |it: &&Binding| it.exchange == SUBJECTS_EXCHANGE && it.vhost == vhost && it.destination != name;
        for Binding { destination, key, .. } in self.bindings.iter().filter(is_other) {
            let pattern = key.strip_suffix("*.#").map_or_else(|| key.clone(), |start| format!("{start}>"));
            if let Some(own) = log.subjects.iter().find(|own| subject::overlap(own, &pattern))
                && self.occupant(vhost, destination).is_some_and(|other| other.kind.has_subjects())
            {
                let reason = format!("the subject {own} overlaps with {pattern} of Flotilla's stream {destination}");
                let remedy = "Use another virtual host with --vhost, or leave it out with --only";
                return Some(Clash { reason, remedy });
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    fn target() -> Target {
        let mut target = Target::default();
        for (name, kind, partitions) in [
            ("used", LogKind::Topic, 1),
            ("empty", LogKind::Topic, 1),
            ("wide", LogKind::Topic, 3),
            ("mirror", LogKind::Topic, 1),
            ("a.b", LogKind::Topic, 1),
            ("jobs", LogKind::Queue, 1),
            ("audit", LogKind::JetStream, 1),
        ] {
            target.add_topic(name.to_owned(), Occupant { kind, partitions, is_used: true });
        }
        target.owners.insert("mirror".to_owned(), "kafka://other:9092".to_owned());
        for (destination, key) in [("audit", "audit.*.#"), ("jobs", "work")] {
            let [vhost, exchange, destination, key] = ["/", SUBJECTS_EXCHANGE, destination, key].map(str::to_owned);
            target.bindings.push(Binding { vhost, exchange, destination, key });
        }
        target
    }

    #[tokio::test]
    async fn only_a_free_name_or_an_empty_log_of_the_same_kind_takes_a_log() {
        use Protocol::{Amqp, Kafka, Nats, Redis};
        let target = target();
        let renames = Renames::parse(&["moved=taken".to_owned(), "onto=jobs".to_owned()]).unwrap();
        for (protocol, vhost, name, subject, expected) in [
            (Kafka, "/", "free", None, None),
            (Kafka, "/", "empty", None, None),
            (Kafka, "/", "a.b", None, None),
            (Kafka, "/", "moved", None, None),
            (Kafka, "/", "used", None, Some("records in the topic used")),
            (Kafka, "/", "wide", None, Some("3 in Flotilla")),
            (Kafka, "/", "mirror", None, Some("belongs to the migration from kafka://other:9092")),
            (Kafka, "/", "a_b", None, Some("the topic a.b")),
            (Kafka, "/", "audit", None, Some("the JetStream stream audit")),
            (Kafka, "/", "onto", None, Some("the queue jobs")),
            (Kafka, "/", "taken", None, Some("given the name taken to moved")),
            (Redis, "/", "empty", None, Some("the topic empty")),
            (Redis, "/", "a_b", None, None),
            (Amqp, "/", "audit", None, Some("the JetStream stream audit")),
            (Amqp, "shop", "audit", None, None),
            (Nats, "/", "a_b", None, Some("the topic a.b")),
            (Nats, "/", "audit", Some("audit.>"), None),
            (Nats, "/", "logins", Some("audit.user.login"), Some("with audit.> of Flotilla's stream audit")),
            (Nats, "/", "logins", Some("work"), None),
            (Nats, "shop", "logins", Some("audit.user.login"), None),
        ] {
            let subjects = Vec::from_iter(subject.map(str::to_owned));
            let log = Log { name: name.to_owned(), partitions: 1, subjects, ..Log::default() };
            let arrival = Arrival { protocol, vhost, log: &log, renames: &renames };
            let found = target.check(&arrival, ready(Ok(name == "used"))).await.unwrap().map(|clash| clash.reason);
            assert_eq!(found.is_some(), expected.is_some(), "{protocol:?} {name}: {found:?}");
            assert!(found.as_deref().unwrap_or_default().contains(expected.unwrap_or_default()), "{name}: {found:?}");
        }
    }
}
