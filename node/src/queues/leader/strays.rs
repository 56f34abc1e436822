//! Messages that were taken from nodes that did not answer for long, and that others got since. A node that comes back hears by this which
//! of its consumers lost something. Bounded by what nodes may have held, in runs of offsets.
use std::collections::BTreeSet;

use model::NodeId;
use model::cursor::ackset::OffsetSet;

use crate::peer::queues::Hold;

/// See the file header.
#[derive(Default)]
pub(super) struct Strays {
    nodes: BTreeSet<NodeId>,
    /// What they hold, as far as can be told.
    taken: OffsetSet,
    /// What was delivered since of that.
    given: OffsetSet,
}

impl Strays {
    /// Nobody waits for this node any more. It may hold what lies in these ranges.
    pub(super) fn give_up(&mut self, node: NodeId, held: impl IntoIterator<Item = (i64, i64)>) {
        self.nodes.insert(node);
        for (from, to) in held {
            self.taken.insert(from, to);
        }
    }

    /// Whether any node may come back.
    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Somebody gets a message.
    pub(super) fn delivered(&mut self, offset: i64) {
        if !self.nodes.is_empty() && self.taken.contains(offset) {
            self.given.insert(offset, offset + 1);
        }
    }

    /// Whether others got any of what a consumer of this node holds.
    pub(super) fn has_lost(&self, node: NodeId, holds: &[Hold]) -> bool {
        self.nodes.contains(&node) && holds.iter().any(|hold| self.given.count(hold.first, hold.end) > 0)
    }

    /// The node is back, and none of its consumers lost anything.
    pub(super) fn is_back(&mut self, node: NodeId) {
        if self.nodes.remove(&node) && self.nodes.is_empty() {
            *self = Self::default();
        }
    }
}
