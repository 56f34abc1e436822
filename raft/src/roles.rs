//! Waits for changes of a replica's role, leader and members.
//!
//! openraft publishes these in its server metrics. On a follower those metrics also change with every append, because
//! they include the time of the last contact with the leader. So a follower watches them only after a new vote, or
//! after a write to its log that can change the members.

use std::sync::Arc;

use openraft::async_runtime::watch::{RecvError, WatchReceiver};
use openraft::metrics::RaftServerMetrics;
use openraft::raft::VoteProgress;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::Notify;

use crate::state_machine::Raft;
use crate::types::TypeConfig;

pub(crate) struct RoleChanges {
    metrics: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    votes: VoteProgress<TypeConfig>,
    members_written: Arc<Notify>,
    /// A vote or the members were written, and the metrics may not show that yet.
    is_change_expected: bool,
}

impl RoleChanges {
    /// `members_written` comes from the replica's log store.
    pub(crate) fn new(raft: &Raft, members_written: Arc<Notify>) -> Self {
        let votes = raft.watch_vote_progress();
        Self { metrics: raft.server_metrics(), votes, members_written, is_change_expected: true }
    }

    /// Returns when the caller should read the metrics again. Fails once the replica has stopped.
    pub(crate) async fn next(&mut self, follows_leader: bool) -> Result<(), RecvError> {
        tokio::select! {
            biased;
            changed = self.votes.changed() => changed?,
            () = self.members_written.notified() => {}
            changed = self.metrics.changed(), if self.is_change_expected || !follows_leader => {
                self.is_change_expected = false;
                return changed;
            }
        }

        // Either the current metrics show the write, or their next version does.
        drop(self.metrics.borrow_and_update());
        self.is_change_expected = true;
        Ok(())
    }
}
