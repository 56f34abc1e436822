//! C10: if one node is lost or in a crash loop, the others are healthy and no operator intervenes, the cluster rebuilds
//! every replica of that node for which another node has room. An earlier loss does not count if its node has only
//! partitions with one or two replicas left.

use std::collections::BTreeSet;
use std::time::Duration;

use model::NodeId;
use model::automation::Policy;
use model::controller::{OperationState, Partition};

use super::headroom_kept::disk_of;
use crate::lifecycle::operator::THROTTLE_KEY;
use crate::lifecycle::tuning::{
    AMPLE_SPARE_KIB, CRASH_LOOP_MARGIN, REPAIR_DISK_PERCENT, REPAIR_TIMEOUT, RETRY_INTERVAL,
};
use crate::lifecycle::world::World;

const NAME: &str = "C10 LossRepaired";

/// A lost node whose replicas could be rebuilt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Backlog {
    node: NodeId,
    replicas: usize,
    is_in_crash_loop: bool,
    /// A repair fails when its target fills up, and its delay then begins again.
    crowded_disks: usize,
    /// Any further loss holds up the repair for `repair.after.ms`.
    lost_nodes: usize,
}

#[derive(Default)]
pub struct LossRepaired {
    next_poll: Duration,
    /// The present backlog, and since when it has not changed.
    waiting: Option<(Backlog, Duration)>,
}

impl LossRepaired {
    pub fn look(&mut self, world: &mut World) {
        let now = world.now();
        if now < self.next_poll {
            return;
        }
        self.next_poll = now + RETRY_INTERVAL / 4;

        let unchanged = |backlog: Backlog| self.waiting.filter(|(known, _)| *known == backlog);
        self.waiting = backlog(world).map(|backlog| unchanged(backlog).unwrap_or((backlog, now)));
        if let Some((backlog, since)) = self.waiting
            && now - since > Policy::of(&world.image).repair_after + backlog.timeout()
        {
            world.violate(format!("{NAME}: {backlog:?} has not been repaired for {:?}", now - since));
        }
    }
}

impl Backlog {
    fn timeout(self) -> Duration {
        if self.is_in_crash_loop { REPAIR_TIMEOUT + CRASH_LOOP_MARGIN } else { REPAIR_TIMEOUT }
    }
}

fn backlog(world: &World) -> Option<Backlog> {
    let mut lost = world.lost_nodes();
    if lost.iter().any(|node| world.host_of(*node).is_some()) {
        return None;
    }
    let lost_nodes = lost.len();

    // A repair waits for five minutes before it gives up a lost target.
    let moves = world.image.automatic_operation().into_iter().flat_map(|operation| operation.left());
    let targets: BTreeSet<NodeId> = moves.flat_map(|(_, one)| one.targets()).collect();
    lost.retain(|node| targets.contains(&NodeId(*node)) || !has_only_stranded_replicas(world, NodeId(*node)));
    let looping = world.members().filter(|(host, _)| world.host(*host).is_in_crash_loop);
    let looping: BTreeSet<u32> = looping.map(|(_, directory)| directory.node).collect();
    let down = &lost | &looping;
    let node = NodeId(*down.first().filter(|_| down.len() == 1)?);
    if !is_unattended(world) {
        return None;
    }

    let partitions = world.image.groups_of_node(node);
    let replicas = partitions.filter(|(_, _, partition)| can_be_rebuilt(world, partition, node)).count();
    let others = world.members().map(|(_, directory)| NodeId(directory.node)).filter(|other| *other != node);
    let crowded_disks = others.filter(|other| is_crowded(world, *other)).count();
    (replicas > 0).then_some(Backlog {
        node,
        replicas,
        is_in_crash_loop: !looping.is_empty(),
        crowded_disks,
        lost_nodes,
    })
}

/// Whether none of the node's partitions has a majority without it.
pub(super) fn has_only_stranded_replicas(world: &World, node: NodeId) -> bool {
    world.image.groups_of_node(node).all(|(_, _, partition)| partition.before().count() < 3)
}

fn is_crowded(world: &World, node: NodeId) -> bool {
    disk_of(world, node).and_then(|disk| disk.used_percent()) >= Some(REPAIR_DISK_PERCENT - 1)
}

/// Whether the automation is on, all other nodes are ready, and no action or operator holds anything up.
fn is_unattended(world: &World) -> bool {
    let image = &world.image;
    let is_free = Policy::of(image).is_enabled
        && image.duties.is_empty()
        && image.automation().repair_cancelled_ms.is_none()
        && !image.settings.cluster.contains_key(THROTTLE_KEY)
        && image.open_operations().all(|one| one.kind.is_automatic() && one.state == OperationState::Running);
    let mut others = world.members().filter(|(host, _)| !world.host(*host).is_in_crash_loop);
    let is_intact = others.all(|(host, directory)| {
        world.host(host).claimed_by.is_none() && !directory.disk.has_bad_rows() && world.unready_reason(host).is_none()
    });
    is_free && is_intact && !world.recovery.is_unfinished
}

/// Whether the partition has a majority without `lost`, and a node with a large disk can take the replica without
/// costing the partition a rack.
fn can_be_rebuilt(world: &World, partition: &Partition, lost: NodeId) -> bool {
    let nodes: Vec<NodeId> = partition.wanted().map(|replica| replica.node()).collect();
    let racks = |nodes: &[NodeId]| nodes.iter().map(|node| node.0 % world.layout.racks).collect::<BTreeSet<_>>().len();
    let has_room = world.members().any(|(_, spare)| {
        let spare_id = NodeId(spare.node);
        let replaced: Vec<NodeId> = nodes.iter().map(|node| if *node == lost { spare_id } else { *node }).collect();
        !nodes.contains(&spare_id)
            && racks(&replaced) >= racks(&nodes)
            && spare.disk.free_bytes() > AMPLE_SPARE_KIB << 10
            && !is_crowded(world, spare_id)
    });
    let is_replicated = nodes.len() >= 3 && partition.before().count() >= 3;
    is_replicated && has_quorum(world, partition) && (has_room || !nodes.contains(&lost))
}

/// Whether the partition has a leader, and most of its replicas run. A leader keeps its role when it loses its quorum.
fn has_quorum(world: &World, partition: &Partition) -> bool {
    let running = world.members().flat_map(|(host, _)| world.replicas(host));
    let running: Vec<_> = running.filter(|one| one.id() == partition.group).map(|one| one.replica()).collect();
    let available = partition.before().filter(|replica| running.contains(replica)).count();
    world.leader_of(partition.group).is_some() && 2 * available > partition.before().count()
}
