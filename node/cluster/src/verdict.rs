//! Decides whether this node is healthy, slow or has failed. That decision is the node's *verdict* (ADR 039).
//!
//! Heartbeats only show that a process runs. They still arrive from a node whose disk hangs, whose peer port is
//! blocked, or whose links drop large packets. Each node therefore measures how long it waits for its CPU and its disk
//! (`delays`), and probes its links (`probes`). In each *round*, twice a second, it combines these measurements with
//! the reports of the other nodes (`survey`) and decides its verdict (`rules`). Readiness, health, `can-stop` and the
//! client listeners read that verdict from the router.
//!
//! A node that has failed resigns its leaderships here. A node that is only slow transfers them like a drained node
//! (`leadership::balancing`). Either happens only if a better leader exists. A failed node that can serve no replicated
//! log goes *out of service*, and can disconnect its clients so that they move to another node (`outage`). A verdict
//! never affects what Raft commits.
mod delays;
mod outage;
mod probes;
mod rules;
mod survey;
#[cfg(test)]
mod tests;

use std::time::Duration;

use model::controller::{Duty, Partition};
use model::{GroupId, NodeId};
use node_base::Base;
use node_base::config::OnFailure;
use node_base::router::{NodeFault, ProgressReport, Verdict};
use tokio::time::{Instant, sleep};

use self::delays::{Delays, SAMPLE_INTERVAL};
use self::probes::Probes;
use self::rules::{Observation, Rules};
use self::survey::Survey;

pub use outage::{Outage, OutageWatch, is_withdrawn};

/// The time between two evaluations (*rounds*) of this node's health. The rules count rounds instead of seconds, so
/// that the time for which this process was suspended is not mistaken for a lasting fault.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// Limits the elections that a failed node with thousands of leaderships starts at once.
const RESIGNATIONS_PER_ROUND: usize = 256;

/// The background task that measures this node's CPU, disk and links, and publishes whether the node is healthy, slow
/// or has failed.
pub struct Judge<'a> {
    base: &'a Base,
    groups: raft::RaftGroups,
    delays: Delays,
    probes: Probes,
    rules: Rules,
}

impl<'a> Judge<'a> {
    pub fn new(base: &'a Base, groups: raft::RaftGroups) -> Self {
        Self { base, groups, delays: Delays::default(), probes: Probes::default(), rules: Rules::default() }
    }

    /// Samples this node's CPU and disk delays continuously, and evaluates its health twice a second. Never returns.
    pub async fn run(mut self, on_failure: OnFailure) {
        loop {
            let round_ends = Instant::now() + ROUND_INTERVAL;
            while Instant::now() < round_ends {
                let due = Instant::now() + SAMPLE_INTERVAL;
                sleep(SAMPLE_INTERVAL).await;
                self.delays.sample(due.elapsed(), self.base.log_reader.write_delay());
            }
            self.judge(on_failure);
        }
    }

    /// Decides and publishes whether this node is healthy, slow or has failed, and resigns the leaderships that it
    /// cannot serve.
    fn judge(&mut self, on_failure: OnFailure) {
        let router = &self.base.router;
        let own = ProgressReport {
            verdict: router.verdicts().own(),
            cpu_wait_percent: self.delays.cpu_percent(),
            disk_wait_percent: self.delays.disk_percent(),
            unreachable: self.probes.advance(&self.base.peers, router),
        };
        let survey = self.survey(own.clone());

        let observation = Observation {
            is_disk_hung: self.delays.is_disk_hung(),
            heartbeats_reach_majority: survey.has_majority(|node| router.reaches(node)),
            // A node with working links to a majority skips the expensive check of every log.
            logs_work: survey.is_linked_to_majority() || self.logs_work(&survey),
        };
        let mut verdict = self.rules.decide(&survey, observation);
        verdict.disconnects_clients = verdict.is_out_of_service && on_failure.disconnect_clients;
        log_change(own.verdict, verdict);
        router.verdicts().record(survey.me, ProgressReport { verdict, ..own });
        router.set_failing_links(self.rules.failing_links());
        self.resign(&survey, verdict);
    }

