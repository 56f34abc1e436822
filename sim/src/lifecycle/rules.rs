//! Decides whether an action may begin now, and which hosts it occupies. Without these rules, a correct cluster could
//! fail a checker:
//! 1. One node that holds the metadata always survives. Any other data may be destroyed.
//! 2. A bad sector appears only in a log with three or more replicas. No other disk is destroyed and no replica is
//!    dropped while the bad sector exists.
//! 3. An impostor starts only in a calm cluster of three or more nodes, and no other process starts or ends meanwhile.
//!    The product recognizes an impostor only by what the other nodes know of the original (ADR 065).
//! 4. The network splits only in a calm cluster, and no process starts or ends meanwhile, because the other checkers
//!    assume that running nodes reach each other.
//! 5. No lost directory returns during a recovery, because the operator has confirmed that those machines are off.
//! 6. A node that is its own only seed loses its disk only in a calm cluster, because only running members can tell it
//!    that the cluster exists.

use std::collections::BTreeSet;

use model::controller::Duty;
use model::{GroupId, NodeId};

use super::action::Action;
use super::tuning::NODES_MAX;
use super::world::World;

/// The hosts that `action` needs, or `None` if it must wait. The host of the action's node is first, and a vacant host
/// is next if the action needs one.
pub fn hosts_for(world: &World, action: &Action) -> Option<Vec<u32>> {
    let (is_allowed, hosts) = match *action {
        Action::Drain { .. } | Action::Suspend | Action::Cancel | Action::AwaitOperations => (true, Vec::new()),
        Action::Wait | Action::Throttle | Action::PauseAutomation => (true, Vec::new()),
        Action::Split { .. } => (is_calm(world) && are_disks_intact(world), world.all_hosts().collect()),
        Action::ThrottledMoves => (is_settled(world) && are_disks_intact(world), world.all_hosts().collect()),
        Action::FillDisk { node } => (world.host_of(node).is_some(), Vec::new()),
        Action::CrowdDisks { .. } => (true, Vec::new()),
        Action::CrashLoop { node, .. } => (true, vec![ready_host(world, node)?]),
        Action::Rebalance => (have_all_joined(world), Vec::new()),
        Action::Move { ref to, .. } => {
            (have_all_joined(world) && (to.len() >= 3 || are_disks_intact(world)), Vec::new())
        }
        Action::Decommission { force, .. } => (!force || are_disks_intact(world), Vec::new()),
        Action::Remove { is_careful: false, .. } => (true, Vec::new()),
        Action::Remove { node, is_careful: true } => {
            (is_decommissioned(world, node) && has_survivor_beside(world, node), Vec::from_iter(world.host_of(node)))
        }
        Action::Recover { .. } => (may_recover(world), Vec::new()),
        Action::Join { node, reuses_address } => (may_join(world, node), vec![vacant_host(world, reuses_address)?]),
        Action::ReplaceDisk { node, is_careful } => {
            let are_others_intact = world.members().all(|(_, other)| other.node == node || !other.disk.has_bad_rows());
            let is_safe = has_survivor_beside(world, node) && are_others_intact;
            (is_safe && (!is_careful || is_settled(world)), vec![world.host_of(node)?])
        }
        Action::Lose { node } | Action::NoVolume { node } => {
            (has_survivor_beside(world, node) && are_disks_intact(world), vec![world.host_of(node)?])
        }
        Action::Outage { node, .. } | Action::Upgrade { node } => (true, vec![running_host(world, node)?]),
        Action::ReadErrors { node, .. } => (true, vec![ready_host(world, node)?]),
        Action::BadSector { partition, replica, .. } => {
            (is_settled(world) && are_disks_intact(world), vec![replica_host(world, partition, replica)?])
        }
        Action::ChangeAddress { node } => (true, vec![running_host(world, node)?, vacant_host(world, true)?]),
        Action::WrongAddress { node, owner } => {
            (may_join(world, node), vec![ready_host(world, owner)?, vacant_host(world, false)?])
        }
        Action::StartClone { node, .. }
        | Action::CloneBehindCutLink { node }
        | Action::DuplicateId { node }
        | Action::OldCopy { node } => (world.image.nodes.len() >= 3 && is_calm(world), all_hosts_for(world, node)?),
        Action::ReplaceFirstDisk { .. } => {
            (world.image.nodes.len() >= 2 && is_calm(world) && are_disks_intact(world), all_hosts_for(world, 1)?)
        }
        Action::WrongMark { node } => {
            (world.image.nodes.len() >= 2 && is_calm(world) && are_disks_intact(world), all_hosts_for(world, node)?)
        }
    };
    (is_allowed && hosts.iter().all(|host| world.host(*host).claimed_by.is_none())).then_some(hosts)
}

