//! Stores Kafka's client quotas, RabbitMQ's limits for users and virtual hosts, and disk quotas, all in one table.
//!
//! An entry maps an *entity*, such as a user, to its limits. Several entries can match a client, and the most specific
//! one applies. The controller only stores the table; the nodes enforce it. Values are stored as integer thousandths,
//! because the stored format has no floating-point numbers.
//!
//! Invariant: every entry has at least one value.
mod change;
mod disk;
mod section;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

pub use change::QuotaChange;
pub use disk::DiskTenants;
pub(super) use section::{drop_limits_of, set_quotas};

/// Quota values are stored as integer thousandths, so a quota of 1 is stored as 1,000.
pub const QUOTA_UNIT: u64 = 1_000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QuotaName {
    Named(String),
    /// Kafka's default entity, which matches every user, client id or address that has no quota entry of its own. The
    /// usage of each is measured separately.
    Default,
}

/// Who or what a quota limits: a user, a client id, a user with a client id, an IP address, a virtual host, or all
/// topics with a name prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QuotaEntity {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<QuotaName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_id: Option<QuotaName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip: Option<QuotaName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vhost: Option<String>,
    /// The prefix of the topic names that share a disk quota. Requires storage level 6 (`storage.version`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic_prefix: Option<String>,
}

impl QuotaEntity {
    pub fn of_user(name: &str) -> Self {
        Self { user: Some(QuotaName::Named(name.to_owned())), ..Self::default() }
    }

    pub fn of_vhost(name: &str) -> Self {
        Self { vhost: Some(name.to_owned()), ..Self::default() }
    }

    pub fn of_topic_prefix(prefix: &str) -> Self {
        Self { topic_prefix: Some(prefix.to_owned()), ..Self::default() }
    }
}

/// Names who a quota applies to in error and audit messages, such as `user 'ann', the default client id`.
impl fmt::Display for QuotaEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let vhost = self.vhost.clone().map(QuotaName::Named);
        let prefix = self.topic_prefix.clone().map(QuotaName::Named);
        let parts = [
            ("user", &self.user),
            ("client id", &self.client_id),
            ("address", &self.ip),
            ("vhost", &vhost),
            ("topic prefix", &prefix),
        ];
        let words = parts.into_iter().filter_map(|(kind, name)| match name.as_ref()? {
            QuotaName::Named(name) => Some(format!("{kind} '{name}'")),
            QuotaName::Default => Some(format!("the default {kind}")),
        });
        f.write_str(&words.collect::<Vec<_>>().join(", "))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QuotaKey {
    ProducerByteRate,
    ConsumerByteRate,
    ControllerMutationRate,
    /// Kafka's `request_percentage`. It is stored and reported for compatibility, but not enforced.
    RequestPercentage,
    ConnectionCreationRate,
    MaxConnections,
    MaxChannels,
    MaxQueues,
    /// The disk quota of a virtual host or a topic prefix. Requires storage level 6 (`storage.version`).
    MaxDiskBytes,
}

impl QuotaKey {
    pub const ALL: [Self; 9] = [
        Self::ProducerByteRate,
        Self::ConsumerByteRate,
        Self::ControllerMutationRate,
        Self::RequestPercentage,
        Self::ConnectionCreationRate,
        Self::MaxConnections,
        Self::MaxChannels,
        Self::MaxQueues,
        Self::MaxDiskBytes,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::ProducerByteRate => "producer_byte_rate",
            Self::ConsumerByteRate => "consumer_byte_rate",
            Self::ControllerMutationRate => "controller_mutation_rate",
            Self::RequestPercentage => "request_percentage",
            Self::ConnectionCreationRate => "connection_creation_rate",
            Self::MaxConnections => "max-connections",
            Self::MaxChannels => "max-channels",
            Self::MaxQueues => "max-queues",
            Self::MaxDiskBytes => "max-disk-bytes",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|key| key.name() == name)
    }

    /// Whether this quota is managed like RabbitMQ's limits, such as `max-connections`. The others are Kafka's client
    /// quotas.
    pub fn is_limit(self) -> bool {
        matches!(self, Self::MaxConnections | Self::MaxChannels | Self::MaxQueues | Self::MaxDiskBytes)
    }
}

