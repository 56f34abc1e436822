//! The guards of a repair. A node that is down usually returns soon, and several that are down usually mean a fault of
//! the network. A repair therefore needs one node, or one whole rack, that has been silent for `repair.after.ms` while
//! the rest of the cluster worked.
//!
//! A repair can leave replicas behind, because they have no majority or no disk has room. It is repeated for them
//! whenever a plan is possible, but its node is then a known loss, and no sign of a fault of the network.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Decision, Guard, Presence, Restraint, Situation, Task};
use crate::balance::{self, Fleet, Why};
use crate::controller::{Image, Operation, OperationKind, OperationState};
use crate::ids::NodeId;
use crate::planted::{self, Bug};

/// The repairs of `node`, the latest first. Empty once a rebalance has given the node its share again.
pub fn repairs_of(image: &Image, node: NodeId) -> impl Iterator<Item = &Operation> {
    let lacks_share = image.automation().newcomers.contains(&node);
    let operations = image.operations.values().rev().map(|operation| &**operation);
    operations.filter(move |operation| lacks_share && operation.kind == OperationKind::Repair(node))
}

impl Situation<'_> {
    /// Returns the first repair that can start, or else why the first silent node's repair waits. `None` if no node
    /// that holds replicas is silent. The nodes of a lost rack are repaired one after the other.
    pub(super) fn decide_repair(&self, fleet: Option<&Fleet>) -> Option<Decision> {
        let mut first_wait = None;
        let mut nodes: Vec<NodeId> = self.silent_nodes().filter(|node| self.image.is_used(*node)).collect();
        nodes.sort_by_cached_key(|node| self.has_repair_ended(*node));
        for node in nodes {
            match (self.check_repair_start(node), fleet) {
                (Ok(()), _) if planted::is(Bug::RepairNeverStarts) => {}
                (Ok(()), None) => return Some(Decision::NeedsFleet(Task::Repair(node))),
                (Ok(()), Some(fleet)) => match self.plan_repair(fleet, node) {
                    start @ Decision::Start(..) => return Some(start),
                    wait => drop(first_wait.get_or_insert(wait)),
                },
                (Err(guard), _) => drop(first_wait.get_or_insert(Decision::Wait(Task::Repair(node), guard))),
            }
        }
        first_wait
    }

    pub(super) fn silent_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.seen.nodes.keys().copied().filter(move |node| self.silence(*node).is_some())
    }

    /// Whether `node` has been down for `repair.after.ms`, and its repair has done what it could. There is nothing to
    /// do for a partition with fewer than three replicas, which has no majority without the node.
    pub(super) fn has_repair_ended(&self, node: NodeId) -> bool {
        if self.silence(node) < Some(self.policy.repair_after) || planted::is(Bug::RepairedNodeStillFails) {
            return false;
        }
        let state = repairs_of(self.image, node).map(|repair| repair.state).find(|state| state.is_end());
        matches!(state, Some(OperationState::Finished | OperationState::Failed))
            || self.image.groups_of_node(node).all(|(_, _, partition)| partition.before().count() < 3)
    }

    pub(super) fn repair_restraint(&self, node: NodeId) -> Option<Restraint> {
        if self.silence(node).is_none() {
            let is_on_probation = self.seen.on_probation.contains(&node);
            let restraint = if is_on_probation { Restraint::Wait(Guard::Returned(node)) } else { Restraint::Obsolete };
            return (!planted::is(Bug::RepairOutlivesOutage)).then_some(restraint);
        }
        match self.check_repair(node) {
            // A decommission has taken over the node's replicas, or the operator expects the node to return.
            Err(Guard::Maintenance(_)) => Some(Restraint::Obsolete),
            // A running repair needs no spare node: its plan already has the targets.
            Ok(()) | Err(Guard::NoSpareNode) => None,
            Err(guard) => Some(Restraint::Wait(guard)),
        }
    }

    /// When a network split heals or the power returns, nodes come back one by one. A new repair therefore waits until
    /// the others have run for a while, so that the last node does not look like a single failure.
    fn check_repair_start(&self, node: NodeId) -> Result<(), Guard> {
        self.check_repair(node)?;
        self.check_single_failure(node, self.policy.settling_time())?;
        self.check_last_failure(OperationKind::Repair(node), self.policy.repair_after)?;
        self.check_hold(self.image.automation().repair_cancelled_ms)
    }

    /// Checks the guards that need an operator before those that only need time, so that health names a lasting
    /// obstacle as soon as the node is down.
    fn check_repair(&self, node: NodeId) -> Result<(), Guard> {
        if self.image.duty(node).is_some() && !planted::is(Bug::RepairOfDrainedNode) {
            return Err(Guard::Maintenance(node));
        }
        self.check_enabled()?;
        self.check_single_failure(node, Duration::ZERO)?;
        self.check_upgrade()?;
        if !self.has_spare_node(node) {
            return Err(Guard::NoSpareNode);
        }
        self.check_repair_delay(node)
    }

    fn check_repair_delay(&self, node: NodeId) -> Result<(), Guard> {
        let delay = self.policy.repair_after;
        let silence = self.silence(node).unwrap_or_default();
        let led_for = self.seen.controller_led_for;
        if planted::is(Bug::RepairWithoutDelay) {
            Ok(())
        } else if led_for < delay.min(silence) && !planted::is(Bug::RepairCountsLeaderlessTime) {
            Err(Guard::ControllerInterrupted(delay - led_for))
        } else if silence < delay {
            Err(Guard::Delay(delay - silence))
        } else {
            Ok(())
        }
    }

    /// Checks that no other node with replicas is down, unless its repair has ended or its rack is lost together with
    /// `node`. A node that has returned still counts as down for `settling_time`.
    fn check_single_failure(&self, node: NodeId, settling_time: Duration) -> Result<(), Guard> {
        let rack = self.rack_of(node);
        let mut rack_mates = self.seen.nodes.keys().filter(|other| self.rack_of(**other) == rack);
        let is_rack_lost = rack.is_some() && rack_mates.all(|other| self.silence(*other).is_some());

        let mut down = Vec::new();
        for (other, presence) in self.seen.nodes.iter().filter(|(other, _)| **other != node) {
            let is_down = match presence {
                Presence::Silent(_) => !(is_rack_lost && self.rack_of(*other) == rack),
                Presence::Heard { working_for, .. } => *working_for < Some(settling_time),
            };
            if is_down && self.depends_on(*other) {
                down.push(*other);
            }
        }
        if down.is_empty() || planted::is(Bug::RepairInMassFailure) { Ok(()) } else { Err(Guard::MassFailure(down)) }
    }

    /// Whether any replica on `lost` is already moving away, or has a live node in service to which it could move.
    fn has_spare_node(&self, lost: NodeId) -> bool {
        let is_candidate = |node: &NodeId| self.silence(*node).is_none() && self.image.duty(*node).is_none();
        let candidates: Vec<NodeId> = self.seen.nodes.keys().copied().filter(is_candidate).collect();
        self.image.groups_of_node(lost).any(|(_, _, partition)| {
            let wanted: Vec<NodeId> = partition.wanted().map(|replica| replica.node()).collect();
            !wanted.contains(&lost) || candidates.iter().any(|node| !wanted.contains(node))
        })
    }

    fn plan_repair(&self, fleet: &Fleet, node: NodeId) -> Decision {
        let mut fleet = fleet.clone();
        for (other, carrier) in &mut fleet.nodes {
            carrier.takes &= carrier.leads && self.silence(*other).is_none();
        }

        // Only manual operations keep a partition from being repaired. Any other reassignment is superseded, because it
        // may be waiting for the lost node forever, for example if that node died while it rebuilt its replica.
        let manual = self.manual_operations().flat_map(|operation| operation.left());
        let manual: BTreeSet<_> = manual.map(|(_, one)| (&one.topic, one.index)).collect();
        for piece in &mut fleet.pieces {
            piece.is_changing = manual.contains(&(&piece.topic, piece.index));
            // Without a quorum, no leader reports that a replica which is being rebuilt is not in sync.
            if !self.image.outlives(&piece.topic, piece.index, node) {
                piece.well.clear();
            }
        }

        let plan = balance::plan_repair(&fleet, node);
        // Other health findings report a partition without a majority, but only this guard reports a lack of room.
        let example = plan.stays.iter().min_by_key(|stay| stay.why == Why::NoMajority);
        let guard = match example {
            _ if !plan.moves.is_empty() => return Decision::Start(Task::Repair(node), plan.moves),
            Some(stay) => Guard::NoPlan { count: plan.stays.len(), example: stay.clone() },
            None => Guard::ReplicasUnsettled,
        };
        Decision::Wait(Task::Repair(node), guard)
    }

    fn rack_of(&self, node: NodeId) -> Option<&str> {
        self.image.nodes.get(&node)?.rack.as_deref()
    }
}
