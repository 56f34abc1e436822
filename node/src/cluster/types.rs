//! What the cluster reports about its nodes, Raft groups and replicas. Plain data.
use model::ids::{GroupId, NodeId, PartitionIndex};

/// Which address of a node is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    /// The Kafka listener.
    Kafka,
    /// The HTTP listener.
    Admin,
    /// The inter-node listener.
    Peer,
}

/// One raft of this node, for operators.
#[derive(Clone, Debug, serde::Serialize, utoipa::ToSchema)]
pub struct GroupReport {
    /// Raft group.
    #[schema(value_type = u32)]
    pub group: GroupId,
    /// `controller` or `topic-partition`.
    pub name: String,
    /// The leader this replica knows.
    #[schema(value_type = Option<u32>)]
    pub leader: Option<NodeId>,
    /// Raft term = leader epoch.
    pub term: u64,
    /// `leader`, `follower`, `learner`, `candidate`, `stopped` or `quarantined`.
    pub role: &'static str,
    /// An idle partition that sleeps: it neither ticks nor beats until it is needed.
    pub asleep: bool,
    /// Last log index on this node.
    pub last_index: u64,
    /// Committed index known here.
    pub committed: u64,
    /// Applied index.
    pub applied: u64,
    /// Voting nodes.
    #[schema(value_type = Vec<u32>)]
    pub voters: Vec<NodeId>,
    /// Learning nodes.
    #[schema(value_type = Vec<u32>)]
    pub learners: Vec<NodeId>,
}

/// One node as this node sees it.
#[derive(Clone, Debug, serde::Serialize, utoipa::ToSchema)]
pub struct NodeReport {
    /// Node id.
    #[schema(value_type = u32)]
    pub id: NodeId,
    /// Kafka address.
    pub kafka: String,
    /// HTTP address.
    pub admin: String,
    /// Inter-node address.
    pub peer: String,
    /// Rack, if set.
    pub rack: Option<String>,
    /// Heartbeats arrive (always true for this node).
    pub alive: bool,
    /// Partitions it leads.
    pub leads: usize,
    /// Whether it leads the controller.
    pub controller: bool,
    /// `serving`, `drained` (it leads nothing) or `leaving` (it holds nothing).
    pub duty: &'static str,
    /// What the node's build speaks and reads; null if the answering node has not heard from it yet.
    pub formats: Option<crate::seams::formats::Formats>,
    /// Only in `/v1/nodes`. Absent if the node does not answer, or its newest peer format is below 16.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<super::NodeState>,
}

/// Bytes on disk of one local replica.
#[derive(Clone, Debug)]
pub struct DirEntry {
    /// The partition.
    pub topic: String,
    /// Its number.
    pub index: PartitionIndex,
    /// Bytes in the log.
    pub bytes: u64,
    /// How far this replica is behind the high watermark it knows, in entries.
    pub lag: i64,
}

/// What one local replica of a partition holds, and why.
#[derive(Clone, Debug, serde::Serialize, utoipa::ToSchema)]
pub struct PartitionReport {
    /// The topic.
    pub topic: String,
    /// Its number.
    #[schema(value_type = i32)]
    pub partition: PartitionIndex,
    /// The node of this replica.
    #[schema(value_type = u32)]
    pub node: NodeId,
    /// As in [`GroupReport`].
    pub role: &'static str,
    /// Bytes of its log.
    pub bytes: u64,
    /// Offset of the first record that may be read.
    pub log_start: i64,
    /// Offset after the last record.
    pub high_watermark: i64,
    /// Records below this offset were compacted; 0 if none were.
    pub clean_end: i64,
    /// Last Raft entry removed from the log, if any was.
    pub purged: Option<u64>,
    /// Raft index of the newest checkpoint: the log can be purged to a checkpoint only.
    pub checkpoint: Option<u64>,
    /// Bytes that the records from the log start on need.
    pub retained_bytes: u64,
    /// What holds the bytes: `retention` (not reached), `checkpoint` (none at the log start), `slow follower on node
    /// N`, `purge under way` or `nothing`.
    pub pinned_by: String,
}

/// This node's one log directory.
#[derive(Clone, Debug)]
pub struct LogDir {
    /// Path of the data folder.
    pub path: String,
    /// Size of the volume in bytes, -1 if unknown.
    pub total_bytes: i64,
    /// Free bytes of the volume, -1 if unknown.
    pub usable_bytes: i64,
    /// Replicas on it.
    pub replicas: Vec<DirEntry>,
}

/// What came of a client's first use of a topic name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCreation {
    /// It will exist soon: the client asks again.
    Pending,
    /// Over the rate of the connection or the node: nothing was queued, and the client asks again.
    Later,
    /// The controller refused it lately, or the node holds as many replicas as it may.
    Refused,
    /// Auto-creation is switched off.
    Disabled,
}

/// Whether the node serves.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Readiness {
    /// Caught up on every assigned raft.
    pub ready: bool,
    /// If not, what is missing.
    pub reason: String,
}
