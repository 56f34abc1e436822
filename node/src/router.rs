//! Where every Raft group is: the replicas that run here, and the groups that other nodes report leading.
//! Owns the tables of local partitions and of peers' heartbeats. Actors fill them and the rooms read them.
//! Invariant: reading never waits. Never starts or stops anything.
pub mod budget;
mod cursors;
pub mod inbox;
pub mod lag;
mod leads;
pub mod partition;
mod pause;
pub mod shard;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::{GroupId, NodeId};
use parking_lot::{Mutex, RwLock};
use tokio::sync::broadcast;
use tokio::time::Instant;

pub use budget::AppendBudget;
pub use inbox::{AppendJob, Committed, Inbox, Refused};
pub use leads::{Leads, Led};
pub use partition::{LocalPartition, Role};

/// A node that is silent this long is gone. A shorter silence may be a pause, or this node may have just started.
const GONE: Duration = Duration::from_secs(5);
/// A reader of [`Router::changes`] that falls further behind gets a lag error.
const CHANGES_KEPT: usize = 4_096;

/// The leader of a group, as far as this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if one is known and alive.
    pub node: Option<NodeId>,
    /// Its Raft term, 0 if unknown.
    pub term: u64,
}

/// What a node's heartbeats say.
#[derive(Clone, Debug)]
pub struct PeerState {
    /// The boot id, which changes with every start of the node's process.
    pub boot: u64,
    /// Whether the peer receives the heartbeats of this process.
    pub hears_us: bool,
    /// The version of the peer's controller image.
    pub image_version: u64,
    /// The peer's disk takes writes.
    pub disk_ok: bool,
    /// The peer is stopping and accepts no leadership.
    pub stopping: bool,
    /// The groups that the peer leads.
    pub leads: Arc<BTreeMap<GroupId, Led>>,
    /// The terms of `leads`, which change less often.
    terms: Arc<BTreeMap<GroupId, u64>>,
    seen: Instant,
    /// The peer's process has ended.
    ended: bool,
}

impl PeerState {
    /// The state from a heartbeat that has just arrived, without the led groups.
    pub fn now(boot: u64, hears_us: bool, image_version: u64, disk_ok: bool, stopping: bool) -> Self {
        let (leads, terms) = (Arc::default(), Arc::default());
        Self { boot, hears_us, image_version, disk_ok, stopping, leads, terms, seen: Instant::now(), ended: false }
    }

