//! Makes compaction wait while a new replica copies the log (ADR 007).
//!
//! A pass appends the surviving records again, so the new replica would have to copy them once more after every pass. A
//! throttled copy of a busy log might then never catch up.
//!
//! Invariant: a copy that cannot finish does not let the log grow without a bound. Compaction does not wait for a node
//! that is down or lacks disk space, nor for a copy that has fallen far behind.
use std::collections::BTreeMap;

use model::controller::Image;
use model::{GroupId, ReplicaId};
use node_base::router::LocalPartition;

use crate::Base;

/// The backlog of a copy may double, or grow by this much if that is more.
const BACKLOG_GROWTH_BYTES_MIN: u64 = 64 << 20;

/// For each new replica that has delayed a pass, the backlog in bytes above which compaction stops waiting for it.
#[derive(Default)]
pub(super) struct Copies(BTreeMap<(GroupId, ReplicaId), u64>);

impl Copies {
    pub(super) fn forget_ended(&mut self, image: &Image) {
        self.0.retain(|(group, replica), _| image.placed(*group).is_some_and(|placed| placed.adding.contains(replica)));
    }

    /// Whether a pass over this log, which this node leads, must wait.
    pub(super) fn delay_pass(&mut self, base: &Base, local: &LocalPartition) -> bool {
        let group = local.group();
        let image = base.image();
        let Some(partition) = image.placed(group).filter(|partition| partition.is_changing) else { return false };

        let metrics = local.raft().metrics();
        let disks = base.disk_spaces();
        let mut must_wait = false;
        for replica in partition.wanted().filter(|replica| partition.adding.contains(replica)) {
            let node = replica.node();
            let lacks_space = disks.get(&node).is_some_and(|disk| disk.is_waiting);
            if metrics.status.voters.contains(&replica) || base.router.is_down(node) || lacks_space {
                continue;
            }
            let matched = metrics.matched.get(&replica).copied().flatten();
            let copied = matched.map_or(0, |index| base.log_reader.group_bytes_upto(group, index));
            must_wait |= self.keeps_up(group, replica, base.log_reader.group_bytes(group).saturating_sub(copied));
        }
        must_wait
    }

    fn keeps_up(&mut self, group: GroupId, replica: ReplicaId, backlog_bytes: u64) -> bool {
        let limit = backlog_bytes + backlog_bytes.max(BACKLOG_GROWTH_BYTES_MIN);
        backlog_bytes <= *self.0.entry((group, replica)).or_insert(limit)
    }
}

#[cfg(test)]
mod tests {
    use model::NodeId;

    use super::*;

    #[test]
    fn compaction_stops_waiting_for_a_copy_that_falls_far_behind() {
        let mut copies = Copies::default();
        let mut keeps_up = |node, mib: u64| copies.keeps_up(GroupId(1024), ReplicaId::new(NodeId(node), 2), mib << 20);
        assert_eq!([2, 66, 67, 10].map(|mib| keeps_up(4, mib)), [true, true, false, true]);
        assert_eq!([1_000, 2_000, 2_001].map(|mib| keeps_up(5, mib)), [true, true, false]);
    }
}