/// The quotas that are set for one user, client id or other entity, such as `producer_byte_rate`. Each value is
/// multiplied by 1,000, so that fractions can be stored as integers.
pub type QuotaValues = BTreeMap<QuotaKey, u64>;

/// Converts a quota from its stored form, in thousandths, to the number that clients see. `u64::MAX` stands for Java's
/// `Long.MAX_VALUE`, which is commonly used for "no limit".
pub fn quota_value(thousandths: u64) -> f64 {
    if thousandths == u64::MAX { i64::MAX as f64 } else { thousandths as f64 / QUOTA_UNIT as f64 }
}

/// All quotas of the cluster, by the user, client id or other entity that they limit. The map is serialized as a list,
/// because the keys of a JSON object must be strings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quotas(BTreeMap<QuotaEntity, QuotaValues>);

impl Serialize for Quotas {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(&self.0)
    }
}

impl<'de> Deserialize<'de> for Quotas {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(Vec::<(QuotaEntity, QuotaValues)>::deserialize(deserializer)?.into_iter().collect()))
    }
}

impl Quotas {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&QuotaEntity, &QuotaValues)> {
        self.0.iter()
    }

    /// The quota, multiplied by 1,000, that is set for exactly this user, client id or other entity. Does not fall back
    /// to Kafka's default quotas.
    pub fn get(&self, entity: &QuotaEntity, key: QuotaKey) -> Option<u64> {
        self.0.get(entity)?.get(&key).copied()
    }

    /// Finds the quota that applies to a Kafka client, and returns who it is set for and its value times 1,000. The
    /// precedence is Kafka's: the named user, the default user, then no user; and for each of these the named client
    /// id, the default id, then no id.
    pub fn of_client(&self, user: &str, client_id: &str, key: QuotaKey) -> Option<(QuotaEntity, u64)> {
        let with_user = |user: Option<QuotaName>| {
            choices(client_id).map(|client_id| QuotaEntity { user: user.clone(), client_id, ..QuotaEntity::default() })
        };
        self.first(choices(user).into_iter().flat_map(with_user), key)
    }

    /// Finds the `connection_creation_rate` of an IP address, or else the default for all addresses. Returns which of
    /// the two applies, and the rate times 1,000.
    pub fn of_address(&self, ip: &str) -> Option<(QuotaEntity, u64)> {
        let entities = choices(ip).map(|ip| QuotaEntity { ip, ..QuotaEntity::default() });
        self.first(entities.into_iter(), QuotaKey::ConnectionCreationRate)
    }

    pub fn user_limit(&self, user: &str, key: QuotaKey) -> Option<u64> {
        let entities = choices(user).map(|user| QuotaEntity { user, ..QuotaEntity::default() });
        self.first(entities.into_iter(), key).map(|(_, thousandths)| thousandths / QUOTA_UNIT)
    }

    pub fn vhost_limit(&self, vhost: &str, key: QuotaKey) -> Option<u64> {
        self.get(&QuotaEntity::of_vhost(vhost), key).map(|thousandths| thousandths / QUOTA_UNIT)
    }

    /// The virtual hosts and topic prefixes that have a disk quota, each with its limit in bytes.
    pub fn disk_limits(&self) -> impl Iterator<Item = (&QuotaEntity, u64)> {
        self.0.iter().filter_map(|(entity, values)| Some((entity, values.get(&QuotaKey::MaxDiskBytes)? / QUOTA_UNIT)))
    }

    fn first(&self, mut entities: impl Iterator<Item = QuotaEntity>, key: QuotaKey) -> Option<(QuotaEntity, u64)> {
        entities.find_map(|entity| self.get(&entity, key).map(|thousandths| (entity, thousandths)))
    }
}

/// The three ways in which a quota entry can match a user or a client id, the most specific first: the entry names it,
/// uses Kafka's `<default>`, or has no user or client id part at all.
fn choices(name: &str) -> [Option<QuotaName>; 3] {
    [Some(QuotaName::Named(name.to_owned())), Some(QuotaName::Default), None]
}
