//! Decides from measurements, without any I/O, whether this node is healthy, slow, failed (its disk hangs or its
//! network is broken) or out of service (failed, and clients should use another node). The rules run twice a second,
//! and each run is a *round*. The result changes only after several consecutive rounds have contradicted it, which
//! keeps leaders and clients from moving back and forth.
use std::collections::{BTreeMap, BTreeSet};

use model::NodeId;
use model::planted::{self, Bug};
use node_base::router::{NodeFault, Verdict};

use super::survey::Survey;

/// A network fault is confirmed only after several seconds, because the other nodes need that long to reconnect after
/// this node restarts.
const NETWORK: Hysteresis = Hysteresis { begin_rounds: 8, end_rounds: 2 };
/// Stalled links have worked until a moment ago and still carry pings, so the node gives up its leaderships at once. It
/// keeps its clients until the fault is confirmed like any other.
const STALLED_NETWORK: Hysteresis = Hysteresis { begin_rounds: 1, ..NETWORK };
const HUNG_DISK: Hysteresis = Hysteresis { begin_rounds: 4, end_rounds: 4 };
/// A slow node transfers its leaderships, and without that load it looks healthy at once. It must therefore stay fast
/// for 20 seconds before it may lead again, or the leaderships would move back and forth.
const SLOWNESS: Hysteresis = Hysteresis { begin_rounds: 4, end_rounds: 40 };
const OUTAGE: Hysteresis = Hysteresis { begin_rounds: 3, end_rounds: 2 };
/// A node with a hung disk waits longer before it disconnects its clients, unless it knows that most other nodes have
/// fast disks. The cause may be shared storage that stalls for all nodes, some of which have not noticed yet.
const OUTAGE_AMONG_SLOW_NODES: Hysteresis = Hysteresis { begin_rounds: 15, ..OUTAGE };
/// For how many health checks (two per second) a node that reaches no majority of the nodes keeps its clients. After
/// that it may disconnect them, although it cannot know whether a healthier node exists.
const ISOLATION_ROUNDS: u32 = 20;

/// What one health check finds out locally: whether this node's disk hangs, and whether it reaches enough other nodes.
#[derive(Clone, Copy)]
pub(super) struct Observation {
    pub is_disk_hung: bool,
    pub heartbeats_reach_majority: bool,
    /// Whether this node reaches a leader that can commit, in at least one replicated Raft group. If not, its clients
    /// can get no work done.
    pub logs_work: bool,
}

#[derive(Default)]
pub(super) struct Rules {
    network: ConfirmedFault,
    stalled_network: ConfirmedFault,
    hung_disk: ConfirmedFault,
    slowness: ConfirmedFault,
    outage: ConfirmedFault,
    rounds_without_majority: u32,
    /// For each pair of running nodes that cannot reach each other, how many consecutive health checks have found that.
    unlinked_rounds: BTreeMap<[NodeId; 2], u32>,
}

