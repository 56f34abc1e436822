//! Lets a leader that cannot replicate give up its leadership, without waiting for its disk or for another replica.
//!
//! An ordinary transfer fails if the leader has entries that it cannot replicate. The leader then campaigns again, and
//! wins because it has the longest log. A leader that resigns stays out of that election.

use std::time::Duration;

use model::{GroupId, NodeId};

use super::RaftGroups;

/// Long enough for several elections. The limit matters if no other replica can win after all.
const ABSTENTION: Duration = Duration::from_secs(5);

impl RaftGroups {
    /// Stops leading `group`, and invites the voter on `successor` to take over. Returns false and does nothing if the
    /// replica does not lead, has just resigned, or knows no such voter.
    pub fn resign(&self, group: GroupId, successor: NodeId) -> bool {
        let Some(group) = self.get(group) else { return false };
        let status = group.status_now();
        let Some(target) = status.voters.iter().copied().find(|voter| voter.node() == successor) else { return false };
        if !status.leads() || group.sleep_state().is_abstaining() {
            return false;
        }

        group.sleep_state().abstain_for(ABSTENTION);
        group.sleep_state().note_transfer(status.term);
        group.start_timers();
        let raft = group.raft().clone();
        group.spawn(async move { raft.trigger().transfer_leader(target).await });
        true
    }
}
