//! Quiescence (docs/adr/006): pure rules for when the replicas of an idle partition stop their Raft timers (sleep), and
//! when they wake. A sleeping replica relies on the heartbeats between nodes.
//! Invariant: a leader sleeps only if every live member has applied exactly the leader's log and agreed to sleep, and
//! the live voters are a majority.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::planted::{self, Bug};
use model::{GroupId, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::types::Position;

/// The gap between the campaigns of two followers whose leader is gone.
const CAMPAIGN_GAP: Duration = Duration::from_millis(500);

/// Another node, as its heartbeats describe it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Neighbour {
    /// The boot id, which changes with every start of the node's process.
    pub boot: u64,
    /// Whether the node receives the heartbeats of this process.
    pub hears_us: bool,
    /// The groups that the node claims to lead, with their terms.
    pub leads: Arc<BTreeMap<GroupId, u64>>,
}

/// The other nodes, as this node sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterView {
    /// The nodes whose heartbeats arrive.
    pub living: BTreeMap<NodeId, Neighbour>,
    /// The nodes whose process is known to have ended. Their followers need not wait for a lease to expire.
    pub ended: BTreeSet<NodeId>,
    /// Whether nodes keep standing still. A leader then stays for as long as its node counts as alive.
    pub is_patient: bool,
}

impl ClusterView {
    /// The boot id of `node` if it is alive and, with `must_hear`, receives this node's heartbeats.
    pub(crate) fn boot(&self, node: NodeId, must_hear: bool) -> Option<u64> {
        self.living.get(&node).filter(|neighbour| neighbour.hears_us || !must_hear).map(|neighbour| neighbour.boot)
    }

    /// The term in which `node` says that it leads `group`.
    pub(crate) fn leads(&self, node: NodeId, group: GroupId) -> Option<u64> {
        self.living.get(&node)?.leads.get(&group).copied()
    }
}

/// The term, leader and log positions of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogStatus {
    pub(crate) term: u64,
    /// The leader of that term, once it is elected.
    pub(crate) leader: Option<ReplicaId>,
    pub(crate) last: Option<u64>,
    pub(crate) committed: Option<Position>,
    pub(crate) applied: Option<Position>,
}

impl LogStatus {
    /// The last entry, if it is committed and applied.
    fn settled(&self) -> Option<Position> {
        if planted::is(Bug::SleepUnasked) {
            return self.last.map(|index| Position { term: self.term, index });
        }
        let whole = self.committed == self.applied && self.applied.map(|at| at.index) == self.last;
        self.applied.filter(|_| whole)
    }
}

/// What the replicas of a sleeping group agree on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SleepAgreement {
    pub(crate) leader: ReplicaId,
    pub(crate) term: u64,
    pub(crate) last: Position,
}

/// Another member, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) replica: ReplicaId,
    pub(crate) votes: bool,
    pub(crate) matched: Option<Position>,
}

/// The nodes that a sleeping replica watches, each with its boot id, or `None` if it was dead.
pub(crate) type Watched = Vec<(NodeId, Option<u64>)>;

/// The agreement that the leader `me` can offer, and the nodes to watch. `None` unless all live members hold the whole
/// log and the live voters are a majority. `lives` returns the boot id of a live node that hears this node.
pub(crate) fn offer(
    me: ReplicaId,
    log_status: &LogStatus,
    others: &[Member],
    lives: impl Fn(NodeId) -> Option<u64>,
) -> Option<(SleepAgreement, Watched)> {
    let last = log_status.settled().filter(|_| log_status.leader == Some(me))?;
    let watched: Watched = others.iter().map(|other| (other.replica.node(), lives(other.replica.node()))).collect();
    let living = || others.iter().zip(&watched).filter(|(_, (_, boot))| boot.is_some()).map(|(other, _)| other);
    let voters = 1 + others.iter().filter(|other| other.votes).count();
    let majority = (1 + living().filter(|other| other.votes).count()) * 2 > voters;
    let held = living().all(|other| other.matched == Some(last)) || planted::is(Bug::SleepUnasked);
    (majority && held).then_some((SleepAgreement { leader: me, term: log_status.term, last }, watched))
}

