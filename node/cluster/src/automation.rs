//! Repairs and balances the cluster without an operator (ADR 075).
//!
//! Once a second, every node records which nodes it hears (`operations::observer`). The controller's leader passes
//! these observations and the metadata to `model::automation`, which returns what to do, or why to wait. If a repair or
//! a rebalance is due, the leader collects the replicas' sizes and the free disk space, and stores the resulting plan
//! as an operation. From then on, `operations` carries it out like a manual one, also after a failover.
//!
//! Any node can explain what the automation does, by evaluating the same function (`report`). A command that fails is
//! not retried, because the next check decides again.

mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::automation::{Decision, Guard, Observation, Policy, Restraint, Situation, Task};
use model::config::AUTOMATION;
use model::controller::operations::MoveState;
use model::controller::{self, Automate, Code, Image, Operate, OperationState};
use model::named::Named;
use model::{GroupId, PartitionIndex, limits};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::access::Caller;
use crate::metadata::news::await_news;
use crate::operations::{CopyProgress, Observer};
use crate::{Base, ClusterAdmin, Error, MetadataChangeError, OperationError, Operations, Planner, SettingsChange};

pub use report::{AutomationReport, AutomationStatus};

/// How often each node records which other nodes are down, and the controller's leader checks whether a repair or a
/// rebalance is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest delay between two attempts to plan a repair or a rebalance. Each attempt sends requests to all nodes.
const PLAN_INTERVAL: Duration = Duration::from_secs(10);
/// How long a report that needed a plan is reused. A repair can lack disk space for days, and health checks and metrics
/// must not ask all nodes for their sizes each time.
const REPORT_LIFETIME: Duration = Duration::from_secs(3);
/// The limit on automatic copies changes in steps of this many bytes per second, because each change resets the
/// limiter.
const THROTTLE_STEP: u64 = 8 << 20;
/// The limit on the running copies of an automatic rebalance while a node is slow or down, since the copies may be the
/// cause.
const SLOWED_BYTES_PER_SECOND: u64 = 1 << 20;

/// Starts repairs when a node stays down, and rebalances when a node has joined. Clones share all state.
#[derive(Clone)]
pub struct Automation {
    base: Arc<Base>,
    observer: Observer,
    planner: Planner,
    operations: Operations,
    /// The last report that needed a plan, with its time.
    planned_report: Arc<Mutex<Option<(Instant, AutomationReport)>>>,
}

impl Automation {
    pub(crate) fn new(base: Arc<Base>, observer: Observer, planner: Planner, operations: Operations) -> Self {
        Self { base, observer, planner, operations, planned_report: Arc::default() }
    }

    /// Observes the other nodes, and samples the write rates of the local partitions. While this node is the
    /// controller's leader, also starts repairs and rebalances. Never returns.
    pub async fn run(self) {
        let mut plan_at = Instant::now();
        loop {
            sleep(CHECK_INTERVAL).await;
            self.planner.traffic().sample();
            let image = self.base.image();
            let seen = self.observer.observe(&image);
            if self.base.controller() != Some(self.base.node_id()) {
                continue;
            }

            let mut decision = Situation::new(&image, &seen).decide(None);
            if matches!(decision, Decision::NeedsFleet(_)) && Instant::now() >= plan_at {
                let policy = Policy::of(&image);
                plan_at = Instant::now() + PLAN_INTERVAL.min(policy.repair_after).min(policy.rebalance_after);
                (_, _, decision) = self.decide().await;
            }
            if let Err(error) = self.act(decision).await {
                tracing::info!(%error, "cannot start or cancel an automatic operation; retrying");
            }
        }
    }

    /// Says what the automatic repair and balancing does now, or why it waits, as this node sees it.
    pub async fn report(&self) -> AutomationReport {
        let image = self.base.image();
        let mut copies = CopyProgress::default();
        if image.automatic_operation().is_some() {
            copies = CopyProgress::measure(&self.base, &image).await;
        }

        let image = self.base.image();
        let seen = self.observer.observe(&image);
        let situation = Situation::new(&image, &seen);
        match situation.decide(None) {
            Decision::NeedsFleet(_) => {}
            decision => return AutomationReport::new(&image, &situation, decision, &copies),
        }

        let recent = self.planned_report.lock().clone().filter(|(at, _)| at.elapsed() < REPORT_LIFETIME);
        if let Some((_, report)) = recent {
            return report;
        }
        let (image, seen, decision) = self.decide().await;
        let report = AutomationReport::new(&image, &Situation::new(&image, &seen), decision, &copies);
        *self.planned_report.lock() = Some((Instant::now(), report.clone()));
        report
    }

    /// The partitions that automatic rebalances leave alone because an operator has placed them.
    pub fn pins(&self) -> Vec<(String, PartitionIndex)> {
        let image = self.base.image();
        let partitions = image.automation().pins.iter().filter_map(|group| image.partition_of_group(*group));
        let mut pins: Vec<_> = partitions.map(|(topic, index)| (topic.name.clone(), index)).collect();
        pins.sort();
        pins
    }

    /// Returns the decision, with the metadata and the observations that led to it. Asks the other nodes for their
    /// sizes only if a plan is needed.
    async fn decide(&self) -> (Arc<Image>, Observation, Decision) {
        let mut fleet = None;
        loop {
            // Collecting the sizes takes time, so the guards are checked again afterwards.
            let image = self.base.image();
            let seen = self.observer.observe(&image);
            match Situation::new(&image, &seen).decide(fleet.as_ref()) {
                Decision::NeedsFleet(_) => fleet = Some(self.planner.ready_fleet().await),
                decision => return (image, seen, decision),
            }
        }
    }