    fn survey(&self, own: ProgressReport) -> Survey {
        let me = self.base.node_id();
        let image = self.base.image();
        let mut survey = Survey { me, nodes: [me].into(), reports: [(me, own)].into() };
        for node in image.nodes.keys().copied().filter(|node| *node != me) {
            // A decommissioned node may be stopped long before it is removed, and must not count toward the majority
            // then.
            if image.duty(node) != Some(Duty::Leaving) || self.base.is_alive(node) {
                survey.nodes.insert(node);
            }
            if let Some(report) = self.base.verdicts().report(node) {
                survey.reports.insert(node, report);
            }
        }
        survey
    }

    /// Whether this node's clients can use the controller or any replicated log, or the cluster replicates nothing.
    fn logs_work(&self, survey: &Survey) -> bool {
        let router = &self.base.router;
        let has_better_nodes = survey.has_healthy_majority();
        let works = |group: GroupId, voters: &[NodeId]| {
            // A node with a blocked peer port receives no heartbeats, so `Base::leader` reports no leader at all. The
            // node can still commit over its outgoing connections, which counts as working if no healthier nodes exist.
            let leader = if has_better_nodes { self.base.leader(group).node } else { router.leader(group).node };
            let Some(leader) = leader else { return false };
            let has_quorum = leader != survey.me || router.raft(group).is_some_and(|raft| raft.status_now().leads());
            has_quorum && survey.are_linked(survey.me, leader) && survey.can_commit(leader, voters)
        };

        let controller_voters = router.controller().map(|controller| voters(&controller)).unwrap_or_default();
        let image = self.base.image();
        let partitions = image.topics.values().flat_map(|topic| &topic.partitions);
        let replicated: Vec<&Partition> = partitions.filter(|partition| partition.nodes().len() > 1).collect();
        (controller_voters.len() <= 1 && replicated.is_empty())
            || works(GroupId::CONTROLLER, &controller_voters)
            || replicated.iter().any(|partition| works(partition.group, &partition.nodes()))
    }

    /// Gives up all leaderships if this node has failed, and otherwise those in which failing links prevent commits.
    fn resign(&self, survey: &Survey, verdict: Verdict) {
        let router = &self.base.router;
        // An isolated leader need not resign. Either the other nodes elect a successor themselves, or they are down,
        // and this node can continue as the leader when they return.
        let has_failed = verdict.has_failed() && verdict.fault != Some(NodeFault::Isolated);
        if !has_failed && !self.rules.failing_links().iter().any(|link| link.contains(&survey.me)) {
            return;
        }

        let mut resigned = 0;
        for (group, led) in router.leads().iter() {
            let Some(voters) = router.raft(*group).map(|raft| voters(&raft)) else { continue };
            if resigned < RESIGNATIONS_PER_ROUND
                && (has_failed || !survey.can_commit(survey.me, &voters))
                && let Some(successor) = survey.successor(*group, &voters, &led.behind)
                && self.groups.resign(*group, successor)
            {
                resigned += 1;
            }
        }
        if resigned > 0 {
            tracing::warn!(groups = resigned, "transferring leaderships because of a fault");
        }
    }
}

fn voters(raft: &raft::Group) -> Vec<NodeId> {
    raft.status_now().voters.iter().map(|voter| voter.node()).collect()
}

fn log_change(before: Verdict, now: Verdict) {
    match now.fault {
        _ if now == before => {}
        Some(fault) if now.disconnects_clients && !before.disconnects_clients => {
            tracing::error!("this node is out of service: {fault}; disconnecting the clients of replicated logs");
        }
        Some(fault) if now.is_out_of_service => tracing::error!("this node is out of service: {fault}"),
        Some(fault) => tracing::warn!("this node has a fault: {fault}"),
        None => tracing::info!("this node has recovered from its fault"),
    }
}
