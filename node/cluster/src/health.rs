//! Decides whether this node is ready to serve clients, as `/readyz` reports it.
//!
//! Load balancers and rolling restarts rely on readiness, so it must wait for a restarted node to catch up, but must
//! not change with every election. A node is ready if it is a cluster member, reaches a majority of the controller's
//! voters, has not taken itself out of service after a disk or network fault (see the module `verdict`), and has no
//! damaged or stopped replica. After a start, each replica must also reach a commit index that its leader had after
//! that start. Later partition elections and backlogs leave the node ready.
//!
//! This module only reports why a node is not ready, and closes no connection. The submodule `log` logs events such as
//! a lost quorum. This file also reports the node's version and resource usage to other nodes.
mod log;
mod stale_metadata;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use model::planted::{self, Bug};
use model::{GroupId, NodeId};
use node_base::log_limit::LogLimit;
use node_base::platform::files::Files;
use node_base::platform::process;
use node_peer::rpc::reports::NodeState;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::stale_metadata::StaleMetadata;
use crate::access::Access;
use crate::{Base, Membership, Metadata, Readiness};

/// The advice that an operator gets when a node is not ready because one of its replicas is damaged and has stopped
/// taking part in Raft.
const RECOVERY: &str =
    "the replica is rebuilt automatically when all other replicas are in sync, so keep their nodes running";
/// How long the controller may have no leader, although a majority is reachable, before this node becomes unready.
const ELECTION: Duration = Duration::from_secs(3);
/// How long a starting node's readiness check waits for a Raft group to elect a leader. After that, the check skips the
/// groups that have no leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const NO_LEADER: &str = "no leader";
const CATCHING_UP: &str = "catching up";
/// A sentinel that is stored instead of a lagging Raft group's id once all replicas have caught up after startup.
const CAUGHT_UP: u32 = u32::MAX;

/// What one readiness check remembers for the next: how far this node's replicas have caught up since its start, and
/// how long elections have lasted.
#[derive(Default)]
struct Progress {
    /// The lowest id of a Raft group whose replica on this node has not caught up with its leader since the node
    /// started.
    next: AtomicU32,
    /// The time since which a starting node has waited for the first of its lagging Raft groups to elect a leader.
    /// `None` if the node is not waiting for an election.
    leaderless_since: Mutex<Option<Instant>>,
    /// When this node last saw the controller with a leader. The node stays ready for a few seconds after that, so that
    /// a short election does not remove it from a load balancer.
    led: Mutex<Option<Instant>>,
}

/// Decides whether this node is ready for client traffic, and logs events such as an unreachable node or a lost
/// controller quorum.
#[derive(Clone)]
pub struct Health {
    base: Arc<Base>,
    access: Access,
    metadata: Metadata,
    progress: Arc<Progress>,
    /// Limits the rate of the log lines about published messages that a queue has rejected.
    nacks: Arc<LogLimit>,
    stale_metadata: Arc<Mutex<StaleMetadata>>,
}

impl Health {
    pub(crate) fn new(base: Arc<Base>, access: Access, metadata: Metadata) -> Self {
        Self { base, access, metadata, progress: Arc::default(), nacks: Arc::default(), stale_metadata: Arc::default() }
    }

    /// Returns the result for the HTTP endpoint `/readyz`: whether this node is ready for client traffic, and if not, a
    /// reason such as a replica that is still catching up.
    pub fn readiness(&self) -> Readiness {
        // Copy this node's membership state so that its read lock is released at once. The security check below takes
        // the same lock, and would deadlock if a writer were waiting in between.
        let membership = self.base.membership.borrow().clone();
        let reason = match &membership {
            _ if self.base.is_stopping() => Some("this node is stopping".to_owned()),
            _ if let Some(failure) = self.base.tasks.failure() => Some(failure.to_owned()),
            _ if let Some(frozen) = self.base.router.unopened(GroupId::CONTROLLER) => Some(frozen),
            Membership::Member if let Some(lack) = self.access.lack() => Some(lack),
            Membership::Member if let Some(fault) = self.base.router.verdicts().own().outage() => {
                let outage = format!("this node is out of service: {fault}");
                match self.missing_majority() {
                    Some(missing) => Some(format!("{}; {outage}", no_majority(&missing))),
                    None => Some(outage),
                }
            }
            Membership::Member => self.controller_fault().or_else(|| self.broken_replica()).or_else(|| self.starting()),
            Membership::Seeking(reason) | Membership::Refused(reason) => match self.access.lack() {
                Some(lack) => Some(format!("{reason}; {lack}")),
                None => Some(reason.clone()),
            },
        };
        let Some(reason) = reason else { return Readiness { ready: true, reason: String::new() } };

        // A node is often unready because it runs on the wrong data directory: one that the cluster has replaced, or an
        // old copy, such as a restored disk snapshot. Add any sign of that to the reason. Such a sign alone does not
        // make a node unready, because the majority of the nodes continues to serve.
        let replacement = self.base.peers.directory().replacement();
        let reasons: Vec<String> = replacement.into_iter().chain([reason]).chain(self.forks()).collect();
        Readiness { ready: false, reason: reasons.join("; ") }
    }

