//! What the heartbeats of the other nodes say, and what their silence means.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::balance::DiskSpace;
use model::planted::{self, Bug};
use model::{GroupId, NodeId};
use tokio::time::Instant;

use super::{Led, Router};

/// A node that is silent this long is gone. A shorter silence may be a pause, or this node may have just started.
const GONE: Duration = Duration::from_secs(5);
/// How long a process that resumes may take to miss the nodes that died meanwhile. It first reads their old heartbeats.
const RESUME_TIME: Duration = Duration::from_secs(3);
/// How long a leadership that a node has given up is remembered. The successor is normally known much sooner.
const RELEASED_TIME: Duration = Duration::from_secs(2);

/// What this node knows of a node's process. A heartbeat makes a node `Alive` from every state. Otherwise:
///
/// ```text
/// Awaited                -> Missing   this node has run for `GONE`
/// Alive                  -> Paused    silent for `dead_after`
/// Paused                 -> Missing   silent for `GONE`
/// Alive, Paused, Missing -> Ended     heard once, silent for half of `dead_after`, and it refused a connection
/// ```
///
/// While either node keeps standing still, its slack is added to these times, except on the way to `Ended`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// Not heard yet, but this node has only just started.
    Awaited,
    Alive,
    /// Silent, but it may resume with all that it held.
    Paused,
    /// Silent for too long to wait for it.
    Missing,
    /// Its process is known to have ended.
    Ended,
}

/// What a node says of itself in a heartbeat.
#[derive(Clone, Copy, Debug, Default)]
pub struct PeerState {
    /// The boot id, which changes with every start of the node's process.
    pub boot: u64,
    /// Whether the peer receives the heartbeats of this process.
    pub hears_us: bool,
    /// The peer's disk takes writes.
    pub disk_ok: bool,
    /// `None` if the peer does not report its disk space.
    pub disk: Option<DiskSpace>,
    /// The peer is stopping and accepts no leadership.
    pub stopping: bool,
    /// The version of the peer's image.
    pub image_version: u64,
    /// The peer's [`Router::slack`].
    pub slack: Duration,
}

/// A node that has sent a heartbeat.
pub(super) struct Peer {
    state: PeerState,
    pub leads: BTreeMap<GroupId, Led>,
    /// The terms of `leads`, which change less often.
    terms: Arc<BTreeMap<GroupId, u64>>,
    /// The groups that have lately left `leads`, each with its term and the time of that heartbeat.
    released: BTreeMap<GroupId, (u64, Instant)>,
    seen: Instant,
    /// The larger slack of the two nodes, at the last heartbeat.
    slack: Duration,
    /// When this process was last heard again after it had been gone.
    resumed: Option<Instant>,
    ended: bool,
}

impl Peer {
    fn new(state: PeerState) -> Self {
        Self {
            state,
            leads: BTreeMap::new(),
            terms: Arc::default(),
            released: BTreeMap::new(),
            seen: Instant::now(),
            slack: state.slack,
            resumed: None,
            ended: false,
        }
    }

    /// The term in which the node leads `group`, or has led it until a moment ago.
    pub(super) fn last_term(&self, group: GroupId) -> Option<u64> {
        self.terms.get(&group).or_else(|| self.released.get(&group).map(|(term, _)| term)).copied()
    }

    pub(super) fn has_just_resumed(&self) -> bool {
        self.resumed.is_some_and(|resumed| resumed.elapsed() < RESUME_TIME)
    }

    pub(super) fn lives_at(&self, then: Instant, dead_after: Duration) -> bool {
        !self.ended && then < self.seen + dead_after + self.slack
    }

    pub(super) fn lives(&self, dead_after: Duration) -> bool {
        self.lives_at(Instant::now(), dead_after)
    }
}

impl Router {
    /// Records a heartbeat; `leads` is `None` if the led groups are unchanged. Returns whether the node has restarted.
    pub fn heard(&self, from: NodeId, state: PeerState, leads: Option<BTreeMap<GroupId, Led>>) -> bool {
        let slack = self.slack().max(state.slack);
        let mut peers = self.peers.write();
        // A node that was silent ever since this node started may have been paused all that time.
        let was_missing = !peers.contains_key(&from) && self.uptime() >= GONE;
        let peer = peers.entry(from).or_insert_with(|| Peer::new(state));
        let restarted = peer.state.boot != state.boot;
        if restarted {
            *peer = Peer::new(state);
        }

        if was_missing || peer.seen.elapsed() >= GONE {
            peer.resumed = Some(Instant::now());
        }
        peer.state = state;
        peer.seen = Instant::now();
        peer.slack = slack;
        peer.ended = false;
        peer.released.retain(|_, (_, at)| at.elapsed() < RELEASED_TIME);

        if let Some(leads) = leads {
            let terms: BTreeMap<_, _> = leads.iter().map(|(group, led)| (*group, led.term)).collect();
            if *peer.terms != terms {
                let released = peer.terms.iter().filter(|(group, _)| !terms.contains_key(group));
                peer.released.extend(released.map(|(group, term)| (*group, (*term, Instant::now()))));
                peer.terms = Arc::new(terms);
            }
            peer.leads = leads;
        }
        restarted
    }

