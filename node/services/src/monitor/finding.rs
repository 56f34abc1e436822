//! Everything that can need an operator's attention: how grave it is, and the words for it. The command line, `/v1`,
//! the console and the metrics all show these, and have no words or judgement of their own.

use std::fmt;
use std::time::Duration;

use model::controller::internal::STRINGS_TOPIC;
use node_base::config::units::{rounded_bytes, rounded_duration};
use node_base::rpc::limits::LimitUsage;
use node_cluster::{Difference, NodeFault, RAISE_REPLICAS, some_topics, two_replicas_warning};
use node_delivery::{CursorBound, ReachedBound};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::bounds;
use super::consumer::{ConsumedLog, ConsumerKind};
use super::lag::Lag;
use super::losses::{self, Unprocessed};
use super::transactions::HeldPartition;

/// The severity of a health finding, from most to least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// The cluster is not healthy.
    Problem,
    /// The cluster works, but needs attention.
    Warning,
    /// For information only.
    Note,
}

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
    NoMajority { missing: Vec<u32> },
    /// The controller has no leader.
    NoController,
    /// Some partitions have no leader.
    Leaderless {
        partitions: u64,
        /// The groups with `flotilla.pins=true` whose coordinator shard has no leader. Retention waits for them.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pinning_groups: Vec<String>,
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
    /// A queue or a named cursor is blocked because it has reached a limit.
    BoundReached { reached: ReachedBound },
    /// A share group cannot read a partition, because a cursor of another protocol has the same name there.
    ShareGroupBlocked { reached: ReachedBound },
    /// A transaction has been open for half of its timeout and for at least a minute. `held` is the partition that has
    /// been blocked the longest.
    LongTransaction { held: HeldPartition },
    /// Authorization is enabled but not strict, so the cluster allows some requests that no ACL allows.
    LenientRules,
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
    /// Replicas on a node copy no more data until its disk has more free space.
    CopyWaiting { node: u32, reason: String },
    /// A migration is in progress.
    MigrationRunning { notice: MigrationNotice },
    /// An automatic repair or rebalance is in progress.
    AutomationRunning { notice: AutomationNotice },
    /// An automatic repair or rebalance waits, or an operator has paused the automation.
    AutomationWaiting { notice: AutomationNotice },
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

/// What findings of one variant share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FindingKind {
    /// The variant's name in JSON.
    pub name: &'static str,
    pub severity: Severity,
}

/// The kinds that have a metric, which is 0 without such a finding.
pub(super) const MEASURED: [FindingKind; 40] = [
    problem("fork"),
    problem("replicas_differ"),
    problem("replica_damaged"),
    problem("no_majority"),
    problem("no_controller"),
    problem("leaderless"),
    problem("disk_low"),
    problem("node_down"),
    problem("node_failed"),
    problem("link_cut"),
    problem("shared_address"),
    problem("certificate_invalid"),
    problem("node_unready"),
    problem("founders_missing"),
    warning("under_replicated"),
    warning("repair_blocked"),
    warning("archive_stale"),
    warning("archive_damaged"),
    warning("archive_at_risk"),
    warning("node_slow"),
    warning("node_stalls"),
    warning("clock_wrong"),
    warning("clocks_differ"),
    warning("two_replicas"),
    warning("one_replica"),
    warning("rack_holds_majority"),
    warning("disk_quota_reached"),
    warning("disk_quota_low"),
    warning("limit_near"),
    warning("bound_reached"),
    warning("share_group_blocked"),
    warning("long_transaction"),
    warning("lenient_rules"),
    warning("migration_stopped"),
    warning("migration_unattended"),
    warning("migration_writes_refused"),
    warning("issuer_unreachable"),
    warning("recovery_unfinished"),
    warning("duplicate_node"),
    warning("copy_waiting"),
];

const LENIENT_RULES: &str =
    "authorization is enabled but not strict: a vhost permission without an ACL gives access to Redis and NATS streams";

