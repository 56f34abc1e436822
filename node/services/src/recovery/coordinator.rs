//! Runs a recovery from the node that got the request. Each step finishes on every survivor before the next begins.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use model::controller::Image;
use model::controller::internal::CONSUMER_OFFSETS;
use model::controller::recovery::{ForcedReplica, Plan, Survey};
use model::{GroupId, NodeId};
use node_base::retry::Retry;
use node_cluster::PeerCallError;
use node_cluster::access::{AccessError, Caller, Principal};
use node_peer::rpc::recovery::{REPLICAS_PER_REQUEST, RecoveryStep, StepReport};
use node_peer::rpc::requests::{RecoverySurvey, Request, StoredMetadata, TakeRecoveryStep};
use tokio::time::{Instant, sleep};

use super::report::{RecoveredLog, RecoveryOutcome, RecoveryReport, RecoveryRequest, RecoveryState};
use super::{Offer, PlanError, RECOVER_ACCESS, Recovery, RecoveryError, UnconfirmedLoss};

/// How long a step waits for Raft groups to elect their leaders.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(60);

struct Run<'a> {
    recovery: &'a Recovery,
    request: &'a RecoveryRequest,
    token: u64,
}

/// A plan with its inputs.
struct Planned {
    image: Arc<Image>,
    survey: Survey,
    plan: Plan,
}

pub(super) async fn recover(
    recovery: &Recovery,
    caller: &Caller,
    request: &RecoveryRequest,
) -> Result<RecoveryReport, RecoveryError> {
    if request.lost.contains(&recovery.node_id()) {
        return Err(RecoveryError::OwnNode(recovery.node_id()));
    }
    let run = Run { recovery, request, token: rand::random() };
    let Planned { image, survey, plan } = run.plan().await?;
    check_caller(caller, &image)?;
    let is_unfinished = survey.0.values().any(|node| node.record.token.is_some());
    if request.lost.is_empty() && plan.installation.forced.is_empty() && !is_unfinished {
        return Err(RecoveryError::NoLostNodes);
    }

    let report = RecoveryReport::new(&image, &survey, &plan);
    if request.dry_run || !plan.is_needed {
        return Ok(report);
    }
    check_losses(request, &report)?;

    let lost = Vec::from_iter(request.lost.iter().map(|node| node.0));
    recovery.0.access.note_change(caller, format!("recover the cluster from the loss of the nodes {lost:?}"));
    let result = Box::pin(run.carry_out(&plan.survivors)).await;
    match &result {
        Ok(_) => tracing::warn!(?lost, "the cluster has been recovered without the lost nodes"),
        Err(error) => tracing::warn!(?lost, %error, "a recovery was interrupted and must be repeated"),
    }
    result.map_err(|error| RecoveryError::Interrupted(Box::new(error)))
}

/// The caller was admitted by this node's metadata, which can be older than `newest`.
fn check_caller(caller: &Caller, newest: &Image) -> Result<(), AccessError> {
    let security = newest.security();
    if let Principal::User { name, id, .. } = &caller.principal {
        let is_allowed = security.users.get(name).is_some_and(|user| user.id == *id && user.has(RECOVER_ACCESS.role));
        return if is_allowed { Ok(()) } else { Err(AccessError::Role(RECOVER_ACCESS.role)) };
    }
    if caller.principal.lacks_login() && security.switches.requires_login() {
        return Err(AccessError::LoginRequired);
    }
    Ok(())
}

