//! The verdict on each node: whether it can commit, sync and be reached. `node_cluster::verdict` decides this node's
//! verdict, and the other nodes report theirs in heartbeats and probe responses (ADR 039).
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use model::NodeId;
use model::named::is_default;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;
use utoipa::ToSchema;

/// How long another node's report is valid. Without heartbeats, reports arrive only with each probe.
const REPORT_TTL: Duration = Duration::from_secs(5);
/// A node can be slow only if it spends at least this share of its time waiting.
const SLOW_PERCENT: u32 = 40;
/// A node that spends less than this share of its time waiting is clearly faster than a slow node.
const FAST_PERCENT: u32 = 12;

/// Why a running node does not work properly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeFault {
    Isolated,
    PeerPortBlocked,
    LargePacketsDropped,
    DiskHung,
    DiskSlow,
    Starved,
}

impl NodeFault {
    /// Whether the fault stops the node's work. The other faults only make it slow.
    pub fn is_failure(self) -> bool {
        !matches!(self, Self::DiskSlow | Self::Starved)
    }
}

impl fmt::Display for NodeFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Isolated => "it cannot reach a majority of the nodes",
            Self::PeerPortBlocked => "other nodes cannot connect to its peer port",
            Self::LargePacketsDropped => "its links to other nodes drop large packets",
            Self::DiskHung => "its disk does not complete writes",
            Self::DiskSlow => "its disk is much slower than those of the other nodes",
            Self::Starved => "it gets much less CPU time than it needs",
        })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verdict {
    pub fault: Option<NodeFault>,
    /// The node has failed, and its clients are better served by another node. It is then not ready.
    pub is_out_of_service: bool,
    /// The node is out of service, and has `cluster.disconnect_clients_on_failure` enabled.
    pub disconnects_clients: bool,
}

impl Verdict {
    pub fn has_failed(self) -> bool {
        self.fault.is_some_and(NodeFault::is_failure)
    }

    /// The fault, if the node is out of service.
    pub fn outage(self) -> Option<NodeFault> {
        self.fault.filter(|_| self.is_out_of_service)
    }
}

/// A node's verdict on itself, with the measurements that other nodes need for theirs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProgressReport {
    #[serde(skip_serializing_if = "is_default")]
    pub verdict: Verdict,
    /// The share of the last seconds that the node spent waiting for CPU time.
    #[serde(skip_serializing_if = "is_default")]
    pub cpu_wait_percent: u32,
    /// The share of the last seconds in which the node's writes were delayed.
    #[serde(skip_serializing_if = "is_default")]
    pub disk_wait_percent: u32,
    /// The nodes that do not respond to the node's probes.
    #[serde(skip_serializing_if = "is_default")]
    pub unreachable: BTreeSet<NodeId>,
    /// The nodes that answer the node's pings but not its probe or append, each with the number of health checks for
    /// which the response has been overdue. Release 0.5.0 neither sends nor reads this field.
    #[serde(skip_serializing_if = "is_default")]
    pub overdue: BTreeMap<NodeId, u32>,
}

impl ProgressReport {
    /// Why the node is slow, without comparing it with other nodes.
    pub fn slowness(&self) -> Option<NodeFault> {
        if self.cpu_wait_percent >= SLOW_PERCENT {
            Some(NodeFault::Starved)
        } else if self.disk_wait_percent >= SLOW_PERCENT {
            Some(NodeFault::DiskSlow)
        } else {
            None
        }
    }

    /// Whether the node is clearly faster than a node that is slow because of `fault`.
    pub fn outperforms(&self, fault: NodeFault) -> bool {
        let wait_percent = if fault == NodeFault::DiskSlow { self.disk_wait_percent } else { self.cpu_wait_percent };
        wait_percent < FAST_PERCENT && self.slowness().is_none()
    }
}

/// The latest reports of all nodes.
pub struct Verdicts {
    node: NodeId,
    own: watch::Sender<Verdict>,
    reports: Mutex<BTreeMap<NodeId, (Instant, ProgressReport)>>,
}

impl Verdicts {
    pub(super) fn new(node: NodeId) -> Self {
        Self { node, own: watch::Sender::default(), reports: Mutex::default() }
    }

    pub fn own(&self) -> Verdict {
        *self.own.borrow()
    }

    /// Follows this node's verdict.
    pub fn watch(&self) -> watch::Receiver<Verdict> {
        self.own.subscribe()
    }

    /// The verdict on any node. A node that is down has no fault.
    pub fn of(&self, node: NodeId) -> Verdict {
        self.report(node).unwrap_or_default().verdict
    }

    /// The last report of `node`, if it is still valid.
    pub fn report(&self, node: NodeId) -> Option<ProgressReport> {
        let reports = self.reports.lock();
        let (received, report) = reports.get(&node)?;
        (node == self.node || received.elapsed() < REPORT_TTL).then(|| report.clone())
    }

    /// Stores the report of this node or of another.
    pub fn record(&self, node: NodeId, report: ProgressReport) {
        let verdict = report.verdict;
        self.reports.lock().insert(node, (Instant::now(), report));
        if node == self.node {
            self.own.send_if_modified(|own| std::mem::replace(own, verdict) != verdict);
        }
    }
}
