//! C1: no acknowledged write is lost. After a recovery, a write may be missing only if no surviving disk held it, and
//! the recovery named its log.

use std::collections::{BTreeMap, BTreeSet};

use model::{GroupId, NodeId, PartitionIndex};
use node_services::recovery::RecoveryReport;
use storage::RowKind;
use storage::engine::sim::SimDisk;

use crate::disk::decompressed;
use crate::lifecycle::workload::{Contents, writes_in};
use crate::lifecycle::world::World;

const NAME: &str = "C1 WritesSurvive";

/// The writes so far that no disk of `survivors` holds. A write that an interrupted recovery has destroyed still counts
/// as held, unless a further disk is lost.
pub fn unheld(world: &mut World, survivors: &[NodeId]) -> Vec<usize> {
    let groups: BTreeSet<GroupId> = world.writes.iter().map(|write| write.group).collect();
    let mut stores = BTreeSet::new();
    let mut held = BTreeSet::new();
    for directory in survivors.iter().filter_map(|node| world.directory(world.host_of(node.0)?)) {
        stores.extend(directory.store);
        for group in &groups {
            held.extend(writes_in_replica(&directory.disk, *group));
        }
    }

    let progress = &mut world.recovery;
    if progress.is_unfinished && progress.stores.is_subset(&stores) {
        held.append(&mut progress.held);
    }
    progress.stores = stores;
    progress.held = held;
    (0..world.writes.len()).filter(|number| !world.recovery.held.contains(number)).collect()
}

/// The writes in the snapshot and in the log. A quarantined replica holds nothing, because the cluster must not trust
/// its data.
pub(super) fn writes_in_replica(disk: &SimDisk, group: GroupId) -> Vec<usize> {
    if disk.durable_row(group, RowKind::Verdict).is_some() {
        return Vec::new();
    }

    let snapshot = disk.durable_rows(group, RowKind::Snapshot);
    let mut writes: Vec<usize> = snapshot.iter().flat_map(|row| writes_in(row)).collect();
    if let Some((last, _term)) = disk.durable_last(group) {
        let entries = (0..=last).rev().map_while(|index| disk.durable(group, index));
        writes.extend(entries.flat_map(|entry| writes_in(&decompressed(entry).1)));
    }
    writes
}

/// Allows the loss of the `unheld` writes in the logs that `report` names.
pub fn excuse(world: &mut World, unheld: &[usize], report: &RecoveryReport) {
    let mut named = BTreeSet::new();
    if report.metadata.may_have_lost_writes {
        named.insert(GroupId::CONTROLLER);
    }
    for log in report.logs.iter().filter(|log| log.may_have_lost_writes) {
        let partition = world.image.topic(&log.topic).and_then(|topic| topic.partition(PartitionIndex(log.partition)));
        named.extend(partition.map(|partition| partition.group));
    }

    for number in unheld {
        let write = &mut world.writes[*number];
        write.may_be_lost |= named.contains(&write.group);
    }
}

pub fn check(world: &mut World, contents: &Contents) {
    let mut missing: BTreeMap<GroupId, Vec<String>> = BTreeMap::new();
    for (number, write) in world.writes.iter().enumerate().filter(|(number, _)| !contents.writes.contains(number)) {
        let Some(acknowledged) = write.acknowledged.filter(|at| *at < contents.as_of) else { continue };
        if write.may_be_lost {
            world.history.count("acknowledged writes lost in a recovery");
        } else {
            missing.entry(write.group).or_default().push(format!("{number} at {acknowledged:.3?}"));
        }
    }

    for (group, writes) in missing {
        world.violate(format!("{NAME}: group {group} lacks these acknowledged writes: {}", writes.join(", ")));
    }
}
