//! Everything that can need an operator's attention. The command line, `/v1`, the console and the metrics all show
//! these findings, and have no messages or severities of their own.
//!
//! A new variant of [`Finding`] needs a name and a severity in `kind`, a message in `description`, an action in
//! `advice`, and a section in `super::runbook`. The check that raises it belongs in the sibling module of its subject,
//! such as `super::access`. `backlog` has the findings about consumers.

mod advice;
mod backlog;
mod description;
mod kind;

use std::collections::BTreeSet;
use std::fmt;

use node_cluster::{Difference, NodeFault};
use node_delivery::{CursorBound, ReachedBound};
use node_peer::rpc::limits::LimitUsage;
use node_peer::rpc::shortages::MemoryShortage;
use serde::Serialize;
use utoipa::ToSchema;

use super::transactions::HeldPartition;

pub use backlog::Backlog;
pub use description::archive_age;
pub(super) use kind::MEASURED;
pub use kind::{FindingKind, Severity};

/// A health finding about nodes or partitions. The kinds are ordered from most to least severe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Finding {
    /// Two data directories conflict, because one is an old copy.
    Fork { reason: String },
    /// Two replicas of the controller or of a coordinator shard differ.
    ReplicasDiffer { difference: Difference },
    /// A replica has unreadable or inconsistent data. `reason` names the replica and the error.
    ReplicaDamaged { node: u32, reason: String, advice: String },
    /// The responding node cannot reach a controller quorum. `missing` lists the unreachable voters.
    NoMajority {
        missing: Vec<u32>,
        /// The nodes that a recovery must name as lost, including those that do not vote.
        #[serde(skip)]
        down: BTreeSet<u32>,
    },
    /// The controller has no leader.
    NoController,
    /// Some partitions have no leader.
    Leaderless {
        partitions: u64,
        /// The groups with `flotilla.pins=true` whose coordinator shard has no leader. Retention waits for them.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pinning_groups: Vec<String>,
        /// The nodes that a recovery must name as lost.
        #[serde(skip)]
        down: BTreeSet<u32>,
    },
    /// The disk of a node is nearly full. `advice` names its largest topics, and how to free space.
    DiskLow { node: u32, advice: String },
    /// A node sends no heartbeats.
    NodeDown { node: u32 },
    /// A node is running, but a fault of its disk or network prevents it from replicating.
    NodeFailed { node: u32, fault: NodeFault },
    /// Two running nodes cannot reach each other.
    LinkCut { nodes: [u32; 2] },
    /// Two nodes advertise the same address to clients.
    SharedAddress { nodes: [u32; 2], address: String },
    /// A node's certificate, or the certificate of its issuer, has expired or is not valid yet.
    CertificateInvalid { node: u32, reason: String },
    /// A node is running but is not ready to serve clients.
    NodeUnready { node: u32, reason: String },
    /// A node is running, but its copy of the metadata is more than five seconds behind the controller's leader.
    MetadataStale { node: u32 },
    /// `flotilla cluster recover` is running, or was interrupted.
    RecoveryUnfinished,
    /// Within the last hour, a second process at the peer address `address` used the id of a running node.
    DuplicateNode { node: u32, address: String },
    /// Some of the cluster's initial nodes have not registered.
    FoundersMissing { nodes: u64 },
    /// Some partitions have a replica that is down or out of sync.
    UnderReplicated { partitions: u64 },
    /// A node has been down for longer than `repair.after.ms`, but a guard prevents the repair of its replicas.
    RepairBlocked { notice: AutomationNotice },
    /// No archiver responds, or the archive has not been complete and up to date for three intervals. The age is null
    /// if unknown.
    ArchiveStale { age_seconds: Option<u64>, reason: String, advice: String },
    /// The archiver has found a missing or modified object in the archive.
    ArchiveDamaged { reason: String },
    /// Recovery points are being created, but nodes have different archive locations or keys, or old recovery points
    /// cannot be deleted.
    ArchiveAtRisk { reason: String },
    /// A node is much slower than the majority of the nodes.
    NodeSlow { node: u32, fault: NodeFault },
    /// A node stalls repeatedly, which makes failover slower.
    NodeStalls { node: u32 },
    /// A node's clock differs greatly from the majority's. `ahead_seconds` is negative if the clock is behind.
    ClockWrong { node: u32, ahead_seconds: i64 },
    /// The clocks of two nodes differ greatly, and no majority shows which is correct. The node with the earlier time
    /// is listed first.
    ClocksDiffer { nodes: [u32; 2], seconds: u64 },
    /// These topics have two replicas, so they are unavailable while either replica is down.
    TwoReplicas { topics: Vec<String> },
    /// These topics have one replica, although there are more nodes.
    OneReplica { topics: Vec<String> },
    /// Losing this rack would leave the controller, or some partitions of these topics, without a majority. A better
    /// placement on the existing nodes would avoid that.
    RackHoldsMajority { rack: String, controller: bool, partitions: u64, topics: Vec<String> },
    /// A virtual host or a topic prefix has reached its disk quota, so its writes are rejected.
    DiskQuotaReached { entity: String, limit_bytes: u64 },
    /// A virtual host or a topic prefix uses more than 80% of its disk quota.
    DiskQuotaLow { entity: String, percent: u64 },
    /// Something that accumulates has reached at least 80% of its limit.
    LimitNear { usage: LimitUsage },
    /// Requests wait for a share of a node's memory budget, or stalled clients, queues or nodes fill the share.
    MemoryShort { node: u32, shortage: MemoryShortage },
    /// A queue or a named cursor is blocked because it has reached a limit.
    BoundReached { reached: ReachedBound },
    /// A share group cannot read a partition, because a cursor of another protocol has the same name there.
    ShareGroupBlocked { reached: ReachedBound },
    /// A transaction has been open for half of its timeout and for at least a minute. `held` is the partition that has
    /// been blocked the longest.
    LongTransaction { held: HeldPartition },
    /// A migration has stopped copying a log, or has found a gap or a conflict.
    MigrationStopped { notice: MigrationNotice },
    /// `flotilla migrate run` has not reported for 30 seconds.
    MigrationUnattended { notice: MigrationNotice },
    /// A read-only topic of a migration has rejected a write within the last 10 minutes.
    MigrationWritesRefused { notice: MigrationNotice },
    /// A node has failed to fetch the keys of an OAuth issuer for three hours, or has none of its keys.
    IssuerUnreachable { node: u32, reason: String },
    /// Two nodes have different settings for an OAuth issuer, so they accept different tokens.
    IssuersDiffer { reason: String },
    /// The token binding of each of these users matches `[oauth.NAME]` sections with different audiences or ports.
    AmbiguousBindings { users: Vec<String> },
    /// Replicas on a node copy no more data until its disk has more free space.
    CopyWaiting { node: u32, reason: String },
    /// A migration is in progress.
    MigrationRunning { notice: MigrationNotice },
    /// An automatic repair or rebalance is in progress.
    AutomationRunning { notice: AutomationNotice },
    /// An automatic repair or rebalance waits, or an operator has paused the automation.
    AutomationWaiting { notice: AutomationNotice },
    /// An ACL, a grant, a quota, a policy, a binding or an argument probably does not do what its author meant.
    IneffectiveRule { reason: String },
    /// A node is drained.
    Drained { node: u32 },
    /// A node is decommissioned but not yet removed.
    Leaving { node: u32 },
}

