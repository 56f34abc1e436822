//! L4: a sleeping replica wakes within [`LATE`] when its leader's process is down or paused, so that the group elects a
//! new leader without any client request. Nodes that keep standing still wait up to [`SLACK`] longer for each other.

use std::collections::BTreeMap;
use std::time::Duration;

use model::GroupId;

/// The time within which a sleeping replica must wake; see [`super::sleepers_agree::LATE`].
pub use super::sleepers_agree::LATE;
use super::{PAUSES_MIN, SLACK};
use crate::fault::Fault;

/// For each sleeping replica whose leader is down: the leader's node, and since when.
#[derive(Default)]
pub struct OrphansWake {
    since: BTreeMap<(u32, GroupId), (u32, Duration)>,
    /// How often each node was paused.
    pauses: BTreeMap<u32, usize>,
}

impl OrphansWake {
    /// A fault took effect.
    pub fn note(&mut self, fault: &Fault) {
        if let Fault::Pause { node } = fault {
            *self.pauses.entry(*node).or_default() += 1;
        }
    }

    /// Checks the replica of `group` on `node`.
    /// `gone` is its leader's node if the replica sleeps and that node does not run.
    pub fn look(&mut self, at: Duration, node: u32, group: GroupId, gone: Option<u32>) -> Option<String> {
        let Some(leader) = gone else {
            self.since.remove(&(node, group));
            return None;
        };
        let entry = self.since.entry((node, group)).or_insert((leader, at));
        if entry.0 != leader {
            *entry = (leader, at);
        }
        let since = entry.1;
        let stalls = |node| self.pauses.get(&node).is_some_and(|pauses| *pauses >= PAUSES_MIN);
        let bound = if stalls(node) || stalls(leader) { LATE + SLACK } else { LATE };
        (at >= since + bound).then(|| {
            format!(
                "group {group} on node {node} sleeps although the node of its leader, {leader}, is gone since {since:?}"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_sleeps_on_without_a_leader_is_seen() {
        let mut checker = OrphansWake::default();
        let mut look = |second, gone| checker.look(Duration::from_secs(second), 2, GroupId(1), gone).is_some();
        assert!(!look(1, Some(1)) && !look(3, Some(1)) && look(4, Some(1)));
        assert!(!look(5, None) && !look(6, Some(1)), "the replica woke, or its leader is back");
        assert!(!look(9 - 1, Some(3)), "another leader");
        assert!(!look(10, Some(3)) && look(11, Some(3)));
    }

    #[test]
    fn a_node_that_keeps_standing_still_may_wait_longer() {
        for (pauses, late) in [(2, 3), (3, 8)] {
            let mut checker = OrphansWake::default();
            (0..pauses).for_each(|_| checker.note(&Fault::Pause { node: 2 }));
            let is_late = |second: &u64| checker.look(Duration::from_secs(*second), 2, GroupId(1), Some(1)).is_some();
            assert_eq!((0..20).find(is_late), Some(late));
        }
    }
}
