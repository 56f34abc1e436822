//! The one judgement of the cluster's health, from what this node knows now. Only reads.
//!
//! A node can send heartbeats and still leave requests unanswered. All requests and waits of one check therefore run
//! concurrently, so that the check ends within the 5 s that the command line waits for it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use model::balance::DiskSpace;
use model::controller::{Duty, Partition, Retirements};
use model::planted::{self, Bug};
use model::{GroupId, NodeId};
use node_base::config::units::rounded_bytes;
use node_base::metrics::{FindingLabel, NodeLabel};
use node_base::retry::Retry;
use node_cluster::repair::damaged_replicas;
use node_cluster::{AutomationReport, NodeFault, NodeReport};
use node_peer::peer::clock::ClockFault;
use node_peer::rpc::requests::{Digests, DiskContents, Duplicates, Security, Sizes};
use tokio::time::timeout;

use super::Monitor;
use super::access::ambiguous_bindings;
use super::archive::archive_findings;
use super::automation::{automation_findings, is_automation_paused, show_automation};
use super::damage::damage_findings;
use super::disk_quotas::{disk_quota_findings, show_disk_quotas};
use super::finding::{Finding, MEASURED, Severity};
use super::issuers::{issuer_findings, unreachable_issuers};
use super::migrations::{migration_findings, show_migrations};
use super::racks::rack_findings;

/// How long a Raft group whose majority runs may take to get a leader, as after its creation, before that is a finding.
const ELECTION: Duration = Duration::from_millis(1_500);
const DISK_TIMEOUT: Duration = Duration::from_secs(1);
/// Finding long transactions takes two rounds of requests. This is enough time for one of them to time out.
const TRANSACTIONS_TIMEOUT: Duration = Duration::from_millis(3_500);

impl Monitor {
    /// The findings about nodes and partitions, the gravest first.
    pub async fn health(&self) -> Vec<Finding> {
        let (_, findings) = self.nodes_and_health().await;
        findings
    }

    pub(super) async fn nodes_and_health(&self) -> (Vec<NodeReport>, Vec<Finding>) {
        let mut were_alive: Vec<NodeId> = self.image().nodes.keys().copied().collect();
        were_alive.retain(|node| self.is_alive(*node));

        let (nodes, mut reported, damaged, disks, limits, mut leaderless, migrations, recovery, report) = tokio::join!(
            self.cluster.nodes().list_with_state(),
            Box::pin(self.reported_findings()),
            Box::pin(self.damage_of_all_nodes()),
            self.low_disks(),
            Box::pin(self.limit_findings()),
            self.leaderless_after_elections(),
            Box::pin(migration_findings(self)),
            self.unfinished_recovery(),
            Box::pin(self.cluster.automation().report())
        );
        reported.extend(damaged);
        reported.extend(disks);
        reported.extend(limits);
        reported.extend(migrations);
        reported.extend(recovery);
        if were_alive.iter().all(|node| self.is_alive(*node)) {
            leaderless.retain(|group| self.is_still_leaderless(*group));
        } else {
            // A node has failed during the check. It is reported as down, so its groups must be reported too.
            leaderless = self.leaderless();
        }
        leaderless.retain(|group| !group.is_partition() || !planted::is(Bug::HealthOmitsLeaderless));

        let findings = self.judge(&nodes, &leaderless, reported, &report);
        (nodes, findings)
    }

