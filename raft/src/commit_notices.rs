//! Tracks the followers that learn of each commit at once, because consumers read from them (ADR 063). Other followers
//! get the commit index with the next entry or heartbeat.

use std::collections::BTreeMap;

use model::NodeId;
use parking_lot::Mutex;

/// The last term in which each node's follower had consumers.
#[derive(Default)]
pub(crate) struct CommitNotices(Mutex<BTreeMap<NodeId, u64>>);

impl CommitNotices {
    pub(crate) fn enable(&self, node: NodeId, term: u64) {
        self.0.lock().insert(node, term);
    }

    pub(crate) fn are_enabled(&self, node: NodeId, term: u64) -> bool {
        self.0.lock().get(&node) == Some(&term)
    }
}
