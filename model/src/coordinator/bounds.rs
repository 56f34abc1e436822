//! The limits of a shard. They come from the leader's settings and are replicated, so that all replicas reject alike.
//! Invariant: a limit rejects only growth. Existing groups keep working when a limit is lowered.

use serde::{Deserialize, Serialize};

use super::CoordinatorMachine;
use crate::check;
use crate::limits::{GROUPS_PER_SHARD, OFFSETS_PER_SHARD};

/// How much one shard may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    pub groups: u32,
    /// Committed offsets, of all groups together; one with much metadata counts for several (`Offset::weight`).
    pub offsets: u32,
}

impl Default for Bounds {
    fn default() -> Self {
        Bounds { groups: GROUPS_PER_SHARD, offsets: OFFSETS_PER_SHARD }
    }
}

impl CoordinatorMachine {
    pub fn bounds(&self) -> Bounds {
        self.bounds
    }

    /// Whether the group exists or may be created.
    pub(super) fn has_room(&self, group: &str) -> bool {
        self.groups.contains_key(group) || self.groups.len() < self.bounds.groups as usize
    }

    /// Whether offsets of weight `new` may replace offsets of weight `old`.
    pub(super) fn has_room_for_offsets(&self, new: usize, old: usize) -> bool {
        new <= old || (self.offset_count + new).saturating_sub(old) <= self.bounds.offsets as usize
    }

    /// Subtracts the weight of deleted offsets.
    pub(super) fn forget(&mut self, offsets: usize) {
        check!(offsets <= self.offset_count, OffsetsCounted, "{offsets} of {} have gone", self.offset_count);
        self.offset_count = self.offset_count.saturating_sub(offsets);
    }
}