impl Run<'_> {
    /// Surveys the survivors and makes the plan. Only the newest metadata says who the survivors are, so the survey
    /// grows until that metadata names no further node.
    async fn plan(&self) -> Result<Planned, RecoveryError> {
        let me = self.recovery.node_id();
        let lost = &self.request.lost;
        let mut image = self.recovery.image();
        let mut survey = Survey::default();
        let mut failures = BTreeMap::new();
        let mut unasked = survey.survivors(&image, lost);
        unasked.insert(me);
        // A node that joined while this node was down may have the newest metadata. Only the directory knows it.
        let members = self.recovery.peers.directory().members();
        unasked.extend(members.iter().map(|member| member.node).filter(|node| !lost.contains(node)));

        while !unasked.is_empty() {
            for (node, response) in self.ask_nodes(&unasked, RecoverySurvey {}).await {
                match response {
                    Ok(surveyed) => drop(survey.0.insert(node, surveyed)),
                    Err(error) => drop(failures.insert(node, error)),
                }
            }
            if let Some(node) = survey.newest_metadata() {
                image = self.metadata_of(node).await.map_err(|error| RecoveryError::NotSurveyed { node, error })?;
            }
            unasked = survey.survivors(&image, lost);
            unasked.retain(|node| !survey.0.contains_key(node) && !failures.contains_key(node));
        }

        let survivors = survey.survivors(&image, lost);
        if let Some((node, error)) = failures.into_iter().find(|(node, _)| survivors.contains(node)) {
            return Err(RecoveryError::NotSurveyed { node, error });
        }
        if !survivors.contains(&me) {
            return Err(PlanError::NotRegistered(me).into());
        }
        survey.0.retain(|node, _| survivors.contains(node));
        let plan = Plan::new(&image, lost, &survey)?;
        Ok(Planned { image, survey, plan })
    }

    async fn metadata_of(&self, node: NodeId) -> Result<Arc<Image>, PeerCallError> {
        let bytes = self.recovery.ask_survivor(node, StoredMetadata {}).await?;
        raft::decode_metadata(&bytes).map_err(|_| PeerCallError::Unexpected(node))
    }

    async fn carry_out(&self, survivors: &BTreeSet<NodeId>) -> Result<RecoveryReport, RecoveryError> {
        self.step(survivors, RecoveryStep::Freeze).await?;

        // The metadata may have changed until the freeze.
        let Planned { image, survey, plan } = self.plan().await?;
        let mut report = RecoveryReport::new(&image, &survey, &plan);
        check_losses(self.request, &report)?;
        if let Some((node, _)) = survey.0.iter().find(|(_, node)| node.record.token != Some(self.token)) {
            return Err(RecoveryError::NotFrozen(*node));
        }
        self.install(&plan).await?;

        let survivors = &plan.survivors;
        let forced = BTreeSet::from_iter(plan.installation.forced.keys().copied());
        let shards = shards_of(&image);
        // The forced partitions must return even if a shard that has a majority elects no leader.
        if !self.repeat(survivors, RecoveryStep::Prepare, &shards - &forced, &mut report).await? {
            report.warnings.push("Some open transactions could not be aborted, and may commit in part.".to_owned());
        }
        self.force(&plan, &mut report).await?;

        let mut awaited = &shards | &forced;
        awaited.insert(GroupId::CONTROLLER);
        if !self.repeat(survivors, RecoveryStep::Reconcile, awaited, &mut report).await? {
            return Err(RecoveryError::NotReconciled);
        }
        self.step(survivors, RecoveryStep::Finish).await?;
        Ok(RecoveryReport { state: RecoveryState::Recovered, ..report })
    }

    async fn install(&self, plan: &Plan) -> Result<(), RecoveryError> {
        let offer = &self.recovery.0.offer;
        let metadata = raft::encode_metadata(&plan.metadata);
        *offer.lock() = Some(Offer { token: self.token, installation: plan.installation.clone(), metadata });

        let result = self.step(&plan.survivors, RecoveryStep::Install { coordinator: self.recovery.node_id() }).await;
        let _fetched = offer.lock().take_if(|offer| offer.token == self.token);
        result.map(drop)
    }

    /// Surveys the partitions again, because they were not frozen, and forces those that still have no majority.
    async fn force(&self, plan: &Plan, report: &mut RecoveryReport) -> Result<(), RecoveryError> {
        let mut survey = Survey::default();
        for (node, response) in self.ask_nodes(&plan.survivors, RecoverySurvey {}).await {
            survey.0.insert(node, response.map_err(|error| RecoveryError::NotSurveyed { node, error })?);
        }

        let mut by_node: BTreeMap<NodeId, Vec<ForcedReplica>> = BTreeMap::new();
        for forced in plan.forced_replicas(&survey) {
            by_node.entry(forced.replica.node()).or_default().push(forced);
        }

        // A damaged replica fails in every run, and must not keep the other partitions offline.
        let mut result = Ok(());
        for (node, replicas) in by_node {
            let only_node = BTreeSet::from([node]);
            for chunk in replicas.chunks(REPLICAS_PER_REQUEST) {
                match self.step(&only_node, RecoveryStep::Force(chunk.to_vec())).await {
                    Ok(done) => report.add(done),
                    Err(error) => result = result.and(Err(error)),
                }
            }
        }
        result
    }

    /// Repeats `step` until every node completes it, and each `awaited` group has had a leader that completed it.
    /// Returns false if that takes too long.
    async fn repeat(
        &self,
        nodes: &BTreeSet<NodeId>,
        step: RecoveryStep,
        mut awaited: BTreeSet<GroupId>,
        report: &mut RecoveryReport,
    ) -> Result<bool, RecoveryError> {
        let deadline = Instant::now() + LEADERS_TIMEOUT;
        while Instant::now() < deadline {
            let done = self.step(nodes, step.clone()).await?;
            let is_complete = !done.is_incomplete;
            if is_complete {
                awaited.retain(|group| !done.led.contains(group));
            }
            report.add(done);

            if is_complete && awaited.is_empty() {
                return Ok(true);
            }
            sleep(Retry::RELAXED.delay()).await;
        }
        Ok(false)
    }

    /// Carries out `step` on all `nodes` at once, and merges their reports.
    async fn step(&self, nodes: &BTreeSet<NodeId>, step: RecoveryStep) -> Result<StepReport, RecoveryError> {
        let mut merged = StepReport::default();
        for (node, response) in self.ask_nodes(nodes, TakeRecoveryStep { token: self.token, step }).await {
            let report = response.map_err(|error| RecoveryError::StepFailed { node, error })?;
            merged.led.extend(report.led);
            merged.is_incomplete |= report.is_incomplete;
            merged.offsets.extend(report.offsets);
            merged.transactions.extend(report.transactions);
        }
        Ok(merged)
    }

    async fn ask_nodes<R: Request + Clone>(
        &self,
        nodes: &BTreeSet<NodeId>,
        request: R,
    ) -> BTreeMap<NodeId, Result<R::Response, PeerCallError>> {
        let mut asking = Vec::new();
        for &node in nodes {
            asking.push(self.recovery.ask_survivor(node, request.clone()));
        }
        let responses = join_all(asking).await;
        nodes.iter().copied().zip(responses).collect()
    }
}

