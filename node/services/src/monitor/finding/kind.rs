//! The name and the severity of each kind of finding, and the order in which health lists the kinds.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Finding;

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

/// What findings of one variant share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FindingKind {
    /// The variant's name in JSON.
    pub name: &'static str,
    pub severity: Severity,
}

/// The kinds that have a metric, which is 0 without such a finding. Health lists them in this order, before all others.
pub const MEASURED: &[FindingKind] = &[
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
    problem("metadata_stale"),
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
    warning("memory_short"),
    warning("bound_reached"),
    warning("share_group_blocked"),
    warning("long_transaction"),
    warning("migration_stopped"),
    warning("migration_unattended"),
    warning("migration_writes_refused"),
    warning("issuer_unreachable"),
    warning("recovery_unfinished"),
    warning("duplicate_node"),
    warning("copy_waiting"),
];

const fn problem(name: &'static str) -> FindingKind {
    FindingKind { name, severity: Severity::Problem }
}

pub(super) const fn warning(name: &'static str) -> FindingKind {
    FindingKind { name, severity: Severity::Warning }
}

pub(super) const fn note(name: &'static str) -> FindingKind {
    FindingKind { name, severity: Severity::Note }
}

impl Finding {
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
            Self::MetadataStale { .. } => problem("metadata_stale"),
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
            Self::MemoryShort { .. } => warning("memory_short"),
            Self::BoundReached { .. } => warning("bound_reached"),
            Self::ShareGroupBlocked { .. } => warning("share_group_blocked"),
            Self::LongTransaction { .. } => warning("long_transaction"),
            Self::MigrationStopped { .. } => warning("migration_stopped"),
            Self::MigrationUnattended { .. } => warning("migration_unattended"),
            Self::MigrationWritesRefused { .. } => warning("migration_writes_refused"),
            Self::IssuerUnreachable { .. } => warning("issuer_unreachable"),
            Self::RecoveryUnfinished => warning("recovery_unfinished"),
            Self::DuplicateNode { .. } => warning("duplicate_node"),
            Self::IssuersDiffer { .. } => warning("issuers_differ"),
            Self::AmbiguousBindings { .. } => warning("ambiguous_bindings"),
            Self::CopyWaiting { .. } => warning("copy_waiting"),
            Self::MigrationRunning { .. } => note("migration_running"),
            Self::AutomationRunning { .. } => note("automation_running"),
            Self::AutomationWaiting { .. } => note("automation_waiting"),
            Self::IneffectiveRule { .. } => note("ineffective_rule"),
            Self::Drained { .. } => note("drained"),
            Self::Leaving { .. } => note("leaving"),
        }
    }
}