    /// Asks every node for what only that node knows: its bounds, its open transactions, its certificate, its part
    /// in the archive, the duplicates that it has rejected, and the holders of its memory.
    async fn reported_findings(&self) -> Vec<Finding> {
        let (reached, long, reports, archive, duplicates, mut findings) = tokio::join!(
            self.queues.delivery().reports().reached_bounds(),
            timeout(TRANSACTIONS_TIMEOUT, Box::pin(self.long_transactions())),
            self.call_each(Security {}),
            Box::pin(self.archiver.status()),
            Box::pin(self.call_all(Duplicates {})),
            Box::pin(self.memory_findings())
        );
        let duplicates = duplicate_findings(duplicates.into_iter().flatten().collect());
        let issuers = issuer_findings(&reports);
        let faults = reports.into_iter().filter_map(|(node, report)| {
            report.certificate_fault.map(|reason| Finding::CertificateInvalid { node: node.0, reason })
        });
        let bounds = reached.into_iter().map(Finding::of_bound);
        let long = long.unwrap_or_default().into_iter().map(|held| Finding::LongTransaction { held });
        findings.extend(faults.chain(issuers).chain(bounds).chain(long).chain(duplicates));
        findings.extend(archive_findings(&archive));
        findings
    }

    async fn damage_of_all_nodes(&self) -> Vec<Finding> {
        let reports = self.call_each(Digests {}).await;
        let image = self.image();
        reports.into_iter().flat_map(|(node, report)| damage_findings(&image, node, report.damaged)).collect()
    }

    /// Other findings report a disk that fails or hangs.
    async fn unfinished_recovery(&self) -> Option<Finding> {
        let is_unfinished = timeout(DISK_TIMEOUT, raft::is_recovery_unfinished(&self.log_reader)).await;
        matches!(is_unfinished, Ok(Ok(true))).then_some(Finding::RecoveryUnfinished)
    }

    async fn low_disks(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for node in self.disk_alarms() {
            findings.push(async move {
                let (sizes, disk) = tokio::join!(self.call_node(node, Sizes {}), self.call_node(node, DiskContents {}));
                Finding::DiskLow { node: node.0, advice: self.disk_advice(node, sizes.unwrap_or_default(), disk.ok()) }
            });
        }
        join_all(findings).await
    }

    async fn leaderless_after_elections(&self) -> Vec<GroupId> {
        let mut leaderless = self.leaderless();
        let timeout = if self.image().nodes.is_empty() { Duration::ZERO } else { ELECTION };
        let mut retry = Retry::STANDARD.within(timeout);
        while leaderless.iter().any(|group| !self.is_majority_down(*group)) && retry.again().await {
            leaderless.retain(|group| self.is_still_leaderless(*group));
        }
        leaderless
    }

    fn is_still_leaderless(&self, group: GroupId) -> bool {
        let exists = !group.is_partition() || self.image().placed(group).is_some();
        exists && self.is_leaderless(group)
    }

    /// Updates the metrics of health and of transactions. It knows only this node's readiness, bounds, certificate and
    /// partitions. It asks only the coordinators of transactions that are open for a minute, and all nodes about the
    /// archive while that is on, and about their replicas while an automatic operation copies or needs a plan.
    pub async fn show_health(&self) {
        let (long, archive, automation) = tokio::join!(
            self.show_transactions(),
            Box::pin(self.archiver.status()),
            Box::pin(self.cluster.automation().report())
        );

        let health = &self.metrics().health;
        health.info.clear();
        health.info.get_or_create(&NodeLabel { cluster_id: self.cluster_id(), node_id: self.node_id().0 }).set(1);
        health.ready.set(self.cluster.health().readiness().ready.into());
        health.archive_age.show(archive.age_ms);
        show_disk_quotas(self);
        show_automation(self, &automation);

        let reached = self.queues.delivery().reports().reached_bounds_here();
        let mut reported: Vec<_> = reached.into_iter().map(Finding::of_bound).collect();
        reported.extend(long.into_iter().map(|held| Finding::LongTransaction { held }));
        reported.extend(archive_findings(&archive));
        reported.extend(damage_findings(&self.image(), self.node_id(), damaged_replicas(self)));
        reported.extend(self.unfinished_recovery().await);
        reported.extend(duplicate_findings(self.peers.directory().duplicates()));
        reported.extend(self.show_limits());
        reported.extend(self.show_memory());
        reported.extend(show_migrations(self));
        reported.extend(unreachable_issuers(self.node_id(), &self.cluster.access().tokens().reports()));
        reported.extend(self.disk_alarms().iter().map(|node| Finding::DiskLow { node: node.0, advice: String::new() }));
        if let Some(reason) = self.cluster.access().certificate_fault() {
            reported.push(Finding::CertificateInvalid { node: self.node_id().0, reason });
        }
        let findings = self.judge(&self.cluster.nodes().list(), &self.leaderless(), reported, &automation);
        for &kind in MEASURED {
            let count: u64 = findings.iter().filter(|finding| finding.kind() == kind).map(Finding::count).sum();
            let severity = if kind.severity == Severity::Problem { "problem" } else { "warning" };
            health.findings.get_or_create(&FindingLabel { kind: kind.name, severity }).set(count.cast_signed());
        }
    }