fn check_losses(request: &RecoveryRequest, report: &RecoveryReport) -> Result<(), UnconfirmedLoss> {
    let RecoveryRequest { allow_empty, allow_incomplete, discard_damaged, .. } = *request;
    if !discard_damaged && let Some(names) = name_logs(report, |log| !log.discarded.is_empty()) {
        return Err(UnconfirmedLoss::DamagedReplica(names));
    }
    if !allow_empty && let Some(names) = name_logs(report, |log| log.outcome == RecoveryOutcome::Empty) {
        return Err(UnconfirmedLoss::NoSurvivor(names));
    }
    if !allow_incomplete && let Some(names) = name_logs(report, |log| log.source_incomplete) {
        return Err(UnconfirmedLoss::IncompleteCopy(names));
    }
    Ok(())
}

/// Names the first log that matches, and counts the others. `None` if no log matches.
fn name_logs(report: &RecoveryReport, matches: fn(&RecoveredLog) -> bool) -> Option<String> {
    let mut logs = report.logs.iter().filter(|log| matches(log));
    let name = logs.next().map(|first| format!("{}-{}", first.topic, first.partition))?;
    Some(match logs.count() {
        0 => name,
        others => format!("{name} and {others} more, which the plan lists"),
    })
}

fn shards_of(image: &Image) -> BTreeSet<GroupId> {
    let shards = image.topic(CONSUMER_OFFSETS).into_iter().flat_map(|topic| &topic.partitions);
    shards.map(|shard| shard.group).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_half_made_copy_needs_an_option_of_its_own() {
        let log = json!({
            "topic": "ledger", "partition": 0, "kind": "topic", "outcome": "forced", "may_have_lost_writes": true,
            "source": 1, "source_incomplete": true, "replicas": [1], "discarded": []
        });
        let report = json!({
            "state": "planned", "lost": [2], "survivors": [1], "logs": [log],
            "metadata": { "may_have_lost_writes": false, "voters": [1] },
            "unknown_replicas": [], "offsets": [], "transactions": [], "warnings": []
        });
        let report: RecoveryReport = serde_json::from_value(report).unwrap();

        let others = RecoveryRequest { allow_empty: true, discard_damaged: true, ..RecoveryRequest::default() };
        let rejection = check_losses(&others, &report);
        assert!(matches!(rejection, Err(UnconfirmedLoss::IncompleteCopy(names)) if names == "ledger-0"));
        check_losses(&RecoveryRequest { allow_incomplete: true, ..RecoveryRequest::default() }, &report).unwrap();
    }
}
