//! C14: no repair plans copies that fill a disk beyond 85%. Only disks that have been near that limit for a while are
//! judged, because a plan can be older than a change of the disk.

use std::collections::BTreeMap;
use std::time::Duration;

use model::NodeId;
use model::balance::DiskSpace;
use model::controller::{Operation, OperationKind};

use super::automatic_moves_safe::Step;
use crate::lifecycle::tuning::{DETECTION_TIME, POLL_INTERVAL, REPAIR_DISK_PERCENT, RESERVE_TOLERANCE_BYTES};
use crate::lifecycle::workload::BALLAST;
use crate::lifecycle::world::World;

const NAME: &str = "C14 HeadroomKept";

#[derive(Default)]
pub struct HeadroomKept {
    next_poll: Duration,
    /// Since when the disk of each node has been within one percent of the limit.
    crowded_since: BTreeMap<NodeId, Duration>,
}

impl HeadroomKept {
    pub fn look(&mut self, world: &mut World, steps: &[Step]) {
        for Step { operation, started } in steps {
            if started.is_none()
                && matches!(operation.kind, OperationKind::Repair(_))
                && let Some(node) = self.overfilled(world, operation)
            {
                world.violate(format!("{NAME}: the disk of node {node} has no room for the copies of {operation:?}"));
            }
        }

        let now = world.now();
        if now < self.next_poll {
            return;
        }
        self.next_poll = now + POLL_INTERVAL;
        let mut crowded_since = BTreeMap::new();
        for node in world.image.nodes.keys().copied() {
            let percent = disk_of(world, node).and_then(DiskSpace::used_percent);
            if percent.is_some_and(|percent| percent.abs_diff(REPAIR_DISK_PERCENT) <= 1) {
                crowded_since.insert(node, self.crowded_since.get(&node).copied().unwrap_or(now));
            }
        }
        self.crowded_since = crowded_since;
    }

    fn overfilled(&self, world: &World, repair: &Operation) -> Option<NodeId> {
        let lasting = self.crowded_since.iter().filter(|(_, since)| world.now() >= **since + DETECTION_TIME);
        lasting.map(|(node, _)| *node).find(|node| {
            let Some(disk) = disk_of(world, *node) else { return false };
            let room = disk.free_bytes.saturating_sub(disk.size_bytes / 100 * u64::from(100 - REPAIR_DISK_PERCENT));
            let copies = repair.moves.iter().filter(|one| one.topic == BALLAST && one.targets().any(|to| to == *node));
            // A plan assumes that the ballast is compressed like the other logs of its nodes.
            copies.map(|one| one.bytes).sum::<u64>() / 2 > room + RESERVE_TOLERANCE_BYTES
        })
    }
}

pub(super) fn disk_of(world: &World, node: NodeId) -> Option<DiskSpace> {
    world.handles(world.host_of(node.0)?)?.disk_space()
}
