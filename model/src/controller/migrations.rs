//! The controller's record of migrations from other brokers (ADR 058). The record decides which side of each topic is
//! writable, and the partitions follow it (`crate::mirror`). Progress that only `flotilla migrate` understands, such as
//! gaps and pairs of offsets, is stored in notes.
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
    /// A consumer group without an entry is active at the source.
    pub groups: Arc<BTreeMap<String, Side>>,
    pub notes: Arc<BTreeMap<String, Arc<str>>>,
    pub report: RunReport,
    /// The time of the last report or start, in ms since 1970.
    pub reported_ms: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationSource {
    /// Contains neither credentials nor a query.
    pub url: String,
    /// Never changes during a migration. Kafka's cluster id is an example. Empty if the source has no identity.
    pub identity: String,
    /// The patterns of `--only`.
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
    /// A rollback has made the topic read-only, and the source may still lack records.
    Returning,
    /// The topic is read-only, and all its records are verified at the source.
    Returned,
    /// The topic is leaving the migration, and becomes an ordinary topic.
    Released,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigratedTopic {
    pub id: TopicId,
    pub side: Side,
    /// The epoch of the last decision about this topic.
    pub epoch: u64,
    /// Whether retention keeps new records until they are copied back to the source, which a rollback needs.
    pub copies_back: bool,
    /// Whether the side was ever `Flotilla`.
    pub was_writable: bool,
}

/// The progress that `flotilla migrate run` last reported. In each field, `None` means unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunReport {
    /// The number of offsets that the mirrors lack.
    pub lag: Option<u64>,
    /// The number of offsets that the source lacks.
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
    /// Whether a topic may go from this side to `next`. A topic that was cut over never becomes a mirror again.
    pub fn leads_to(self, next: Self) -> bool {
        match (self, next) {
            (Self::Source | Self::Returning, Self::Flotilla)
            | (Self::Flotilla, Self::Returning)
            | (Self::Returning, Self::Returned)
            | (_, Self::Released) => true,
            _ => self == next,
        }
    }

    /// The phase that the partitions of a topic on this side must reach.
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
