//! Which partitions the last versions of the image changed, so that a node follows a new image without walking all
//! partitions. Invariant: an answer names every change, or there is no answer. Never stored, and never read by apply.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::ids::GroupId;
use crate::limits::JOURNAL_ENTRIES_KEPT;
use crate::shared::SharedMap;

/// The groups of changed partitions, each with the name of its topic.
pub type Changed = BTreeMap<GroupId, Arc<str>>;

#[derive(Clone, Debug, Default)]
pub(super) struct Journal {
    /// Names of topics, by the version that made the change and the group.
    entries: SharedMap<(u64, GroupId), Arc<str>>,
    /// The entries name all changes of the versions after this one.
    complete_after: u64,
}

impl Journal {
    /// A journal that knows nothing of the changes up to `version`.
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

/// An image that was restored from a snapshot equals the original, though its journal is empty.
impl PartialEq for Journal {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Journal {}