    /// Whether a replica is on a dead node or out of sync.
    pub fn is_under_replicated(&self, partition: &Partition) -> bool {
        partition.nodes().iter().any(|node| self.cluster.health().is_absent(*node))
            || !self.cluster.replicas().behind(partition.group).is_empty()
    }

    /// How many of the nodes that founded the cluster have not registered yet.
    pub fn founders_missing(&self) -> usize {
        let image = self.image();
        let has_shrunk = *image.retired != Retirements::default();
        if has_shrunk { 0 } else { (image.founders as usize).saturating_sub(image.nodes.len()) }
    }

    /// The Raft groups without a leader, the controller's among them.
    fn leaderless(&self) -> Vec<GroupId> {
        let image = self.image();
        let groups = image.topics.values().flat_map(|topic| &topic.partitions).map(|partition| partition.group);
        groups.chain([GroupId::CONTROLLER]).filter(|group| self.is_leaderless(*group)).collect()
    }

    fn judge(
        &self,
        nodes: &[NodeReport],
        leaderless: &[GroupId],
        reported: Vec<Finding>,
        automation: &AutomationReport,
    ) -> Vec<Finding> {
        let mut findings = reported;
        findings.extend(disk_quota_findings(self));
        findings.extend(waiting_copies(self.disk_spaces()));
        findings.extend(self.cluster.health().forks().into_iter().map(|reason| Finding::Fork { reason }));
        findings.extend(
            self.cluster.digests().differences().into_iter().map(|difference| Finding::ReplicasDiffer { difference }),
        );
        let absent = nodes.iter().filter(|report| self.cluster.health().is_absent(report.id));
        let mut down: BTreeSet<u32> = absent.map(|report| report.id.0).collect();
        if let Some(missing) = self.cluster.health().missing_majority() {
            let missing: Vec<u32> = missing.iter().map(|node| node.0).collect();
            down.extend(&missing);
            findings.push(Finding::NoMajority { missing, down: down.clone() });
        }
        if leaderless.contains(&GroupId::CONTROLLER) {
            findings.push(Finding::NoController);
        }
        if let count @ 1.. = leaderless.iter().filter(|group| group.is_partition()).count() {
            let image = self.image();
            let is_offline = |group: &&str| self.groups.shard(group).is_some_and(|shard| leaderless.contains(&shard));
            let pinning_groups = image.settings.pinning_groups().filter(is_offline).map(str::to_owned).collect();
            findings.push(Finding::Leaderless { partitions: count as u64, pinning_groups, down });
        }

        self.judge_nodes(nodes, &mut findings);
        add_faults(&mut findings, self.node_id(), self.node_faults(nodes));
        add_stale_metadata(&mut findings, self.cluster.health().nodes_with_stale_metadata());
        self.judge_clocks(&mut findings);
        self.judge_replicas(nodes.len(), &mut findings);
        findings.extend(ambiguous_bindings(&self.cluster));
        let of_automation = automation_findings(automation, is_automation_paused(&self.image()), &findings);
        findings.extend(of_automation);
        findings.sort_by_key(|finding| MEASURED.iter().position(|kind| *kind == finding.kind()).unwrap_or(usize::MAX));
        findings
    }

