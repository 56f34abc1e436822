//! The JSON bodies of the admin API. The command line reads them with the same types, also from nodes of the previous
//! release, so a field needs a default until that release sends it.

use model::balance::{Load, Move, Plan, Risk, Stay};
use model::controller::Topic;
use model::controller::operations::MoveState;
use model::{GroupId, NodeId, PartitionIndex};
use node_cluster::{Difference, DrainPlan, NodeReport};
use node_services::monitor::FindingKind;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use node_services::handles::NodeHandles;
pub use node_services::monitor::{Finding, Severity};

/// A summary of the cluster.
#[derive(Deserialize, Serialize, ToSchema)]
pub struct Cluster {
    pub cluster_id: String,
    pub node_id: u32,
    pub controller: Option<u32>,
    pub topics: usize,
    pub partitions: usize,
    pub leaderless: usize,
    /// The number of the cluster's initial nodes that have not registered yet.
    pub founders_missing: usize,
    /// The highest id of a registered or removed node.
    pub highest_node_id: u32,
    /// Pairs of replicas of the controller or of a coordinator shard that were found to differ.
    pub differences: Vec<Difference>,
    /// A message for each node whose data directory conflicts with this node's, because one of the two is an old copy.
    pub forks: Vec<String>,
    pub nodes: Vec<NodeReport>,
}

/// Statistics about Redis strings.
#[derive(Deserialize, Serialize, ToSchema)]
pub struct Strings {
    /// The number of keys.
    pub keys: u64,
    /// The size of the strings' records in bytes.
    pub bytes: u64,
    /// The percentage of the size limit that is used. At 100, SET rejects new keys.
    pub used_percent: u8,
    /// Whether a restore has started and is not complete. No string can be set during a restore.
    pub restoring: bool,
}

/// The cluster's health, as one node sees it.
#[derive(Deserialize, Serialize, ToSchema)]
pub struct Health {
    /// True if no finding has the severity `problem`.
    pub healthy: bool,
    /// The health findings, most severe first.
    pub findings: Vec<FindingView>,
    /// The age of the archive. Absent while the archive is disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveHealth>,
}

/// How old the archive is.
#[derive(Clone, Copy, Deserialize, Serialize, ToSchema)]
pub struct ArchiveHealth {
    /// The time since the archive was last complete and up to date; null if unknown.
    pub age_seconds: Option<u64>,
}

/// A health finding, with a description and advice.
#[derive(Deserialize, Serialize, ToSchema)]
pub struct FindingView {
    /// The kind of finding, as in `/v1/findings` and the metric `flotilla_findings`.
    pub kind: String,
    pub severity: Severity,
    /// The affected node, if the finding is about one node.
    pub node: Option<u32>,
    /// A description of the finding.
    pub what: String,
    /// The recommended action.
    pub advice: String,
}

impl From<&Finding> for FindingView {
    fn from(finding: &Finding) -> Self {
        let FindingKind { name, severity } = finding.kind();
        Self { kind: name.to_owned(), severity, node: finding.node(), what: finding.what(), advice: finding.advice() }
    }
}

/// A topic with its partitions.
#[derive(Deserialize, Serialize, ToSchema)]
pub struct TopicView {
    pub name: String,
    pub id: String,
    /// What the topic holds: `topic`, `queue`, `rabbitmq_stream`, `redis_stream`, `jetstream_stream`, `bucket` or
    /// `redis_strings`.
    pub log_kind: String,
    pub partitions: Vec<PartitionView>,
}

#[derive(Deserialize, Serialize, ToSchema)]
pub struct PartitionView {
    pub partition: usize,
    #[schema(value_type = u32)]
    pub group: GroupId,
    pub leader: Option<u32>,
    pub epoch: i32,
    #[schema(value_type = Vec<u32>)]
    pub replicas: Vec<NodeId>,
}

/// The cluster in one object.
pub fn cluster(handles: &NodeHandles) -> Cluster {
    let topics = topics(handles);
    let partitions = || topics.iter().flat_map(|topic| &topic.partitions);
    let image = handles.image();
    let used_ids = image.nodes.keys().copied().chain(image.retired.nodes());
    Cluster {
        cluster_id: handles.cluster_id(),
        node_id: handles.node_id().0,
        controller: handles.controller().map(|node| node.0),
        topics: topics.len(),
        partitions: partitions().count(),
        leaderless: partitions().filter(|partition| partition.leader.is_none()).count(),
        founders_missing: handles.monitor.founders_missing(),
        highest_node_id: used_ids.max().map_or(0, |node| node.0),
        differences: handles.cluster.digests().differences(),
        forks: handles.cluster.health().forks(),
        nodes: handles.cluster.nodes().list(),
    }
}

