//! Changes the Raft membership of partitions to match the replicas that the metadata assigns (ADRs 004 and 007).
//!
//! The controller stores only the target replicas. The partition's leader repeatedly asks `raft` for the next step from
//! the current members toward that target, and reports to the controller when it is reached. No other state is kept, so
//! a new leader simply continues after a failover.
//!
//! Invariants: a leader never acts on a metadata image that is older than its election, because it could undo a
//! completed change. This file deletes no data: each node deletes its replica once the metadata stops listing it.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::controller::{Command, Image, Partition, ReportReplicas};
use model::planted::{self, Bug};
use model::{GroupId, ReplicaId};
use node_base::router::LocalPartition;
use node_base::{Base, Error};
use raft::{Goal, Step};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::Metadata;
use crate::access::Permit;

/// How often a partition's leader tries the next step of a running reassignment.
const TICK: Duration = Duration::from_millis(100);
/// How long a partition's leader waits for one step of a reassignment, such as adding a learner or changing the voters,
/// before it decides again what to do next.
const STEP_MAX: Duration = Duration::from_secs(5);

/// Carries out reassignments of the partitions that this node leads: adds and removes Raft members until they match the
/// replicas that the metadata assigns.
#[derive(Clone)]
pub struct Reassignments {
    base: Arc<Base>,
    metadata: Metadata,
}

impl Reassignments {
    pub(crate) fn new(base: Arc<Base>, metadata: Metadata) -> Self {
        Self { base, metadata }
    }

    /// Runs a task for each partition that this node leads and whose replicas are changing. Runs until the node stops.
    pub async fn run(self) {
        let mut image = self.base.image_watch();
        let mut known: BTreeMap<GroupId, u32> = BTreeMap::new();
        let mut drivers: BTreeMap<GroupId, AbortHandle> = BTreeMap::new();
        let mut running = JoinSet::new();
        let mut version = 0;
        loop {
            let changing = {
                let image = image.borrow_and_update();
                changing(&image, &known, std::mem::replace(&mut version, image.version))
            };
            for (group, revision) in &changing {
                let is_old = known.get(group) == Some(revision) && planted::is(Bug::ChangeForgotten);
                if !is_old && self.leads(*group) && !drivers.contains_key(group) {
                    // The task that reassigns a partition may fail before it is done. This loop then starts a new one.
                    let driver = self.base.tasks.restartable("replica change", self.clone().drive_change(*group));
                    drivers.insert(*group, running.spawn(driver));
                }
            }
            known = changing;
            tokio::select! {
                Some(ended) = running.join_next() => {
                    if !matches!(ended, Ok(Ok(()))) {
                        sleep(TICK).await;
                    }
                    drivers.retain(|_, driver| !driver.is_finished());
                }
                changed = image.changed() => if changed.is_err() { return },
                () = sleep(TICK), if !known.is_empty() => {}
            }
        }
    }

    fn leads(&self, group: GroupId) -> bool {
        self.base.router.local(group).is_some_and(|local| local.role().leads)
    }

    /// Carries out the reassignment of one partition, until it is finished or another node leads.
    async fn drive_change(self, group: GroupId) {
        let mut confirmed = None;
        while let Some((local, partition)) = self.led_change(group) {
            let raft = local.raft();
            let term = raft.status_now().term;
            if confirmed != Some(term) {
                // Make a request to the controller that changes nothing. Its response ensures that this node's metadata
                // is newer than its election as the partition's leader, so it cannot undo a completed reassignment.
                if self.report(&partition, BTreeSet::new()).await.is_ok() {
                    confirmed = Some(term);
                }
                sleep(TICK).await;
                continue;
            }
            let goal = Goal { voters: partition.wanted().collect(), learners: BTreeSet::new() };
            match raft.plan(&goal, |node| self.base.router.is_alive(node)) {
                Ok(Step::Done) => {
                    // The reassignment is complete, so update the in-sync replicas at once. Otherwise the new voters
                    // would count as out of sync until the next periodic check, which could block a drain or another
                    // move.
                    local.update_in_sync(self.base.config.raft.replica_lag_max);
                    self.base.router.role_changed(group);
                    drop(self.report(&partition, goal.voters).await);
                }
                Ok(Step::Wait(why)) => tracing::debug!(group = group.0, why, "replica reassignment is waiting"),
                Ok(step) => self.take(&local, &partition, step).await,
                Err(_deposed) => return,
            }
            sleep(TICK).await;
        }
    }

    /// Returns this node's replica of a partition and the partition's metadata, or `None` unless this node is the
    /// leader and a reassignment is in progress.
    fn led_change(&self, group: GroupId) -> Option<(Arc<LocalPartition>, Partition)> {
        let local = self.base.router.local(group).filter(|local| local.role().leads)?;
        let image = self.base.image.borrow();
        let (topic, index) = image.partition_of_group(group)?;
        let partition = topic.partition(index).filter(|partition| partition.is_changing)?;
        Some((local, partition.clone()))
    }

    async fn take(&self, local: &LocalPartition, partition: &Partition, step: Step) {
        let group = partition.group.0;
        let revision = partition.revision;
        let topic = &local.placement().topic;
        let index = local.placement().index;
        let _planned = if matches!(step, Step::HandOver(_)) { Some(local.transfers().plan().await) } else { None };
        match timeout(STEP_MAX, local.raft().take(step.clone())).await {
            Ok(Ok(())) => tracing::info!(group, %topic, %index, revision, ?step, "replica reassignment step completed"),
            Ok(Err(error)) => {
                tracing::info!(group, %topic, %index, revision, ?step, %error, "replica reassignment step failed")
            }
            Err(_elapsed) => {
                tracing::info!(group, %topic, %index, revision, ?step, "replica reassignment step timed out")
            }
        }
    }

    /// Reports the partition's voters to the controller, which completes the reassignment if they match its target.
    async fn report(&self, partition: &Partition, voters: BTreeSet<ReplicaId>) -> Result<(), Error> {
        let Partition { group, revision, .. } = *partition;
        self.metadata
            .control(Permit::node(Command::ReportReplicas(ReportReplicas { group, revision, voters })))
            .await
            .map(drop)
    }
}

/// Returns the partitions that are being reassigned, each with the revision of its replica assignment. To avoid
/// scanning all partitions, the caller passes the previous result (`known`) and the metadata `version` that it was
/// computed from.
fn changing(image: &Image, known: &BTreeMap<GroupId, u32>, version: u64) -> BTreeMap<GroupId, u32> {
    let candidates: Vec<_> = match image.changed_since(version) {
        Some(changed) => changed.keys().chain(known.keys()).filter_map(|group| image.placed(*group)).collect(),
        None => image.topics.values().flat_map(|topic| &topic.partitions).collect(),
    };
    candidates.into_iter().filter(|partition| partition.is_changing).map(|p| (p.group, p.revision)).collect()
}
