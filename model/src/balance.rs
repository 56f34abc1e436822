//! Where replicas and leaders should be: a pure plan that levels what nodes carry, or empties nodes that leave.
//! Invariants: a partition keeps its number of replicas (but in `replication`), each on another node, and never loses a
//! rack; nothing moves to a node that takes nothing; a move only makes loads more equal, so that planning ends and a
//! plan of the planned cluster is empty. Same input, same plan: ties go to the lower node id and the earlier partition.
//!
//! A node's load is measured relative to the size of its disk, so a disk of twice the size gets twice as much.
//!
//! A rebalance plans only copies that fit on the disks (`space`), so a later plan may move more once space is freed.
//! The other plans prefer nodes with space, but cannot omit a copy. Their callers check [`Fleet::shortages`].

mod automatic;
mod candidates;
mod leaders;
mod leaving;
mod racks;
mod replicas;
mod replication;
mod risk;
mod space;
mod traffic;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{NodeId, PartitionIndex};

pub use automatic::{plan_automatic, plan_repair, plan_spread};
pub use leaving::{Departure, Loss, plan_departure};
pub use racks::RackLayout;
pub use replication::{Growth, plan_growth, plan_replication};
pub use risk::{Risk, quorum_lost};
pub use space::{DiskSpace, Disks, Shortage};
pub use traffic::{TRAFFIC_GAIN_PERCENT_MIN, plan_traffic};

/// The weight of a replica besides its bytes: it stands for memory, heartbeats and future writes.
const REPLICA_BYTES: u64 = 1 << 20;
/// How far from the mean a node's load may be, in percent.
pub const TOLERANCE_PERCENT: u64 = 10;

/// A node that may carry replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Carrier {
    pub rack: Option<String>,
    /// Whether the node is alive, and so may receive replicas.
    pub takes: bool,
    /// Whether all replicas must leave the node.
    pub leaves: bool,
    /// False while the node is drained.
    pub leads: bool,
}

/// A partition with its size and placement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Piece {
    pub topic: String,
    pub index: PartitionIndex,
    /// Bytes of one replica.
    pub bytes: u64,
    /// Its nodes, the preferred leader first.
    pub replicas: Vec<NodeId>,
    /// The nodes whose replica is alive and in sync.
    pub well: BTreeSet<NodeId>,
    /// Whether a reassignment of the partition is in progress.
    pub is_changing: bool,
    /// The bytes written per second, as a ten-minute average. 0 unless the caller has measured it.
    pub traffic: u64,
    /// Whether an operator has chosen the partition's nodes.
    pub is_pinned: bool,
    /// Whether the partition got its preferred leader because of its traffic within the last hour.
    pub was_moved_for_traffic: bool,
}

impl Piece {
    /// Why no plan may move the partition.
    fn obstacle(&self) -> Option<Why> {
        if self.is_changing {
            Some(Why::Changing)
        } else if self.well.len() <= self.replicas.len() / 2 {
            Some(Why::NoMajority)
        } else {
            None
        }
    }
}

/// The whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fleet {
    pub nodes: BTreeMap<NodeId, Carrier>,
    pub pieces: Vec<Piece>,
    pub disks: Disks,
    /// The number of replicas at which a node takes no more. `None` is no limit.
    pub replicas_per_node_max: Option<usize>,
}

/// A planned change of a partition's nodes, or of their order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub topic: String,
    pub index: PartitionIndex,
    /// Its nodes now, the preferred leader first.
    pub from: Vec<NodeId>,
    /// Its nodes afterwards.
    pub to: Vec<NodeId>,
    /// Bytes to copy: 0 when only the preferred leader changes.
    pub bytes: u64,
}

impl Move {
    /// The nodes that receive a copy.
    pub fn targets(&self) -> impl Iterator<Item = NodeId> {
        self.to.iter().copied().filter(move |node| !self.from.contains(node))
    }

    /// Whether the move raises the partition's replication factor.
    pub fn adds_replicas(&self) -> bool {
        self.to.len() > self.from.len()
    }
}

/// What a node carries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    pub replicas: usize,
    /// Partitions of which it is the preferred leader.
    pub leaders: usize,
    /// Bytes of its replicas.
    pub bytes: u64,
    /// The bytes per second that are written to the partitions of which it is the preferred leader.
    pub traffic: u64,
    /// The used share of its file system, if known.
    pub disk_percent: Option<u8>,
}

/// A partition that should move and does not, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stay {
    pub topic: String,
    pub index: PartitionIndex,
    pub why: Why,
}

