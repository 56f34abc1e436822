//! The controller's record of migrations from other brokers (ADR 058). For each topic, the record decides whether
//! clients write to the source broker or to this cluster, and the topic's partitions follow that decision
//! (`crate::mirror`). Progress that only `flotilla migrate` understands, such as gaps and pairs of offsets, is stored
//! in key-value *notes*.
//!
//! Invariant: an epoch is the version of the image that assigned it, so epochs grow across all migrations.

mod change;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::TopicId;
use crate::mirror::MirrorPhase;
pub use change::{CheckedTopic, MigrationChange, MigrationCommand, NoteChange};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migration {
    pub name: String,
    pub source: MigrationSource,
    /// Each start of `flotilla migrate run` raises the epoch, which fences the previous run.
    pub epoch: u64,
    /// The migrated topics, by their names in this cluster.
    pub topics: Arc<BTreeMap<String, MigratedTopic>>,
    /// The cluster that serves each consumer group. A group without an entry is active at the source broker.
    pub groups: Arc<BTreeMap<String, Side>>,
    pub notes: Arc<BTreeMap<String, Arc<str>>>,
    pub report: RunReport,
    /// The time at which `flotilla migrate run` last started or reported its progress, in ms since 1970.
    pub reported_ms: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationSource {
    /// The URL of the source broker, without credentials and without a query string.
    pub url: String,
    /// Identifies the source broker, for example by its Kafka cluster id, and never changes during a migration. Empty
    /// if the source has no such id.
    pub identity: String,
    /// The patterns of `flotilla migrate --only`, which select the topics, streams or queues to migrate.
    pub only: Vec<String>,
}

/// The cluster that currently serves the clients of a topic or a consumer group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    /// Clients use the source broker, and the topic in this cluster is a mirror.
    #[default]
    Source,
    Flotilla,
    /// A rollback has made the topic read-only in this cluster, and the source broker may still lack some of its
    /// records.
    Returning,
    /// After a rollback, the topic is read-only in this cluster, and the source broker is verified to have all its
    /// records.
    Returned,
    /// The topic is leaving the migration, and becomes an ordinary topic.
    Released,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigratedTopic {
    pub id: TopicId,
    pub side: Side,
    /// The epoch (an image version) of the migration's last decision about this topic, such as its cutover.
    pub epoch: u64,
    /// Whether retention keeps new records until they are copied back to the source, which a rollback needs.
    pub copies_back: bool,
    /// Whether the topic was ever cut over, so that clients could write to it in this cluster.
    pub was_writable: bool,
}

/// The progress that `flotilla migrate run` last reported. In each field, `None` means unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunReport {
    /// The number of offsets that remain to be copied from the source broker to this cluster.
    pub lag: Option<u64>,
    /// The number of offsets that remain to be copied back from this cluster to the source broker.
    pub lag_back: Option<u64>,
    pub remaining_seconds: Option<u64>,
    /// One sentence for each stopped log, gap or conflict. The health report shows these sentences.
    pub problems: Vec<String>,
}

impl Migration {
    pub fn note(&self, key: &str) -> Option<&str> {
        self.notes.get(key).map(|value| &**value)
    }

    pub fn group_side(&self, group: &str) -> Side {
        self.groups.get(group).copied().unwrap_or_default()
    }
}

impl Side {
    /// Whether a migrated topic may change from this state to `next`. After its cutover, a topic never goes back to
    /// copying from the source broker.
    pub fn leads_to(self, next: Self) -> bool {
        match (self, next) {
            (Self::Source | Self::Returning, Self::Flotilla)
            | (Self::Flotilla, Self::Returning)
            | (Self::Returning, Self::Returned)
            | (_, Self::Released) => true,
            _ => self == next,
        }
    }

    /// The `MirrorPhase` that a topic's partitions must reach while the topic is in this state of its migration.
    pub fn phase(self) -> MirrorPhase {
        match self {
            Self::Source => MirrorPhase::Copying,
            Self::Flotilla => MirrorPhase::Open,
            Self::Returning | Self::Returned => MirrorPhase::Frozen,
            Self::Released => MirrorPhase::Released,
        }
    }
}

impl std::fmt::Display for Side {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}
