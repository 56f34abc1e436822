//! The guards of an automatic rebalance. Balancing is never urgent, and its copies can starve the heartbeats of a node
//! that is already slow. It therefore runs only in a healthy cluster in which no operator is at work.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Decision, Guard, Presence, Restraint, Situation, Task};
use crate::balance::{self, Fleet, Move, Plan, Why};
use crate::controller::{Operation, OperationKind};
use crate::ids::NodeId;
use crate::planted::{self, Bug};

impl Situation<'_> {
    pub(super) fn decide_rebalance(&self, fleet: Option<&Fleet>) -> Decision {
        let newcomers = self.healthy_newcomers();
        if newcomers.is_empty() {
            return self.decide_spread(fleet);
        }
        self.decide_rebalance_for(newcomers, balance::plan_automatic, fleet)
    }

    /// Decides on a rebalance for `receivers`, which has the time for which each of them has been healthy.
    pub(super) fn decide_rebalance_for(
        &self,
        receivers: BTreeMap<NodeId, Duration>,
        planner: fn(&Fleet) -> Plan,
        fleet: Option<&Fleet>,
    ) -> Decision {
        let Some(youngest) = receivers.values().copied().min() else { return Decision::Idle };
        let nodes: BTreeSet<NodeId> = receivers.into_keys().collect();

        let planned = match (self.check_rebalance_start(youngest), fleet) {
            (Ok(()), None) => return Decision::NeedsFleet(Task::Rebalance(nodes)),
            (Ok(()), Some(fleet)) => self.plan_rebalance(fleet, &nodes, planner),
            (Err(guard), _) => Err(guard),
        };
        match planned {
            Ok(moves) => Decision::Start(Task::Rebalance(nodes), moves),
            Err(guard) => Decision::Wait(Task::Rebalance(nodes), guard),
        }
    }

    pub(super) fn rebalance_restraint(&self, rebalance: &Operation) -> Option<Restraint> {
        // A manual rebalance or a decommission is planned without the automatic moves that have not started. Carrying
        // out both plans would move too many replicas.
        let replaces_plan = |kind| matches!(kind, OperationKind::Rebalance | OperationKind::Decommission(_));
        if self.manual_operations().any(|operation| replaces_plan(operation.kind)) {
            return Some(Restraint::Obsolete);
        }
        // Clients can fill a disk after the plan was made. A new plan takes that into account.
        let targets: BTreeSet<NodeId> = rebalance.left().flat_map(|(_, one)| one.targets()).collect();
        if !targets.is_disjoint(&self.seen.full_disks) && !planted::is(Bug::RebalanceFillsDisk) {
            return Some(Restraint::Obsolete);
        }

        // The scheduler waits for a silent target, and gives it up after a while.
        let slow_target = targets.into_iter().find(|node| self.silence(*node).is_none() && !self.is_healthy(*node));
        let guard = self.check_enabled().and_then(|()| self.check_calm()).err();
        guard.or(slow_target.map(Guard::Unhealthy)).map(Restraint::Wait)
    }

    /// How long each node that lacks its share has been healthy. A node that is not healthy waits for a later
    /// rebalance.
    fn healthy_newcomers(&self) -> BTreeMap<NodeId, Duration> {
        let mut newcomers = BTreeMap::new();
        for (node, presence) in &self.seen.nodes {
            let is_newcomer = self.image.automation().newcomers.contains(node) || planted::is(Bug::RebalanceRepeats);
            if let Presence::Heard { healthy_for: Some(time), .. } = presence
                && is_newcomer
                && self.image.duty(*node).is_none()
            {
                newcomers.insert(*node, *time);
            }
        }
        newcomers
    }

    /// Nodes that join together share one plan, so the delay counts from the `youngest` of them.
    fn check_rebalance_start(&self, youngest: Duration) -> Result<(), Guard> {
        self.check_enabled()?;
        self.check_hold(self.image.automation().rebalance_cancelled_ms)?;
        if youngest < self.policy.rebalance_after && !planted::is(Bug::RebalanceWithoutDelay) {
            return Err(Guard::Delay(self.policy.rebalance_after - youngest));
        }
        self.check_last_failure(OperationKind::AutomaticRebalance, self.policy.rebalance_after)?;
        self.check_calm()?;
        self.manual_operations().next().map_or(Ok(()), |operation| Err(Guard::ManualOperation(operation.id)))
    }

    /// Checks that no upgrade is in progress, and that every node is healthy and in service. A lost node does not
    /// count once its repair has ended.
    fn check_calm(&self) -> Result<(), Guard> {
        self.check_upgrade()?;
        for node in self.seen.nodes.keys() {
            if self.image.duty(*node).is_some() && self.image.is_used(*node) {
                return Err(Guard::Maintenance(*node));
            }
            if !self.is_healthy(*node) && self.depends_on(*node) && !planted::is(Bug::RebalanceBesideUnhealthyNode) {
                return Err(Guard::Unhealthy(*node));
            }
        }
        Ok(())
    }

    fn is_healthy(&self, node: NodeId) -> bool {
        matches!(self.seen.nodes.get(&node), Some(Presence::Heard { healthy_for: Some(_), .. }))
    }

    fn plan_rebalance(
        &self,
        fleet: &Fleet,
        newcomers: &BTreeSet<NodeId>,
        planner: fn(&Fleet) -> Plan,
    ) -> Result<Vec<Move>, Guard> {
        if let Some(node) = newcomers.iter().find(|node| fleet.nodes.get(node).is_none_or(|carrier| !carrier.takes)) {
            return Err(Guard::Unhealthy(*node));
        }

        // A partition that a repair has left on a lost node cannot get in sync. It stays where it is.
        let mut fleet = fleet.clone();
        let lost: Vec<NodeId> = self.silent_nodes().filter(|node| self.has_repair_ended(*node)).collect();
        let mut is_settled = true;
        for piece in &mut fleet.pieces {
            if piece.replicas.iter().any(|node| lost.contains(node)) {
                piece.is_pinned = true;
            } else {
                is_settled &= !piece.is_changing && piece.well.len() == piece.replicas.len();
            }
        }
        if !is_settled && !planted::is(Bug::RebalanceBesideUnhealthyNode) {
            return Err(Guard::ReplicasUnsettled);
        }

        // An empty node that is slow or out of service gets nothing from this plan.
        for (node, carrier) in &mut fleet.nodes {
            carrier.takes &= carrier.leads && self.is_healthy(*node);
        }

        // If only the disks prevent copies, the newcomers keep waiting until space is freed.
        let plan = planner(&fleet);
        let lacks_space: Vec<_> = plan.stays.iter().filter(|stay| matches!(stay.why, Why::NoSpace(_))).collect();
        match lacks_space.first() {
            Some(stay) if plan.moves.iter().all(|one| one.targets().next().is_none()) => {
                Err(Guard::NoPlan { count: lacks_space.len(), example: (*stay).clone() })
            }
            _ => Ok(plan.moves),
        }
    }
}