const fn problem(name: &'static str) -> FindingKind {
    FindingKind { name, severity: Severity::Problem }
}

const fn warning(name: &'static str) -> FindingKind {
    FindingKind { name, severity: Severity::Warning }
}

const fn note(name: &'static str) -> FindingKind {
    FindingKind { name, severity: Severity::Note }
}

/// `12 seconds old`, or `of unknown age`.
pub fn archive_age(seconds: Option<u64>) -> String {
    match seconds {
        Some(seconds) => format!("{} old", rounded_duration(Duration::from_secs(seconds))),
        None => "of unknown age".to_owned(),
    }
}

impl Finding {
    pub(super) fn of_bound(reached: ReachedBound) -> Self {
        match reached.bound {
            CursorBound::Name => Self::ShareGroupBlocked { reached },
            _ => Self::BoundReached { reached },
        }
    }

    pub fn kind(&self) -> FindingKind {
        match self {
            Self::Fork { .. } => problem("fork"),
            Self::ReplicasDiffer { .. } => problem("replicas_differ"),
            Self::ReplicaDamaged { .. } => problem("replica_damaged"),
            Self::NoMajority { .. } => problem("no_majority"),
            Self::NoController => problem("no_controller"),
            Self::Leaderless { .. } => problem("leaderless"),
            Self::DiskLow { .. } => problem("disk_low"),
            Self::NodeDown { .. } => problem("node_down"),
            Self::NodeFailed { .. } => problem("node_failed"),
            Self::LinkCut { .. } => problem("link_cut"),
            Self::SharedAddress { .. } => problem("shared_address"),
            Self::CertificateInvalid { .. } => problem("certificate_invalid"),
            Self::NodeUnready { .. } => problem("node_unready"),
            Self::FoundersMissing { .. } => problem("founders_missing"),
            Self::UnderReplicated { .. } => warning("under_replicated"),
            Self::RepairBlocked { .. } => warning("repair_blocked"),
            Self::ArchiveStale { .. } => warning("archive_stale"),
            Self::ArchiveDamaged { .. } => warning("archive_damaged"),
            Self::ArchiveAtRisk { .. } => warning("archive_at_risk"),
            Self::NodeSlow { .. } => warning("node_slow"),
            Self::NodeStalls { .. } => warning("node_stalls"),
            Self::ClockWrong { .. } => warning("clock_wrong"),
            Self::ClocksDiffer { .. } => warning("clocks_differ"),
            Self::TwoReplicas { .. } => warning("two_replicas"),
            Self::OneReplica { .. } => warning("one_replica"),
            Self::RackHoldsMajority { .. } => warning("rack_holds_majority"),
            Self::DiskQuotaReached { .. } => warning("disk_quota_reached"),
            Self::DiskQuotaLow { .. } => warning("disk_quota_low"),
            Self::LimitNear { .. } => warning("limit_near"),
            Self::BoundReached { .. } => warning("bound_reached"),
            Self::ShareGroupBlocked { .. } => warning("share_group_blocked"),
            Self::LongTransaction { .. } => warning("long_transaction"),
            Self::LenientRules => warning("lenient_rules"),
            Self::MigrationStopped { .. } => warning("migration_stopped"),
            Self::MigrationUnattended { .. } => warning("migration_unattended"),
            Self::MigrationWritesRefused { .. } => warning("migration_writes_refused"),
            Self::IssuerUnreachable { .. } => warning("issuer_unreachable"),
            Self::RecoveryUnfinished => warning("recovery_unfinished"),
            Self::DuplicateNode { .. } => warning("duplicate_node"),
            Self::IssuersDiffer { .. } => warning("issuers_differ"),
            Self::CopyWaiting { .. } => warning("copy_waiting"),
            Self::MigrationRunning { .. } => note("migration_running"),
            Self::AutomationRunning { .. } => note("automation_running"),
            Self::AutomationWaiting { .. } => note("automation_waiting"),
            Self::Drained { .. } => note("drained"),
            Self::Leaving { .. } => note("leaving"),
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
            | Self::NodeStalls { node }
            | Self::ClockWrong { node, .. }
            | Self::Drained { node }
            | Self::Leaving { node } => Some(*node),
            Self::RepairBlocked { notice }
            | Self::AutomationRunning { notice }
            | Self::AutomationWaiting { notice } => notice.node,
            _ => None,
        }
    }

