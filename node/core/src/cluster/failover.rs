//! Fast failover and graceful shutdown for all Raft groups of the node. Never decides an election.
//! When a node's heartbeats stop, one live voter per group, chosen alike on all nodes, campaigns before Raft's timeout.
//! If the node's process has ended, its leases are not awaited (docs/adr/015).
//! A node that stops transfers its leaderships first.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use model::planted::{self, Bug};
use model::{GroupId, NodeId};
use tokio::time::{Instant, sleep, timeout};

use crate::peer::Peers;
use crate::router::{Liveness, Router};

/// How often groups are checked for dead leaders.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The least time between two campaigns of one group. Voters refuse until the dead leader's lease expires.
const CAMPAIGN_INTERVAL: Duration = Duration::from_millis(100);
/// How long the lease of a silent leader may outlast the moment at which its node counts as dead. No candidate gets
/// votes during that time.
const LEASE_LEFT: Duration = Duration::from_millis(500);
/// How long each live voter is the candidate. Voters take turns, since one with a shorter log cannot win.
const TURN: Duration = Duration::from_millis(250);
/// Limits the campaigns per check, so that the death of a node with thousands of leaders does not stall this one.
const CAMPAIGNS_PER_CHECK: usize = 128;
/// The time limit for transferring all leaderships.
const LEAVE: Duration = Duration::from_millis(700);

/// Campaigns in groups whose leader is dead. Never returns.
pub async fn run(router: Arc<Router>, peers: Arc<Peers>) {
    let mut orphans: BTreeMap<GroupId, Orphan> = BTreeMap::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        peers.refusals().into_iter().for_each(|(node, at)| router.refused(node, at));
        if !router.has_dead() {
            orphans.clear();
            continue;
        }
        let mut left = CAMPAIGNS_PER_CHECK;
        for raft in rafts(&router) {
            let status = raft.status_now();
            let noticed = !(planted::is(Bug::DeathUnnoticed) && raft.is_asleep());
            let Some(dead) = status.leader.filter(|leader| noticed && !router.is_alive(*leader)) else {
                orphans.remove(&raft.id());
                continue;
            };
            let now = Instant::now();
            let ended = router.liveness(dead) == Liveness::Ended;
            let orphan = orphans.entry(raft.id()).or_insert(Orphan { votes_from: now + LEASE_LEFT, campaigned: None });
            if ended {
                orphan.votes_from = orphan.votes_from.min(now);
            }
            if left > 0
                && candidate(&router, raft.id(), &status, orphan.turn()) == Some(router.node())
                && orphan.campaigned.is_none_or(|at| at.elapsed() >= CAMPAIGN_INTERVAL)
            {
                left -= 1;
                orphan.campaigned = Some(Instant::now());
                let campaign = if ended { raft.succeed(dead).await } else { raft.elect().await };
                if let Err(error) = campaign {
                    tracing::debug!(group = raft.id().0, %error, "cannot start a leader election");
                }
            }
        }
    }
}

/// A Raft group whose leader's node is dead.
struct Orphan {
    /// When the dead leader's lease expires.
    votes_from: Instant,
    campaigned: Option<Instant>,
}

impl Orphan {
    fn turn(&self) -> usize {
        (self.votes_from.elapsed().as_millis() / TURN.as_millis()) as usize
    }
}

/// Hands every leadership of this node to a living voter, as far as that succeeds in time.
pub async fn leave(router: &Router) {
    let handing = rafts(router).into_iter().filter_map(|raft| {
        let status = raft.status_now();
        let to = candidate(router, raft.id(), &status, 0).filter(|_| status.is_leader)?;
        Some(async move {
            if let Err(error) = raft.transfer_leader(to).await {
                tracing::debug!(group = raft.id().0, %error, "leadership transfer failed");
            }
        })
    });
    let _in_time_or_not = timeout(LEAVE, join_all(handing)).await;
}

fn rafts(router: &Router) -> Vec<raft::Group> {
    let partitions = router.locals().into_iter().map(|local| local.raft().clone());
    router.controller().into_iter().chain(partitions).collect()
}

/// The candidate of this turn among the live followers that are not stopping. The group id spreads the leaderships of
/// one node over the others.
fn candidate(router: &Router, group: GroupId, status: &raft::Status, turn: usize) -> Option<NodeId> {
    let voters = status.voters.iter().map(|replica| replica.node());
    let living: Vec<NodeId> =
        voters.filter(|node| Some(*node) != status.leader && router.takes_leaderships(*node)).collect();
    living.get((group.0 as usize + turn) % living.len().max(1)).copied()
}
