//! Gives each partition its previous leader back after a clean restart of the cluster (docs/adr/013). That leader
//! campaigns as soon as it opens the partition, and the followers postpone their own campaigns. Thousands of elections
//! therefore need one round each, and leaderships stay balanced.
//! Only liveness depends on this: the leader has to win an ordinary election in a new term.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use model::{GroupId, ReplicaId};
use tokio::time::sleep;

use crate::Terms;
use crate::log_store::LogStore;
use crate::sleep::state::SleepState;
use crate::state_machine::Raft;
use crate::tasks::Tasks;

/// How long a restarted follower waits for its previous leader. Nodes that start together open thousands of groups in
/// the same order, but not at the same time.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// When a replica that has just opened first campaigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FirstCampaign {
    /// The replica was the leader at a clean shutdown.
    Immediate,
    /// The replica was a follower at a clean shutdown.
    Postponed,
    AfterElectionTimeout,
}

/// The partitions that this node led when it closed them.
pub(super) struct PreviousLeaderships {
    was_clean_shutdown: bool,
    /// The partitions that this process has opened.
    opened: BTreeSet<GroupId>,
    /// The term of each leadership, from this process or the previous one. Opening a partition removes its entry.
    terms: Terms,
}

impl PreviousLeaderships {
    pub(super) fn new(led_at_shutdown: Option<Terms>) -> Self {
        let was_clean_shutdown = led_at_shutdown.is_some();
        Self { was_clean_shutdown, opened: BTreeSet::new(), terms: led_at_shutdown.unwrap_or_default() }
    }

    /// Records that a partition opens. An immediate campaign skips the pre-vote and raises the term, so a replica that
    /// has crashed or failed, and may do so repeatedly, does not get one.
    pub(super) fn open(&mut self, group: GroupId, me: ReplicaId, log: &LogStore) -> FirstCampaign {
        let is_first_opening = self.opened.insert(group);
        let led_term = self.terms.remove(&group);
        match log.leader().filter(|_| is_first_opening && self.was_clean_shutdown) {
            Some((_, leader)) if leader != me => FirstCampaign::Postponed,
            Some((term, _)) if led_term == Some(term) => FirstCampaign::Immediate,
            _ => FirstCampaign::AfterElectionTimeout,
        }
    }

    /// Records that this node has closed a partition which it led in `term`, and that all its writes are durable.
    pub(super) fn close(&mut self, group: GroupId, term: u64) {
        self.terms.insert(group, term);
    }

    /// Forgets a destroyed replica.
    pub(super) fn forget(&mut self, group: GroupId) {
        self.opened.remove(&group);
        self.terms.remove(&group);
    }

    pub(super) fn terms(&self) -> Terms {
        self.terms.clone()
    }
}

/// Stops the election timer for `LEADER_TIMEOUT`. [`crate::Group::elect`] still works.
pub(super) fn expect_leader(raft: Raft, sleep_state: Arc<SleepState>, tasks: &Tasks) {
    sleep_state.set_expecting_leader(&raft, true);
    tasks.spawn(async move {
        sleep(LEADER_TIMEOUT).await;
        sleep_state.set_expecting_leader(&raft, false);
    });
}
