//! The actions that make a repair difficult: disks with little room, and a node that never stays down or up. Each
//! returns whether it took effect.

use std::time::Duration;

use model::NodeId;

use super::shared::SharedWorld;
use super::tuning::{OBSERVATION_TIME, REPAIR_DISK_PERCENT};
use super::world::{StartOptions, World};

/// The workload cannot fill a noticeable share of a disk, so other data takes each running node close to the limit.
/// That data leaves the free space as it is, and only makes the file system larger.
pub async fn crowd_disks(world: &SharedWorld, room_bytes: u64, length: Duration) -> bool {
    let mut disks = Vec::new();
    world.with(|world| {
        for (host, directory) in world.members() {
            directory.disk.set_reclaimable(0, false);
            let Some(space) = world.handles(host).and_then(|handles| handles.disk_space()) else { continue };
            let size_bytes = space.free_bytes.saturating_sub(room_bytes) * 100 / u64::from(100 - REPAIR_DISK_PERCENT);
            directory.disk.set_reclaimable(size_bytes.saturating_sub(space.size_bytes), false);
            disks.push(directory.disk.clone());
        }
    });

    world.sleep(length).await;
    for disk in &disks {
        disk.set_reclaimable(0, false);
    }
    !disks.is_empty()
}

/// Kills each process of the host as soon as all other nodes have heard it. The last process stays up.
pub async fn crash_loop(world: &SharedWorld, host: u32, restart_delay: Duration, length: Duration) -> bool {
    let Some(node) = world.with(|world| world.directory(host).map(|directory| NodeId(directory.node))) else {
        return false;
    };
    let end = world.now() + length;
    world.with(|world| world.host_mut(host).is_in_crash_loop = true);
    while world.now() < end {
        world.with(|world| world.kill(host));
        world.sleep(restart_delay).await;

        let earlier = world.with(|world| heard_processes(world, node, host));
        world.with(|world| world.start(host, StartOptions::default()));
        let is_heard = |world: &World| {
            heard_processes(world, node, host).iter().all(|boot| boot.is_some() && !earlier.contains(boot))
        };
        world.wait_until(OBSERVATION_TIME, is_heard).await;
    }
    world.with(|world| world.host_mut(host).is_in_crash_loop = false);
    true
}

/// The boot id that each other gateway has last heard from `node`, which runs on `host`.
fn heard_processes(world: &World, node: NodeId, host: u32) -> Vec<Option<u64>> {
    let others = world.gateways().into_iter().filter(|other| *other != host);
    others.map(|other| world.handles(other)?.router.heard_last(node)).collect()
}