    /// Returns a message for each node whose data directory contradicts this node's, which happens when one of the two
    /// was restored from an old copy. The message says which one is the old copy.
    pub fn forks(&self) -> Vec<String> {
        self.base.peers.directory().forks()
    }

    /// Whether `node` is down for the whole cluster, as opposed to unreachable only over some links.
    pub fn is_absent(&self, node: NodeId) -> bool {
        !self.base.is_alive(node) && self.base.router.cut_from(node).is_empty()
    }

    /// Whether `node` still sends heartbeats, but its process has recently been frozen several times, as happens on an
    /// overloaded machine.
    pub fn stalls(&self, node: NodeId) -> bool {
        let slack = self.base.router.peer(node).map_or_else(|| self.base.router.slack(), |peer| peer.slack);
        self.base.is_alive(node) && !slack.is_zero()
    }

    /// The running nodes whose copy of the metadata is several seconds behind that of the controller's leader.
    pub fn nodes_with_stale_metadata(&self) -> Vec<NodeId> {
        self.stale_metadata.lock().nodes()
    }

    /// If this node cannot reach a majority of the controller's voters, returns the unreachable ones. Otherwise returns
    /// `None`.
    pub fn missing_majority(&self) -> Option<Vec<NodeId>> {
        let voters = self.base.router.controller()?.status_now().voters;
        let nodes = voters.iter().map(|voter| voter.node());
        let missing: Vec<NodeId> = nodes.filter(|node| !self.base.router.reaches(*node)).collect();
        (!missing.is_empty() && missing.len() * 2 >= voters.len()).then_some(missing)
    }

    /// Returns why this node cannot make metadata changes: its controller replica is not running, or the controller has
    /// no quorum or no leader. Call it once a second: it records when the controller last had a leader, so that a short
    /// election is not reported.
    pub(super) fn controller_fault(&self) -> Option<String> {
        let Some(controller) = self.base.router.controller() else {
            return Some("the controller replica on this node is not running".to_owned());
        };
        let status = controller.status_now();
        if status.stopped.is_some() {
            return Some("controller: stopped".to_owned());
        }
        if planted::is(Bug::ReadyByMemory) && status.leader.is_some() {
            return None;
        }
        if let Some(missing) = self.missing_majority() {
            return Some(no_majority(&missing));
        }

        let mut led = self.progress.led.lock();
        if self.base.controller().is_some() && (status.leads() || !status.is_leader) {
            *led = Some(Instant::now());
        }
        led.is_none_or(|led| led.elapsed() >= ELECTION).then(|| "controller: no leader".to_owned())
    }

    /// Returns a message that names a partition whose replica on this node is damaged, has stopped or has failed to
    /// open. Returns `None` if there is no such replica.
    fn broken_replica(&self) -> Option<String> {
        self.base.image().groups_of_node(self.base.node_id()).find_map(|(topic, index, partition)| {
            let group = partition.group;
            let why = match (self.base.router.quarantined(group), self.base.router.local(group)) {
                (Some(reason), _) => format!("quarantined: {reason}; {RECOVERY}"),
                (None, Some(local)) => {
                    let raft = local.raft();
                    format!("stopped: {}", raft.unknown_entry().or_else(|| raft.status().borrow().stopped.clone())?)
                }
                (None, None) => format!("not running yet: {}", self.base.router.unopened(group)?),
            };
            Some(format!("{}-{index}: {why}", topic.name))
        })
    }

    /// Names a replica that has not caught up with its leader since this node started, or returns `None` once all have.
    /// Replicas open in the order of their Raft group ids, so each call resumes at the group that lagged in the
    /// previous call.
    fn starting(&self) -> Option<String> {
        let next = &self.progress.next;
        let from = next.load(Ordering::Relaxed);
        if from == CAUGHT_UP {
            return None;
        }

        let mut leaderless_since = self.progress.leaderless_since.lock();
        let skips_leaderless = leaderless_since.is_some_and(|since| since.elapsed() >= LEADER_TIMEOUT);
        let mut awaits_leader = false;
        let lagging = self.find_lagging(GroupId(from), |group, raft| {
            if planted::is(Bug::BacklogIgnored) {
                return current_lag(&self.base, group, raft);
            }
            let lag = startup_lag(&self.base, group, raft).filter(|lag| *lag != NO_LEADER || !skips_leaderless);
            awaits_leader = lag == Some(NO_LEADER);
            lag
        });

        let reached = lagging.as_ref().map_or(CAUGHT_UP, |(group, _)| group.0);
        let since = leaderless_since.filter(|_| reached <= from).unwrap_or_else(Instant::now);
        *leaderless_since = awaits_leader.then_some(since);
        next.fetch_max(reached, Ordering::Relaxed);
        lagging.map(|(_, why)| why)
    }