    /// Records that `node` refused a TCP connection at `at`. If no heartbeat has arrived since and one is overdue, its
    /// process has ended, and it counts as dead at once.
    pub fn refused(&self, node: NodeId, at: Instant) {
        if let Some(peer) = self.peers.write().get_mut(&node) {
            peer.ended |= at > peer.seen && peer.seen.elapsed() >= self.dead_after / 2;
        }
    }

    /// This node itself is always alive.
    pub fn liveness(&self, node: NodeId) -> Liveness {
        if node == self.node {
            return Liveness::Alive;
        }
        match self.peers.read().get(&node) {
            None if self.uptime() < GONE => Liveness::Awaited,
            Some(peer) if peer.ended => Liveness::Ended,
            Some(peer) if peer.lives(self.dead_after) => Liveness::Alive,
            Some(peer) if peer.seen.elapsed() < GONE + peer.slack => Liveness::Paused,
            None | Some(_) => Liveness::Missing,
        }
    }

    pub fn is_alive(&self, node: NodeId) -> bool {
        self.liveness(node) == Liveness::Alive
    }

    /// Whether heartbeats pass between this node and `node` in both directions.
    pub fn reaches(&self, node: NodeId) -> bool {
        self.is_alive(node) && self.peer(node).is_none_or(|peer| peer.hears_us)
    }

    /// Whether `node` is down: not merely paused, nor cut off from this node alone.
    pub fn is_down(&self, node: NodeId) -> bool {
        let is_silent = match self.liveness(node) {
            Liveness::Awaited | Liveness::Alive | Liveness::Paused => false,
            Liveness::Missing => !self.has_just_paused(),
            Liveness::Ended => true,
        };
        is_silent && self.witnessed_ago(node).is_none_or(|ago| ago >= self.dead_after)
    }

    /// Whether to avoid `node` for new replicas: its heartbeats have stopped, or never began.
    pub fn is_given_up(&self, node: NodeId) -> bool {
        !matches!(self.liveness(node), Liveness::Alive | Liveness::Awaited)
    }

    /// Whether `node` has been silent long enough that its node id and its exclusive queues may be released, and not
    /// only towards this node. Only the silence counts, even if the node has [`Liveness::Ended`].
    pub fn is_gone(&self, node: NodeId) -> bool {
        self.silence(node) >= Some(GONE)
    }

    /// How long neither this node nor any other has heard `node`; `None` while any node does. Counts from this node's
    /// start at most.
    pub fn silence(&self, node: NodeId) -> Option<Duration> {
        let silent_beyond_slack = |peer: &Peer| peer.seen.elapsed().saturating_sub(peer.slack);
        let silent = self.peers.read().get(&node).map_or(self.uptime(), silent_beyond_slack);
        let witnessed_ago = self.witnessed_ago(node).filter(|_| !planted::is(Bug::RepairIgnoresWitnesses));
        let silent = witnessed_ago.map_or(silent, |ago| ago.min(silent));
        (node != self.node && silent >= self.dead_after).then_some(silent)
    }

    /// The other nodes that are alive.
    pub fn heard_nodes(&self) -> BTreeSet<NodeId> {
        self.peers.read().iter().filter(|(_, peer)| peer.lives(self.dead_after)).map(|(node, _)| *node).collect()
    }

    /// Whether the heartbeats of any node have stopped.
    pub fn has_dead(&self) -> bool {
        self.peers.read().values().any(|peer| !peer.lives(self.dead_after))
    }

    /// The last heartbeat of `node`, alive or not.
    pub fn peer(&self, node: NodeId) -> Option<PeerState> {
        self.peers.read().get(&node).map(|peer| peer.state)
    }