    fn lives(&self, dead_after: Duration) -> bool {
        !self.ended && self.seen.elapsed() < dead_after
    }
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
    peers: RwLock<BTreeMap<NodeId, PeerState>>,
    changes: broadcast::Sender<GroupId>,
    leads: leads::Cache,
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
            changes: broadcast::Sender::new(CHANGES_KEPT),
            leads: leads::Cache::default(),
        }
    }

    pub fn node(&self) -> NodeId {
        self.node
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
        self.changed(group);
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
        self.changed(group);
    }

    /// The controller's Raft group, once it runs here.
    pub fn controller(&self) -> Option<raft::Group> {
        self.controller.read().clone()
    }

    /// Sets the controller's replica when it starts, and clears it when it stops.
    pub fn set_controller(&self, group: Option<raft::Group>) {
        *self.controller.write() = group;
    }

    /// The groups whose replica on this node starts or ends from now on.
    pub fn changes(&self) -> broadcast::Receiver<GroupId> {
        self.changes.subscribe()
    }

    fn changed(&self, group: GroupId) {
        self.role_changed(group);
        let _no_reader = self.changes.send(group);
    }

    /// Records a heartbeat; `leads` is `None` if the led groups are unchanged. Returns whether the node has restarted.
    pub fn heard(&self, from: NodeId, reported: PeerState, leads: Option<BTreeMap<GroupId, Led>>) -> bool {
        let mut peers = self.peers.write();
        let state = peers.entry(from).or_insert_with(|| reported.clone());
        let restarted = state.boot != reported.boot;
        let before = std::mem::replace(state, reported);
        if !restarted {
            (state.leads, state.terms) = (before.leads, before.terms);
        }
        if let Some(leads) = leads {
            let terms: BTreeMap<_, _> = leads.iter().map(|(group, led)| (*group, led.term)).collect();
            if *state.terms != terms {
                state.terms = Arc::new(terms);
            }
            state.leads = Arc::new(leads);
        }
        restarted
    }

    /// The boot id of another node, if it is alive.
    pub fn hears(&self, node: NodeId) -> Option<u64> {
        let peers = self.peers.read();
        peers.get(&node).filter(|peer| peer.lives(self.dead_after)).map(|peer| peer.boot)
    }

    /// The last known boot id of another node, alive or not.
    pub fn heard_last(&self, node: NodeId) -> Option<u64> {
        self.peers.read().get(&node).map(|peer| peer.boot)
    }

    /// The state of the other nodes, from which `raft` decides which groups may sleep.
    pub fn cluster_view(&self) -> raft::ClusterView {
        let peers = self.peers.read();
        let living = peers.iter().filter(|(_, peer)| peer.lives(self.dead_after));
        let neighbour = |(node, peer): (&NodeId, &PeerState)| {
            let PeerState { boot, hears_us, terms, .. } = peer;
            (*node, raft::Neighbour { boot: *boot, hears_us: *hears_us, leads: terms.clone() })
        };
        let ended = peers.iter().filter(|(_, peer)| peer.ended).map(|(node, _)| *node);
        raft::ClusterView { living: living.map(neighbour).collect(), ended: ended.collect() }
    }

    /// Whether `node` is this node or has sent a heartbeat recently.
    pub fn is_alive(&self, node: NodeId) -> bool {
        node == self.node || self.peers.read().get(&node).is_some_and(|peer| peer.lives(self.dead_after))
    }

    /// Records that `node` refused a TCP connection at `at`. If no heartbeat has arrived since and one is overdue, its
    /// process has ended, and it counts as dead at once.
    pub fn refused(&self, node: NodeId, at: Instant) {
        if let Some(peer) = self.peers.write().get_mut(&node) {
            peer.ended |= at > peer.seen && peer.seen.elapsed() >= self.dead_after / 2;
        }
    }

    /// Whether the process of `node` is known to have ended.
    pub fn has_ended(&self, node: NodeId) -> bool {
        self.peers.read().get(&node).is_some_and(|peer| peer.ended)
    }

    /// Whether `node` is alive and not stopping.
    pub fn stays(&self, node: NodeId) -> bool {
        self.is_alive(node) && !self.peers.read().get(&node).is_some_and(|peer| peer.stopping)
    }

    /// Whether to avoid `node` for new replicas: its heartbeats have stopped, or never began.
    pub fn is_given_up(&self, node: NodeId) -> bool {
        let heard = self.peers.read().contains_key(&node);
        !self.is_alive(node) && (heard || self.started.elapsed() >= GONE)
    }

    /// Whether `node` is silent but may resume: its process is not known to have ended, and it is not gone.
    pub fn is_paused(&self, node: NodeId) -> bool {
        let paused = |peer: &PeerState| !peer.ended && !peer.lives(self.dead_after);
        self.peers.read().get(&node).is_some_and(paused) && !self.is_gone(node)
    }

    /// Whether `node` has been silent long enough that its node id and its exclusive queues may be released.
    pub fn is_gone(&self, node: NodeId) -> bool {
        let silent = self.peers.read().get(&node).map_or(self.started.elapsed(), |peer| peer.seen.elapsed());
        node != self.node && silent >= GONE.max(self.dead_after)
    }

    /// Whether the replica leads and a majority of its voters is alive. A leader that is cut off keeps its role until
    /// it hears of a newer term.
    pub fn leads_on(&self, local: &LocalPartition) -> bool {
        let voters = local.raft().status_now().voters;
        let living = voters.iter().filter(|voter| self.is_alive(voter.node())).count();
        local.role().is_leader && living > voters.len() / 2
    }

    /// Whether `node` lives and its disk takes writes.
    pub fn has_space(&self, node: NodeId) -> bool {
        self.is_alive(node) && self.peers.read().get(&node).is_none_or(|peer| peer.disk_ok)
    }

    /// The state from the last heartbeat of `node`.
    pub fn peer(&self, node: NodeId) -> Option<PeerState> {
        self.peers.read().get(&node).cloned()
    }

    /// Whether another node that lives says that it leads `group`.
    pub fn is_led_elsewhere(&self, group: GroupId) -> bool {
        self.claim(group).is_some()
    }

    /// The newest claim of a living node to lead `group`.
    fn claim(&self, group: GroupId) -> Option<Leadership> {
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

    fn role(&self, group: GroupId) -> Option<Role> {
        if group == GroupId::CONTROLLER {
            return self.controller().map(|controller| Role::of(&controller.status().borrow()));
        }
        self.local(group).map(|local| local.role())
    }

    /// Whether the heartbeats of any node have stopped.
    pub fn has_dead(&self) -> bool {
        self.peers.read().values().any(|peer| !peer.lives(self.dead_after))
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
            Some(Led { term: role.term, behind: self.local(group).map(|local| local.behind()).unwrap_or_default() })
        })
    }

    /// The nodes whose replica of `group` is out of sync, according to its leader. Does not check that nodes are alive.
    pub fn behind(&self, group: GroupId) -> BTreeSet<NodeId> {
        match self.leader(group).node {
            Some(node) if node == self.node => self.local(group).map(|local| local.behind()),
            Some(node) => self.peers.read().get(&node).and_then(|peer| Some(peer.leads.get(&group)?.behind.clone())),
            None => None,
        }
        .unwrap_or_default()
    }

    /// Updates the in-sync replicas of the partitions led here.
    pub fn update_in_sync(&self, max: Duration) {
        for (group, led) in self.leads().iter() {
            let Some(local) = self.local(*group) else { continue };
            local.update_in_sync(max);
            if local.behind() != led.behind {
                self.role_changed(*group);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_refuses_connections_and_sends_no_heartbeat_is_dead_at_once() {
        const CHECK_INTERVAL: Duration = Duration::from_millis(10);
        let (dead_after, other) = (Duration::from_millis(500), NodeId(2));
        let router = Router::new(NodeId(1), dead_after);
        let beat = || router.heard(other, PeerState::now(7, true, 0, true, false), None);
        let before = Instant::now();
        advance(CHECK_INTERVAL).await;
        beat();
        advance(CHECK_INTERVAL).await;
        let refused = Instant::now();
        router.refused(other, refused);
        assert!(router.is_alive(other) && !router.has_dead(), "heartbeats arrive: only the way there is closed");
        advance(dead_after / 2).await;
        router.refused(other, before);
        assert!(router.is_alive(other) && !router.has_ended(other), "the refusal predates the node's heartbeat");
        router.refused(other, refused);
        assert!(!router.is_alive(other) && router.has_dead() && router.has_ended(other));
        beat();
        assert!(router.is_alive(other) && !router.has_dead() && !router.has_ended(other), "the node is back");
    }
}