    async fn act(&self, decision: Decision) -> Result<(), OperationError> {
        match decision {
            Decision::Start(task, mut moves) => {
                moves.truncate(limits::OPERATION_MOVES_MAX);
                tracing::info!(?task, moves = moves.len(), "starting an automatic operation");
                let token = rand::random();
                let command = match task {
                    Task::Repair(node) => Automate::Repair { token, node, moves },
                    Task::Rebalance(newcomers) => Automate::Rebalance { token, newcomers, moves },
                };
                self.operations.operate(Operate::Automate(Named(command))).await.map(drop)
            }
            Decision::Preempt(id, node) => {
                self.withdraw(id, format!("the replicas of node {node} must be rebuilt first")).await
            }
            Decision::Abandon(id, node) => {
                self.withdraw(id, format!("node {node} has returned, or is being replaced")).await
            }
            Decision::Idle | Decision::Wait(..) | Decision::NeedsFleet(_) | Decision::Running(_) => Ok(()),
        }
    }

    async fn withdraw(&self, id: u64, note: String) -> Result<(), OperationError> {
        let withdrawal = Operate::Automate(Named(Automate::Withdraw { id, note }));
        self.operations.abort(id, OperationState::Cancelled, withdrawal).await
    }

    /// Limits the rate at which this node sends the copies of an automatic repair or rebalance. A copy can only finish
    /// if it is faster than the writes to its partition, so the limit grows with those. Never returns.
    pub async fn throttle_copies(self, groups: raft::RaftGroups) {
        let mut images = self.base.image_watch();
        loop {
            let image = images.borrow_and_update().clone();
            let mut planned = BTreeSet::new();
            let mut write_rate = 0;
            for (_, one) in image.automatic_operation().into_iter().flat_map(|operation| operation.left()) {
                let partition = image.any_topic(&one.topic).and_then(|topic| topic.partition(one.index));
                let Some(local) = partition.and_then(|partition| self.base.router.local(partition.group)) else {
                    continue;
                };
                planned.insert(local.group());
                if local.role().is_leader && image.move_state(one) == MoveState::Copying {
                    write_rate += self.planner.traffic().bytes_per_second(&local).unwrap_or(0);
                }
            }

            let limit = match !planned.is_empty() && self.is_rebalance_harmful(&image) {
                true => SLOWED_BYTES_PER_SECOND,
                false => limits::AUTOMATIC_COPY_BYTES_PER_SECOND + 2 * write_rate / THROTTLE_STEP * THROTTLE_STEP,
            };
            groups.limit_automatic_copies(planned, limit);

            // Every move changes the image twice, and a plan can have thousands of moves. Only another operation needs
            // a limit before the next check.
            let known = image.automatic_operation().map(|operation| operation.id);
            let replaced = images.wait_for(|new| new.automatic_operation().map(|operation| operation.id) != known);
            let is_closed = timeout(CHECK_INTERVAL, replaced).await.is_ok_and(|waited| waited.is_err());
            if is_closed {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Whether an automatic rebalance is running while a node is slow or down.
    fn is_rebalance_harmful(&self, image: &Image) -> bool {
        let seen = self.observer.observe(image);
        let restraint =
            image.automatic_operation().and_then(|operation| Situation::new(image, &seen).restraint(operation));
        matches!(restraint, Some(Restraint::Wait(Guard::Unhealthy(_))))
    }
}

impl ClusterAdmin {
    /// Enables or pauses all automatic repairs, rebalances and changes of the controller's voters. Enabling also ends
    /// the hour for which a cancelled repair or rebalance is not repeated.
    ///
    /// # Errors
    /// The controller cannot be reached.
    pub async fn switch_automation(&self, is_enabled: bool) -> Result<(), OperationError> {
        let reject = |message| OperationError::Refused(controller::Error { code: Code::InvalidRequest, message });
        let set = BTreeMap::from([(AUTOMATION.to_owned(), is_enabled.to_string())]);
        match self.settings().change(&Caller::owner(), SettingsChange { set, ..SettingsChange::default() }).await {
            Ok(_) => {}
            Err(MetadataChangeError::Controller(error)) => return Err(error.into()),
            Err(error) => return Err(reject(error.to_string())),
        }
        if is_enabled {
            self.operations().operate(Operate::Automate(Named(Automate::LiftHolds))).await?;
        }
        Ok(())
    }

    /// Pins partitions, so that automatic rebalances leave them alone, or releases their pins. Without an `index`, this
    /// applies to the whole topic, and without a `topic` to all topics. Returns how many partitions have changed.
    ///
    /// # Errors
    /// The partition does not exist, or the controller cannot be reached.
    pub async fn set_pinned(
        &self,
        topic: Option<&str>,
        index: Option<PartitionIndex>,
        is_pinned: bool,
    ) -> Result<usize, OperationError> {
        await_news(self).await;
        let image = self.image();
        let mut groups: BTreeSet<GroupId> = BTreeSet::new();
        for found in image.topics.values().filter(|found| topic.is_none_or(|name| found.name == name)) {
            let partitions = (0..).map(PartitionIndex).zip(&found.partitions);
            let chosen = partitions.filter(|(other, _)| index.is_none_or(|index| index == *other));
            groups.extend(chosen.map(|(_, partition)| partition.group));
        }
        if groups.is_empty() && topic.is_some() {
            return Err(Error::UnknownPartition.into());
        }

        groups.retain(|group| image.automation().pins.contains(group) != is_pinned);
        let changed = groups.len();
        let command = if is_pinned { Automate::Pin(groups) } else { Automate::Unpin(groups) };
        self.operations().operate(Operate::Automate(Named(command))).await?;
        Ok(changed)
    }
}