    /// What is so, without a capital or a full stop.
    pub fn what(&self) -> String {
        let partitions =
            |count: u64| if count == 1 { "1 partition has".to_owned() } else { format!("{count} partitions have") };
        match self {
            Self::Fork { reason } | Self::IssuersDiffer { reason } | Self::CopyWaiting { reason, .. } => reason.clone(),
            Self::ReplicasDiffer { difference } => difference.to_string(),
            Self::ReplicaDamaged { node, reason, .. } => format!("node {node} has a damaged replica of {reason}"),
            Self::NoMajority { missing } => quorum_lost(missing),
            Self::NoController => "the controller has no leader".to_owned(),
            Self::Leaderless { partitions: count, .. } => format!("{} no leader", partitions(*count)),
            Self::DiskLow { node, .. } => format!("the disk of node {node} is nearly full"),
            Self::NodeDown { node } => format!("node {node} is down"),
            Self::NodeFailed { node, fault } => format!("node {node} has failed: {fault}"),
            Self::NodeSlow { node, fault } => format!("node {node} is slow: {fault}"),
            Self::LinkCut { nodes: [one, other] } => format!("nodes {one} and {other} cannot reach each other"),
            Self::SharedAddress { nodes: [one, other], address } => {
                format!("nodes {one} and {other} both advertise the address {address} to clients")
            }
            Self::CertificateInvalid { node, reason } => {
                format!("TLS clients reject the certificate of node {node}: {reason}")
            }
            Self::IssuerUnreachable { node, reason } => format!("node {node} cannot fetch the keys of {reason}"),
            Self::NodeUnready { node, reason } => format!("node {node} is not ready: {reason}"),
            Self::RecoveryUnfinished => "a recovery from a lost majority is running or was interrupted".to_owned(),
            Self::DuplicateNode { node, address } => {
                format!("a second process at {address} used the id of the running node {node}, and was rejected")
            }
            Self::FoundersMissing { nodes } => {
                format!("the cluster is waiting for {nodes} of its initial nodes to register")
            }
            Self::UnderReplicated { partitions: count } => {
                format!("{} a replica that is down or out of sync", partitions(*count))
            }
            Self::ArchiveStale { age_seconds, reason, .. } => {
                format!("the archive is {}: {reason}", archive_age(*age_seconds))
            }
            Self::ArchiveDamaged { reason } => format!("the archive is damaged: {reason}"),
            Self::ArchiveAtRisk { reason } => format!("the archive is at risk: {reason}"),
            Self::NodeStalls { node } => format!("node {node} stalls repeatedly, so failovers take longer"),
            Self::ClockWrong { node, ahead_seconds } => {
                let direction = if *ahead_seconds < 0 { "behind" } else { "ahead" };
                format!("the clock of node {node} is {} s {direction}", ahead_seconds.unsigned_abs())
            }
            Self::ClocksDiffer { nodes: [earlier, later], seconds } => {
                format!("the clock of node {later} is {seconds} s ahead of the clock of node {earlier}")
            }
            Self::TwoReplicas { topics } => two_replicas_warning(topics),
            Self::OneReplica { topics } => format!("there is only one replica of {}", some_topics(topics)),
            Self::RackHoldsMajority { rack, controller, partitions: count, topics } => {
                format!(
                    "losing rack {rack} would leave {} without a majority",
                    raft_groups(*controller, *count, topics)
                )
            }
            Self::BoundReached { reached } | Self::ShareGroupBlocked { reached } => bounds::what(reached),
            Self::DiskQuotaReached { entity, limit_bytes } => disk_quota_reached(entity, *limit_bytes),
            Self::DiskQuotaLow { entity, percent } => format!("{entity} uses {percent}% of its disk quota"),
            Self::LimitNear { usage } => usage.message.clone(),
            Self::LongTransaction { held } => held.to_string(),
            Self::LenientRules => LENIENT_RULES.to_owned(),
            Self::MigrationStopped { notice }
            | Self::MigrationUnattended { notice }
            | Self::MigrationWritesRefused { notice }
            | Self::MigrationRunning { notice } => notice.message.clone(),
            Self::RepairBlocked { notice }
            | Self::AutomationRunning { notice }
            | Self::AutomationWaiting { notice } => notice.message.clone(),
            Self::Drained { node } => format!("node {node} is drained"),
            Self::Leaving { node } => format!("node {node} is decommissioned but not yet removed"),
        }
    }