    /// Finds the first replica on this node, in the order of Raft group ids starting at `from`, that is not running,
    /// has no leader or has committed entries left to apply. Returns its group id and the reason.
    pub fn first_lagging(&self, from: GroupId) -> Option<(GroupId, String)> {
        self.find_lagging(from, |group, raft| current_lag(&self.base, group, raft))
    }

    /// Finds the first replica on this node, in the order of Raft group ids starting at `from`, that is not running or
    /// that the callback `check` reports as behind. Returns its group id and the reason. The controller's replica is
    /// always checked first.
    fn find_lagging(
        &self,
        from: GroupId,
        mut check: impl FnMut(GroupId, &raft::Group) -> Option<&'static str>,
    ) -> Option<(GroupId, String)> {
        let mut lag_of = |group: GroupId| match self.base.router.raft(group) {
            None => Some("not running yet"),
            Some(raft) if raft.mark().stopped => Some("stopped"),
            Some(raft) => check(group, &raft),
        };
        let image = self.base.image();
        let me = self.base.node_id();
        if !image.nodes.contains_key(&me) {
            return Some((GroupId::CONTROLLER, "this node is not registered yet".to_owned()));
        }

        // If this node's copy of the metadata is behind the controller leader's, it may omit replicas that must catch
        // up before the node is ready.
        let leader = self.base.controller().and_then(|node| self.base.router.peer(node));
        let is_old = leader.is_some_and(|leader| image.version < leader.image_version);
        if let Some(what) = lag_of(GroupId::CONTROLLER).or(is_old.then_some(CATCHING_UP)) {
            return Some((GroupId::CONTROLLER, format!("controller: {what}")));
        }

        image.groups_of_node_from(me, from).find_map(|(topic, index, partition)| {
            Some((partition.group, format!("{}-{index}: {}", topic.name, lag_of(partition.group)?)))
        })
    }

    /// Reports this node's version, uptime, resource usage and readiness.
    pub fn state_here(&self) -> NodeState {
        let disk = self.base.log_reader.disk_usage().ok();
        let readiness = self.readiness();
        NodeState {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            uptime_ms: self.base.router.uptime().as_millis() as u64,
            disk_used_bytes: disk.as_ref().map(|disk| disk.used),
            disk_free_bytes: disk.as_ref().map(|disk| disk.free),
            disk_free_bytes_min: self.base.config.storage.disk_free_bytes_min,
            memory_bytes: process::memory_bytes(),
            memory_total_bytes: process::memory_total_bytes(),
            files_open: process::files_open(),
            files_max: Files::allowed().count(),
            not_ready: (!readiness.ready).then_some(readiness.reason),
        }
    }
}

/// Returns "no leader" if a replica knows no leader although a majority of its Raft group is up, or "catching up" if it
/// has not applied all entries that it knows to be committed.
fn current_lag(base: &Base, group: GroupId, raft: &raft::Group) -> Option<&'static str> {
    let mark = raft.mark();
    if mark.leader.is_none() && !base.is_majority_down(group) {
        return Some(NO_LEADER);
    }
    (mark.applied < mark.committed).then_some(CATCHING_UP)
}

/// Decides whether a starting node must stay unready because a replica may lack entries that were committed before the
/// start. Returns the reason, "catching up" or "no leader", or `None` if the node need not wait.
fn startup_lag(base: &Base, group: GroupId, raft: &raft::Group) -> Option<&'static str> {
    let router = &base.router;
    let mark = raft.mark();
    let leader = router.leader(group);
    let has_reached_goal = mark.catch_up_goal.is_some_and(|goal| mark.applied >= Some(goal)) || raft.knows_end();
    if has_reached_goal && mark.term >= leader.term {
        return None;
    }

    // Readiness does not wait for a replica that a reassignment is adding. The copy may take hours, and no majority
    // depends on that replica meanwhile.
    let is_new = base.image().placed(group).is_some_and(|partition| partition.adding.contains(&raft.replica()));
    if is_new && mark.leader.is_some() {
        return None;
    }

    // After a restart, a replica still remembers its previous leader, which may be gone. So the Raft group counts as
    // having a leader only if this node leads it, or if a reachable node currently announces that it does.
    let is_reached = |node: NodeId| router.reaches(node) && !router.cut_from(node).contains(&router.node());
    let is_led = raft.status_now().leads() || (router.claim(group).is_some() && leader.node.is_some_and(is_reached));
    if base.is_majority_down(group) {
        (mark.applied < mark.committed).then_some(CATCHING_UP)
    } else if is_led {
        Some(CATCHING_UP)
    } else {
        Some(NO_LEADER)
    }
}

fn no_majority(missing: &[NodeId]) -> String {
    let missing: Vec<String> = missing.iter().map(|node| format!("node {node}")).collect();
    format!("no controller quorum: {} cannot be reached", missing.join(" and "))
}
