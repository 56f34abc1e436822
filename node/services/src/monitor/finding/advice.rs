//! What an operator should do about each finding.

use std::collections::BTreeSet;

use model::controller::internal::STRINGS_TOPIC;
use node_cluster::{NodeFault, RAISE_REPLICAS};

use super::Finding;
use crate::monitor::{access, bounds};

impl Finding {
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
            Self::NoMajority { down, .. } => return with_recovery(NO_MAJORITY_ADVICE, down),
            Self::NoController => "Nothing can be created or deleted until a majority of the nodes elects a leader.",
            Self::Leaderless { pinning_groups, down, .. } => return leaderless_advice(pinning_groups, down),
            Self::DiskLow { advice, .. } | Self::ArchiveStale { advice, .. } | Self::ReplicaDamaged { advice, .. } => {
                advice
            }
            Self::NodeDown { .. } => "Start the node, or check the network. The node catches up automatically.",
            Self::NodeFailed { fault, .. } | Self::NodeSlow { fault, .. } => fault_advice(*fault),
            Self::LinkCut { .. } => "Check the network between their peer ports, including firewalls and the MTU.",
            Self::MetadataStale { .. } => "Check the node's disk, and its link to the controller's leader.",
            Self::SharedAddress { .. } => "Give each node its own address in the `advertise` settings.",
            Self::CertificateInvalid { .. } => CERTIFICATE_ADVICE,
            Self::IssuerUnreachable { .. } => "Check the issuer, and the node's `oauth` settings.",
            Self::IssuersDiffer { .. } => "Give all nodes the same `oauth` settings.",
            Self::AmbiguousBindings { .. } => access::AMBIGUOUS_BINDINGS_ADVICE,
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
            Self::ClocksDiffer { .. } => CLOCKS_DIFFER_ADVICE,
            Self::TwoReplicas { topics } | Self::OneReplica { topics } if *topics == [STRINGS_TOPIC] => STRINGS_ADVICE,
            Self::TwoReplicas { .. } => RAISE_REPLICAS,
            Self::RackHoldsMajority { partitions, .. } => rack_advice(*partitions),
            Self::OneReplica { .. } => ONE_REPLICA_ADVICE,
            Self::BoundReached { reached } | Self::ShareGroupBlocked { reached } => bounds::advice(reached),
            Self::DiskQuotaReached { .. } | Self::DiskQuotaLow { .. } => {
                "Delete data, shorten retention, or raise max-disk-bytes with `flotilla quota set`."
            }
            Self::LimitNear { usage } => usage.advice.as_str(),
            Self::MemoryShort { shortage, .. } => shortage.advice.as_str(),
            Self::LongTransaction { held } => return held.advice(),
            Self::IneffectiveRule { .. } => "",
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

const NO_MAJORITY_ADVICE: &str = "Start the unreachable nodes, or fix the network. Until then, most writes fail.";

const CERTIFICATE_ADVICE: &str = "Renew the files in `tls.certificate` and `tls.key`. To replace the cluster's \
                                  built-in CA, run `flotilla tls rotate`.";

const ARCHIVE_DAMAGED_ADVICE: &str = "If the newest recovery point is affected, a new full backup starts \
                                      automatically. Check what else changes objects in the archive location, for \
                                      example a lifecycle rule. Then run `flotilla archive verify`.";

const CLOCKS_DIFFER_ADVICE: &str = "Synchronize both clocks with NTP. Until a majority of the clocks agrees, message \
                                    expiry and delayed deliveries may be late.";

const STRINGS_ADVICE: &str =
    "To replicate Redis strings, run `flotilla partition move redis:strings 0 --to 1,2,3` with the ids of three nodes.";

const ONE_REPLICA_ADVICE: &str = "A topic with one replica is unavailable while its node is down, and is lost with \
                                  that node's disk. While that node and at least two others are running, run \
                                  `flotilla topic raise-replicas` to give every topic three replicas.";

/// Adds to `advice` the command that gives up the nodes that are `down`, if there are any.
fn with_recovery(advice: &str, down: &BTreeSet<u32>) -> String {
    if down.is_empty() {
        return advice.to_owned();
    }
    let ids = Vec::from_iter(down.iter().map(u32::to_string)).join(",");
    format!("{advice} If the nodes are lost for good, run `flotilla cluster recover --lost {ids}`.")
}

fn leaderless_advice(pinning_groups: &[String], down: &BTreeSet<u32>) -> String {
    let first = "These partitions are unavailable, and their consumer lag and queue length are unknown. Start the \
                 nodes that `flotilla topic describe` lists as their replicas.";
    let advice = format!(
        "{} If all nodes are running but the replicas are quarantined, run `flotilla cluster recover`.",
        with_recovery(first, down)
    );
    let groups = match pinning_groups {
        [] => return advice,
        [group] => format!("share group {group} has"),
        [group, others @ ..] => format!("share group {group} and {} more have", others.len()),
    };
    format!(
        "{advice} Until then, retention waits in topics with several partitions, and disks can fill up, because \
         {groups} `flotilla.pins=true` and no coordinator."
    )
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

fn rack_advice(partitions: u64) -> &'static str {
    if partitions == 0 {
        "Make sure that all nodes are healthy, upgraded and not drained. The controller then spreads its voters \
         automatically."
    } else {
        "Make sure that all nodes are healthy and not drained, and then run `flotilla rebalance apply`."
    }
}
