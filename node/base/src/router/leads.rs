//! The groups that this node leads, as its heartbeats list them. Only groups whose role may have changed are asked
//! again. Invariant: the list is ordered by group, and stays the same allocation while nothing in it changes.
use std::collections::BTreeSet;
use std::sync::Arc;

use model::{GroupId, NodeId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// What a leader says of a group it leads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Led {
    pub term: u64,
    /// Nodes whose replica is not in sync ([`super::lag`]). A leader that no quorum answers lists itself too.
    pub behind: BTreeSet<NodeId>,
}

/// What a leader reports about its quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportedQuorum {
    Present,
    /// The leader reports a quorum, but has just resumed after a long pause and may not know yet that a node is dead.
    Unconfirmed,
    Lacking,
}

/// The groups that a node leads.
pub type Leads = Arc<Vec<(GroupId, Led)>>;

#[derive(Default)]
pub(super) struct Cache {
    leads: Mutex<Leads>,
    stale: Mutex<BTreeSet<GroupId>>,
}

impl Cache {
    pub fn invalidate(&self, group: GroupId) {
        self.stale.lock().insert(group);
    }

    /// Returns the list, after calling `ask` for each stale group to learn whether this node leads it.
    pub fn get(&self, mut ask: impl FnMut(GroupId) -> Option<Led>) -> Leads {
        let mut leads = self.leads.lock();
        let stale = std::mem::take(&mut *self.stale.lock());
        for group in stale {
            match (leads.binary_search_by_key(&group, |(known, _)| *known), ask(group)) {
                (Ok(place), Some(led)) if leads[place].1 != led => Arc::make_mut(&mut *leads)[place].1 = led,
                (Ok(place), None) => drop(Arc::make_mut(&mut *leads).remove(place)),
                (Err(place), Some(led)) => Arc::make_mut(&mut *leads).insert(place, (group, led)),
                (Ok(_), Some(_)) | (Err(_), None) => {}
            }
        }
        leads.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stale_groups_are_asked() {
        let cache = Cache::default();
        let change = |group: u32, term: Option<u64>| {
            cache.invalidate(GroupId(group));
            cache.get(|asked| {
                assert_eq!(asked, GroupId(group));
                term.map(|term| Led { term, behind: BTreeSet::new() })
            })
        };
        for group in [3, 1, 2] {
            change(group, Some(1));
        }
        change(2, None);
        let leads = change(3, Some(2));
        assert_eq!(leads.iter().map(|(group, led)| (group.0, led.term)).collect::<Vec<_>>(), [(1, 1), (3, 2)]);
        assert!(Arc::ptr_eq(&leads, &change(3, Some(2))) && Arc::ptr_eq(&leads, &change(4, None)));
    }
}