    /// What to do, in sentences. The last sentence names the finding's section of the runbook.
    pub fn advice(&self) -> String {
        let action = self.action();
        let reference = self.runbook_reference();
        if action.is_empty() { reference } else { format!("{} {reference}", action.trim_end()) }
    }

    /// What to do, in sentences. Empty where [`Self::what`] says it.
    fn action(&self) -> String {
        let advice = match self {
            Self::Fork { .. } | Self::ReplicasDiffer { .. } | Self::NodeUnready { .. } | Self::ArchiveAtRisk { .. } => {
                ""
            }
            Self::NoMajority { .. } => NO_MAJORITY_ADVICE,
            Self::NoController => "Nothing can be created or deleted until a majority of the nodes elects a leader.",
            Self::Leaderless { pinning_groups, .. } => return leaderless_advice(pinning_groups),
            Self::DiskLow { advice, .. } | Self::ArchiveStale { advice, .. } | Self::ReplicaDamaged { advice, .. } => {
                advice
            }
            Self::NodeDown { .. } => "Start the node, or check the network. The node catches up automatically.",
            Self::NodeFailed { fault, .. } | Self::NodeSlow { fault, .. } => fault_advice(*fault),
            Self::LinkCut { .. } => "Check the network between their peer ports, including firewalls and the MTU.",
            Self::SharedAddress { .. } => "Give each node its own address in the `advertise` settings.",
            Self::CertificateInvalid { .. } => CERTIFICATE_ADVICE,
            Self::IssuerUnreachable { .. } => "Check the issuer, and the node's `oauth` settings.",
            Self::IssuersDiffer { .. } => "Give all nodes the same `oauth` settings.",
            Self::RecoveryUnfinished => "If `flotilla cluster recover` is not running, repeat the command.",
            Self::DuplicateNode { .. } => "Check which of the two has the original data directory, and keep both.",
            Self::CopyWaiting { .. } => "Free disk space on the node, or cancel the moves in `flotilla operation ls`.",
            Self::FoundersMissing { .. } => "Start every node that is listed in `seeds`.",
            Self::UnderReplicated { .. } => "Do not stop another node until these replicas are in sync.",
            Self::ArchiveDamaged { .. } => ARCHIVE_DAMAGED_ADVICE,
            Self::NodeStalls { .. } => "Give the node more CPU, or raise `raft.node_dead_after` on all nodes.",
            Self::ClockWrong { .. } => {
                "Synchronize the clock with NTP. A second wrong clock can make messages expire early."
            }
            Self::ClocksDiffer { .. } => {
                "Synchronize both clocks with NTP. Until a majority of the clocks agrees, message expiry and delayed \
                 deliveries may be late."
            }
            Self::TwoReplicas { topics } | Self::OneReplica { topics } if *topics == [STRINGS_TOPIC] => {
                "To replicate Redis strings, run `flotilla partition move redis:strings 0 --to 1,2,3` with the ids of \
                 three nodes."
            }
            Self::TwoReplicas { .. } => RAISE_REPLICAS,
            Self::RackHoldsMajority { partitions, .. } => rack_advice(*partitions),
            Self::OneReplica { .. } => {
                "A topic with one replica is unavailable while its node is down. To add replicas, run `flotilla topic \
                 alter NAME --replication 3`."
            }
            Self::BoundReached { reached } | Self::ShareGroupBlocked { reached } => bounds::advice(reached),
            Self::DiskQuotaReached { .. } | Self::DiskQuotaLow { .. } => {
                "Delete data, shorten retention, or raise max-disk-bytes with `flotilla quota set`."
            }
            Self::LimitNear { usage } => usage.advice.as_str(),
            Self::LongTransaction { held } => return held.advice(),
            Self::LenientRules => {
                "After you finalize the upgrade, add the permissions that `flotilla acl missing` lists, and run \
                 `flotilla acl mode closed` again."
            }
            Self::MigrationStopped { notice }
            | Self::MigrationUnattended { notice }
            | Self::MigrationWritesRefused { notice }
            | Self::MigrationRunning { notice } => notice.advice.as_str(),
            Self::RepairBlocked { notice }
            | Self::AutomationRunning { notice }
            | Self::AutomationWaiting { notice } => notice.advice.as_str(),
            Self::Drained { node } => {
                return format!("To let the node lead partitions again, run `flotilla node undrain {node}`.");
            }
            Self::Leaving { node } => {
                return format!("When the decommission has finished, stop the node and run `flotilla node rm {node}`.");
            }
        };
        advice.to_owned()
    }
}

