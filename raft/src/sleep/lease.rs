//! Lets a waking leader propose without a round of heartbeats first (ADR 060).
//!
//! openraft rejects proposals without a leader lease, and the lease expires during sleep. Raft's safety does not need
//! the lease, because an entry commits only once a quorum has stored it. A leader that wakes for a proposal therefore
//! answers its first heartbeat to each sleeping follower locally, which renews the lease.
//!
//! Invariant: a local response never confirms a read. openraft counts a response only for reads that began before its
//! heartbeat, so a read is valid if [`LocalResponses::count`] has not changed since the read began.

use std::collections::BTreeSet;
use std::time::Duration;

use model::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::rules::Watched;

/// How long after waking a heartbeat may be answered locally. The first periodic heartbeat comes later, and is sent.
const GRANT_TIMEOUT: Duration = Duration::from_millis(100);

/// The heartbeats that one replica answers in place of its followers.
#[derive(Default)]
pub(crate) struct LocalResponses(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    followers: BTreeSet<NodeId>,
    granted_at: Option<Instant>,
    count: u64,
}

impl LocalResponses {
    /// Allows one local response for each watched node that is alive.
    pub(super) fn grant(&self, watched: &Watched) {
        let mut inner = self.0.lock();
        inner.followers = watched.iter().filter(|(_, boot)| boot.is_some()).map(|(node, _)| *node).collect();
        inner.granted_at = Some(Instant::now());
    }

    /// Whether to answer a heartbeat to `follower` locally. Uses up the grant.
    pub(crate) fn take(&self, follower: NodeId) -> bool {
        let mut inner = self.0.lock();
        let is_granted =
            inner.followers.remove(&follower) && inner.granted_at.is_some_and(|at| at.elapsed() < GRANT_TIMEOUT);
        inner.count += u64::from(is_granted);
        is_granted
    }

    /// How many heartbeats have been answered locally.
    pub(crate) fn count(&self) -> u64 {
        self.0.lock().count
    }
}