/// The `nth` Raft group; the numbers wrap around.
pub fn nth_group(world: &World, nth: usize) -> GroupId {
    let groups = world.groups();
    groups[nth % groups.len()]
}

/// A host without a directory, preferably one that was or was not used before.
pub fn vacant_host(world: &World, was_used: bool) -> Option<u32> {
    let vacant = world.all_hosts().filter(|host| is_vacant(world, *host));
    vacant.min_by_key(|host| world.host(*host).machine.is_member() != was_used)
}

pub fn is_vacant(world: &World, host: u32) -> bool {
    world.directory(host).is_none() && world.host(host).claimed_by.is_none()
}

/// Whether every node is ready and hears all others, and no action works on any host.
pub fn is_calm(world: &World) -> bool {
    let gateways = world.gateways();
    let is_idle = !world.recovery.is_running && world.all_hosts().all(|host| world.host(host).claimed_by.is_none());
    let is_complete = gateways.len() == world.image.nodes.len() && gateways.len() == world.members().count();
    is_idle
        && is_complete
        && gateways.iter().all(|host| world.unready_reason(*host).is_none() && hears_all(world, *host))
}

pub fn hears_all(world: &World, host: u32) -> bool {
    let view = world.host(host).machine.view();
    view.on_its_clock(|handles| world.image.nodes.keys().all(|node| handles.is_alive(*node))).unwrap_or(false)
}

/// Whether an operation is open, or the replicas of a partition are changing.
pub fn is_moving(world: &World) -> bool {
    let mut partitions = world.image.topics.values().flat_map(|topic| &topic.partitions);
    partitions.any(|partition| partition.is_changing) || world.image.open_operations().next().is_some()
}

fn is_settled(world: &World) -> bool {
    is_calm(world) && !is_moving(world)
}

fn are_disks_intact(world: &World) -> bool {
    world.members().all(|(_, directory)| !directory.disk.has_bad_rows())
}

/// An operator waits for new nodes, but not for the replacement of a lost disk.
fn have_all_joined(world: &World) -> bool {
    let lost = world.lost_nodes();
    world.members().all(|(_, directory)| directory.was_ready || lost.contains(&directory.node))
}

fn is_decommissioned(world: &World, node: u32) -> bool {
    let node = NodeId(node);
    let is_busy = world.image.open_operations().any(|operation| operation.kind.node() == Some(node));
    world.image.duty(node) == Some(Duty::Leaving) && !is_busy
}

/// An occupied host does not count, because its action may still discard the directory.
fn has_survivor_beside(world: &World, node: u32) -> bool {
    let mut others =
        world.members().filter(|(host, other)| other.node != node && world.host(*host).claimed_by.is_none());
    others.any(|(_, other)| other.was_ready && other.is_registered(&world.image))
}

/// One host stays vacant, so that every lost node can be replaced.
fn may_join(world: &World, node: u32) -> bool {
    let mut nodes: BTreeSet<u32> = world.members().map(|(_, directory)| directory.node).collect();
    nodes.extend(world.lost_nodes());
    nodes.insert(node);
    world.host_of(node).is_none() && nodes.len() <= NODES_MAX && nodes.len() < world.all_hosts().count()
}

fn may_recover(world: &World) -> bool {
    let has_impostor =
        world.all_hosts().filter_map(|host| world.directory(host)).any(|directory| directory.is_impostor);
    !has_impostor && !world.recovery.is_running && !world.lost_nodes().is_empty()
}

fn running_host(world: &World, node: u32) -> Option<u32> {
    world.host_of(node).filter(|host| world.host(*host).run.is_some())
}

fn ready_host(world: &World, node: u32) -> Option<u32> {
    world.host_of(node).filter(|host| world.unready_reason(*host).is_none())
}

/// The host of one replica of a group that has three or more. Replica 0 is the leader.
fn replica_host(world: &World, partition: usize, replica: usize) -> Option<u32> {
    let group = nth_group(world, partition);
    let leader = world.leader_of(group)?;
    let mut hosts = world.gateways();
    hosts.retain(|host| world.replicas(*host).iter().any(|held| held.id() == group));
    hosts.sort_by_key(|host| *host != leader);
    if hosts.len() >= 3 { Some(hosts[replica % hosts.len()]) } else { None }
}

fn all_hosts_for(world: &World, node: u32) -> Option<Vec<u32>> {
    let first = [world.host_of(node)?, vacant_host(world, false)?];
    Some(first.into_iter().chain(world.all_hosts().filter(|host| !first.contains(host))).collect())
}