/// All topics by name.
pub fn topics(handles: &NodeHandles) -> Vec<TopicView> {
    handles.image().topics.values().map(|topic| view(handles, topic)).collect()
}

fn view(handles: &NodeHandles, topic: &Topic) -> TopicView {
    let partition = |(index, partition): (usize, &model::controller::Partition)| {
        let leader = handles.leader(partition.group);
        PartitionView {
            partition: index,
            group: partition.group,
            leader: leader.node.map(|node| node.0),
            epoch: leader.epoch,
            replicas: partition.nodes(),
        }
    };
    TopicView {
        name: topic.name.to_string(),
        id: topic.id.to_string(),
        log_kind: handles.image().kind_of(topic).key().to_owned(),
        partitions: topic.partitions.iter().enumerate().map(partition).collect(),
    }
}

/// A partition to move.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, ToSchema)]
pub struct MoveView {
    pub topic: String,
    pub partition: i32,
    /// The nodes of the replicas before the move. The first is the preferred leader.
    pub from: Vec<u32>,
    /// The nodes of the replicas after the move; empty once the move is overtaken.
    pub to: Vec<u32>,
    /// The number of bytes to copy; 0 if only the leader changes.
    pub bytes: u64,
    /// `waiting`, `copying`, `done`, `cancelled`, `skipped` by a failed operation, or `overtaken` because the partition
    /// was deleted or reassigned.
    pub state: String,
    /// The percentage of the log that the new replicas have copied.
    pub copied_percent: Option<u8>,
}

/// What a rebalance would do.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct PlanView {
    /// The total number of bytes to copy.
    pub bytes: u64,
    pub moves: Vec<MoveView>,
    /// The partitions that should move but cannot.
    pub stays: Vec<StayView>,
    pub nodes: Vec<LoadView>,
    /// The pinned partitions that the plan moves.
    pub overridden_pins: Vec<PinView>,
}

/// A pinned partition, which automatic rebalances do not move.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
pub struct PinView {
    pub topic: String,
    pub partition: i32,
}

impl PinView {
    pub fn new(topic: &str, index: PartitionIndex) -> Self {
        Self { topic: topic.to_owned(), partition: index.0 }
    }
}

/// The result of a request to pin or unpin partitions.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct PinsChanged {
    /// The number of partitions that were not already in the requested state.
    pub changed: u64,
}

/// A partition that should move but cannot.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct StayView {
    pub topic: String,
    pub partition: i32,
    pub why: String,
}

/// The load of a node before and after a rebalance.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct LoadView {
    pub node: u32,
    pub replicas: usize,
    pub replicas_after: usize,
    pub leaders: usize,
    pub leaders_after: usize,
    pub bytes: u64,
    pub bytes_after: u64,
    /// The bytes per second that are written to the partitions whose preferred leader the node is, as a ten-minute
    /// average.
    pub traffic: u64,
    pub traffic_after: u64,
    /// The used percentage of the node's file system; null if unknown.
    pub disk_percent: Option<u8>,
    pub disk_percent_after: Option<u8>,
}

/// A partition that would lose its quorum.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct RiskView {
    pub topic: String,
    pub partition: i32,
    /// The number of in-sync replicas that would remain.
    pub left: usize,
    /// The number of replicas that the partition needs for a quorum.
    pub needed: usize,
    /// Whether the partition has only one or two replicas. It then needs all of them, so waiting does not help.
    pub unavoidable: bool,
}

/// A long-running operation and its progress.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, ToSchema)]
pub struct OperationView {
    pub id: u64,
    /// `rebalance`, `repair`, `move`, `drain` or `decommission`.
    pub kind: String,
    /// Whether the cluster has started this repair or rebalance automatically.
    pub automatic: bool,
    /// The node that is drained or decommissioned, or whose replicas are rebuilt by a repair.
    pub node: Option<u32>,
    /// `running`, `paused`, `cancelled`, `finished` or `failed`. A failed operation has skipped moves, and its note
    /// says which and why.
    pub state: String,
    /// When the operation started, in ms since 1970.
    pub started_ms: i64,
    /// When the operation last changed, in ms since 1970.
    pub changed_ms: i64,
    /// The number of partition moves or leadership transfers.
    pub total: u32,
    /// The number of completed moves or transfers.
    pub finished: u32,
    /// Bytes to copy.
    pub bytes: u64,
    /// The bytes of the completed moves, plus the part that the running moves have copied.
    pub bytes_done: u64,
    /// What the operation is waiting for, or how it ended.
    pub note: String,
    /// The moves; empty unless the operation is requested by id. An ended operation keeps the first 150.
    pub moves: Vec<MoveView>,
}

