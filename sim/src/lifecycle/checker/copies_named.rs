//! C17: the plan of a recovery names every source that is a half-made copy. Only the setup writes the ballast, so a
//! source that lacks some of it lacks more than the last writes.

use model::PartitionIndex;
use node_services::recovery::{RecoveredLog, RecoveryOutcome, RecoveryReport};
use storage::RowKind;

use super::writes_survive::writes_in_replica;
use crate::lifecycle::workload::BALLAST;
use crate::lifecycle::world::World;

const NAME: &str = "C17 CopiesNamed";

pub fn check(world: &mut World, plan: &RecoveryReport) {
    // An interrupted recovery may have made a half-made copy the only voter already.
    if world.recovery.is_unfinished {
        return;
    }

    for log in plan.logs.iter().filter(|log| log.topic == BALLAST && log.outcome == RecoveryOutcome::Forced) {
        if log.source_incomplete {
            world.history.count("half-made copies among the survivors");
        } else if let Some(write) = missing_write(world, log) {
            let name = format!("{BALLAST}-{}", log.partition);
            world.violate(format!("{NAME}: the plan trusts the source of {name}, which lacks the old write {write}"));
        }
    }
}

/// A write that the source of `log` lacks, and that no earlier recovery has lost. A quarantined source is not judged.
fn missing_write(world: &World, log: &RecoveredLog) -> Option<usize> {
    let group = world.image.topic(BALLAST)?.partition(PartitionIndex(log.partition))?.group;
    let disk = &world.directory(world.host_of(log.source?.0)?)?.disk;
    if disk.durable_row(group, RowKind::Verdict).is_some() || disk.durable_last(group).is_none() {
        return None;
    }

    let held = writes_in_replica(disk, group);
    (0..world.writes.len()).find(|number| {
        let write = &world.writes[*number];
        write.group == group && write.acknowledged.is_some() && !write.may_be_lost && !held.contains(number)
    })
}