impl Rules {
    pub(super) fn decide(&mut self, survey: &Survey, observation: Observation) -> Verdict {
        let one_more = |pair| (pair, self.unlinked_rounds.get(&pair).map_or(1, |rounds| rounds.saturating_add(1)));
        self.unlinked_rounds = survey.unlinked_pairs().into_iter().map(one_more).collect();
        self.unlinked_rounds.extend(survey.stalled_pair().map(|pair| (pair, NETWORK.begin_rounds)));
        self.rounds_without_majority =
            if observation.heartbeats_reach_majority { 0 } else { self.rounds_without_majority.saturating_add(1) };

        let observed = network_fault(survey, observation);
        let network = self.network.update(observed, NETWORK);
        let stall = self.stalled_network.update(observed.filter(|_| survey.is_stalled_to_majority()), STALLED_NETWORK);
        let hung_disk = self.hung_disk.update(observation.is_disk_hung.then_some(NodeFault::DiskHung), HUNG_DISK);
        let slowness = self.slowness.update(slowness(survey), SLOWNESS);
        let failure = hung_disk.or(network);

        // When a network partition heals, heartbeats work again before the periodic link tests succeed. The node must
        // not take that short gap for a failure and disconnect its clients.
        let is_reconnecting =
            network == Some(NodeFault::Isolated) && observation.heartbeats_reach_majority && !self.outage.is_active();
        // A disk is still reported as hung for a few health checks after the stuck write has completed. A node that is
        // already out of service stays so during that time, but a node that still serves clients keeps them.
        let is_disk_unusable = hung_disk.is_some() && (observation.is_disk_hung || self.outage.is_active());
        let serves_nothing = is_disk_unusable || !(observation.logs_work || is_reconnecting);
        let is_isolated = self.rounds_without_majority >= ISOLATION_ROUNDS && !planted::is(Bug::IsolationIgnored);

        // Disconnecting clients helps only if they have a healthy majority of nodes to move to. A node that reaches no
        // majority cannot know whether one exists, and assumes so after ten seconds.
        let outage = failure.filter(|_| serves_nothing && (is_isolated || survey.has_healthy_majority()));
        let may_be_shared = is_disk_unusable && !is_isolated && !has_faster_majority(survey, NodeFault::DiskSlow);
        let outage = self.outage.update(outage, if may_be_shared { OUTAGE_AMONG_SLOW_NODES } else { OUTAGE });
        let fault = outage.or(failure).or(stall).or(slowness);
        Verdict { fault, is_out_of_service: outage.is_some(), ..Verdict::default() }
    }

    /// Returns the pairs of running nodes between which the link has been broken, in either direction, for at least
    /// four seconds, or is stalled in both directions.
    pub(super) fn failing_links(&self) -> BTreeSet<[NodeId; 2]> {
        let confirmed = self.unlinked_rounds.iter().filter(|(_, rounds)| **rounds >= NETWORK.begin_rounds);
        confirmed.map(|(pair, _)| *pair).collect()
    }
}

/// Diagnoses this node's network: its links drop large packets, its inter-node port is blocked, or it is isolated.
/// Returns `None` if it can exchange large requests with a majority of the nodes in both directions.
fn network_fault(survey: &Survey, observation: Observation) -> Option<NodeFault> {
    if survey.is_linked_to_majority() {
        None
    } else if observation.heartbeats_reach_majority {
        Some(NodeFault::LargePacketsDropped)
    } else if survey.has_majority(|node| survey.can_send(survey.me, node)) {
        Some(NodeFault::PeerPortBlocked)
    } else if observation.logs_work {
        None
    } else {
        Some(NodeFault::Isolated)
    }
}

/// Returns whether this node's disk or CPU is too slow, if either is. That requires a majority of the nodes to be
/// clearly faster, so an overload of the whole cluster is not blamed on any node.
fn slowness(survey: &Survey) -> Option<NodeFault> {
    let fault = survey.reports.get(&survey.me)?.slowness()?;
    has_faster_majority(survey, fault).then_some(fault)
}

fn has_faster_majority(survey: &Survey, fault: NodeFault) -> bool {
    survey.has_majority(|node| survey.reports.get(&node).is_some_and(|report| report.outperforms(fault)))
}

/// How many consecutive health checks (two per second) it takes to confirm that a fault has begun or ended.
#[derive(Clone, Copy)]
struct Hysteresis {
    begin_rounds: u32,
    end_rounds: u32,
}

#[derive(Default)]
struct ConfirmedFault {
    fault: Option<NodeFault>,
    contradictions: u32,
}

impl ConfirmedFault {
    fn is_active(&self) -> bool {
        self.fault.is_some()
    }

    fn update(&mut self, observed: Option<NodeFault>, hysteresis: Hysteresis) -> Option<NodeFault> {
        self.contradictions = if observed == self.fault { 0 } else { self.contradictions + 1 };
        let needed = if observed.is_some() { hysteresis.begin_rounds } else { hysteresis.end_rounds };
        if self.contradictions >= needed {
            *self = Self { fault: observed, contradictions: 0 };
        }
        self.fault
    }
}
