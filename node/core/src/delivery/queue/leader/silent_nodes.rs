//! Messages that were taken from silent nodes. When such a node returns, they show which of its consumers lost messages
//! to others. Bounded by the ranges of offsets that the nodes may have held.
use std::collections::BTreeSet;

use model::NodeId;
use model::cursor::ackset::OffsetSet;

use crate::rpc::queues::Hold;

#[derive(Default)]
pub(super) struct SilentNodes {
    nodes: BTreeSet<NodeId>,
    /// Offsets that the silent nodes may hold.
    taken: OffsetSet,
    /// The offsets in `taken` that have been redelivered.
    given: OffsetSet,
}

impl SilentNodes {
    /// Records a silent node and the ranges that it may hold.
    pub(super) fn mark_silent(&mut self, node: NodeId, held: impl IntoIterator<Item = (i64, i64)>) {
        self.nodes.insert(node);
        for (from, to) in held {
            self.taken.insert(from, to);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    pub(super) fn delivered(&mut self, offset: i64) {
        if !self.nodes.is_empty() && self.taken.contains(offset) {
            self.given.insert(offset, offset + 1);
        }
    }

    /// Whether any of these messages was redelivered while the node was silent.
    pub(super) fn has_lost(&self, node: NodeId, holds: &[Hold]) -> bool {
        self.nodes.contains(&node) && holds.iter().any(|hold| self.given.count(hold.first, hold.end) > 0)
    }

    /// The node is back, and none of its consumers lost anything.
    pub(super) fn mark_back(&mut self, node: NodeId) {
        if self.nodes.remove(&node) && self.nodes.is_empty() {
            *self = Self::default();
        }
    }
}
