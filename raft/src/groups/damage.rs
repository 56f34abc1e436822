//! Quarantines or repairs a replica whose data `storage` has found to be damaged.
//!
//! A damaged replica can still vote, append and apply, because it only lacks some old data. A quarantine is permanent,
//! so it must not take the group's majority away. The node decides when to call these methods.
//! Invariant: of two replicas that try to quarantine themselves at the same time, at most one succeeds.

use futures::future::join_all;
use model::{GroupId, ReplicaId};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;

use super::RaftGroups;
use crate::wire::{Answer, Call};
use crate::{Group, Kind, quarantine, send_commit_notices, status};

/// With fewer voters, the others are no majority and cannot rebuild a replica.
const REBUILD_VOTERS_MIN: usize = 3;

impl RaftGroups {
    /// Quarantines the damaged replica of `group` if all other voters confirm that they are running, and are a
    /// majority. Returns whether it did.
    pub async fn quarantine_if_redundant(&self, group: GroupId) -> bool {
        let Some(open) = self.get(group) else { return false };
        let Some(reason) = self.inner.reader.damage().reason(group) else { return false };
        if !can_be_rebuilt(&open) {
            return false;
        }

        // This replica confirms nothing while it asks. Otherwise two replicas could each rely on the other.
        open.published().digests().is_quarantine_pending = true;
        let others: Vec<ReplicaId> =
            open.status_now().voters.into_iter().filter(|voter| *voter != open.replica()).collect();
        let answers = join_all(others.into_iter().map(|voter| self.send(&open, voter, Call::Term))).await;

        // A replica that was closed meanwhile must not mark the data of its successor.
        let is_redundant =
            answers.iter().all(|answer| matches!(answer, Some(Answer::Term(_)))) && !open.published().has_ended();
        if is_redundant {
            open.quarantine(&reason);
        } else {
            open.published().digests().is_quarantine_pending = false;
        }
        is_redundant
    }

    /// Quarantines the replica of `group` if damaged data has stopped it, for example an entry that it has to apply.
    /// Reopening the replica would only read that data again. This quarantine is not stored: the other replicas may be
    /// unable to rebuild this one, and a restart of the node then gives the disk another chance.
    pub fn quarantine_if_stopped_by_damage(&self, group: GroupId) {
        if let Some(reason) = self.inner.reader.damage().reason(group)
            && let Some(open) = self.get(group)
            && has_storage_error(&open)
            && can_be_rebuilt(&open)
            && open.published().set_quarantined(&reason)
        {
            quarantine::log(group, &reason);
        }
    }

    /// Starts to repair a controller or coordinator in place. Its whole state is in memory, so a new snapshot can
    /// replace the stored snapshot and all applied entries. Does nothing for a partition.
    pub fn rewrite_from_memory(&self, group: GroupId) {
        let Some(open) = self.get(group).filter(|open| open.kind() != Kind::Partition && !open.mark().stopped) else {
            return;
        };
        let Some(applied) = open.published().last() else { return };

        // A follower that waits for a damaged entry would block the purge forever. An overdue purge interrupts the
        // follower's stream at its next response, and commit notices make sure that there is one.
        for learner in open.status_now().learners {
            send_commit_notices(&open, learner.node());
        }
        let replica = open.clone();
        open.spawn(async move {
            status::snapshot_and_purge_to(group, replica.raft(), replica.published(), Some(applied.index)).await;
            replica.published().make_purge_overdue();
        });
    }
}

fn can_be_rebuilt(group: &Group) -> bool {
    group.kind() != Kind::Controller && group.status_now().voters.len() >= REBUILD_VOTERS_MIN
}

fn has_storage_error(group: &Group) -> bool {
    let receiver = group.raft().metrics();
    let metrics = receiver.borrow_watched();
    matches!(metrics.running_state, Err(Fatal::StorageError(_)))
}
