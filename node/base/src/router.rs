//! Where every Raft group is: the replicas that run here, and the groups that other nodes report leading.
//! Owns the tables of local partitions and of peers' heartbeats. Actors fill them and the services read them.
//! Invariant: reading never waits. Never starts or stops anything.
mod chain;
mod hints;
pub mod inbox;
pub mod lag;
mod leads;
mod links;
mod liveness;
pub mod partition;
mod pause;
pub mod shard;
mod transfers;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::planted::{self, Bug};
use model::{GroupId, NodeId};
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

pub use chain::{AppendChain, ChainGuard};
pub use inbox::{Admitter, AppendJob, Committed, Inbox, Refused, WakeReason};
pub use leads::{Leads, Led, ReportedQuorum};
pub use liveness::{Liveness, PeerState};
pub use partition::{LocalPartition, Role};
pub use transfers::{PlannedTransfer, Transfers};
pub use verdict::{NodeFault, ProgressReport, Verdict, Verdicts};

/// The leader of a group, as far as this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if one is known and alive.
    pub node: Option<NodeId>,
    /// Its Raft term, 0 if unknown.
    pub term: u64,
}

pub struct Router {
    node: NodeId,
    dead_after: Duration,
    started: Instant,
    pauses: Mutex<pause::Pauses>,
    local: RwLock<BTreeMap<GroupId, Arc<LocalPartition>>>,
    /// The quarantined replicas, each with the reason.
    quarantined: RwLock<BTreeMap<GroupId, String>>,
    /// Why replicas could not be opened the last time.
    unopened: RwLock<BTreeMap<GroupId, String>>,
    controller: RwLock<Option<raft::Group>>,
    peers: RwLock<BTreeMap<NodeId, liveness::Peer>>,
    links: Mutex<links::Links>,
    leads: leads::Cache,
    verdicts: Verdicts,
}