/// Why a partition does not move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Why {
    /// A reassignment of the partition is in progress.
    Changing,
    /// Too few of its replicas are alive and in sync to change anything.
    NoMajority,
    /// No other node can take the replica from this node without reducing the partition's racks.
    NoPlace(NodeId),
    /// Every other node holds a replica already, is down or leaves.
    NoNode(NodeId),
    /// This node is down. Its replica stays, because waiting for the node is cheaper than copying.
    Down(NodeId),
    /// The copy does not fit on the node that should receive it.
    NoSpace(Shortage),
}

/// The planned moves, and the load of each node before and after them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// In the order of execution: fewest bytes first.
    pub moves: Vec<Move>,
    /// Partitions that should move but cannot.
    pub stays: Vec<Stay>,
    /// The pinned partitions that the plan moves.
    pub overridden_pins: Vec<(String, PartitionIndex)>,
    pub before: BTreeMap<NodeId, Load>,
    pub after: BTreeMap<NodeId, Load>,
}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Why::Changing => f.write_str("the partition is already being reassigned"),
            Why::NoMajority => f.write_str("the partition has no quorum of live, in-sync replicas"),
            Why::NoNode(node) => {
                write!(
                    f,
                    "no node can take the replica from node {node}: every other node already has a replica, is down \
                     or is being decommissioned"
                )
            }
            Why::NoPlace(node) => {
                write!(f, "moving the replica off node {node} would leave the partition in fewer racks")
            }
            Why::Down(node) => write!(f, "node {node} is down; the replica stays there until the node returns"),
            Why::NoSpace(shortage) => fmt::Display::fmt(shortage, f),
        }
    }
}

impl Plan {
    /// Bytes to copy in all.
    pub fn bytes(&self) -> u64 {
        self.moves.iter().map(|one| one.bytes).sum()
    }

    /// One shortage for each node whose disk keeps a partition from moving.
    pub fn shortages(&self) -> Vec<Shortage> {
        let mut by_node = BTreeMap::new();
        for stay in &self.stays {
            if let Why::NoSpace(shortage) = stay.why {
                by_node.insert(shortage.node, shortage);
            }
        }
        by_node.into_values().collect()
    }
}

/// Plans: empties the nodes that leave, spreads over racks, levels bytes and replicas, then leaders.
pub fn plan(fleet: &Fleet) -> Plan {
    let mut draft = Draft::of(fleet);
    let before = draft.loads.clone();
    draft.relocate_all(true);
    draft.level(TOLERANCE_PERCENT);
    draft.level_leaders();
    draft.into_plan(before)
}

/// Plans only the moves that empty the leaving nodes.
pub fn plan_leaving(fleet: &Fleet) -> Plan {
    let mut draft = Draft::of(fleet);
    let before = draft.loads.clone();
    draft.relocate_all(false);
    draft.into_plan(before)
}

/// New nodes for a move that has lost one of its targets, or `None` if no node with enough space can step in. A node
/// that the move vacates is the last choice.
pub fn replace(fleet: &Fleet, one: &Move, is_lost: impl Fn(NodeId) -> bool) -> Option<Vec<NodeId>> {
    let place = fleet.pieces.iter().position(|piece| piece.topic == one.topic && piece.index == one.index)?;
    let piece = &fleet.pieces[place];
    let mut draft = Draft::of(fleet);
    draft.fixed.clear();
    draft.placed[place].clone_from(&one.to);
    let left: Vec<NodeId> = one.from.iter().copied().filter(|node| !one.to.contains(node)).collect();
    for lost in one.targets().filter(|node| is_lost(*node)) {
        let to = draft.lightest(place, lost, &left)?;
        if draft.disks.shortage_with(piece, to).is_some() {
            return None;
        }
        draft.disks.add_copy(piece, to);
        draft.placed[place] = draft.replaced(place, lost, to);
    }
    Some(draft.placed[place].clone())
}

/// Plans changes of preferred leaders only, which copy no data.
pub fn plan_leaders(fleet: &Fleet) -> Plan {
    let mut draft = Draft::of(fleet);
    let before = draft.loads.clone();
    draft.level_leaders();
    draft.into_plan(before)
}

struct Draft<'a> {
    fleet: &'a Fleet,
    layout: RackLayout<'a>,
    /// The planned nodes of each partition, indexed like `fleet.pieces`.
    placed: Vec<Vec<NodeId>>,
    loads: BTreeMap<NodeId, Load>,
    /// The partitions on each node.
    held: BTreeMap<NodeId, BTreeSet<usize>>,
    /// Partitions that must not move.
    fixed: BTreeSet<usize>,
    stays: Vec<Stay>,
    /// The fleet's disks, with the copies of this plan.
    disks: Disks,
    /// The size of the disk of each node that takes replicas, in percent of the largest.
    disk_sizes: BTreeMap<NodeId, u64>,
}

