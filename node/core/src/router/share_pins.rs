//! The topics that the share groups with `flotilla.pins=true` read, as their coordinators last reported them. Only a
//! cursor can pin records, so retention waits in a partition until `shares` has opened such a group's cursor.
//!
//! Invariant: a group whose coordinator has not responded yet counts as a reader of every topic.
use std::collections::{BTreeMap, BTreeSet};

use model::controller::Image;
use model::coordinator::share::ShareState;
use parking_lot::Mutex;

use super::partition::LocalPartition;

/// By group id. `None` means that no such share group exists.
#[derive(Default)]
pub(crate) struct SharePins(Mutex<BTreeMap<String, Option<ShareState>>>);

impl SharePins {
    pub(crate) fn note(&self, group: &str, state: Option<ShareState>) {
        self.0.lock().insert(group.to_owned(), state);
    }

    pub(crate) fn retain(&self, groups: &BTreeSet<String>) {
        self.0.lock().retain(|group, _| groups.contains(group));
    }

    /// Whether the partition's cursors pin all records that share groups must keep. Call this before reading what the
    /// cursors need, because a cursor may open in between.
    pub(crate) fn are_in_place(&self, image: &Image, local: &LocalPartition) -> bool {
        !image.settings.pinning_groups().any(|group| self.is_missing(group, local))
    }

    /// Whether a pinning group may read the partition, but has no cursor that pins its records.
    pub(crate) fn is_missing(&self, group: &str, local: &LocalPartition) -> bool {
        let cursor = local.raft().partition(|machine| {
            let rules = machine.stream().cursor(group)?.1.rules();
            Some((rules.group_index()?, rules.pins))
        });
        let cursor = cursor.flatten();

        match (cursor, self.0.lock().get(group)) {
            (Some((_, false)), _) | (None, None) => true,
            // A cursor with a lower creation index belongs to a deleted group.
            (_, Some(Some(state))) => {
                state.topic(local.placement().id).is_some() && cursor.is_none_or(|(index, _)| index < state.index)
            }
            _ => false,
        }
    }
}