impl Router {
    /// Empty tables of `node`; another node is dead after `dead_after` without a heartbeat.
    pub fn new(node: NodeId, dead_after: Duration) -> Self {
        Self {
            node,
            dead_after,
            started: Instant::now(),
            pauses: Mutex::default(),
            local: RwLock::default(),
            quarantined: RwLock::default(),
            unopened: RwLock::default(),
            controller: RwLock::default(),
            peers: RwLock::default(),
            links: Mutex::default(),
            leads: leads::Cache::default(),
            verdicts: Verdicts::new(node),
        }
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    pub fn verdicts(&self) -> &Verdicts {
        &self.verdicts
    }

    /// Time since this node started.
    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// The running replica of `group`.
    pub fn local(&self, group: GroupId) -> Option<Arc<LocalPartition>> {
        self.local.read().get(&group).cloned()
    }

    /// How many replicas run here.
    pub fn replicas(&self) -> usize {
        self.local.read().len()
    }

    /// All running replicas.
    pub fn locals(&self) -> Vec<Arc<LocalPartition>> {
        self.local.read().values().cloned().collect()
    }

    /// Adds a replica that has started.
    pub fn insert(&self, partition: Arc<LocalPartition>) {
        let group = partition.group();
        self.quarantined.write().remove(&group);
        self.unopened.write().remove(&group);
        self.local.write().insert(group, partition);
        self.role_changed(group);
    }

    /// Records that a replica is quarantined.
    pub fn quarantine(&self, group: GroupId, reason: String) {
        self.quarantined.write().insert(group, reason);
    }

    /// Records why a replica could not be opened.
    pub fn failed_to_open(&self, group: GroupId, reason: String) {
        self.unopened.write().insert(group, reason);
    }

    /// Why the replica of `group` could not be opened the last time.
    pub fn unopened(&self, group: GroupId) -> Option<String> {
        self.unopened.read().get(&group).cloned()
    }

    /// Why the local replica of `group` is quarantined, if it is.
    pub fn quarantined(&self, group: GroupId) -> Option<String> {
        match self.local(group) {
            Some(local) => local.raft().quarantined(),
            None => self.quarantined.read().get(&group).cloned(),
        }
    }

    /// The groups whose local replica is quarantined, or was when it was removed.
    pub fn all_quarantined(&self) -> Vec<GroupId> {
        self.quarantined.read().keys().copied().collect()
    }

    /// Removes a replica that has stopped, and wakes its readers.
    pub fn remove(&self, group: GroupId) {
        if let Some(gone) = self.local.write().remove(&group) {
            gone.pulse();
        }
        self.role_changed(group);
    }

    /// The controller's Raft group, once it runs here.
    pub fn controller(&self) -> Option<raft::Group> {
        self.controller.read().clone()
    }

    /// The running replica of a partition or of the controller.
    pub fn raft(&self, group: GroupId) -> Option<raft::Group> {
        match group {
            GroupId::CONTROLLER => self.controller(),
            _ => self.local(group).map(|local| local.raft().clone()),
        }
    }

    /// Sets the controller's replica when it starts, and clears it when it stops.
    pub fn set_controller(&self, group: Option<raft::Group>) {
        self.unopened.write().remove(&GroupId::CONTROLLER);
        *self.controller.write() = group;
    }

    /// Whether the replica leads and a majority of its voters is alive. A leader that is cut off keeps its role until
    /// it hears of a newer term.
    pub fn leads_on(&self, local: &LocalPartition) -> bool {
        let voters = local.raft().status_now().voters;
        let living = voters.iter().filter(|voter| self.is_alive(voter.node())).count();
        local.role().is_leader && living > voters.len() / 2
    }

    /// Whether a leader that no quorum answers may get one back: no other node has taken over, and a majority of its
    /// voters is alive or only paused.
    pub fn may_still_lead(&self, local: &LocalPartition) -> bool {
        if planted::is(Bug::RefusalOvertaken) {
            return false;
        }
        let status = local.raft().status_now();
        let may_answer = |node| !matches!(self.liveness(node), Liveness::Missing | Liveness::Ended);
        let answering = status.voters.iter().filter(|voter| may_answer(voter.node())).count();
        let is_replaced = self.claim(local.group()).is_some_and(|claim| claim.term > status.term);
        status.is_leader && status.stopped.is_none() && !is_replaced && answering > status.voters.len() / 2
    }

    /// How many partitions `node` leads; 0 if it is not alive.
    pub fn partitions_led_by(&self, node: NodeId) -> usize {
        if node == self.node {
            return self.leads().iter().filter(|(group, _)| group.is_partition()).count();
        }
        match self.peers.read().get(&node) {
            Some(peer) if peer.lives(self.dead_after) => peer.leads.keys().filter(|group| group.is_partition()).count(),
            _ => 0,
        }
    }

    /// The newest claim of another living node to lead `group`.
    pub fn claim(&self, group: GroupId) -> Option<Leadership> {
        let peers = self.peers.read();
        let living = peers.iter().filter(|(_, peer)| peer.lives(self.dead_after));
        let claims = living
            .filter_map(|(node, peer)| Some(Leadership { node: Some(*node), term: peer.leads.get(&group)?.term }));
        claims.max_by_key(|claim| claim.term)
    }

    /// The leader of `group`: the newest term wins among this node's Raft group and the heartbeats of live nodes.
    pub fn leader(&self, group: GroupId) -> Leadership {
        let own = self.role(group).map(|role| Leadership { node: role.leader, term: role.term });
        let claimed = self.claim(group).unwrap_or(Leadership { node: None, term: 0 });
        let best = match own {
            Some(own) if own.term > claimed.term || (own.term == claimed.term && own.node.is_some()) => own,
            _ => claimed,
        };
        Leadership { node: best.node.filter(|node| self.is_alive(*node)), term: best.term }
    }

    /// The live node that has just given up leading `group`, with its term.
    pub fn former_leader(&self, group: GroupId) -> Option<Leadership> {
        if let Some(local) = self.local(group).filter(|local| local.transfers().is_planned()) {
            return Some(Leadership { node: Some(self.node), term: local.role().term.saturating_sub(1) });
        }
        let peers = self.peers.read();
        let living = peers.iter().filter(|(_, peer)| peer.lives(self.dead_after));
        let former =
            living.filter_map(|(node, peer)| Some(Leadership { node: Some(*node), term: peer.last_term(group)? }));
        former.max_by_key(|former| former.term)
    }

    fn role(&self, group: GroupId) -> Option<Role> {
        if group == GroupId::CONTROLLER {
            return self.controller().map(|controller| Role::of(&controller.status().borrow()));
        }
        self.local(group).map(|local| local.role())
    }

    /// The role of a partition here may have changed.
    pub fn role_changed(&self, group: GroupId) {
        self.leads.invalidate(group);
    }

    /// The groups that this node leads. Called for every heartbeat, so it checks only groups whose role may have
    /// changed.
    pub fn leads(&self) -> Leads {
        // No task watches the controller's role.
        self.role_changed(GroupId::CONTROLLER);
        self.leads.get(|group| {
            let role = self.role(group).filter(|role| role.is_leader)?;
            Some(Led { term: role.term, behind: self.behind_here(group) })
        })
    }

    /// The nodes whose replica of `group` is out of sync, according to its leader. Does not check that nodes are alive.
    pub fn behind(&self, group: GroupId) -> BTreeSet<NodeId> {
        let Some((leader, mut behind)) = self.leader_and_behind(group) else { return BTreeSet::new() };
        behind.remove(&leader);
        behind
    }

    /// Whether a quorum answers the leader of `group`, by the leader's own report. `None` if there is no such report.
    pub fn reported_quorum(&self, group: GroupId) -> Option<ReportedQuorum> {
        let (leader, behind) = self.leader_and_behind(group)?;
        if behind.contains(&leader) {
            return Some(ReportedQuorum::Lacking);
        }
        let has_just_resumed = self.peers.read().get(&leader).is_some_and(liveness::Peer::has_just_resumed);
        Some(if has_just_resumed { ReportedQuorum::Unconfirmed } else { ReportedQuorum::Present })
    }

    /// The leader of `group`, and its [`Led::behind`].
    fn leader_and_behind(&self, group: GroupId) -> Option<(NodeId, BTreeSet<NodeId>)> {
        let leader = self.leader(group).node?;
        if leader == self.node {
            return Some((leader, self.behind_here(group)));
        }
        Some((leader, self.peers.read().get(&leader)?.leads.get(&group)?.behind.clone()))
    }

    /// [`Led::behind`] of a group that this node leads.
    fn behind_here(&self, group: GroupId) -> BTreeSet<NodeId> {
        let mut behind = self.local(group).map(|local| local.behind()).unwrap_or_default();
        if self.role(group).is_some_and(|role| role.is_leader && !role.leads) {
            behind.insert(self.node);
        }
        behind
    }

    /// Updates the in-sync replicas of the partitions led here.
    pub fn update_in_sync(&self, max: Duration) {
        for (group, led) in self.leads().iter() {
            let Some(local) = self.local(*group) else { continue };
            local.update_in_sync(max);
            if self.behind_here(*group) != led.behind {
                self.role_changed(*group);
            }
        }
    }
}
