//! Chooses the replica to copy from. As in Raft's ReadIndex, a leader counts only if a majority knows no later term.
//! Invariant: the chosen replica has applied every entry that was acknowledged before the replicas were asked.

use std::collections::BTreeSet;

use model::ReplicaId;
use model::planted::{self, Bug};
use serde::{Deserialize, Serialize};

use crate::Group;

/// How far a replica has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub replica: ReplicaId,
    pub term: u64,
    pub applied: u64,
    /// The sets of voters, if the replica leads and knows every committed entry.
    pub leads: Option<Vec<BTreeSet<ReplicaId>>>,
}

impl Progress {
    /// `None` if the replica has stopped.
    pub fn of(group: &Group) -> Option<Self> {
        let metrics = group.metrics();
        let term = metrics.status.term;
        let leads = group.knows_end() && group.status_now().term == term;
        let applied = *group.applied().borrow();
        let progress = Self { replica: group.replica(), term, applied, leads: leads.then_some(metrics.voter_sets) };
        metrics.status.stopped.is_none().then_some(progress)
    }

    /// Notes the replica's term at the end of a pause. Elections go on meanwhile, and their winner may run on a node
    /// that has not paused. The copy would lack its decisions, but hold their effects, such as a transaction's marker.
    pub fn note_term(&mut self, term: u64) {
        if term > self.term {
            self.term = term;
            self.leads = None;
        }
    }

    /// The most advanced of a group's `replicas`; `None` if an absent replica may have acknowledged more.
    pub fn choose<'a>(replicas: &[&'a Self]) -> Option<&'a Self> {
        let is_confirmed = |leader: &Self| {
            let has_majority = |voters: &BTreeSet<ReplicaId>| {
                let agree = replicas.iter().filter(|one| voters.contains(&one.replica) && one.term <= leader.term);
                agree.count() * 2 > voters.len() || planted::is(Bug::BackupOfDeposed)
            };
            leader.leads.as_ref().is_some_and(|sets| sets.iter().all(has_majority))
        };
        if !replicas.iter().copied().any(is_confirmed) {
            return None;
        }
        replicas.iter().copied().max_by_key(|one| (one.applied, one.leads.is_some()))
    }
}

#[cfg(test)]
mod tests {
    use model::NodeId;

    use super::*;

    #[test]
    fn an_election_during_the_pause_leaves_no_replica_to_choose() {
        let replica = |node| ReplicaId::new(NodeId(node), 1);
        let is_chosen = |terms: [u64; 2]| {
            let voters = vec![(1..=3).map(replica).collect()];
            let mut leader = Progress { replica: replica(1), term: 2, applied: 5, leads: Some(voters) };
            let mut follower = Progress { replica: replica(2), term: 1, applied: 4, leads: None };
            leader.note_term(terms[0]);
            follower.note_term(terms[1]);
            Progress::choose(&[&leader, &follower]).is_some()
        };
        assert_eq!([[2, 1], [2, 2], [2, 3], [3, 3]].map(is_chosen), [true, true, false, false]);
    }
}
