//! The message that describes each finding.

use std::time::Duration;

use node_base::config::units::{rounded_bytes, rounded_duration};
use node_cluster::{some_topics, two_replicas_warning};

use super::Finding;
use crate::monitor::{access, bounds};

impl Finding {
    /// Describes the finding, without an initial capital or a final period.
    pub fn what(&self) -> String {
        match self {
            Self::Fork { reason } | Self::IssuersDiffer { reason } | Self::CopyWaiting { reason, .. } => reason.clone(),
            Self::ReplicasDiffer { difference } => difference.to_string(),
            Self::ReplicaDamaged { node, reason, .. } => format!("node {node} has a damaged replica of {reason}"),
            Self::NoMajority { missing, .. } => quorum_lost(missing),
            Self::NoController => "the controller has no leader".to_owned(),
            Self::Leaderless { partitions, .. } => partitions_have(*partitions, "no leader"),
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
            Self::AmbiguousBindings { users } => access::describe_ambiguous_bindings(users),
            Self::NodeUnready { node, reason } => format!("node {node} is not ready: {reason}"),
            Self::MetadataStale { node } => format!("node {node} is more than 5 s behind the cluster's metadata"),
            Self::RecoveryUnfinished => "a recovery from a lost majority is running or was interrupted".to_owned(),
            Self::DuplicateNode { node, address } => {
                format!("a second process at {address} used the id of the running node {node}, and was rejected")
            }
            Self::FoundersMissing { nodes } => {
                format!("the cluster is waiting for {nodes} of its initial nodes to register")
            }
            Self::UnderReplicated { partitions } => {
                partitions_have(*partitions, "a replica that is down or out of sync")
            }
            Self::ArchiveStale { age_seconds, reason, .. } => {
                format!("the archive is {}: {reason}", archive_age(*age_seconds))
            }
            Self::ArchiveDamaged { reason } => format!("the archive is damaged: {reason}"),
            Self::ArchiveAtRisk { reason } => format!("the archive is at risk: {reason}"),
            Self::NodeStalls { node } => format!("node {node} stalls repeatedly, so failovers take longer"),
            Self::ClockWrong { node, ahead_seconds } => clock_wrong(*node, *ahead_seconds),
            Self::ClocksDiffer { nodes: [earlier, later], seconds } => {
                format!("the clock of node {later} is {seconds} s ahead of the clock of node {earlier}")
            }
            Self::TwoReplicas { topics } => two_replicas_warning(topics),
            Self::OneReplica { topics } => format!("there is only one replica of {}", some_topics(topics)),
            Self::RackHoldsMajority { rack, controller, partitions, topics } => {
                let groups = raft_groups(*controller, *partitions, topics);
                format!("losing rack {rack} would leave {groups} without a majority")
            }
            Self::BoundReached { reached } | Self::ShareGroupBlocked { reached } => bounds::what(reached),
            Self::DiskQuotaReached { entity, limit_bytes } => disk_quota_reached(entity, *limit_bytes),
            Self::DiskQuotaLow { entity, percent } => format!("{entity} uses {percent}% of its disk quota"),
            Self::LimitNear { usage } => usage.message.clone(),
            Self::MemoryShort { shortage, .. } => shortage.message.clone(),
            Self::LongTransaction { held } => held.to_string(),
            Self::MigrationStopped { notice }
            | Self::MigrationUnattended { notice }
            | Self::MigrationWritesRefused { notice }
            | Self::MigrationRunning { notice } => notice.message.clone(),
            Self::RepairBlocked { notice }
            | Self::AutomationRunning { notice }
            | Self::AutomationWaiting { notice } => notice.message.clone(),
            Self::IneffectiveRule { reason } => reason.clone(),
            Self::Drained { node } => format!("node {node} is drained"),
            Self::Leaving { node } => format!("node {node} is decommissioned but not yet removed"),
        }
    }
}

/// `12 seconds old`, or `of unknown age`.
pub fn archive_age(seconds: Option<u64>) -> String {
    match seconds {
        Some(seconds) => format!("{} old", rounded_duration(Duration::from_secs(seconds))),
        None => "of unknown age".to_owned(),
    }
}

fn partitions_have(count: u64, what: &str) -> String {
    if count == 1 { format!("1 partition has {what}") } else { format!("{count} partitions have {what}") }
}

fn clock_wrong(node: u32, ahead_seconds: i64) -> String {
    let direction = if ahead_seconds < 0 { "behind" } else { "ahead" };
    format!("the clock of node {node} is {} s {direction}", ahead_seconds.unsigned_abs())
}

fn quorum_lost(missing: &[u32]) -> String {
    let missing: Vec<String> = missing.iter().map(|node| format!("node {node}")).collect();
    format!("the controller quorum is lost: {} cannot be reached", missing.join(" and "))
}

fn disk_quota_reached(entity: &str, limit_bytes: u64) -> String {
    format!("{entity} has reached its disk quota of {}, so its writes are rejected", rounded_bytes(limit_bytes))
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