const NO_MAJORITY_ADVICE: &str = "Start the unreachable nodes, or fix the network. Until then, most writes fail. If \
                                  the nodes are lost for good, run `flotilla cluster recover`.";

const CERTIFICATE_ADVICE: &str = "Renew the files in `tls.certificate` and `tls.key`. To replace the cluster's \
                                  built-in CA, run `flotilla tls rotate`.";

const ARCHIVE_DAMAGED_ADVICE: &str = "If the newest recovery point is affected, a new full backup starts \
                                      automatically. Check what else changes objects in the archive location, for \
                                      example a lifecycle rule. Then run `flotilla archive verify`.";

fn leaderless_advice(pinning_groups: &[String]) -> String {
    let advice = "These partitions are unavailable, and their consumer lag and queue length are unknown. Start the \
                  nodes that `flotilla topic describe` lists as their replicas. If those nodes are lost for good, \
                  or their replicas are quarantined, run `flotilla cluster recover`.";
    let groups = match pinning_groups {
        [] => return advice.to_owned(),
        [group] => format!("share group {group} has"),
        [group, others @ ..] => format!("share group {group} and {} more have", others.len()),
    };
    format!(
        "{advice} Until then, retention waits in topics with several partitions, and disks can fill up, because \
         {groups} `flotilla.pins=true` and no coordinator."
    )
}

fn quorum_lost(missing: &[u32]) -> String {
    let missing: Vec<String> = missing.iter().map(|node| format!("node {node}")).collect();
    format!("the controller quorum is lost: {} cannot be reached", missing.join(" and "))
}

fn disk_quota_reached(entity: &str, limit_bytes: u64) -> String {
    format!("{entity} has reached its disk quota of {}, so its writes are rejected", rounded_bytes(limit_bytes))
}

fn fault_advice(fault: NodeFault) -> &'static str {
    match fault {
        NodeFault::Isolated => "Check that the other nodes are running, and that the node can reach their peer ports.",
        NodeFault::PeerPortBlocked => {
            "Allow incoming connections to the node's peer port in the firewall, and check its peer address in \
             `flotilla node ls`."
        }
        NodeFault::LargePacketsDropped => {
            "Set the node's MTU to a size that the whole path to the other nodes supports."
        }
        NodeFault::DiskHung => "Check the node's kernel log for I/O errors, and reattach or replace its disk.",
        NodeFault::DiskSlow => "Check whether the node's disk is failing, shared, or at its IOPS or throughput limit.",
        NodeFault::Starved => {
            "Raise the node's CPU limit, and check its machine for other busy processes and swapping."
        }
    }
}