impl OperationView {
    /// Whether the operation has ended, with or without success.
    pub fn is_over(&self) -> bool {
        !matches!(self.state.as_str(), "running" | "paused")
    }
}

/// The operation that a request started.
#[derive(Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Begun {
    /// The id of the operation; null in a dry run or if there was nothing to do.
    pub operation: Option<u64>,
    /// The pinned partitions that a rebalance moves. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overridden_pins: Vec<PinView>,
}

/// Whether a node can stop.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct CanStop {
    /// Whether every partition would keep a majority of its replicas in sync.
    pub safe: bool,
    /// The partitions that would lose their quorum.
    pub risks: Vec<RiskView>,
}

/// The result of a request to drain or decommission.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct Leaving {
    /// The id of the operation; null in a dry run.
    pub operation: Option<u64>,
    /// The planned moves; only in the dry run of a decommission.
    pub moves: Vec<MoveView>,
    /// Descriptions of the availability or redundancy that partitions lose through the operation.
    pub costs: Vec<String>,
}

impl From<DrainPlan> for Leaving {
    fn from(DrainPlan { operation, moves, costs }: DrainPlan) -> Self {
        Self { operation, moves: moves.iter().map(MoveView::planned).collect(), costs }
    }
}

/// The result of a leadership transfer.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct LedBy {
    /// The id of the leader node.
    #[schema(value_type = u32)]
    pub node: NodeId,
}

impl From<Risk> for RiskView {
    fn from(risk: Risk) -> Self {
        let Risk { topic, index, left, needed, is_unavoidable } = risk;
        Self { topic, partition: index.0, left, needed, unavoidable: is_unavoidable }
    }
}

impl MoveView {
    pub fn new(one: &Move, state: MoveState, copied_percent: Option<u8>) -> Self {
        let numbers = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
        let state = match state {
            MoveState::Waiting => "waiting",
            MoveState::Copying => "copying",
            MoveState::Done => "done",
            MoveState::Overtaken => "overtaken",
        };
        let topic = one.topic.clone();
        let partition = one.index.0;
        let from = numbers(&one.from);
        let to = numbers(&one.to);
        let bytes = one.bytes;
        Self { topic, partition, from, to, bytes, state: state.to_owned(), copied_percent }
    }

    /// A move that was not done when its operation was cancelled.
    pub fn cancelled(one: &Move) -> Self {
        Self { state: "cancelled".to_owned(), ..Self::planned(one) }
    }

    /// A move that its failed operation gave up.
    pub fn skipped(one: &Move) -> Self {
        Self { state: "skipped".to_owned(), ..Self::planned(one) }
    }

    pub fn planned(one: &Move) -> Self {
        Self::new(one, MoveState::Waiting, None)
    }
}

impl PlanView {
    /// In the order of the plan; nodes by id.
    pub fn new(plan: Plan) -> Self {
        let load = |(node, after): (&NodeId, &Load)| {
            let before = plan.before.get(node).copied().unwrap_or_default();
            LoadView {
                node: node.0,
                replicas: before.replicas,
                replicas_after: after.replicas,
                leaders: before.leaders,
                leaders_after: after.leaders,
                bytes: before.bytes,
                bytes_after: after.bytes,
                traffic: before.traffic,
                traffic_after: after.traffic,
                disk_percent: before.disk_percent,
                disk_percent_after: after.disk_percent,
            }
        };
        let stay =
            |stay: &Stay| StayView { topic: stay.topic.clone(), partition: stay.index.0, why: stay.why.to_string() };
        Self {
            bytes: plan.bytes(),
            moves: plan.moves.iter().map(MoveView::planned).collect(),
            stays: plan.stays.iter().map(stay).collect(),
            nodes: plan.after.iter().map(load).collect(),
            overridden_pins: plan.overridden_pins.iter().map(|(topic, index)| PinView::new(topic, *index)).collect(),
        }
    }
}