    /// Whether `node` is alive, is not stopping and has not failed.
    pub fn takes_leaderships(&self, node: NodeId) -> bool {
        self.is_alive(node) && self.peer(node).is_none_or(|peer| !peer.stopping) && !self.verdicts.of(node).has_failed()
    }

    /// Whether `node` is alive and its disk takes writes.
    pub fn has_space(&self, node: NodeId) -> bool {
        self.is_alive(node) && self.peer(node).is_none_or(|peer| peer.disk_ok)
    }

    /// The boot id of another node, if it is alive.
    pub fn hears(&self, node: NodeId) -> Option<u64> {
        let peers = self.peers.read();
        peers.get(&node).filter(|peer| peer.lives(self.dead_after)).map(|peer| peer.state.boot)
    }

    /// The last known boot id of another node, alive or not.
    pub fn heard_last(&self, node: NodeId) -> Option<u64> {
        self.peer(node).map(|peer| peer.boot)
    }

    /// The state of the other nodes, from which `raft` decides which groups may sleep.
    pub fn cluster_view(&self) -> raft::ClusterView {
        let mut view = raft::ClusterView::default();
        for (node, peer) in self.peers.read().iter() {
            if peer.ended {
                view.ended.insert(*node);
            } else if peer.lives(self.dead_after) {
                view.is_patient |= !peer.slack.is_zero();
                let PeerState { boot, hears_us, .. } = peer.state;
                view.living.insert(*node, raft::Neighbour { boot, hears_us, leads: peer.terms.clone() });
            }
        }
        // Waiting for a stalling leader must not protect one that has failed.
        view.is_patient = view.is_patient && !view.living.keys().any(|node| self.verdicts.of(*node).has_failed());
        view
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::router::ReportedQuorum;

    const DEAD_AFTER: Duration = Duration::from_millis(500);
    const OTHER: NodeId = NodeId(2);

    #[tokio::test(start_paused = true)]
    async fn a_silent_node_is_paused_before_it_is_missing() {
        let router = Router::new(NodeId(1), DEAD_AFTER);
        let known = || (router.liveness(OTHER), router.is_given_up(OTHER), router.is_gone(OTHER));
        assert_eq!(known(), (Liveness::Awaited, false, false));
        advance(GONE).await;
        assert_eq!(known(), (Liveness::Missing, true, true));

        router.heard(OTHER, PeerState::default(), None);
        assert_eq!(known(), (Liveness::Alive, false, false));
        advance(DEAD_AFTER).await;
        assert_eq!(known(), (Liveness::Paused, true, false));
        advance(GONE - DEAD_AFTER).await;
        assert_eq!(known(), (Liveness::Missing, true, true));
    }

    #[tokio::test(start_paused = true)]
    async fn the_quorum_of_a_resumed_leader_is_unconfirmed_until_it_could_have_missed_a_dead_node() {
        const GROUP: GroupId = GroupId(1024);
        let router = Router::new(NodeId(1), DEAD_AFTER);
        let quorum_after_heartbeat = || {
            router.heard(OTHER, PeerState::default(), Some([(GROUP, Led { term: 1, behind: BTreeSet::new() })].into()));
            router.reported_quorum(GROUP)
        };
        assert_eq!(quorum_after_heartbeat(), Some(ReportedQuorum::Present));
        advance(GONE).await;
        assert_eq!(quorum_after_heartbeat(), Some(ReportedQuorum::Unconfirmed));
        advance(RESUME_TIME).await;
        assert_eq!(quorum_after_heartbeat(), Some(ReportedQuorum::Present));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_refuses_connections_and_sends_no_heartbeat_is_dead_at_once() {
        const MOMENT: Duration = Duration::from_millis(10);
        let router = Router::new(NodeId(1), DEAD_AFTER);
        let before = Instant::now();
        advance(MOMENT).await;
        router.heard(OTHER, PeerState::default(), None);

        advance(MOMENT).await;
        let refused = Instant::now();
        router.refused(OTHER, refused);
        assert!(router.is_alive(OTHER) && !router.has_dead(), "heartbeats arrive: only the way there is closed");

        advance(DEAD_AFTER / 2).await;
        router.refused(OTHER, before);
        assert!(router.is_alive(OTHER), "the refusal predates the node's heartbeat");
        router.refused(OTHER, refused);
        assert_eq!(router.liveness(OTHER), Liveness::Ended);
        assert!(router.has_dead() && !router.is_gone(OTHER));

        router.heard(OTHER, PeerState::default(), None);
        assert!(router.is_alive(OTHER) && !router.has_dead(), "the node is back");
    }
}
