//! Decides when the cluster repairs or balances itself (ADR 075).
//!
//! A *repair* rebuilds the replicas of a node that stays down on other nodes. An automatic *rebalance* gives a new or
//! returned node its share, or spreads partitions into a rack that has returned. Both copy data without an operator, so
//! a wrong decision can overload a cluster that is already in trouble. Each therefore has *guards*: conditions under
//! which it waits.
//!
//! [`Situation::decide`] is a pure function of the metadata and of what one node observes of the others. It returns
//! either the operation to start, or the guard that prevents it. The controller's leader acts on the result, and any
//! node shows it to operators. While an automatic operation runs, [`Situation::restraint`] applies the same guards to
//! each further move.
//!
//! Invariants: a repair has priority over a rebalance. Neither removes a node, or lowers the number of a partition's
//! replicas or racks.

mod rebalance;
mod removal;
mod repair;
mod spread;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::balance::{Fleet, Move, Stay};
use crate::config::{AUTOMATION, REBALANCE_AFTER, REPAIR_AFTER};
use crate::controller::{Image, Operation, OperationKind, OperationState};
use crate::ids::NodeId;
use crate::limits::CANCEL_HOLD_MS;
use crate::planted::{self, Bug};

pub use removal::Removal;
pub use repair::repairs_of;

/// The cluster configs of the automation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The config `automation.enable`.
    pub is_enabled: bool,
    pub repair_after: Duration,
    pub rebalance_after: Duration,
}

impl Policy {
    pub fn of(image: &Image) -> Self {
        let value = |key| image.configs().broker_value(key, None);
        let duration = |key| Duration::from_millis(value(key).trim().parse().unwrap_or(u64::MAX));
        Self {
            is_enabled: value(AUTOMATION).trim().eq_ignore_ascii_case("true"),
            repair_after: duration(REPAIR_AFTER),
            rebalance_after: duration(REBALANCE_AFTER),
        }
    }

    /// How long a node must be down before another node replaces it as a voter of the controller. A node that has
    /// returned also delays the repair of another node for this long.
    pub fn settling_time(self) -> Duration {
        self.repair_after.min(Duration::from_secs(60))
    }

    /// How long a node must stay up after a start before the delay of its repair begins again, or its repair is
    /// cancelled. A node can load its replicas for minutes before it runs out of memory.
    pub fn probation_time(self) -> Duration {
        (self.repair_after / 2).min(Duration::from_secs(300))
    }
}

/// What one node knows about another from heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// The node has been down for this long: no node hears it, or it keeps restarting. A return counts only once the
    /// node has stayed up.
    Silent(Duration),
    /// Some node hears the node, or its replacement asks to join.
    Heard {
        /// How long the node has run without a restart, a gap in its heartbeats or a failure. `None` if it is down or
        /// has failed.
        working_for: Option<Duration>,
        /// How long the node has also been neither slow, stopping nor cut off from another node. `None` if it is
        /// not healthy now.
        healthy_for: Option<Duration>,
    },
}

/// What one node has observed of the cluster. The metadata does not contain these facts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    /// The wall clock, in ms since 1970.
    pub now_ms: i64,
    /// Every registered node.
    pub nodes: BTreeMap<NodeId, Presence>,
    /// The nodes that are heard again after an outage, but have not stayed up yet.
    pub on_probation: BTreeSet<NodeId>,
    /// How long the controller has had a leader, apart from short elections.
    pub controller_led_for: Duration,
    /// Whether some nodes support other formats than the rest, as during a rolling upgrade.
    pub is_upgrading: bool,
    /// The nodes whose disk is more than 80% full.
    pub full_disks: BTreeSet<NodeId>,
}

/// The work that the automation starts or waits to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    /// A repair of the replicas of this node, which is down.
    Repair(NodeId),
    /// A rebalance for these new or returned nodes, or for the nodes of racks that have too few replicas.
    Rebalance(BTreeSet<NodeId>),
}

/// Why a repair or a rebalance waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Guard {
    /// `automation.enable` is false.
    Disabled,
    /// An operator has cancelled the last repair or rebalance. The next attempt follows after this time.
    Cancelled(Duration),
    /// The last repair or rebalance, which has this id, has failed. The next attempt follows after this time.
    Failed(u64, Duration),
    /// An operator has paused the operation with this id.
    Paused(u64),
    /// `repair.after.ms` or `rebalance.after.ms` ends after this time.
    Delay(Duration),
    /// The controller recently had no leader, so the delay of the repair has begun again, and ends after this time.
    ControllerInterrupted(Duration),
    /// The node that is being repaired has returned, and the repair is cancelled if the node stays up.
    Returned(NodeId),
    /// These other nodes are down too, or have only just returned.
    MassFailure(Vec<NodeId>),
    /// An operator has drained or decommissioned this node.
    Maintenance(NodeId),
    /// The nodes run releases with different formats.
    Upgrade,
    /// Every live node already has a replica of each partition that needs one.
    NoSpareNode,
    /// This node is down, slow, unready or cut off from another node.
    Unhealthy(NodeId),
    /// Some replicas are out of sync, or are being reassigned.
    ReplicasUnsettled,
    /// The manual operation with this id is in progress.
    ManualOperation(u64),
    /// The planner can move none of the `count` replicas that should move.
    NoPlan { count: usize, example: Stay },
}