    fn judge_nodes(&self, nodes: &[NodeReport], findings: &mut Vec<Finding>) {
        let readiness = self.cluster.health().readiness();
        if !readiness.ready {
            findings.push(Finding::NodeUnready { node: self.node_id().0, reason: readiness.reason });
        }
        if let missing @ 1.. = self.founders_missing() {
            findings.push(Finding::FoundersMissing { nodes: missing as u64 });
        }

        let image = self.image();
        let mut addresses = BTreeMap::new();
        for report in nodes {
            let node = report.id.0;
            let not_ready = report.state.as_ref().and_then(|state| state.not_ready.clone());
            if self.cluster.health().is_absent(report.id) {
                findings.push(Finding::NodeDown { node });
            } else if let Some(reason) = not_ready.filter(|_| report.id != self.node_id()) {
                findings.push(Finding::NodeUnready { node, reason });
            }
            for other in report.cut_from.iter().filter(|other| other.0 > node) {
                findings.push(Finding::LinkCut { nodes: [node, other.0] });
            }
            if self.cluster.health().stalls(report.id) {
                findings.push(Finding::NodeStalls { node });
            }
            match image.duty(report.id) {
                Some(Duty::Drained) => findings.push(Finding::Drained { node }),
                Some(Duty::Leaving) => findings.push(Finding::Leaving { node }),
                None => {}
            }

            // Nodes on different machines may all listen on loopback, where no client of another node meets them.
            for address in report.addresses.kafka_extra.values().chain([&report.addresses.kafka]) {
                let is_loopback = address.parse().is_ok_and(|address: std::net::SocketAddr| address.ip().is_loopback());
                if report.alive
                    && !is_loopback
                    && let Some(other) = addresses.insert(address, node)
                {
                    findings.push(Finding::SharedAddress { nodes: [other, node], address: address.clone() });
                }
            }
        }
    }

    /// The faults in the verdicts of this node and of all other running nodes.
    fn node_faults(&self, nodes: &[NodeReport]) -> BTreeMap<NodeId, NodeFault> {
        let running = nodes.iter().map(|report| report.id).filter(|node| !self.cluster.health().is_absent(*node));
        running.chain([self.node_id()]).filter_map(|node| Some((node, self.verdicts().of(node).fault?))).collect()
    }

    fn judge_clocks(&self, findings: &mut Vec<Finding>) {
        findings.extend(self.clock().faults(self.node_id()).into_iter().map(|fault| match fault {
            ClockFault::Wrong { node, ahead_ms } => {
                Finding::ClockWrong { node: node.0, ahead_seconds: ahead_ms / 1_000 }
            }
            ClockFault::Differ { nodes, by_ms } => {
                Finding::ClocksDiffer { nodes: nodes.map(|node| node.0), seconds: by_ms / 1_000 }
            }
        }));
    }

    fn judge_replicas(&self, nodes: usize, findings: &mut Vec<Finding>) {
        let image = self.image();
        let partitions = image.topics.values().flat_map(|topic| &topic.partitions);
        let led = partitions.filter(|partition| !self.is_leaderless(partition.group));
        if let count @ 1.. = led.filter(|partition| self.is_under_replicated(partition)).count() {
            findings.push(Finding::UnderReplicated { partitions: count as u64 });
        }

        let topics = self.cluster.metadata().topics_with_replicas(2);
        if !topics.is_empty() {
            findings.push(Finding::TwoReplicas { topics });
        }
        let topics = self.cluster.metadata().topics_with_replicas(1);
        if !topics.is_empty() && nodes > 1 {
            findings.push(Finding::OneReplica { topics });
        }

        let voter_sets = self.router.controller().map(|group| group.metrics().voter_sets).unwrap_or_default();
        let voters: Vec<NodeId> = voter_sets.first().into_iter().flatten().map(|voter| voter.node()).collect();
        findings.extend(rack_findings(&image, &voters));
    }
}

fn duplicate_findings(addresses: BTreeMap<NodeId, String>) -> impl Iterator<Item = Finding> {
    addresses.into_iter().map(|(node, address)| Finding::DuplicateNode { node: node.0, address })
}

