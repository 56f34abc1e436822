//! The part of the image that is stored with field names, so that it can grow (ADR 019).
//! Invariant: only commands of storage level 4 or above change it, so the snapshots of lower levels lose nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Image;
use super::migrations::Migration;
use super::quotas::Quotas;
use super::security::Security;
use super::topology::{Origin, SubjectStream};
use crate::named::is_default;

/// One field for each subject. Snapshots, backups, digests and the size of the image include every field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sections {
    /// The storage level at which the cluster was founded; `None` if that was below 4.
    #[serde(default, skip_serializing_if = "is_default")]
    pub founded_at: Option<i16>,
    /// The policies whose delivery limit spares classic queues, as virtual host and name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub policies_sparing_classic: BTreeSet<(String, String)>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub security: Arc<Security>,
    /// The queues that are streams, by the number of their Raft group.
    #[serde(default, skip_serializing_if = "is_default")]
    pub streams: Arc<BTreeMap<u32, Origin>>,
    /// Whether a new queue of the type `stream` is a stream.
    #[serde(default, skip_serializing_if = "is_default")]
    pub streams_enabled: bool,
    /// The rules of the streams that listen to subjects, and of Redis' strings, by the number of their Raft group.
    #[serde(default, skip_serializing_if = "is_default")]
    pub subject_streams: Arc<BTreeMap<u32, Arc<SubjectStream>>>,
    /// `None` until the archive is first turned on. Storage level 5.
    #[serde(default, skip_serializing_if = "is_default")]
    pub archive: Option<ArchiveSettings>,
    /// Storage level 5.
    #[serde(default, skip_serializing_if = "is_default")]
    pub quotas: Arc<Quotas>,
    /// By name. Storage level 6.
    #[serde(default, skip_serializing_if = "is_default")]
    pub migrations: BTreeMap<String, Arc<Migration>>,
}

/// How often the archive gets a point, and how far back its points reach. Its place is a setting of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveSettings {
    /// The rest outlasts `off`, or the next `on` would prune by the default.
    pub is_on: bool,
    pub every_ms: u64,
    pub keep_ms: u64,
}

impl Image {
    /// `None` while the archive is off.
    pub fn archive(&self) -> Option<ArchiveSettings> {
        self.archive_settings().filter(|settings| settings.is_on)
    }

    pub fn archive_settings(&self) -> Option<ArchiveSettings> {
        self.settings.sections.archive
    }
}

/// Tells whether the settings have changed.
pub(super) fn set_archive(image: &mut Image, settings: ArchiveSettings) -> bool {
    let sections = Arc::make_mut(&mut Arc::make_mut(&mut image.settings).sections);
    sections.archive.replace(settings) != Some(settings)
}
