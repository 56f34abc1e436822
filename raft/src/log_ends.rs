//! Lets a leader with damaged data find the end of a follower's log without reading old entries (ADR 067).
//!
//! A new leader normally searches for that end by sending old entries until the follower accepts some. The search never
//! gets past an entry that the leader cannot read, even if the follower has that entry. Every response to a vote
//! request names the voter's last entry, so a damaged leader starts its search there instead.

use std::collections::BTreeMap;

use model::ReplicaId;
use openraft::raft::ConflictHint;
use parking_lot::Mutex;

use crate::types::{LogId, TypeConfig};

/// The last entry of each other voter, when it last responded to a vote request of this replica.
pub(crate) struct LogEnds {
    ends: Mutex<BTreeMap<ReplicaId, LogId>>,
    is_damaged: Box<dyn Fn() -> bool + Send + Sync>,
}

impl LogEnds {
    /// `is_damaged` says whether this replica is known to have damaged data.
    pub(crate) fn new(is_damaged: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { ends: Mutex::default(), is_damaged: Box::new(is_damaged) }
    }

    pub(crate) fn record(&self, voter: ReplicaId, last: LogId) {
        self.ends.lock().insert(voter, last);
    }

    /// Where to continue the search after `follower` has rejected an append. The position may be outdated, which is
    /// safe: the leader counts only the entries that the follower acknowledges.
    pub(crate) fn hint(&self, follower: ReplicaId) -> Option<ConflictHint<TypeConfig>> {
        let last = *self.ends.lock().get(&follower)?;
        (self.is_damaged)().then(|| ConflictHint::new(vec![last]))
    }
}
