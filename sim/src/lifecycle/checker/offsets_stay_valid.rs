//! C16: the offsets of clients that outlive a recovery stay valid. Every producer keeps the offsets of its writes, and
//! none of them names another write. A reader that was at the end of a partition before the first recovery resumes
//! there, and misses no later write. The promise needs storage level 8.

use std::collections::BTreeMap;

use model::GroupId;
use model::level::Level;

use crate::lifecycle::shared::SharedWorld;
use crate::lifecycle::workload::{self, Contents};
use crate::lifecycle::world::World;

const NAME: &str = "C16 OffsetsStayValid";

/// Stops the readers behind the acknowledged writes, unless an earlier recovery has stopped them.
pub fn remember_positions(world: &mut World) {
    if world.recovery.earlier_writes.is_some() {
        return;
    }
    world.recovery.earlier_writes = Some(world.writes.len());
    for write in &world.writes {
        if let Some(offset) = write.offset {
            let position = world.recovery.reader_positions.entry(write.group).or_default();
            *position = (offset + 1).max(*position);
        }
    }
}

pub async fn check(world: &SharedWorld, contents: &Contents) {
    if world.with(|world| world.layout.storage_level < Level::V8.number()) {
        return;
    }
    world.with(check_held_offsets);

    for (group, position) in world.with(|world| world.recovery.reader_positions.clone()) {
        let mut missed = world.with(|world| later_writes(world, group, contents));
        if missed.is_empty() {
            continue;
        }
        match workload::read_from(world, group, position).await {
            Ok(found) => missed.retain(|number| !found.contains(number)),
            Err(error) => {
                world.tell(format!("the reader of group {group} cannot resume: {error}"));
                continue;
            }
        }

        world.with(|world| world.history.count("readers resumed after a recovery"));
        if !missed.is_empty() {
            world.violate(format!("{NAME}: a reader of group {group} at offset {position} misses writes {missed:?}"));
        }
    }
}

fn check_held_offsets(world: &mut World) {
    let mut holders: BTreeMap<(GroupId, i64), Vec<usize>> = BTreeMap::new();
    for (number, write) in world.writes.iter().enumerate() {
        if let Some(offset) = write.offset {
            holders.entry((write.group, offset)).or_default().push(number);
        }
    }

    if let Some(((group, offset), writes)) = holders.into_iter().find(|(_, writes)| writes.len() > 1) {
        world.violate(format!("{NAME}: offset {offset} of group {group} names the writes {writes:?}"));
    }
}

/// The writes that `group` holds, and that began after the readers had stopped.
fn later_writes(world: &World, group: GroupId, contents: &Contents) -> Vec<usize> {
    let first = world.recovery.earlier_writes.unwrap_or(usize::MAX);
    contents.writes.range(first..).copied().filter(|number| world.writes[*number].group == group).collect()
}
