//! Whether this node can serve, as `/readyz` reports it: the node is a member, reaches a majority, is not out of
//! service, and has no broken replica. After a start, each replica must also reach a commit index that its leader had
//! after that start. Later elections and backlogs leave the node ready.
mod log;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use model::planted::{self, Bug};
use model::{GroupId, NodeId};
use node_base::log_limit::LogLimit;
use node_base::platform::files::Files;
use node_base::platform::process;
use node_base::rpc::peer_requests::NodeState;
use node_base::{Base, Membership};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::access::Access;
use crate::{Metadata, Readiness};

/// What an operator does about a quarantined replica.
const RECOVERY: &str =
    "the replica is rebuilt automatically when all other replicas are in sync, so keep their nodes running";
/// How long the controller may be without a leader while its majority is there.
const ELECTION: Duration = Duration::from_secs(3);
/// How long a starting node waits for a group's leader before it skips the groups that have none.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const NO_LEADER: &str = "no leader";
const CATCHING_UP: &str = "catching up";
/// The value of [`Progress::next`] once all replicas have caught up.
const CAUGHT_UP: u32 = u32::MAX;

/// What earlier checks have seen.
#[derive(Default)]
struct Progress {
    /// The first Raft group that has not caught up since the start.
    next: AtomicU32,
    /// Since when that group has had no leader.
    leaderless_since: Mutex<Option<Instant>>,
    /// When the controller last had a leader.
    led: Mutex<Option<Instant>>,
}

/// Says whether this node can serve, and logs why it cannot.
#[derive(Clone)]
pub struct Health {
    base: Arc<Base>,
    access: Access,
    metadata: Metadata,
    progress: Arc<Progress>,
    /// Throttles the log lines about rejected messages.
    nacks: Arc<LogLimit>,
}

impl Health {
    pub(crate) fn new(base: Arc<Base>, access: Access, metadata: Metadata) -> Self {
        Self { base, access, metadata, progress: Arc::default(), nacks: Arc::default() }
    }

    /// Whether this node can serve, and why not.
    pub fn readiness(&self) -> Readiness {
        // `Access::lack` reads the membership too. A second borrow would deadlock behind a waiting writer.
        let membership = self.base.membership.borrow().clone();
        let reason = match &membership {
            _ if self.base.is_stopping() => Some("this node is stopping".to_owned()),
            _ if let Some(failure) = self.base.tasks.failure() => Some(failure.to_owned()),
            _ if let Some(frozen) = self.base.router.unopened(GroupId::CONTROLLER) => Some(frozen),
            Membership::Member if let Some(lack) = self.access.lack() => Some(lack.to_owned()),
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

        // A fork is the likely cause. It does not make a node unready, since the larger side goes on serving.
        let replacement = self.base.peers.directory().replacement();
        let reasons: Vec<String> = replacement.into_iter().chain([reason]).chain(self.forks()).collect();
        Readiness { ready: false, reason: reasons.join("; ") }
    }

    /// Says for each node whose data directory contradicts this node's which of the two is an old copy.
    pub fn forks(&self) -> Vec<String> {
        self.base.peers.directory().forks()
    }

    /// Whether `node` is silent, and not only towards this node.
    pub fn is_absent(&self, node: NodeId) -> bool {
        !self.base.is_alive(node) && self.base.router.cut_from(node).is_empty()
    }

    /// Whether `node` runs and keeps standing still.
    pub fn stalls(&self, node: NodeId) -> bool {
        let slack = self.base.router.peer(node).map_or_else(|| self.base.router.slack(), |peer| peer.slack);
        self.base.is_alive(node) && !slack.is_zero()
    }

    /// The voters of the controller that this node does not reach, if the rest is no majority.
    pub fn missing_majority(&self) -> Option<Vec<NodeId>> {
        let voters = self.base.router.controller()?.status_now().voters;
        let nodes = voters.iter().map(|voter| voter.node());
        let missing: Vec<NodeId> = nodes.filter(|node| !self.base.router.reaches(*node)).collect();
        (!missing.is_empty() && missing.len() * 2 >= voters.len()).then_some(missing)
    }

    /// Why the controller does not serve this node. Call it once a second, so that it knows how long an election takes.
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

    /// A replica of this node that does not work, and why.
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

    /// What this node still waits for after its start. Replicas open in the order of their groups.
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

    /// The first replica of this node from group `from` on that has not caught up at this moment, and why.
    pub fn first_lagging(&self, from: GroupId) -> Option<(GroupId, String)> {
        self.find_lagging(from, |group, raft| current_lag(&self.base, group, raft))
    }

    /// The first replica that is not running, or for which `check` returns a reason. The controller is always checked.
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

        // An old image lacks replicas that this node has to wait for.
        let leader = self.base.controller().and_then(|node| self.base.router.peer(node));
        let is_old = leader.is_some_and(|leader| image.version < leader.image_version);
        if let Some(what) = lag_of(GroupId::CONTROLLER).or(is_old.then_some(CATCHING_UP)) {
            return Some((GroupId::CONTROLLER, format!("controller: {what}")));
        }

        image.groups_of_node_from(me, from).find_map(|(topic, index, partition)| {
            Some((partition.group, format!("{}-{index}: {}", topic.name, lag_of(partition.group)?)))
        })
    }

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

/// Why a replica lags, judged only by what the replica itself knows to be committed.
fn current_lag(base: &Base, group: GroupId, raft: &raft::Group) -> Option<&'static str> {
    let mark = raft.mark();
    if mark.leader.is_none() && !base.is_majority_down(group) {
        return Some(NO_LEADER);
    }
    (mark.applied < mark.committed).then_some(CATCHING_UP)
}

/// Why a replica may lack entries that were committed before this node started.
fn startup_lag(base: &Base, group: GroupId, raft: &raft::Group) -> Option<&'static str> {
    let router = &base.router;
    let mark = raft.mark();
    let leader = router.leader(group);
    let has_reached_goal = mark.catch_up_goal.is_some_and(|goal| mark.applied >= Some(goal)) || raft.knows_end();
    if has_reached_goal && mark.term >= leader.term {
        return None;
    }

    // A reassignment may copy a new replica for hours, and no majority depends on that replica meanwhile.
    let is_new = base.image().placed(group).is_some_and(|partition| partition.adding.contains(&raft.replica()));
    if is_new && mark.leader.is_some() {
        return None;
    }

    // A replica remembers its leader across a restart, so only a current claim shows that the group has one.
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

/// Says that a majority is missing, as the reason of a node that is not ready.
fn no_majority(missing: &[NodeId]) -> String {
    let missing: Vec<String> = missing.iter().map(|node| format!("node {node}")).collect();
    format!("no controller quorum: {} cannot be reached", missing.join(" and "))
}