/// Checks that a replica's leader, term and log match the agreement.
pub(crate) fn accept(agreement: &SleepAgreement, log_status: &LogStatus) -> Result<(), &'static str> {
    if (log_status.leader, log_status.term) != (Some(agreement.leader), agreement.term) {
        return Err("the replica follows another leader");
    }
    if log_status.settled() != Some(agreement.last) && !planted::is(Bug::SleepUnasked) {
        return Err("the follower's log differs from the leader's, or is not fully applied");
    }
    Ok(())
}

/// Whether a sleeping replica has to wake because a watched node died, returned, restarted or claims a later term. A
/// leader also wakes when a member stops hearing it, and a follower when its leader stops claiming the term.
pub(crate) fn must_wake(
    group: GroupId,
    me: ReplicaId,
    agreement: &SleepAgreement,
    watched: &Watched,
    view: &ClusterView,
) -> bool {
    let leads = agreement.leader == me;
    if !leads && planted::is(Bug::DeathUnnoticed) {
        return false;
    }
    let other_start = watched.iter().any(|(node, boot)| view.boot(*node, leads) != *boot);
    let claimed = watched.iter().any(|(node, _)| view.leads(*node, group).is_some_and(|term| term > agreement.term));
    let unled = !leads && view.leads(agreement.leader.node(), group) != Some(agreement.term);
    other_start || claimed || unled
}

