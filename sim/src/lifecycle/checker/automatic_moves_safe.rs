//! C8: an automatic move keeps the number of its partition's replicas and racks. A repair replaces only the lost node,
//! and a rebalance moves no pinned partition. A node receives at most two large automatic copies at a time, and at
//! most 64 small ones run. Partitions of the simulation are large only under a throttle.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::NodeId;
use model::balance::Move;
use model::config::THROTTLED_RATE;
use model::controller::operations::MoveState;
use model::controller::{Image, Operation, OperationKind};

use crate::lifecycle::tuning::THROTTLE_BYTES_PER_SECOND;
use crate::lifecycle::world::World;

const NAME: &str = "C8 AutomaticMovesSafe";
const COPIES_PER_NODE_MAX: usize = 2;
const SMALL_COPIES_MAX: usize = 64;
const SMALL_BYTES_MAX: u64 = 1 << 20;
/// Under a throttle, all small copies together take at most one second.
const THROTTLED_SMALL_BYTES_MAX: u64 = THROTTLE_BYTES_PER_SECOND / SMALL_COPIES_MAX as u64;

/// Something that the automation has just done.
pub struct Step {
    pub operation: Arc<Operation>,
    /// The move that has started, or `None` if the operation itself is new.
    pub started: Option<Move>,
}

/// Follows the automatic operations through the versions of the metadata.
#[derive(Default)]
pub struct AutomaticSteps {
    previous: Arc<Image>,
    /// The positions of the moves that have started, by the token of their operation.
    started: BTreeMap<u64, BTreeSet<u32>>,
    /// The tokens of the operations that have had a throttle since before their start.
    throttled: BTreeSet<u64>,
}

impl AutomaticSteps {
    /// Checks and returns the steps since the last call.
    pub fn look(&mut self, world: &mut World) -> Vec<Step> {
        let image = world.image.clone();
        let previous = std::mem::replace(&mut self.previous, image.clone());
        if !is_throttled(&image) {
            self.throttled.clear();
        }

        let mut steps = Vec::new();
        let open = image.open_operations().filter(|_| image.version != previous.version);
        for operation in open.filter(|operation| operation.kind.is_automatic()) {
            if !self.started.contains_key(&operation.token) {
                let is_repair = matches!(operation.kind, OperationKind::Repair(_));
                world.history.count(if is_repair { "automatic repairs" } else { "automatic rebalances" });
                steps.push(Step { operation: operation.clone(), started: None });
                if is_throttled(&previous) && is_throttled(&image) {
                    self.throttled.insert(operation.token);
                }
            }

            let started = self.started.entry(operation.token).or_default();
            for (place, one) in operation.left() {
                let has_started = matches!(image.move_state(one), MoveState::Copying | MoveState::Done);
                // A manual operation may have chosen the same nodes.
                if has_started && started.insert(place) && !is_moved_manually(&image, one) {
                    if let Some(fault) = fault_of_move(&previous, operation.kind, one) {
                        world.violate(format!("{NAME}: {:?} {fault}: {one:?}", operation.kind));
                    }
                    steps.push(Step { operation: operation.clone(), started: Some(one.clone()) });
                }
            }

            let has_throttle = self.throttled.contains(&operation.token);
            let small_bytes_max = if has_throttle { THROTTLED_SMALL_BYTES_MAX } else { SMALL_BYTES_MAX };
            if let Some(excess) = excess_of_copies(&image, operation, small_bytes_max) {
                world.violate(format!("{NAME}: {excess}"));
            }
        }
        steps
    }
}

fn is_throttled(image: &Image) -> bool {
    image.settings.cluster.contains_key(THROTTLED_RATE)
}

fn is_moved_manually(image: &Image, one: &Move) -> bool {
    let manual = image.operations.values().filter(|operation| !operation.kind.is_automatic());
    let mut moves = manual.flat_map(|operation| &operation.moves);
    moves.any(|other| other.topic == one.topic && other.index == one.index && other.to == one.to)
}

/// `before` is the metadata before the move started.
fn fault_of_move(before: &Image, kind: OperationKind, one: &Move) -> Option<&'static str> {
    let racks = |nodes: &[NodeId]| {
        nodes.iter().filter_map(|node| before.nodes.get(node)?.rack.clone()).collect::<BTreeSet<_>>().len()
    };
    let group = before.any_topic(&one.topic)?.partition(one.index)?.group;
    let mut vacated = one.from.iter().filter(|node| !one.to.contains(node));

    if one.to.len() != one.from.len() || racks(&one.to) < racks(&one.from) {
        return Some("lowers the number of replicas or racks");
    }
    match kind {
        OperationKind::Repair(lost) if vacated.any(|node| *node != lost) => Some("moves a replica of another node"),
        OperationKind::AutomaticRebalance if before.automation().pins.contains(&group) => {
            Some("moves a pinned partition")
        }
        _ => None,
    }
}

fn excess_of_copies(image: &Image, operation: &Operation, small_bytes_max: u64) -> Option<String> {
    let copying = operation.left().map(|(_, one)| one).filter(|one| image.move_state(one) == MoveState::Copying);
    let automatic = copying.filter(|one| !is_moved_manually(image, one));
    let (small, large): (Vec<&Move>, Vec<&Move>) = automatic.partition(|one| one.bytes <= small_bytes_max);
    if small.len() > SMALL_COPIES_MAX {
        return Some(format!("over {SMALL_COPIES_MAX} small automatic copies run at once"));
    }

    let targets: Vec<NodeId> = large.into_iter().flat_map(Move::targets).collect();
    let incoming = |node: &NodeId| targets.iter().filter(|target| *target == node).count();
    let node = targets.iter().copied().find(|node| incoming(node) > COPIES_PER_NODE_MAX)?;
    Some(format!("node {node} receives over {COPIES_PER_NODE_MAX} large automatic copies at once"))
}