/// A health finding about a migration from another broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct MigrationNotice {
    /// The name of the migration.
    pub migration: String,
    /// The description of the finding.
    pub message: String,
    /// What to do.
    pub advice: String,
}

/// A health finding about the automatic repair and balancing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct AutomationNotice {
    /// The node whose replicas need a repair; null if the finding is not about a repair.
    pub node: Option<u32>,
    /// The id of the automatic operation that is running or paused.
    pub operation: Option<u64>,
    /// Why the repair or rebalance waits, as in `/v1/automation`.
    pub guard: Option<String>,
    /// The description of the finding.
    pub message: String,
    /// What to do or to expect; may be empty.
    pub advice: String,
}

impl Finding {
    pub(super) fn of_bound(reached: ReachedBound) -> Self {
        match reached.bound {
            CursorBound::Name => Self::ShareGroupBlocked { reached },
            _ => Self::BoundReached { reached },
        }
    }

    /// How many nodes, links, partitions or topics have this finding.
    pub(super) fn count(&self) -> u64 {
        match self {
            Self::Leaderless { partitions, .. } | Self::UnderReplicated { partitions } => *partitions,
            Self::FoundersMissing { nodes } => *nodes,
            Self::TwoReplicas { topics } | Self::OneReplica { topics } => topics.len() as u64,
            Self::RackHoldsMajority { controller, partitions, .. } => u64::from(*controller) + *partitions,
            _ => 1,
        }
    }

    /// The node that the finding is about, if it is about one.
    pub fn node(&self) -> Option<u32> {
        match self {
            Self::DiskLow { node, .. }
            | Self::ReplicaDamaged { node, .. }
            | Self::NodeDown { node }
            | Self::NodeFailed { node, .. }
            | Self::NodeSlow { node, .. }
            | Self::CertificateInvalid { node, .. }
            | Self::IssuerUnreachable { node, .. }
            | Self::CopyWaiting { node, .. }
            | Self::NodeUnready { node, .. }
            | Self::MetadataStale { node }
            | Self::NodeStalls { node }
            | Self::MemoryShort { node, .. }
            | Self::ClockWrong { node, .. }
            | Self::Drained { node }
            | Self::Leaving { node } => Some(*node),
            Self::RepairBlocked { notice }
            | Self::AutomationRunning { notice }
            | Self::AutomationWaiting { notice } => notice.node,
            _ => None,
        }
    }
}

/// The description and the advice.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. {}", self.what(), self.advice())
    }
}
