//! Plans a new replication factor for one topic. It only adds or only removes replicas. Racks count first, then disk
//! space, then loads.

use std::cmp::Reverse;

use super::{Draft, Fleet, Move};
use crate::ids::NodeId;

/// The moves that give each partition of `topic` the wanted number of replicas; `None` if too few nodes can take a
/// replica.
pub fn plan_replication(fleet: &Fleet, topic: &str, replicas: usize) -> Option<Vec<Move>> {
    let mut draft = Draft::of(fleet);
    let before = draft.loads.clone();
    for place in (0..fleet.pieces.len()).filter(|place| fleet.pieces[*place].topic == topic) {
        while draft.placed[place].len() < replicas {
            let node = draft.best_to_add(place)?;
            draft.placed[place].push(node);
            draft.count(place, node, false, 1);
            draft.disks.add_copy(&fleet.pieces[place], node);
        }
        while draft.placed[place].len() > replicas {
            let node = draft.best_to_remove(place)?;
            draft.placed[place].retain(|other| *other != node);
            draft.count(place, node, false, -1);
        }
    }
    Some(draft.into_plan(before).moves)
}

impl Draft<'_> {
    fn best_to_add(&self, place: usize) -> Option<NodeId> {
        let nodes = &self.placed[place];
        let free = self.fleet.nodes.keys().copied().filter(|node| self.takes(*node) && !nodes.contains(node));
        free.min_by_key(|node| {
            let crowding = self.layout.crowding(&[&nodes[..], &[*node]].concat());
            (crowding, self.disks.missing_bytes(&self.fleet.pieces[place], *node), self.weight(*node))
        })
    }

    /// A replica that is out of sync goes first, the preferred leader last.
    fn best_to_remove(&self, place: usize) -> Option<NodeId> {
        let nodes = &self.placed[place];
        nodes.iter().copied().max_by_key(|node| {
            let others: Vec<NodeId> = nodes.iter().copied().filter(|other| other != node).collect();
            let is_out_of_sync = !self.fleet.pieces[place].well.contains(node);
            (is_out_of_sync, nodes.first() != Some(node), Reverse(self.layout.crowding(&others)), self.weight(*node))
        })
    }
}
