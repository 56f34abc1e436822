//! The commands that start automatic operations and change the state of the automation, and the effects that other
//! commands have on that state.
//!
//! An automatic rebalance runs once for each *newcomer*, a node that lacks its share of the replicas. Starting the
//! rebalance takes the node off the list of newcomers. If a planned copy to the node is then abandoned, the node
//! returns to the list, so that a later rebalance finishes the work. So does a node that pins may have kept from its
//! share, when they are released.
//!
//! Invariant: at most one automatic operation is running or paused.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{OperationKind, OperationState, Start, start_operation, steer};
use crate::balance::Move;
use crate::controller::image::change_automation;
use crate::controller::{Code, Error, Image};
use crate::ids::{GroupId, NodeId};
use crate::level::Level;
use crate::limits::TRAFFIC_HOLD_MS;

/// A controller command for automatic repairs and rebalances. Its `token`, if any, lets the controller detect a retry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Automate {
    /// Starts to replace the replicas of a node that stays down with new replicas on other nodes.
    Repair { token: u64, node: NodeId, moves: Vec<Move> },
    /// Starts to move replicas to new nodes. If no moves are planned, only records that these nodes need no rebalance.
    Rebalance { token: u64, newcomers: BTreeSet<NodeId>, moves: Vec<Move> },
    /// Cancels an automatic repair or rebalance, and allows the next one to start at once.
    Withdraw { id: u64, note: String },
    /// Allows automatic repairs and rebalances again, ending the one-hour pause after an operator has cancelled one.
    LiftHolds,
    /// Protects partitions from automatic rebalances.
    Pin(BTreeSet<GroupId>),
    /// Lets automatic rebalances move these partitions again, after an operator had pinned them to their nodes.
    Unpin(BTreeSet<GroupId>),
    /// Starts a manual rebalance that changes the preferred leaders of busy partitions.
    SpreadTraffic { token: u64, moves: Vec<Move> },
}

/// Applies a command for automatic repairs or rebalances. Returns the id of the operation it started or ended, or 0.
pub(super) fn apply(image: &mut Image, command: Automate, now_ms: i64) -> Result<u64, Error> {
    match command {
        Automate::Repair { token, node, moves } => {
            let id = start(image, token, OperationKind::Repair(node), moves, now_ms)?;
            if image.nodes.contains_key(&node) {
                change_automation(image, |state| state.newcomers.extend([node]));
            }
            Ok(id)
        }
        Automate::Rebalance { token, newcomers, moves } => {
            let kind = OperationKind::AutomaticRebalance;
            let id = if moves.is_empty() { 0 } else { start(image, token, kind, moves, now_ms)? };
            change_automation(image, |state| state.newcomers.retain(|node| !newcomers.contains(node)));
            Ok(id)
        }
        Automate::Withdraw { id, note } => steer(image, id, OperationState::Cancelled, note, now_ms),
        Automate::LiftHolds => {
            change_automation(image, |state| (state.repair_cancelled_ms, state.rebalance_cancelled_ms) = (None, None));
            Ok(0)
        }
        Automate::Pin(mut groups) => {
            groups.retain(|group| image.placed(*group).is_some());
            change_automation(image, |state| state.pins.extend(groups));
            Ok(0)
        }
        Automate::Unpin(groups) => {
            let newcomers = possible_targets(image, &groups);
            change_automation(image, |state| {
                state.pins.retain(|group| !groups.contains(group));
                state.newcomers.extend(newcomers);
            });
            Ok(0)
        }
        Automate::SpreadTraffic { token, moves } => {
            let groups = groups_of(image, &moves);
            let id = start(image, token, OperationKind::Rebalance, moves, now_ms)?;
            change_automation(image, |state| {
                state.traffic_moves_ms.retain(|_, moved_ms| (now_ms - *moved_ms).abs() < TRAFFIC_HOLD_MS);
                state.traffic_moves_ms.extend(groups.into_iter().map(|group| (group.0, now_ms)));
            });
            Ok(id)
        }
    }
}

/// The nodes that lack a replica of a pinned partition among `groups`. Empty below storage level 8.
fn possible_targets(image: &Image, groups: &BTreeSet<GroupId>) -> BTreeSet<NodeId> {
    if !image.settings.has(Level::V8) {
        return BTreeSet::new();
    }
    let pinned = groups.intersection(&image.automation().pins);
    let partitions: Vec<_> = pinned.filter_map(|group| image.placed(*group)).collect();
    image.nodes.keys().copied().filter(|node| partitions.iter().any(|partition| !partition.is_on(*node))).collect()
}

fn start(image: &mut Image, token: u64, kind: OperationKind, moves: Vec<Move>, now_ms: i64) -> Result<u64, Error> {
    // Reject a second automatic operation: after a failover, both the old and the new leader may have proposed one.
    if let Some(other) = image.automatic_operation()
        && other.token != token
        && kind.is_automatic()
    {
        return Err(Error::new(Code::InvalidRequest, format!("the automatic operation {} is in progress", other.id)));
    }
    start_operation(image, Start { token, kind, moves, total: 0, may_strand: false }, now_ms)
}

/// Records the time at which an operator has cancelled the operation `id`, if it is an automatic repair or rebalance.
pub(super) fn hold_after_cancel(image: &mut Image, id: u64, now_ms: i64) {
    match image.operations.get(&id).map(|operation| operation.kind) {
        Some(OperationKind::Repair(_)) => change_automation(image, |state| state.repair_cancelled_ms = Some(now_ms)),
        Some(OperationKind::AutomaticRebalance) => {
            change_automation(image, |state| state.rebalance_cancelled_ms = Some(now_ms));
        }
        _ => {}
    }
}

/// When an automatic rebalance abandons partition moves, records that their target nodes still need a rebalance.
/// `is_abandoned` selects these moves among the unfinished ones, by their position in the plan.
pub(super) fn keep_newcomers(image: &mut Image, id: u64, is_abandoned: impl Fn(u32) -> bool) {
    let rebalance =
        image.automatic_operation().filter(|one| one.id == id && one.kind == OperationKind::AutomaticRebalance);
    let abandoned = rebalance.into_iter().flat_map(|rebalance| rebalance.left());
    let targets = abandoned.filter(|(place, _)| is_abandoned(*place)).flat_map(|(_, one)| one.targets());
    let targets: BTreeSet<NodeId> = targets.filter(|node| image.nodes.contains_key(node)).collect();
    if !targets.is_empty() {
        change_automation(image, |state| state.newcomers.extend(targets));
    }
}

/// If `id` is a manual rebalance that is about to finish, records that the nodes to which it has moved replicas have
/// their share. Replicas that it has added to raise a replication factor do not count.
pub(super) fn settle_newcomers(image: &mut Image, id: u64) {
    let rebalance = image.open_operations().find(|one| one.id == id && one.kind == OperationKind::Rebalance);
    let moves = rebalance.into_iter().flat_map(|rebalance| &rebalance.moves);
    let targets: BTreeSet<NodeId> =
        moves.filter(|one| one.to.len() == one.from.len()).flat_map(Move::targets).collect();
    if !image.automation().newcomers.is_disjoint(&targets) {
        change_automation(image, |state| state.newcomers.retain(|node| !targets.contains(node)));
    }
}

pub(super) fn groups_of(image: &Image, moves: &[Move]) -> Vec<GroupId> {
    let partitions = moves.iter().filter_map(|one| image.any_topic(&one.topic)?.partition(one.index));
    partitions.map(|partition| partition.group).collect()
}
