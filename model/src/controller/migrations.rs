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
    /// Increases each time `flotilla migrate run` starts. Commands with an older epoch are rejected, so an earlier
    /// process that is still running cannot change the migration.
    pub epoch: u64,
    /// The migrated topics, by their names in this cluster.
    pub topics: Arc<BTreeMap<String, MigratedTopic>>,
    /// For each consumer group, whether its consumers use the source broker or this cluster. A group without an entry
    /// uses the source broker.
    pub groups: Arc<BTreeMap<String, Side>>,
    pub notes: Arc<BTreeMap<String, Arc<str>>>,
    pub report: RunReport,
    /// The time at which `flotilla migrate run` last started or reported its progress, in ms since 1970.
    pub reported_ms: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationSource {
    /// The URL of the broker that data is migrated from, without credentials and without a query string.
    pub url: String,
    /// Identifies the source broker, for example by its Kafka cluster id, and never changes during a migration. Empty
    /// if the source has no such id.
    pub identity: String,
    /// The patterns of `flotilla migrate --only`, which select the topics, streams or queues to migrate.
    pub only: Vec<String>,
}

/// Whether the clients of a migrated topic or consumer group currently use the source broker or this cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    /// Clients still use the broker that is being migrated from. This cluster only copies the topic's records from
    /// there.
    #[default]
    Source,
    Flotilla,
    /// The migration is being rolled back. The topic is read-only in this cluster, and some of its records may not have
    /// been copied back to the source broker yet.
    Returning,
    /// The migration was rolled back. The topic is read-only in this cluster, and the source broker is verified to have
    /// all its records.
    Returned,
    /// The migration no longer controls the topic, which becomes an ordinary topic of this cluster.
    Released,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigratedTopic {
    pub id: TopicId,
    pub side: Side,
    /// The metadata version at which the topic's migration state last changed, for example when its clients were
    /// switched to this cluster.
    pub epoch: u64,
    /// Whether records that clients write to this cluster are kept, despite retention, until they are copied back to
    /// the source broker. Rolling the migration back requires this.
    pub copies_back: bool,
    /// Whether the migration has ever opened the topic in this cluster for writes by clients.
    pub was_writable: bool,
}

/// The progress that `flotilla migrate run` last reported. A field that is `None` is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunReport {
    /// The number of offsets that remain to be copied from the source broker to this cluster.
    pub lag: Option<u64>,
    /// The number of offsets that clients have written to this cluster and that are not yet copied back to the source
    /// broker, as a rollback would need.
    pub lag_back: Option<u64>,
    pub remaining_seconds: Option<u64>,
    /// One sentence for each problem of the migration, such as a partition whose copying has stopped. The cluster's
    /// health report shows these sentences.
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
    /// Whether a migrated topic may change from this state to `next`. Once its clients have been switched to this
    /// cluster, a topic never goes back to copying from the source broker.
    pub fn leads_to(self, next: Self) -> bool {
        match (self, next) {
            (Self::Source | Self::Returning, Self::Flotilla)
            | (Self::Flotilla, Self::Returning)
            | (Self::Returning, Self::Returned)
            | (_, Self::Released) => true,
            _ => self == next,
        }
    }

    /// The mode that a migrated topic's partitions must switch to in this state: for example, copying from the source
    /// broker, open to clients, or read-only.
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
