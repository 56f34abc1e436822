//! Indexes the partitions whose replica may move from one node to another, as far as racks and pins decide that.
//!
//! A plan for a new node chooses thousands of moves, each among thousands of partitions. Checking the racks of every
//! partition for every move would block a thread for many seconds.
//!
//! Invariant: the index agrees with the draft if [`Candidates::update`] follows every relocation.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::Draft;
use crate::ids::NodeId;

/// Partitions by weight and position. Of two with the same weight, the earlier partition is the greater.
pub(super) type ByWeight = BTreeSet<(u64, Reverse<usize>)>;

/// The candidates of each pair of a source and a target that the planner has asked for.
#[derive(Default)]
pub(super) struct Candidates(BTreeMap<(NodeId, NodeId), ByWeight>);

impl Candidates {
    pub(super) fn between(&mut self, draft: &Draft<'_>, from: NodeId, to: NodeId) -> &ByWeight {
        self.0.entry((from, to)).or_insert_with(|| {
            let held = draft.held.get(&from).into_iter().flatten().copied();
            let movable = held.filter(|place| is_candidate(draft, *place, from, to));
            movable.map(|place| (draft.weight_of(place), Reverse(place))).collect()
        })
    }

    /// Follows a change of the nodes of the partition at `place`.
    pub(super) fn update(&mut self, draft: &Draft<'_>, place: usize) {
        let key = (draft.weight_of(place), Reverse(place));
        for ((from, to), partitions) in &mut self.0 {
            if is_candidate(draft, place, *from, *to) {
                partitions.insert(key);
            } else {
                partitions.remove(&key);
            }
        }
    }
}

fn is_candidate(draft: &Draft<'_>, place: usize, from: NodeId, to: NodeId) -> bool {
    let nodes = &draft.placed[place];
    nodes.contains(&from)
        && !nodes.contains(&to)
        && !draft.fixed.contains(&place)
        && draft.keeps_racks(place, from, to)
        && draft.crowding_change(place, from, to).is_le()
}