impl<'a> Draft<'a> {
    fn of(fleet: &'a Fleet) -> Self {
        let loads = fleet.nodes.keys().map(|node| (*node, Load::default())).collect();
        let held = fleet.nodes.keys().map(|node| (*node, BTreeSet::new())).collect();
        let layout = RackLayout::new(fleet.nodes.iter().map(|(node, carrier)| (*node, carrier.rack.as_deref())));
        let taking = fleet.nodes.iter().filter(|(_, carrier)| carrier.takes && !carrier.leaves);
        let taking: Vec<NodeId> = taking.map(|(node, _)| *node).collect();
        let mut draft = Draft {
            fleet,
            layout,
            placed: Vec::new(),
            loads,
            held,
            fixed: BTreeSet::new(),
            stays: Vec::new(),
            disks: fleet.disks.clone(),
            disk_sizes: fleet.disks.relative_sizes(&taking),
        };
        for (place, piece) in fleet.pieces.iter().enumerate() {
            draft.placed.push(piece.replicas.clone());
            for (rank, node) in piece.replicas.iter().enumerate() {
                draft.count(place, *node, rank == 0, 1);
            }
            if let Some(why) = piece.obstacle() {
                draft.fixed.insert(place);
                draft.stay(place, why);
            }
        }
        draft
    }

    fn stay(&mut self, place: usize, why: Why) {
        let piece = &self.fleet.pieces[place];
        self.stays.push(Stay { topic: piece.topic.clone(), index: piece.index, why });
    }

    /// Adds a replica to a node's load (`sign` 1) or subtracts it (-1).
    fn count(&mut self, place: usize, node: NodeId, is_leader: bool, sign: i8) {
        let bytes = self.fleet.pieces[place].bytes;
        let load = self.loads.entry(node).or_default();
        let held = self.held.entry(node).or_default();
        match sign {
            1 => {
                load.replicas += 1;
                load.bytes += bytes;
                load.leaders += usize::from(is_leader);
                held.insert(place);
            }
            _ => {
                load.replicas -= 1;
                load.bytes -= bytes;
                load.leaders -= usize::from(is_leader);
                held.remove(&place);
            }
        }
    }

    fn carrier(&self, node: NodeId) -> Option<&Carrier> {
        self.fleet.nodes.get(&node)
    }

    fn takes(&self, node: NodeId) -> bool {
        self.carrier(node).is_some_and(|carrier| carrier.takes && !carrier.leaves)
    }

    fn weight(&self, node: NodeId) -> u64 {
        self.loads.get(&node).map_or(0, |load| load.bytes + load.replicas as u64 * REPLICA_BYTES)
    }

    fn disk_size(&self, node: NodeId) -> u64 {
        self.disk_sizes.get(&node).copied().unwrap_or(100)
    }

    /// The weight of `node` plus `more`, scaled to the size of the largest disk.
    fn relative_weight(&self, node: NodeId, more: u64) -> u64 {
        (self.weight(node) + more) * 100 / self.disk_size(node)
    }

    fn weight_of(&self, place: usize) -> u64 {
        self.fleet.pieces[place].bytes + REPLICA_BYTES
    }

    /// Compares the crowding of a partition's racks after a move with the crowding before it.
    fn crowding_change(&self, place: usize, from: NodeId, to: NodeId) -> Ordering {
        self.layout.crowding(&self.replaced(place, from, to)).cmp(&self.layout.crowding(&self.placed[place]))
    }

    /// The nodes of a piece with one replaced.
    fn replaced(&self, place: usize, from: NodeId, to: NodeId) -> Vec<NodeId> {
        self.placed[place].iter().map(|node| if *node == from { to } else { *node }).collect()
    }

    /// Whether the replica of a piece on `from` may go to `to`.
    fn may_go(&self, place: usize, from: NodeId, to: NodeId) -> bool {
        !self.fixed.contains(&place) && self.is_free(place, to) && self.keeps_racks(place, from, to)
    }

    fn keeps_racks(&self, place: usize, from: NodeId, to: NodeId) -> bool {
        self.layout.spanned(&self.replaced(place, from, to)) >= self.layout.spanned(&self.placed[place])
    }

    fn has_free_node(&self, place: usize) -> bool {
        self.fleet.nodes.keys().any(|node| self.is_free(place, *node))
    }

    /// Whether `node` can take a further replica, and has none of this partition.
    fn is_free(&self, place: usize, node: NodeId) -> bool {
        let is_below_limit = |max: usize| self.loads.get(&node).is_none_or(|load| load.replicas < max);
        self.takes(node)
            && !self.placed[place].contains(&node)
            && self.fleet.replicas_per_node_max.is_none_or(is_below_limit)
    }