/// For example, `the controller and 2 partitions of topic orders`.
fn raft_groups(controller: bool, partitions: u64, topics: &[String]) -> String {
    let mut groups = Vec::new();
    if controller {
        groups.push("the controller".to_owned());
    }
    if partitions > 0 {
        let noun = if partitions == 1 { "partition" } else { "partitions" };
        groups.push(format!("{partitions} {noun} of {}", some_topics(topics)));
    }
    groups.join(" and ")
}

fn rack_advice(partitions: u64) -> &'static str {
    if partitions == 0 {
        "Make sure that all nodes are healthy, upgraded and not drained. The controller then spreads its voters \
         automatically."
    } else {
        "Make sure that all nodes are healthy and not drained, and then run `flotilla rebalance apply`."
    }
}

/// What is so, and what to do.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. {}", self.what(), self.advice())
    }
}

/// A health finding about consumers. These findings never make the cluster unhealthy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Backlog {
    /// A group's lag is at least a minute. `slowest` is the client id of the member that is furthest behind, if a
    /// lagging partition is assigned to a member.
    GroupBehind { group: String, lag: Lag, slowest: Option<String> },
    /// A queue has received dead letters and has no consumers. `messages` is the number of messages in the queue.
    DeadLetters { vhost: String, queue: String, messages: u64 },
    /// A consumer has left a message unacknowledged for at least a minute.
    Unacknowledged { vhost: String, queue: String, held_ms: u64 },
    /// A queue has ready messages and no consumers.
    Unconsumed { vhost: String, queue: String, messages: u64 },
    /// The lag of a named cursor, a share group or a queue's consumers is at least a minute.
    ConsumerBehind { consumer: String, consumer_kind: ConsumerKind, log: ConsumedLog, lag: Lag, members: u64 },
    /// The lag of a paused JetStream consumer is at least a minute. The pause ends at `until_ms`, in ms since 1970.
    ConsumerPaused { consumer: String, log: ConsumedLog, lag: Lag, until_ms: i64 },
    /// Messages of a named cursor or a share group have died within the last hour, or a queue without a dead-letter
    /// exchange has discarded failed messages.
    DeadMessages { unprocessed: Unprocessed },
    /// Retention has deleted unprocessed messages of a named cursor or a share group within the last hour, or records
    /// after a Kafka group's committed offsets.
    LostMessages { unprocessed: Unprocessed },
}

impl Backlog {
    /// The description and the advice of a finding about dead or lost messages, which the cluster's health includes.
    pub fn loss(&self) -> Option<(String, &'static str)> {
        match self {
            Self::DeadLetters { vhost, queue, messages } => Some(losses::dead_letters(vhost, queue, *messages)),
            Self::DeadMessages { unprocessed } => Some(unprocessed.as_dead()),
            Self::LostMessages { unprocessed } => Some(unprocessed.as_lost()),
            _ => None,
        }
    }

    /// A consumer without members is only a note: it may be idle by design.
    pub fn kind(&self) -> FindingKind {
        match self {
            Self::DeadLetters { .. } => warning("dead_letters"),
            Self::DeadMessages { .. } => warning("dead_messages"),
            Self::LostMessages { .. } => warning("lost_messages"),
            Self::GroupBehind { slowest: Some(_), .. } => warning("group_behind"),
            Self::Unacknowledged { .. } => warning("unacknowledged"),
            Self::GroupBehind { slowest: None, .. } => note("group_behind"),
            Self::Unconsumed { .. } => note("unconsumed"),
            Self::ConsumerBehind { members: 0, .. } => note("consumer_behind"),
            Self::ConsumerBehind { .. } => warning("consumer_behind"),
            Self::ConsumerPaused { .. } => note("consumer_paused"),
        }
    }
}
