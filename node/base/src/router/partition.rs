//! One running replica on this node: its Raft group, its queue of appends, and the signal that wakes its readers.
//! Owns the read hints, which remember where recent readers stopped. Never appends or reads the log itself.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use model::{GroupId, NodeId, PartitionIndex, TopicId};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::hints::ReadHints;
use super::inbox::Inbox;
use super::lag::Lag;
use super::shard::ShardHandle;
use super::transfers::Transfers;
use crate::memory::{Account, Holder, Memory, Share};
use crate::metrics::TopicTraffic;

/// Which partition a replica is of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    pub topic: Arc<str>,
    pub id: TopicId,
    pub index: PartitionIndex,
}

/// A summary of a replica's Raft status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Role {
    /// The leader that the replica knows.
    pub leader: Option<NodeId>,
    /// The Raft term: the leader epoch.
    pub term: u64,
    pub is_leader: bool,
    /// Whether the replica may serve clients: it is the leader and a quorum answers it.
    pub leads: bool,
}

impl Role {
    /// The short form of a status.
    pub fn of(status: &raft::Status) -> Self {
        Self { leader: status.leader, term: status.term, is_leader: status.is_leader, leads: status.leads() }
    }
}

/// A running replica.
pub struct LocalPartition {
    placement: Placement,
    raft: raft::Group,
    status: watch::Receiver<raft::Status>,
    traffic: TopicTraffic,
    inbox: Arc<Inbox>,
    appends: Account,
    shard: Option<ShardHandle>,
    pulse: watch::Sender<u64>,
    hints: Mutex<ReadHints>,
    lag: Mutex<(Lag, BTreeSet<NodeId>)>,
    transfers: Transfers,
}

impl LocalPartition {
    /// The replica of `placement` behind `raft`, fed through `inbox`.
    pub fn new(
        placement: Placement,
        raft: raft::Group,
        inbox: Arc<Inbox>,
        traffic: TopicTraffic,
        memory: &Memory,
    ) -> Self {
        let appends = memory.account(Share::Appends, Holder::Log(placement.topic.clone()));
        let status = raft.status();
        let pulse = watch::Sender::new(0);
        let hints = Mutex::default();
        let lag = Mutex::default();
        Self {
            placement,
            raft,
            status,
            traffic,
            inbox,
            appends,
            shard: None,
            pulse,
            hints,
            lag,
            transfers: Transfers::default(),
        }
    }

    /// Makes the replica a coordinator shard with this handle.
    pub fn with_shard(self, shard: ShardHandle) -> Self {
        Self { shard: Some(shard), ..self }
    }

    pub fn group(&self) -> GroupId {
        self.raft.id()
    }

    pub fn placement(&self) -> &Placement {
        &self.placement
    }

    /// Topic and partition as operators know them: `orders-0`.
    pub fn name(&self) -> String {
        format!("{}-{}", self.placement().topic, self.placement().index)
    }

    pub fn raft(&self) -> &raft::Group {
        &self.raft
    }

    /// The counters of its topic.
    pub fn traffic(&self) -> &TopicTraffic {
        &self.traffic
    }

    /// The queue of appends.
    pub fn inbox(&self) -> &Arc<Inbox> {
        &self.inbox
    }

    /// The account of the writes that this replica has accepted, and that are not decided yet.
    pub fn appends(&self) -> &Account {
        &self.appends
    }

    /// The handle of the coordinator shard; `None` for a log.
    pub fn shard(&self) -> Option<&ShardHandle> {
        self.shard.as_ref()
    }

    pub fn transfers(&self) -> &Transfers {
        &self.transfers
    }

    pub fn role(&self) -> Role {
        Role::of(&self.status.borrow())
    }

    /// Updates the set of followers that are out of sync. `max` is the time that they may lag.
    pub fn update_in_sync(&self, max: Duration) {
        let is_far_behind = |replica| self.raft.is_caught_up(replica) == Ok(false);
        let mut lag = self.lag.lock();
        // Sleeping followers have confirmed that they hold the whole log, and send no responses while they sleep.
        lag.1 = match self.role().is_leader && !self.raft.is_asleep() {
            true => lag.0.update(&self.raft.metrics(), Instant::now(), max, is_far_behind),
            false => {
                lag.0 = Lag::default();
                BTreeSet::new()
            }
        };
    }

    /// The nodes that were out of sync at the last check, if that check was in the current term.
    pub fn behind(&self) -> BTreeSet<NodeId> {
        let term = self.role().term;
        let lag = self.lag.lock();
        if lag.0.is_of(term) { lag.1.clone() } else { BTreeSet::new() }
    }

    /// Wakes the readers after new records, a new leader, or the end of the replica.
    pub fn pulse(&self) {
        self.pulse.send_modify(|count| *count += 1);
    }

    /// A receiver that changes with every [`Self::pulse`].
    pub fn news(&self) -> watch::Receiver<u64> {
        self.pulse.subscribe()
    }

    /// Remembers that the entry at `index` begins with `offset`.
    pub fn remember(&self, offset: i64, index: u64) {
        self.hints.lock().remember(offset, index);
    }

    /// The nearest remembered (offset, index) at or below `offset`.
    pub fn recall(&self, offset: i64) -> Option<(i64, u64)> {
        self.hints.lock().recall(offset)
    }
}
