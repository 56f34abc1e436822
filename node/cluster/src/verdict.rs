//! Decides whether this node is healthy, slow or has failed. That decision is the node's *verdict* (ADR 039).
//!
//! Heartbeats only show that a process runs. They still arrive from a node whose disk hangs, whose port for inter-node
//! traffic is blocked, or whose links drop large packets. Such a node has *failed*. Each node therefore measures how
//! long it waits for its CPU and its disk (`delays`), and probes its links (`probes`, `overdue`). Twice a second, it
//! combines these measurements with the reports of the other nodes (`survey`) and decides its verdict (`rules`). The
//! readiness and health checks, `can-stop` and the client listeners act on that verdict.
//!
//! A node that has failed resigns its leaderships here. A node that is only slow transfers them like a drained node
//! (`leadership::balancing`). Either happens only if a better leader exists. A failed node that can serve no replicated
//! log goes *out of service*, and can disconnect its clients so that they move to another node (`outage`). A verdict
//! never affects what Raft commits.
mod delays;
mod outage;
mod overdue;
mod probes;
mod rules;
mod survey;
#[cfg(test)]
mod tests;

use std::time::Duration;

use model::controller::{Duty, Partition};
use model::{GroupId, NodeId};
use node_base::config::OnFailure;
use node_base::router::{NodeFault, ProgressReport, Verdict};
use tokio::time::{Instant, sleep};

use self::delays::{Delays, SAMPLE_INTERVAL};
use self::probes::Probes;
use self::rules::{Observation, Rules};
use self::survey::Survey;
use crate::Base;

pub use outage::{Outage, OutageWatch, is_withdrawn};

/// The time between two health checks of this node. Faults are timed by counting checks instead of seconds, so that a
/// suspension of this process is not mistaken for a lasting fault.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of leaderships that a faulty node gives up in one health check, so that it does not start
/// thousands of elections at once.
const RESIGNATIONS_PER_ROUND: usize = 256;

/// The background task that checks this node's CPU, disk and network. It publishes whether the node is healthy, merely
/// slow, or has failed, for example because its disk hangs.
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

    /// Runs one health check of this node and publishes the result. If the disk hangs or the network is broken, also
    /// gives up the leaderships that another node can serve better.
    fn judge(&mut self, on_failure: OnFailure) {
        let router = &self.base.router;
        let own = ProgressReport {
            verdict: router.verdicts().own(),
            cpu_wait_percent: self.delays.cpu_percent(),
            disk_wait_percent: self.delays.disk_percent(),
            unreachable: self.probes.advance(&self.base.peers, router),
            overdue: self.probes.overdue_responses(),
        };
        let survey = self.survey(own.clone());

        let observation = Observation {
            is_disk_hung: self.delays.is_disk_hung(),
            heartbeats_reach_majority: survey.has_majority(|node| router.reaches(node)),
            // Checking whether any Raft group can still commit is expensive, so skip it if this node has working
            // connections to a majority of the nodes.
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
            // A decommissioned node may be stopped long before it is unregistered. Leave it out of the cluster's size
            // then, or it would raise the number of nodes needed for a majority.
            if image.duty(node) != Some(Duty::Leaving) || self.base.is_alive(node) {
                survey.nodes.insert(node);
            }
            if let Some(report) = self.base.verdicts().report(node) {
                survey.reports.insert(node, report);
            }
        }
        survey.weigh_overdue(self.probes.overdue_heartbeats());
        survey
    }

    /// Whether this node's clients can still get any work done: this node reaches a leader that can commit, of the
    /// controller or of any replicated partition. Also true if nothing in the cluster is replicated.
    fn logs_work(&self, survey: &Survey) -> bool {
        let router = &self.base.router;
        let has_better_nodes = survey.has_healthy_majority();
        let works = |group: GroupId, voters: &[NodeId]| {
            // A node whose inter-node port is blocked receives no heartbeats, so every Raft group seems to have lost
            // its majority. The node can still commit over its outgoing connections, which counts as working unless
            // clients could move to a healthy majority of other nodes.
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

    /// Steps down as the leader of all Raft groups if this node's disk hangs or its network is broken. If only some
    /// links are broken, steps down where it cannot reach a majority of the voters. A group without a usable successor
    /// keeps its leader.
    fn resign(&self, survey: &Survey, verdict: Verdict) {
        let router = &self.base.router;
        // A leader that reaches no majority of the nodes need not step down. Either the other nodes elect a successor
        // themselves, or they are down, and this node can continue as the leader when they return.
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
