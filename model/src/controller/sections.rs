//! The extensible part of the image, with one *section* for each subject (ADR 019).
//!
//! The rest of the image is encoded by position, so it cannot gain fields. The sections are encoded with field names,
//! and a field that has its default value is omitted. An older release can thus read the snapshot until the field is
//! used.
//!
//! Invariant: only commands of storage level 4 or above (`storage.version`) change the sections, so snapshots of lower
//! levels lose nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Image;
use super::migrations::Migration;
use super::quotas::Quotas;
use super::security::Security;
use super::topology::{Origin, SubjectStream};
use crate::named::is_default;

/// The extensible part of the metadata, with one field for each subject, such as security or quotas. Snapshots,
/// backups, digests and the size of the image include every field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sections {
    /// The storage level (`storage.version`) at which the cluster was bootstrapped, or `None` if that level was below
    /// 4.
    #[serde(default, skip_serializing_if = "is_default")]
    pub founded_at: Option<i16>,
    /// The virtual host and name of each policy whose delivery limit does not apply to classic queues.
    #[serde(default, skip_serializing_if = "is_default")]
    pub policies_sparing_classic: BTreeSet<(String, String)>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub security: Arc<Security>,
    /// The protocol that created each stream, by the stream's Raft group id. A queue without an entry is not a stream.
    #[serde(default, skip_serializing_if = "is_default")]
    pub streams: Arc<BTreeMap<u32, Origin>>,
    /// Whether declaring a new queue of the type `stream` creates a stream, and not an ordinary queue.
    #[serde(default, skip_serializing_if = "is_default")]
    pub streams_enabled: bool,
    /// The subjects and limits of the NATS streams and of the log of Redis strings, by Raft group id.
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
}

/// How often the archive gets a restore point, and how long it keeps them. The archive's location is a node setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveSettings {
    /// Turning the archive off keeps the other fields. Otherwise, turning it on again would delete restore points
    /// according to the default retention.
    pub is_on: bool,
    pub every_ms: u64,
    pub keep_ms: u64,
}

impl Image {
    /// The settings of the archive (the continuous backup), or `None` while it is off.
    pub fn archive(&self) -> Option<ArchiveSettings> {
        self.archive_settings().filter(|settings| settings.is_on)
    }

    pub fn archive_settings(&self) -> Option<ArchiveSettings> {
        self.settings.sections.archive
    }
}

/// Stores the archive settings, and returns whether they changed.
pub(super) fn set_archive(image: &mut Image, settings: ArchiveSettings) -> bool {
    let sections = Arc::make_mut(&mut Arc::make_mut(&mut image.settings).sections);
    sections.archive.replace(settings) != Some(settings)
}
