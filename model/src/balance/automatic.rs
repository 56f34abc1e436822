//! Plans the moves of automatic repairs and rebalances. `crate::automation` decides when they run.

use std::cmp::Reverse;

use super::{Draft, Fleet, Plan, RackLayout, Why};
use crate::ids::NodeId;
use crate::limits::{REBALANCE_DISK_PERCENT_MAX, REPAIR_DISK_PERCENT_MAX};
use crate::planted::{self, Bug};

/// How far from its share a node's load may be, in percent. An automatic rebalance runs only once for a new node, so it
/// aims closer than a manual one, which an operator may repeat at any time.
const TOLERANCE_PERCENT: u64 = 5;

/// Plans a new node for each replica on `lost`, and changes nothing else. A replica stays if its copy would fill a disk
/// beyond 85%, or if the partition would lose a rack.
pub fn plan_repair(fleet: &Fleet, lost: NodeId) -> Plan {
    let mut draft = Draft::of(fleet);
    let before = draft.loads.clone();
    if !planted::is(Bug::RepairFillsDisk) {
        draft.disks.limit_use(REPAIR_DISK_PERCENT_MAX);
    }
    if planted::is(Bug::RepairDropsRack) {
        draft.layout = RackLayout::new(std::iter::empty());
    }

    draft.stays.clear();
    for place in draft.fixed.clone() {
        let piece = &fleet.pieces[place];
        if let Some(why) = piece.obstacle().filter(|_| piece.replicas.contains(&lost)) {
            draft.stay(place, why);
        }
    }
    for place in draft.movable_by_size() {
        if fleet.pieces[place].replicas.contains(&lost) {
            draft.vacate(place, lost, true);
        }
    }
    draft.into_plan(before)
}

/// Plans a rebalance that fills no disk beyond 80%, and moves neither pinned partitions nor those that were recently
/// moved because of their traffic.
pub fn plan_automatic(fleet: &Fleet) -> Plan {
    let mut draft = Draft::of_automatic_rebalance(fleet);
    let before = draft.loads.clone();
    draft.relocate_all(true);
    draft.level(TOLERANCE_PERCENT);
    draft.level_leaders();
    draft.into_plan(before)
}

/// Plans only the moves that spread partitions more evenly across racks, within the limits of [`plan_automatic`].
pub fn plan_spread(fleet: &Fleet) -> Plan {
    let mut draft = Draft::of_automatic_rebalance(fleet);
    let before = draft.loads.clone();
    for place in draft.movable_by_size() {
        while let Some((from, to)) = draft.spreading_move(place) {
            if let Some(shortage) = draft.disks.shortage_with(&fleet.pieces[place], to) {
                draft.stay(place, Why::NoSpace(shortage));
                break;
            }
            draft.relocate(place, from, to);
        }
    }
    draft.into_plan(before)
}

impl<'a> Draft<'a> {
    fn of_automatic_rebalance(fleet: &'a Fleet) -> Self {
        let mut draft = Draft::of(fleet);
        if !planted::is(Bug::RebalanceFillsDisk) {
            draft.disks.limit_use(REBALANCE_DISK_PERCENT_MAX);
        }
        for (place, piece) in fleet.pieces.iter().enumerate() {
            if (piece.is_pinned && !planted::is(Bug::PinIgnored)) || piece.was_moved_for_traffic {
                draft.fixed.insert(place);
            }
        }
        draft
    }

    /// The source and the target of a move that spreads a partition better. Prefers a disk on which the copy fits, then
    /// the lightest target, then the heaviest source.
    fn spreading_move(&self, place: usize) -> Option<(NodeId, NodeId)> {
        let mut moves = Vec::new();
        for from in self.placed[place].iter().copied() {
            let is_better =
                |to: &NodeId| self.may_go(place, from, *to) && self.crowding_change(place, from, *to).is_lt();
            moves.extend(self.fleet.nodes.keys().copied().filter(is_better).map(|to| (from, to)));
        }
        moves.into_iter().min_by_key(|(from, to)| {
            let missing_bytes = self.disks.missing_bytes(&self.fleet.pieces[place], *to);
            (missing_bytes, self.relative_weight(*to, self.weight_of(place)), Reverse(self.relative_weight(*from, 0)))
        })
    }
}
