//! S13: every quorum of a configuration intersects every quorum of the next one, and only a voter leads. A joint
//! configuration (the Raft paper, section 6) ensures the intersection, and so does adding or removing a single voter.
//! [`super::committed_durable`] checks that learners count in no majority.

use std::collections::{BTreeMap, BTreeSet};

use model::{GroupId, ReplicaId};

type VoterSets = Vec<BTreeSet<ReplicaId>>;

/// The configuration that each group's leader was last seen with.
#[derive(Default)]
pub struct MembersIntersect {
    last: BTreeMap<GroupId, (u64, VoterSets)>,
}

impl MembersIntersect {
    /// `leader` leads `group` in `term` with these voters. A leader cannot be seen skipping a configuration: between
    /// two lies a round of messages.
    pub fn see(&mut self, group: GroupId, term: u64, leader: ReplicaId, sets: &VoterSets) -> Option<String> {
        let (before, same_leader) = match self.last.get(&group) {
            Some((last_term, _)) if *last_term > term => return None,
            Some((last_term, before)) => (before.clone(), *last_term == term),
            None => (sets.clone(), true),
        };
        self.last.insert(group, (term, sets.clone()));

        // A quorum contains a majority of each set of its configuration, so one intersecting pair of sets is enough.
        let quorums_intersect = before.iter().any(|old| sets.iter().any(|new| majorities_intersect(old, new)));
        if same_leader && !quorums_intersect {
            return Some(format!("the voters of group {group} went from {before:?} to {sets:?} at once"));
        }
        let votes = before.iter().chain(sets).any(|set| set.contains(&leader));
        (!votes).then(|| format!("replica {leader} leads group {group} in term {term}, whose voters are {sets:?}"))
    }
}

/// Disjoint majorities of two sets exist exactly if the union of the sets has enough voters for both.
fn majorities_intersect(old: &BTreeSet<ReplicaId>, new: &BTreeSet<ReplicaId>) -> bool {
    let majority_size = |voters: &BTreeSet<ReplicaId>| voters.len() / 2 + 1;
    majority_size(old) + majority_size(new) > old.union(new).count()
}

#[cfg(test)]
mod tests {
    use model::NodeId;

    use super::*;

    fn replica(node: u32) -> ReplicaId {
        ReplicaId::new(NodeId(node), 1)
    }

    fn set(nodes: &[u32]) -> BTreeSet<ReplicaId> {
        nodes.iter().map(|node| replica(*node)).collect()
    }

    #[test]
    fn a_jump_without_a_joint_configuration_is_seen() {
        let group = GroupId(0);
        let (old, new) = (set(&[1, 2, 3]), set(&[3, 4, 5]));
        let mut checker = MembersIntersect::default();
        for sets in [vec![old.clone()], vec![old.clone(), new.clone()], vec![new.clone()]] {
            assert_eq!(checker.see(group, 2, replica(3), &sets), None);
        }
        assert!(checker.see(group, 2, replica(3), &vec![old]).is_some());
    }

    #[test]
    fn a_direct_change_passes_only_if_all_majorities_intersect() {
        for (voters, is_safe) in [
            (set(&[1, 2, 3, 4]), true),
            (set(&[1, 2]), true),
            (set(&[1, 2, 4]), false),
            (set(&[1, 2, 3, 4, 5]), false),
            (set(&[1]), false),
        ] {
            let mut checker = MembersIntersect::default();
            assert_eq!(checker.see(GroupId(0), 2, replica(1), &vec![set(&[1, 2, 3])]), None);
            // A deposed leader that is seen in between must not hide the change.
            assert_eq!(checker.see(GroupId(0), 1, replica(2), &vec![set(&[1, 2, 3])]), None);
            let sets = vec![voters];
            assert_eq!(checker.see(GroupId(0), 2, replica(1), &sets).is_none(), is_safe, "{sets:?}");
        }
    }

    #[test]
    fn a_learner_that_leads_is_seen() {
        let mut checker = MembersIntersect::default();
        assert!(checker.see(GroupId(0), 2, replica(4), &vec![set(&[1, 2, 3])]).is_some());
    }
}
