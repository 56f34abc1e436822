//! Checks the log of a leader that resumes its term after a clean restart (docs/adr/013). Its disk may be an old copy
//! that lacks entries of this very term. The leader would reuse their indexes, and Raft, which compares only terms and
//! indexes, would not notice.
//! Invariant: until a quorum confirms that none of its logs is longer, the leader is in doubt: it appends nothing and
//! serves no client.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use model::ReplicaId;
use model::pauses::Pauses;
use model::planted::{self, Bug};
use tokio::time::sleep;

use super::RaftGroups;
use crate::Group;
use crate::sleep::state::Resumed;
use crate::state_machine::Raft;
use crate::status::{self, Status};
use crate::tasks::Tasks;
use crate::types::{Ballot, Position};
use crate::wire::{Answer, Call, Candidacy};

/// How long a restarted follower waits for its leader to resume. Nodes that start together open thousands of groups in
/// the same order, but not at the same time.
const RESUME_WAIT: Duration = Duration::from_secs(2);
/// The pauses before a voter is asked again, since it may not have opened the group yet.
const BACKOFF: Pauses = Pauses::doubling(Duration::from_millis(25), Duration::from_millis(400));

impl RaftGroups {
    /// Ends the doubt about a resumed leader. A leader that lacks entries steps down first.
    pub(super) async fn resume(self, group: Group, resumed: Resumed) {
        if let Some((replica, held)) = self.find_longer(&group, resumed.last).await {
            tracing::warn!(
                group = %group.id(), %replica, ours = resumed.last.index, theirs = held.index,
                "this leader lacks entries of its own term that another replica holds: the data folder is an older copy of itself; \
                 another leader is elected"
            );
            group.step_down_for(replica).await;
            let mut status = group.status();
            let over = |now: &Status| now.term > resumed.last.term || now.stopped.is_some();
            // An error means that the group has stopped.
            drop(status.wait_for(over).await);
        }
        group.sleep_state().end_doubt();
    }

    /// Finds a voter whose log goes beyond `last` in the same term, and returns it with its last entry. `None` once a
    /// quorum has confirmed that none of its logs is longer, or the term is over. Asks with pre-votes, which change no
    /// state.
    async fn find_longer(&self, group: &Group, last: Position) -> Option<(ReplicaId, Position)> {
        if planted::is(Bug::RestoredUnasked) {
            return None;
        }
        let ballot = Ballot { term: last.term, replica: group.replica(), committed: false };
        let pre_vote = Call::PreVote(Candidacy { candidate: ballot, last: Some(last), transfer: false });
        let mut status = group.status();
        let mut pauses = BACKOFF;
        let begun = |now: &Status| now.is_leader || now.term > last.term || now.stopped.is_some();
        status.wait_for(begun).await.ok()?;
        let mut confirmed = BTreeSet::from([group.replica()]);
        loop {
            let voter_sets = status::voter_sets(group.raft());
            let is_quorum = |confirmed: &BTreeSet<ReplicaId>| {
                let has_majority = |voters: &BTreeSet<_>| voters.intersection(confirmed).count() * 2 > voters.len();
                !voter_sets.is_empty() && voter_sets.iter().all(has_majority)
            };
            let others = voter_sets.iter().flatten().copied().filter(|voter| !confirmed.contains(voter));
            let others: BTreeSet<ReplicaId> = others.collect();
            let asked = others.into_iter().map(|voter| {
                let answer = self.send(group, voter, pre_vote.clone());
                async move { (voter, answer.await) }
            });
            let mut answers: FuturesUnordered<_> = asked.collect();
            while !is_quorum(&confirmed) {
                match answers.next().await {
                    Some((voter, Some(Answer::Vote { vote, last: held, .. }))) if vote.term <= last.term => {
                        if let Some(held) = held.filter(|held| *held > last) {
                            return Some((voter, held));
                        }
                        confirmed.insert(voter);
                    }
                    // A voter with a later term deposes this leader through its answers to heartbeats.
                    Some(_) => {}
                    None => break,
                }
            }
            let now = group.status_now();
            if is_quorum(&confirmed) || !now.is_leader || now.term != last.term {
                return None;
            }
            sleep(pauses.take()).await;
        }
    }
}

/// Suspends timed elections for `RESUME_WAIT`, so that the leader can resume its term. [`Group::elect`] still works.
pub(super) fn expect_leader(raft: &Raft, tasks: &Tasks) {
    raft.runtime_config().elect(false);
    let raft = raft.clone();
    tasks.spawn(async move {
        sleep(RESUME_WAIT).await;
        raft.runtime_config().elect(true);
    });
}
