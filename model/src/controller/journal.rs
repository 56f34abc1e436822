//! Records which partitions changed in the recent versions of the image, so that a node can react to a new version
//! without scanning all partitions. The journal is bounded, is never stored, and does not affect any command.
//!
//! Invariant: a query returns either all changes since a version or `None`, never a partial list.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::ids::GroupId;
use crate::limits::JOURNAL_ENTRIES_KEPT;
use crate::shared::SharedMap;

/// The Raft group ids of changed partitions, each with the name of the partition's topic.
pub type Changed = BTreeMap<GroupId, Arc<str>>;

#[derive(Clone, Debug, Default)]
pub(super) struct Journal {
    /// One entry for each change of a partition: the key is the metadata version and the partition's Raft group id, and
    /// the value is the topic's name.
    entries: SharedMap<(u64, GroupId), Arc<str>>,
    /// Every partition change after this metadata version is recorded. Earlier changes may have been dropped.
    complete_after: u64,
}

impl Journal {
    /// Creates an empty record of partition changes. It cannot report changes up to and including metadata version
    /// `version`.
    pub fn after(version: u64) -> Self {
        Journal { entries: SharedMap::default(), complete_after: version }
    }

    pub fn record(&mut self, version: u64, group: GroupId, topic: Arc<str>) {
        self.entries.insert((version, group), topic);
        if self.entries.len() > JOURNAL_ENTRIES_KEPT
            && let Some((&(version, group), _)) = self.entries.first()
        {
            self.entries.remove(&(version, group));
            self.complete_after = version;
        }
    }

    pub fn since(&self, version: u64) -> Option<Changed> {
        let later = self.entries.range((version + 1, GroupId(0))..);
        (version >= self.complete_after).then(|| later.map(|((_, group), topic)| (*group, topic.clone())).collect())
    }
}

/// Comparisons ignore the record of recent partition changes. Snapshots omit that record, and metadata restored from a
/// snapshot must still equal the original.
impl PartialEq for Journal {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Journal {}
