//! Measures a coordinator shard against its limits.

use super::CoordinatorMachine;
use crate::capacity::{self, Fill};
use crate::limits;

/// Walks the whole shard.
pub fn of_shard(shard: &CoordinatorMachine) -> Vec<Fill> {
    let groups_max = shard.bounds.groups as usize;
    let share_groups = || shard.groups.values().filter_map(|group| group.share());
    let most_topics = share_groups().map(|group| group.state().topics.len()).max().unwrap_or(0);
    vec![
        capacity::GROUPS.fill(shard.groups.len(), groups_max),
        capacity::SHARE_GROUPS.fill(share_groups().count(), groups_max.div_ceil(2)),
        capacity::SHARE_GROUP_TOPICS.fill(most_topics, limits::SHARE_GROUP_TOPICS_MAX),
        capacity::OFFSETS.fill(shard.offset_count, shard.bounds.offsets as usize),
        capacity::TRANSACTIONAL_IDS.fill(shard.sections.transactions.len(), limits::TRANSACTIONAL_IDS_PER_SHARD),
        capacity::SHARD_BYTES.fill(shard.stored_bytes(), limits::SHARD_BYTES_MAX),
    ]
}
