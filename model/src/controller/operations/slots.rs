//! Limits how many partitions move at a time.
//!
//! A large move is limited by disks and links, so only a few run together. A *small* move copies almost nothing, and
//! spends its time waiting for the steps of its reassignment. Small moves therefore have a higher limit of their own.
//!
//! Invariant: under a throttle, all small moves together copy at most the bytes of one second. Many copies that share a
//! low rate could otherwise all fall behind the writes to their partitions.

use std::collections::BTreeMap;

use crate::balance::Move;
use crate::ids::NodeId;
use crate::limits::{AUTOMATIC_COPIES_PER_NODE, MOVES_AT_ONCE, SMALL_MOVE_BYTES_MAX, SMALL_MOVES_AT_ONCE};
use crate::planted::{self, Bug};

/// Counts the running moves of either the manual operations or the automatic one.
pub(super) struct Slots {
    is_automatic: bool,
    small_bytes_max: u64,
    small: usize,
    large: usize,
    /// The number of large copies to each node.
    incoming: BTreeMap<NodeId, usize>,
}

impl Slots {
    /// `throttle` is the lowest limit on copies, in bytes per second.
    pub(super) fn new(is_automatic: bool, throttle: Option<u64>) -> Self {
        let small_bytes_max = SMALL_MOVE_BYTES_MAX.min(throttle.unwrap_or(u64::MAX) / SMALL_MOVES_AT_ONCE as u64);
        Self { is_automatic, small_bytes_max, small: 0, large: 0, incoming: BTreeMap::new() }
    }

    /// `bytes` is what the move has to copy, which can be more than its plan says.
    pub(super) fn occupy(&mut self, one: &Move, bytes: u64) {
        if bytes <= self.small_bytes_max {
            self.small += 1;
            return;
        }
        self.large += 1;
        for node in one.targets() {
            *self.incoming.entry(node).or_default() += 1;
        }
    }

    pub(super) fn has_room_for(&self, one: &Move, bytes: u64) -> bool {
        if bytes <= self.small_bytes_max {
            return self.small < SMALL_MOVES_AT_ONCE;
        }
        if !self.is_automatic {
            return self.large < MOVES_AT_ONCE;
        }
        let has_room = |node: NodeId| self.incoming.get(&node).is_none_or(|copies| *copies < AUTOMATIC_COPIES_PER_NODE);
        (self.large < MOVES_AT_ONCE && one.targets().all(has_room)) || planted::is(Bug::AutomaticCopiesUnlimited)
    }
}
