//! The part of the cluster's metadata to which releases can add fields, such as users and quotas (ADR 019). Each field
//! is called a *section*.
//!
//! The rest of the metadata is encoded by position, so it cannot gain fields. Sections are encoded with their names,
//! and a section that has its default value is omitted. An older release can thus read a snapshot until a section that
//! it does not know is used.
//!
//! Invariant: sections change only from `storage.version` 4 on, so older snapshot formats, which omit them, lose
//! nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::automation::AutomationState;
use super::migrations::Migration;
use super::quotas::Quotas;
use super::security::Security;
use super::topology::{Origin, SubjectStream};
use crate::named::is_default;

/// The metadata that is stored with field names, so that releases can add fields: for example, users and quotas. A new
/// field is automatically included in snapshots and backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sections {
    /// The `storage.version` that the cluster was created with, or `None` if that was below 4. Some config defaults
    /// depend on it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub founded_at: Option<i16>,
    /// The RabbitMQ policies whose `delivery-limit` a node of 0.5.0 does not apply to classic queues, as pairs of
    /// virtual host and policy name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub policies_sparing_classic: BTreeSet<(String, String)>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub security: Arc<Security>,
    /// The protocol, such as AMQP or NATS, that created each stream, by the stream's Raft group id. Streams are stored
    /// as queues, and an entry here is what marks a queue as a stream.
    #[serde(default, skip_serializing_if = "is_default")]
    pub streams: Arc<BTreeMap<u32, Origin>>,
    /// Whether a node of 0.5.0 creates a RabbitMQ stream for `x-queue-type: stream`, rather than an ordinary queue.
    /// This release always creates a stream.
    #[serde(default, skip_serializing_if = "is_default")]
    pub streams_enabled: bool,
    /// The subjects and retention limits of each NATS JetStream stream, by Raft group id. The partition that stores
    /// Redis string keys has an entry too, because it is implemented as such a stream.
    #[serde(default, skip_serializing_if = "is_default")]
    pub subject_streams: Arc<BTreeMap<u32, Arc<SubjectStream>>>,
    /// The settings of the archive (the continuous backup), or `None` until it is first turned on. Requires storage
    /// level 5 (`storage.version`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub archive: Option<ArchiveSettings>,
    /// The client quotas, disk quotas, and limits of users and virtual hosts. Requires storage level 5
    /// (`storage.version`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub quotas: Arc<Quotas>,
    /// The migrations from other brokers, by name. Requires storage level 6 (`storage.version`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub migrations: BTreeMap<String, Arc<Migration>>,
    /// The pinned partitions, and the other state of automatic repairs and rebalances. Requires storage level 7
    /// (`storage.version`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub automation: Arc<AutomationState>,
    /// The number of replicas that a partition should have, by Raft group id, while it has fewer because the cluster is
    /// too small. Requires storage level 8 (`storage.version`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub desired_replicas: Arc<BTreeMap<u32, usize>>,
    /// The topics that were created automatically with one partition, by Raft group id. A Redis client can make such a
    /// topic a Redis stream. Requires storage level 8 (`storage.version`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub auto_created_topics: Arc<BTreeSet<u32>>,
}

/// The settings of the continuous backup: how often it creates a restore point, and how long it keeps each. The
/// backup's location is configured on each node instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveSettings {
    /// Whether the continuous backup runs. Turning it off keeps its other settings, so that turning it on again does
    /// not fall back to the default retention and delete older restore points.
    pub is_on: bool,
    pub every_ms: u64,
    pub keep_ms: u64,
}
