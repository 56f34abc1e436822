//! The section of docs/runbook.md for each kind of health finding. The matches have no wildcard, so a new kind does
//! not compile until it has a section.

use super::finding::{Backlog, Finding};

impl Finding {
    /// The sentence that ends the finding's advice.
    pub(super) fn runbook_reference(&self) -> String {
        reference(match self {
            Self::Fork { .. } => "#data-directories-have-forked",
            Self::ReplicasDiffer { .. } => "#replicas-differ",
            Self::ReplicaDamaged { .. } => "#a-corrupt-replica-is-quarantined",
            Self::NoMajority { .. } | Self::NoController => "#quorum-is-lost-a-majority-of-nodes-is-down",
            Self::RecoveryUnfinished => "#two-nodes-are-gone-for-good",
            Self::Leaderless { .. } => "#offline-partitions-have-no-leader",
            Self::DiskLow { .. } => "#a-disk-is-full",
            Self::CopyWaiting { .. } => "#a-copy-waits-for-disk-space",
            Self::RepairBlocked { .. } | Self::AutomationRunning { .. } | Self::AutomationWaiting { .. } => {
                "#a-repair-or-rebalance-waits"
            }
            Self::DiskQuotaReached { .. } | Self::DiskQuotaLow { .. } => "#a-disk-quota-is-reached",
            Self::LimitNear { .. } => "#a-limit-is-nearly-reached",
            Self::MemoryShort { .. } => "#a-node-is-short-of-memory",
            Self::NodeDown { .. } => "#a-node-is-down",
            Self::NodeFailed { .. } => "#a-node-is-running-but-has-failed",
            Self::NodeSlow { .. } => "#a-node-is-slow",
            Self::RackHoldsMajority { .. } => "#one-rack-holds-a-majority",
            Self::LinkCut { .. } => "#network-partition-two-nodes-cannot-reach-each-other",
            Self::SharedAddress { .. } => "#clients-cannot-connect",
            Self::CertificateInvalid { .. } => "#a-tls-certificate-expires-soon-or-has-expired",
            Self::NodeUnready { .. } => "#a-node-is-not-ready",
            Self::MetadataStale { .. } => "#a-node-has-stale-metadata",
            Self::DuplicateNode { .. } => "#a-second-process-uses-a-nodes-id",
            Self::FoundersMissing { .. } => "#the-cluster-does-not-form",
            Self::UnderReplicated { .. } => "#partitions-are-under-replicated",
            Self::ArchiveStale { .. } => "#the-archive-is-stale",
            Self::ArchiveDamaged { .. } => "#the-archive-is-damaged",
            Self::ArchiveAtRisk { .. } => "#the-archive-is-at-risk",
            Self::NodeStalls { .. } => "#frequent-leader-elections-or-stalled-nodes",
            Self::ClockWrong { .. } | Self::ClocksDiffer { .. } => "#a-clock-is-wrong",
            Self::TwoReplicas { .. } | Self::OneReplica { .. } => "#the-replication-factor-is-too-low",
            Self::BoundReached { .. } => "#a-queue-or-cursor-has-reached-a-limit",
            Self::ShareGroupBlocked { .. } => "#a-share-group-receives-no-records",
            Self::LongTransaction { .. } => "#an-open-transaction-blocks-consumers",
            Self::MigrationStopped { .. }
            | Self::MigrationUnattended { .. }
            | Self::MigrationWritesRefused { .. }
            | Self::MigrationRunning { .. } => "#a-migration-is-in-progress",
            Self::IssuerUnreachable { .. } | Self::IssuersDiffer { .. } => "#logins-by-token-fail",
            Self::AmbiguousBindings { .. } => "#a-token-binding-is-ambiguous",
            Self::IneffectiveRule { .. } => "#a-rule-has-no-effect",
            Self::Drained { .. } | Self::Leaving { .. } => "#a-node-is-drained-or-decommissioned",
        })
    }
}

impl Backlog {
    /// The sentence that ends the finding's advice.
    pub fn runbook_reference(&self) -> String {
        reference(match self {
            Self::GroupBehind { .. } | Self::ConsumerBehind { .. } => "#consumer-lag-is-growing",
            Self::DeadLetters { .. } => "#messages-are-being-dead-lettered",
            Self::DeadMessages { .. } => "#a-consumer-has-dead-messages",
            Self::LostMessages { .. } => "#messages-were-deleted-before-a-consumer-read-them",
            Self::Unacknowledged { .. } => "#a-message-stays-unacknowledged",
            Self::Unconsumed { .. } => "#a-queue-backlog-is-growing",
            Self::ConsumerPaused { .. } => "#redis-consumer-groups-and-jetstream-consumers",
        })
    }
}

/// Has no final period, which a user would copy with the anchor.
fn reference(anchor: &str) -> String {
    format!("See docs/runbook.md{anchor}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn anchor_of(heading: &str) -> String {
        let words = heading.trim_start_matches(['#', ' ']).to_lowercase().replace(' ', "-");
        words.chars().filter(|letter| letter.is_alphanumeric() || *letter == '-').collect()
    }

    /// Reads the anchors from this file's source, so that a new kind needs no example here.
    #[test]
    fn every_anchor_is_a_heading_of_the_runbook() {
        let runbook = include_str!("../../../../docs/runbook.md");
        let headings: Vec<String> = runbook.lines().filter(|line| line.starts_with('#')).map(anchor_of).collect();
        let source = include_str!("runbook.rs");
        let anchors: Vec<&str> = source.split('"').filter_map(|text| text.strip_prefix('#')).collect();

        assert!(anchors.contains(&"a-node-is-down"), "{anchors:?}");
        for anchor in anchors {
            assert!(headings.iter().any(|heading| heading == anchor), "the runbook has no section {anchor}");
        }
    }

    #[test]
    fn advice_ends_with_the_runbook_section() {
        let down = Finding::NodeDown { node: 3 };
        assert!(down.advice().ends_with(". See docs/runbook.md#a-node-is-down"));

        let unready = Finding::NodeUnready { node: 3, reason: "catching up".to_owned() };
        assert_eq!(unready.advice(), "See docs/runbook.md#a-node-is-not-ready");
    }
}
