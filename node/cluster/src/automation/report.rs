//! Describes the decision of the automatic repair and balancing for operators. The doc comments of these types are
//! published in the OpenAPI document.
use model::automation::{Decision, Guard, Policy, Restraint, Situation, Task};
use model::controller::{Image, Operation, OperationKind};
use node_base::config::units::rounded_bytes;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::operations::{CopyProgress, guards};

/// What the automatic repair and balancing is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AutomationStatus {
    /// No node needs a repair or its share of the replicas.
    #[default]
    Idle,
    /// A repair or a rebalance is needed, but a guard makes it wait.
    Waiting,
    /// A node has been down for longer than `repair.after.ms`, but a guard prevents its repair.
    Blocked,
    /// An automatic operation is in progress, or is about to start.
    Running,
}

/// The state of the automatic repair and balancing, as the responding node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct AutomationReport {
    /// Whether `automation.enable` is true.
    pub enabled: bool,
    pub status: AutomationStatus,
    /// `repair` or `rebalance`; null while idle.
    pub task: Option<String>,
    /// The node that needs a repair, or the nodes that receive their share.
    pub nodes: Vec<u32>,
    /// The id of the automatic operation that is running or paused.
    pub operation: Option<u64>,
    /// Why the task waits: `disabled`, `cancelled`, `failed`, `paused`, `delay`, `controller_interrupted`,
    /// `returned`, `mass_failure`, `maintenance`, `upgrade`, `no_spare_node`, `unhealthy_node`, `replicas_unsettled`,
    /// `manual_operation` or `no_plan`.
    pub guard: Option<String>,
    /// The time until the guard ends, if only time must pass.
    pub remaining_ms: Option<u64>,
    /// What happens, and why.
    pub message: String,
    /// What to do or to expect; may be empty.
    pub advice: String,
    /// The value of `repair.after.ms`.
    pub repair_after_ms: u64,
    /// The value of `rebalance.after.ms`.
    pub rebalance_after_ms: u64,
    /// The number of partitions that automatic rebalances leave alone.
    pub pinned_partitions: u64,
}

impl AutomationReport {
    pub(super) fn new(image: &Image, situation: &Situation, decision: Decision, copies: &CopyProgress) -> Self {
        let policy = Policy::of(image);
        let mut report = Self {
            enabled: policy.is_enabled,
            repair_after_ms: policy.repair_after.as_millis() as u64,
            rebalance_after_ms: policy.rebalance_after.as_millis() as u64,
            pinned_partitions: image.automation().pins.len() as u64,
            operation: image.automatic_operation().map(|operation| operation.id),
            ..Self::default()
        };

        let (task, guard) = match decision {
            Decision::Idle => {
                report.message = "no repair or rebalance is needed at the moment".to_owned();
                return report;
            }
            Decision::Wait(task, guard) => (task, Some(guard)),
            Decision::NeedsFleet(task) | Decision::Start(task, _) => (task, None),
            Decision::Preempt(_, node) => (Task::Repair(node), None),
            Decision::Running(id) | Decision::Abandon(id, _) => {
                let operation = &image.operations[&id];
                match situation.restraint(operation) {
                    Some(Restraint::Wait(guard)) => (task_of(operation), Some(guard)),
                    Some(Restraint::Obsolete) | None => {
                        report.describe_progress(operation, copies.bytes_done(image, operation));
                        return report;
                    }
                }
            }
        };

        let subject = report.describe_task(&task);
        let Some(guard) = guard else {
            report.status = AutomationStatus::Running;
            report.message = format!("{subject} is starting");
            return report;
        };
        let is_overdue = matches!(task, Task::Repair(node) if situation.silence(node) >= Some(policy.repair_after));
        let is_intended = matches!(guard, Guard::Disabled | Guard::Maintenance(_) | Guard::ControllerInterrupted(_));
        report.status = if is_overdue && !is_intended { AutomationStatus::Blocked } else { AutomationStatus::Waiting };
        report.guard = Some(guards::name(&guard).to_owned());
        report.remaining_ms = guards::remaining(&guard).map(|time| time.as_millis() as u64);
        report.message = format!("{subject} waits because {}", guards::reason(&guard));
        report.advice = guards::advice(&guard, situation, image.nodes.len());
        report
    }

    fn describe_progress(&mut self, operation: &Operation, bytes_done: u64) {
        let Operation { id, finished, total, bytes, note, .. } = operation;
        let subject = self.describe_task(&task_of(operation));
        let copied = format!("{} of {}", rounded_bytes(bytes_done), rounded_bytes(*bytes));
        let note = if note.is_empty() { String::new() } else { format!("; {note}") };
        self.status = AutomationStatus::Running;
        self.message = format!("{subject} has moved {finished} of {total} partitions ({copied}){note}");
        self.advice = format!("`flotilla operation describe {id}` lists its moves.");
    }

    /// Adds the pending repair or rebalance and its nodes to the report. Returns a phrase that names it for operators.
    fn describe_task(&mut self, task: &Task) -> String {
        match task {
            Task::Repair(node) => {
                self.task = Some("repair".to_owned());
                self.nodes = vec![node.0];
                format!("the repair of the replicas of node {node}")
            }
            Task::Rebalance(nodes) => {
                self.task = Some("rebalance".to_owned());
                self.nodes = nodes.iter().map(|node| node.0).collect();
                match nodes.is_empty() {
                    true => "the automatic rebalance".to_owned(),
                    false => format!("the rebalance for {}", guards::nodes(nodes.iter().copied())),
                }
            }
        }
    }
}

fn task_of(operation: &Operation) -> Task {
    match operation.kind {
        OperationKind::Repair(node) => Task::Repair(node),
        _ => Task::Rebalance(operation.moves.iter().flat_map(|one| one.targets()).collect()),
    }
}
