//! Plans how one node gives up all its replicas, also where that costs a partition a rack or a replica.
//! Invariant: a partition keeps a majority of replicas that are alive and in sync.

use std::collections::BTreeMap;

use super::{Fleet, Move, Piece, Shortage, Stay, Why, plan_leaving};
use crate::ids::NodeId;

/// What a partition loses when a node leaves and no equal node takes its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    Rack,
    Replica,
}

/// How a node is emptied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Departure {
    /// All moves, with or without a loss.
    pub moves: Vec<Move>,
    /// The moves that have a loss.
    pub losses: Vec<(Move, Loss)>,
    /// The partitions that keep the node from leaving.
    pub stays: Vec<Stay>,
    /// The disks on which the moves do not fit.
    pub shortages: Vec<Shortage>,
}

/// Plans the moves that empty `node`. A partition takes a loss only if `accepts` it.
pub fn plan_departure(mut fleet: Fleet, node: NodeId, accepts: impl Fn(&Piece, Loss) -> bool) -> Departure {
    if let Some(carrier) = fleet.nodes.get_mut(&node) {
        carrier.leaves = true;
        carrier.leads = false;
    }
    let plan = plan_leaving(&fleet);

    fleet.nodes.values_mut().for_each(|carrier| carrier.rack = None);
    let without_racks = plan_leaving(&fleet).moves;
    let without_racks: BTreeMap<_, _> = without_racks.iter().map(|one| ((&one.topic, one.index), one)).collect();
    let pieces = fleet.pieces.iter().filter(|piece| piece.replicas.contains(&node));
    let pieces: BTreeMap<_, _> = pieces.map(|piece| ((&piece.topic, piece.index), piece)).collect();

    let mut departure = Departure { moves: plan.moves, ..Departure::default() };
    for stay in plan.stays {
        let key = (&stay.topic, stay.index);
        let Some(piece) = pieces.get(&key) else { continue };
        let way_out = match stay.why {
            Why::Down(_) => continue,
            Why::NoPlace(other) | Why::NoNode(other) if other != node => continue,
            Why::NoPlace(_) => without_racks.get(&key).map(|one| ((*one).clone(), Loss::Rack)),
            Why::NoNode(_) => without_replica(piece, node).map(|one| (one, Loss::Replica)),
            Why::Changing | Why::NoMajority | Why::NoSpace(_) => None,
        };
        match way_out.filter(|(_, loss)| accepts(piece, *loss)) {
            Some((one, loss)) => {
                departure.moves.retain(|other| (&other.topic, other.index) != key);
                departure.moves.push(one.clone());
                departure.losses.push((one, loss));
            }
            None => departure.stays.push(stay),
        }
    }
    departure.shortages = fleet.shortages(&departure.moves);
    departure
}

/// The move that only takes the replica from `node`, if the others can carry the partition.
fn without_replica(piece: &Piece, node: NodeId) -> Option<Move> {
    let to: Vec<NodeId> = piece.replicas.iter().copied().filter(|other| *other != node).collect();
    let well = to.iter().filter(|other| piece.well.contains(other)).count();
    let from = piece.replicas.clone();
    (well > to.len() / 2).then(|| Move { topic: piece.topic.clone(), index: piece.index, from, to, bytes: 0 })
}
