//! Stops the copies of an automatic repair or rebalance to a disk that is more than 85% full.
//!
//! A plan stays within that limit, but it only estimates sizes, and clients keep writing while it runs. The moves to
//! other disks continue. When only moves to full disks remain, the operation fails, and the automation makes a new plan
//! after its delay.
use std::collections::BTreeMap;

use model::NodeId;
use model::balance::DiskSpace;
use model::controller::operations::{MoveState, Scheduler, TargetState};
use model::controller::{Image, Operation, Wanted};
use model::limits::REPAIR_DISK_PERCENT_MAX;

use super::{OperationError, Operations, change};

impl Operations {
    /// Performs one step of an automatic operation, and reverts its running copies to full disks. The receiving node
    /// would accept those copies until only its reserve is left.
    pub(super) async fn advance_within_disk_limit(
        &self,
        image: &Image,
        operation: &Operation,
        disks: &BTreeMap<NodeId, DiskSpace>,
    ) -> Result<(), OperationError> {
        let is_full =
            |node: NodeId| disks.get(&node).and_then(|disk| disk.used_percent()) > Some(REPAIR_DISK_PERCENT_MAX);
        let mut scheduler = Scheduler::new(image, |node| {
            let state = self.target_state(node, disks);
            if is_full(node) { state.max(TargetState::Full) } else { state }
        });
        self.advance(image, operation, &mut scheduler).await?;

        let image = self.base.image();
        let mut reverts = Vec::new();
        for (_, one) in image.automatic_operation().into_iter().flat_map(|operation| operation.left()) {
            if one.targets().any(is_full) && image.move_state(one) == MoveState::Copying {
                reverts.push(change(&image, one, Wanted::Before));
            }
        }
        self.alter(reverts).await.map(drop)
    }
}