    fn relocate(&mut self, place: usize, from: NodeId, to: NodeId) {
        let is_leader = self.placed[place].first() == Some(&from);
        self.placed[place] = self.replaced(place, from, to);
        self.count(place, from, is_leader, -1);
        self.count(place, to, is_leader, 1);

        let piece = &self.fleet.pieces[place];
        if !piece.replicas.contains(&from) {
            self.disks.remove_copy(piece, from);
        }
        if !piece.replicas.contains(&to) {
            self.disks.add_copy(piece, to);
        }
    }

    /// Relocates a replica if its copy fits, and otherwise records why the replica stays.
    fn relocate_if_it_fits(&mut self, place: usize, from: NodeId, to: NodeId) {
        match self.disks.shortage_with(&self.fleet.pieces[place], to) {
            Some(shortage) => self.stay(place, Why::NoSpace(shortage)),
            None => self.relocate(place, from, to),
        }
    }

    /// Moves replicas off the leaving nodes, the largest first.
    /// A rebalance also moves a replica if that spreads the partition more evenly across racks.
    fn relocate_all(&mut self, is_rebalance: bool) {
        for place in self.movable_by_size() {
            for from in self.fleet.pieces[place].replicas.clone() {
                let Some(carrier) = self.carrier(from) else { continue };
                if carrier.leaves {
                    self.vacate(place, from, is_rebalance);
                } else if !carrier.takes {
                    self.stay(place, Why::Down(from));
                } else if is_rebalance
                    && let Some(to) = self.lightest(place, from, &[])
                    && self.crowding_change(place, from, to).is_lt()
                {
                    self.relocate_if_it_fits(place, from, to);
                }
            }
        }
    }

    /// The partitions that may move, the largest first.
    fn movable_by_size(&self) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.placed.len()).filter(|place| !self.fixed.contains(place)).collect();
        order.sort_by_key(|place| (std::cmp::Reverse(self.fleet.pieces[*place].bytes), *place));
        order
    }

    /// Moves the replica on `from` to the best other node, or records why it stays.
    fn vacate(&mut self, place: usize, from: NodeId, must_fit: bool) {
        match self.lightest(place, from, &[]) {
            Some(to) if must_fit => self.relocate_if_it_fits(place, from, to),
            Some(to) => self.relocate(place, from, to),
            None if self.has_free_node(place) => self.stay(place, Why::NoPlace(from)),
            None => self.stay(place, Why::NoNode(from)),
        }
    }

    /// The best node for the replica on `from`. Prefers a disk on which the copy fits, then the rack with the fewest
    /// replicas of the partition, then nodes outside `last`, then the lightest load.
    fn lightest(&self, place: usize, from: NodeId, last: &[NodeId]) -> Option<NodeId> {
        let may = self.fleet.nodes.keys().copied().filter(|to| self.may_go(place, from, *to));
        let crowding = |to: NodeId| self.layout.crowding(&self.replaced(place, from, to));
        let missing_bytes = |to: NodeId| self.disks.missing_bytes(&self.fleet.pieces[place], to);
        let weight = |to: NodeId| self.relative_weight(to, self.weight_of(place));
        may.min_by_key(|to| (missing_bytes(*to), crowding(*to), last.contains(to), weight(*to), *to))
    }

    fn into_plan(self, mut before: BTreeMap<NodeId, Load>) -> Plan {
        let mut plan = Plan { stays: self.stays, after: self.loads, ..Plan::default() };
        let mut growth: BTreeMap<NodeId, i64> = BTreeMap::new();
        for (piece, to) in self.fleet.pieces.iter().zip(self.placed) {
            for (loads, nodes) in [(&mut before, &piece.replicas), (&mut plan.after, &to)] {
                if let Some(load) = nodes.first().and_then(|leader| loads.get_mut(leader)) {
                    load.traffic += piece.traffic;
                }
            }
            if piece.replicas == to {
                continue;
            }

            let stored_bytes = self.disks.stored_bytes(piece).cast_signed();
            piece.replicas.iter().for_each(|node| *growth.entry(*node).or_default() -= stored_bytes);
            to.iter().for_each(|node| *growth.entry(*node).or_default() += stored_bytes);
            if piece.is_pinned {
                plan.overridden_pins.push((piece.topic.clone(), piece.index));
            }
            let copies = to.iter().filter(|node| !piece.replicas.contains(node)).count() as u64;
            let from = piece.replicas.clone();
            plan.moves.push(Move {
                topic: piece.topic.clone(),
                index: piece.index,
                from,
                to,
                bytes: piece.bytes * copies,
            });
        }

        // Leader changes copy nothing and come first. Small partitions follow, so that results show early.
        plan.moves.sort_by_key(|one| one.bytes);
        for (loads, growth) in [(&mut before, BTreeMap::new()), (&mut plan.after, growth)] {
            for (node, load) in loads {
                load.disk_percent = self.disks.used_percent(*node, &growth);
            }
        }
        Plan { before, ..plan }
    }
}

#[cfg(test)]
mod tests;
