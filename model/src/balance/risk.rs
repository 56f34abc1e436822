//! Finds the partitions that would lose their majority if a node stopped.

use serde::{Deserialize, Serialize};

use super::{Fleet, Piece};
use crate::ids::{NodeId, PartitionIndex};

/// A partition that would lose its majority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Risk {
    pub topic: String,
    pub index: PartitionIndex,
    /// How many of its replicas would be alive and in sync.
    pub left: usize,
    /// The size of a majority.
    pub needed: usize,
    /// Whether waiting cannot help: the partition has one or two replicas, and needs them all.
    pub is_unavoidable: bool,
}

/// The partitions of `node` that would have no majority of replicas, alive and in sync, without it.
pub fn quorum_lost(fleet: &Fleet, node: NodeId) -> Vec<Risk> {
    let risk = |piece: &Piece| {
        let needed = piece.replicas.len() / 2 + 1;
        let left = piece.well.iter().filter(|well| **well != node).count();
        let is_unavoidable = needed == piece.replicas.len();
        (left < needed).then(|| Risk { topic: piece.topic.clone(), index: piece.index, left, needed, is_unavoidable })
    };
    fleet.pieces.iter().filter(|piece| piece.replicas.contains(&node)).filter_map(risk).collect()
}