fn waiting_copies(disks: BTreeMap<NodeId, DiskSpace>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (node, disk) in disks.into_iter().filter(|(_, disk)| disk.is_waiting) {
        let reason = format!(
            "replicas on node {node} wait for disk space: the disk has {} free and must keep a reserve of {}",
            rounded_bytes(disk.free_bytes),
            rounded_bytes(disk.reserve_bytes)
        );
        findings.push(Finding::CopyWaiting { node: node.0, reason });
    }
    findings
}

/// Adds a finding for each fault, and avoids reporting one cause twice. `me` is the responding node.
fn add_faults(findings: &mut Vec<Finding>, me: NodeId, faults: BTreeMap<NodeId, NodeFault>) {
    let has_no_majority = findings.iter().any(|finding| matches!(finding, Finding::NoMajority { .. }));
    for (NodeId(node), fault) in faults {
        // An isolated node cannot tell whether it has failed or the others have. `NoMajority` covers both cases.
        if fault == NodeFault::Isolated && node == me.0 && has_no_majority {
            continue;
        }
        if fault == NodeFault::LargePacketsDropped {
            findings.retain(|finding| !matches!(finding, Finding::LinkCut { nodes } if nodes.contains(&node)));
        }

        if fault.is_failure() {
            findings.push(Finding::NodeFailed { node, fault });
        } else {
            findings.push(Finding::NodeSlow { node, fault });
        }
    }
}

/// Adds a finding for each of the `stale` nodes, unless another finding already explains why it gets no metadata.
fn add_stale_metadata(findings: &mut Vec<Finding>, stale: Vec<NodeId>) {
    for NodeId(node) in stale {
        let explains = |finding: &Finding| match finding {
            Finding::NoMajority { .. } | Finding::NoController => true,
            Finding::LinkCut { nodes } => nodes.contains(&node),
            Finding::NodeDown { .. } | Finding::NodeFailed { .. } | Finding::NodeUnready { .. } => {
                finding.node() == Some(node)
            }
            _ => false,
        };
        if !findings.iter().any(explains) {
            findings.push(Finding::MetadataStale { node });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kinds that node 1 reports when `node` has a fault in addition to the finding `known`.
    fn kinds(known: &Finding, node: u32, fault: NodeFault) -> Vec<&'static str> {
        let mut findings = vec![known.clone()];
        add_faults(&mut findings, NodeId(1), BTreeMap::from([(NodeId(node), fault)]));
        assert!(findings.iter().all(|finding| MEASURED.contains(&finding.kind())));
        findings.iter().map(|finding| finding.kind().name).collect()
    }

    #[test]
    fn stale_metadata_is_reported_unless_its_cause_is() {
        let mut findings = vec![Finding::LinkCut { nodes: [1, 2] }, Finding::NodeDown { node: 3 }];
        add_stale_metadata(&mut findings, [2, 3, 4].map(NodeId).to_vec());
        assert_eq!(findings[2..], [Finding::MetadataStale { node: 4 }]);
        assert!(MEASURED.contains(&findings[2].kind()));
    }

    #[test]
    fn each_fault_is_reported_once() {
        let minority = Finding::NoMajority { missing: vec![2, 3], down: [2, 3].into() };
        assert_eq!(kinds(&minority, 1, NodeFault::Isolated), ["no_majority"]);
        assert_eq!(kinds(&minority, 1, NodeFault::DiskHung), ["no_majority", "node_failed"]);

        let cut = Finding::LinkCut { nodes: [2, 3] };
        assert_eq!(kinds(&cut, 1, NodeFault::Isolated), ["link_cut", "node_failed"]);
        assert_eq!(kinds(&cut, 3, NodeFault::LargePacketsDropped), ["node_failed"]);
        assert_eq!(kinds(&cut, 4, NodeFault::LargePacketsDropped), ["link_cut", "node_failed"]);
        assert_eq!(kinds(&cut, 3, NodeFault::Starved), ["link_cut", "node_slow"]);
    }
}
