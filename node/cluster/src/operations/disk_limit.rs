//! Stops the copies of an automatic repair or rebalance to a disk that is more than 85% full.
//!
//! A plan stays within that limit, but it only estimates sizes, and clients keep writing while it runs. The moves to
//! other disks continue. When only moves to full disks remain, the operation fails, and the automation makes a new plan
//! after its delay.
use std::collections::{BTreeMap, BTreeSet};

use model::NodeId;
use model::balance::DiskSpace;
use model::controller::operations::{MoveState, Scheduler};
use model::controller::{Image, Operation};
use model::limits::REPAIR_DISK_PERCENT_MAX;

use super::{OperationError, Operations};

impl Operations {
    /// Performs one step of an automatic operation, and reverts its running copies to full disks. The receiving node
    /// would accept those copies until only its reserve is left.
    pub(super) async fn advance_automatic(
        &self,
        image: &Image,
        operation: &Operation,
        scheduler: &Scheduler<'_>,
        disks: &BTreeMap<NodeId, DiskSpace>,
    ) -> Result<(), OperationError> {
        let full = disks.iter().filter(|(_, disk)| disk.used_percent() > Some(REPAIR_DISK_PERCENT_MAX));
        let full: BTreeSet<NodeId> = full.map(|(node, _)| *node).collect();
        self.advance(image, operation, &mut scheduler.with_full_targets(&full)).await?;

        let image = self.base.image();
        let mut copying = Vec::new();
        for (_, one) in image.automatic_operation().into_iter().flat_map(|operation| operation.left()) {
            if one.targets().any(|node| full.contains(&node)) && image.move_state(one) == MoveState::Copying {
                copying.push(one);
            }
        }
        self.revert(&image, &copying).await
    }
}