/// How long a follower waits before it campaigns to replace a lost leader, so that the followers do not split the vote.
/// All replicas of a group compute the same order, which rotates from group to group.
pub(crate) fn campaign_delay(
    group: GroupId,
    me: ReplicaId,
    leader: ReplicaId,
    voters: &BTreeSet<ReplicaId>,
) -> Duration {
    let others: Vec<ReplicaId> = voters.iter().copied().filter(|voter| *voter != leader).collect();
    let first = group.0 as usize % others.len().max(1);
    let place = others.iter().position(|voter| *voter == me).unwrap_or(others.len());
    let turns = if place < others.len() { (place + others.len() - first) % others.len() } else { place };
    CAMPAIGN_GAP * turns as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1024);

    fn replica(node: u32) -> ReplicaId {
        ReplicaId::new(NodeId(node), 1)
    }

    fn at(index: u64) -> Position {
        Position { term: 7, index }
    }

    fn log_status(last: u64) -> LogStatus {
        LogStatus { term: 7, leader: Some(replica(1)), last: Some(last), committed: Some(at(9)), applied: Some(at(9)) }
    }

    fn members(second: u64, third: u64) -> [Member; 2] {
        [(2, second), (3, third)].map(|(node, index)| Member {
            replica: replica(node),
            votes: true,
            matched: Some(at(index)),
        })
    }

    fn agreement() -> SleepAgreement {
        SleepAgreement { leader: replica(1), term: 7, last: at(9) }
    }

    #[test]
    fn a_leader_sleeps_with_a_majority_that_holds_everything() {
        let all = |node: NodeId| Some(u64::from(node.0) * 10);
        let offered = offer(replica(1), &log_status(9), &members(9, 9), all);
        assert_eq!(offered, Some((agreement(), vec![(NodeId(2), Some(20)), (NodeId(3), Some(30))])));
        assert_eq!(offer(replica(1), &log_status(9), &members(9, 8), all), None, "a living member lacks an entry");
        assert_eq!(offer(replica(1), &log_status(10), &members(9, 9), all), None, "an entry is not committed");
        assert_eq!(offer(replica(2), &log_status(9), &members(9, 9), all), None, "only the leader");
        let committed = LogStatus { applied: Some(at(8)), ..log_status(9) };
        assert_eq!(offer(replica(1), &committed, &members(9, 9), all), None, "an entry is not applied");
        let third_dead = |node: NodeId| (node.0 == 2).then_some(20);
        let (_, watched) = offer(replica(1), &log_status(9), &members(9, 3), third_dead).unwrap();
        assert_eq!(watched, [(NodeId(2), Some(20)), (NodeId(3), None)], "the dead are not waited for, but watched for");
        assert_eq!(offer(replica(1), &log_status(9), &members(9, 9), |_| None), None, "no majority lives");
        assert!(offer(replica(1), &log_status(9), &[], |_| None).is_some(), "alone");
    }

    #[test]
    fn a_follower_sleeps_with_the_very_log_of_its_leader() {
        assert_eq!(accept(&agreement(), &log_status(9)), Ok(()));
        assert!(accept(&agreement(), &log_status(10)).is_err());
        assert!(accept(&SleepAgreement { last: at(8), ..agreement() }, &log_status(9)).is_err());
        assert!(
            accept(&SleepAgreement { last: Position { term: 6, index: 9 }, ..agreement() }, &log_status(9)).is_err()
        );
        assert!(accept(&SleepAgreement { term: 8, ..agreement() }, &log_status(9)).is_err());
        assert!(accept(&SleepAgreement { leader: replica(2), ..agreement() }, &log_status(9)).is_err());
        assert!(accept(&agreement(), &LogStatus { leader: None, ..log_status(9) }).is_err());
    }

    #[test]
    fn a_change_of_a_watched_node_wakes_the_replica() {
        let lives = |boot, hears_us, leads: Option<u64>| Neighbour {
            boot,
            hears_us,
            leads: Arc::new(leads.map(|term| (GROUP, term)).into_iter().collect()),
        };
        let mut view = ClusterView::default();
        view.living.insert(NodeId(1), lives(10, false, Some(7)));
        let watched = vec![(NodeId(1), Some(10))];
        let follower = |view: &ClusterView| must_wake(GROUP, replica(2), &agreement(), &watched, view);
        assert!(!follower(&view));
        view.living.insert(NodeId(1), lives(11, false, Some(7)));
        assert!(follower(&view), "another start");
        view.living.insert(NodeId(1), lives(10, false, None));
        assert!(follower(&view), "the watched node does not lead");
        view.living.insert(NodeId(1), lives(10, false, Some(8)));
        assert!(follower(&view), "the watched node leads another term");
        view.living.clear();
        assert!(follower(&view), "dead");
        let watched = vec![(NodeId(2), Some(20)), (NodeId(3), None)];
        let leader = |view: &ClusterView| must_wake(GROUP, replica(1), &agreement(), &watched, view);
        view.living.insert(NodeId(2), lives(20, true, None));
        assert!(!leader(&view));
        view.living.insert(NodeId(2), lives(20, false, None));
        assert!(leader(&view), "the follower does not hear the leader");
        view.living.insert(NodeId(2), lives(20, true, Some(8)));
        assert!(leader(&view), "the watched node leads a later term");
        view.living.insert(NodeId(2), lives(20, true, None));
        view.living.insert(NodeId(3), lives(30, true, None));
        assert!(leader(&view), "a dead one is back");
    }

    #[test]
    fn the_turns_of_followers_differ_and_begin_at_once() {
        let voters = BTreeSet::from([1, 2, 3].map(replica));
        for group in [GroupId(4), GroupId(5)] {
            let mut turns = [2, 3].map(|node| campaign_delay(group, replica(node), replica(1), &voters));
            turns.sort();
            assert_eq!(turns, [Duration::ZERO, CAMPAIGN_GAP]);
        }
        let first = |group| campaign_delay(GroupId(group), replica(2), replica(1), &voters).is_zero();
        assert_ne!(first(4), first(5), "the burden is shared");
        assert!(campaign_delay(GroupId(4), replica(9), replica(1), &voters) > CAMPAIGN_GAP, "learners last");
    }
}