/// What the automation does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// There is nothing to repair or to spread, and no node waits for its share.
    Idle,
    Wait(Task, Guard),
    /// The task passes its guards. Decide again with the sizes and disks, which are expensive to collect.
    NeedsFleet(Task),
    /// Start the task. A rebalance without moves only needs to be recorded as done.
    Start(Task, Vec<Move>),
    /// Cancel the automatic rebalance with this id, because the node needs a repair.
    Preempt(u64, NodeId),
    /// Cancel the repair with this id, because its node has returned and stayed up, or is being replaced. The remaining
    /// copies could take hours, and would keep the replacement from joining and later repairs from starting.
    Abandon(u64, NodeId),
    /// The automatic operation with this id is in progress.
    Running(u64),
}

/// Why an automatic operation that is in progress starts no further moves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Restraint {
    Wait(Guard),
    /// The remaining moves are not needed any more.
    Obsolete,
}

/// The inputs of a decision: the metadata, the observations of one node, and the cluster configs.
pub struct Situation<'a> {
    image: &'a Image,
    seen: &'a Observation,
    policy: Policy,
}

impl<'a> Situation<'a> {
    pub fn new(image: &'a Image, seen: &'a Observation) -> Self {
        Self { image, seen, policy: Policy::of(image) }
    }

    /// Decides what the automation does next. Pass a `fleet` only after [`Decision::NeedsFleet`].
    pub fn decide(&self, fleet: Option<&Fleet>) -> Decision {
        let running = self.image.automatic_operation();
        if let Some(repair) = running
            && let OperationKind::Repair(node) = repair.kind
            && self.silence(node).is_none()
            && !self.seen.on_probation.contains(&node)
            && !planted::is(Bug::RepairOutlivesOutage)
        {
            return Decision::Abandon(repair.id, node);
        }

        match (running, self.decide_repair(fleet)) {
            (Some(running), _) if running.kind != OperationKind::AutomaticRebalance => Decision::Running(running.id),
            // The replicas that a repair has left behind are reported, but do not hold up a rebalance.
            (_, Some(Decision::Wait(Task::Repair(node), guard))) if self.has_repair_ended(node) => {
                let rebalance = running.map_or_else(|| self.decide_rebalance(fleet), |one| Decision::Running(one.id));
                match rebalance {
                    Decision::Idle | Decision::Wait(..) => Decision::Wait(Task::Repair(node), guard),
                    work => work,
                }
            }
            (None, Some(repair)) => repair,
            (None, None) => self.decide_rebalance(fleet),
            (Some(rebalance), Some(Decision::Start(Task::Repair(node), _))) => Decision::Preempt(rebalance.id, node),
            (Some(_), Some(repair)) => repair,
            (Some(rebalance), None) => Decision::Running(rebalance.id),
        }
    }

    /// Checks whether an automatic operation may start further moves. `None` if it may.
    pub fn restraint(&self, operation: &Operation) -> Option<Restraint> {
        if operation.state == OperationState::Paused {
            return Some(Restraint::Wait(Guard::Paused(operation.id)));
        }
        match operation.kind {
            OperationKind::Repair(node) => self.repair_restraint(node),
            _ => self.rebalance_restraint(operation),
        }
    }

    /// How long `node` has been down, or `None` if it is not [`Presence::Silent`].
    pub fn silence(&self, node: NodeId) -> Option<Duration> {
        match self.seen.nodes.get(&node)? {
            Presence::Silent(time) => Some(*time),
            Presence::Heard { .. } => None,
        }
    }

    /// Whether a fault of `node` makes the automation wait. That is not so if the node has no replicas, or if it is
    /// lost and its repair has ended.
    pub fn depends_on(&self, node: NodeId) -> bool {
        self.image.is_used(node) && !self.has_repair_ended(node)
    }

    fn check_enabled(&self) -> Result<(), Guard> {
        if !self.policy.is_enabled && !planted::is(Bug::AutomationIgnoresSwitch) {
            return Err(Guard::Disabled);
        }
        Ok(())
    }

    fn check_upgrade(&self) -> Result<(), Guard> {
        if self.seen.is_upgrading && !planted::is(Bug::AutomationDuringUpgrade) { Err(Guard::Upgrade) } else { Ok(()) }
    }

    /// Checks that an operator has not cancelled the task within the last hour. A cancellation far in the future was
    /// recorded by a wrong clock, and does not count.
    fn check_hold(&self, cancelled_ms: Option<i64>) -> Result<(), Guard> {
        let age_ms = cancelled_ms.map(|cancelled_ms| self.seen.now_ms - cancelled_ms);
        match age_ms.filter(|age_ms| age_ms.abs() < CANCEL_HOLD_MS && !planted::is(Bug::CancelNotHeld)) {
            Some(age_ms) => Err(Guard::Cancelled(Duration::from_millis((CANCEL_HOLD_MS - age_ms).unsigned_abs()))),
            None => Ok(()),
        }
    }

    /// Checks that the last operation of this kind has not failed within `delay`. A new plan right after a failure
    /// would probably fail in the same way.
    fn check_last_failure(&self, kind: OperationKind, delay: Duration) -> Result<(), Guard> {
        let last = self.image.operations.values().rev().find(|operation| operation.kind == kind);
        let failed = last.filter(|operation| operation.state == OperationState::Failed);
        let age =
            failed.map(|operation| Duration::from_millis((self.seen.now_ms - operation.changed_ms).unsigned_abs()));
        match failed.zip(age) {
            Some((operation, age)) if age < delay => Err(Guard::Failed(operation.id, delay - age)),
            _ => Ok(()),
        }
    }

    fn manual_operations(&self) -> impl Iterator<Item = &'a Operation> {
        self.image.open_operations().map(|operation| &**operation).filter(|operation| !operation.kind.is_automatic())
    }
}

#[cfg(test)]
mod tests;
