//! Decides whether the copies of a plan fit on the disks.
//!
//! Running and planned copies count in full. Space that a move frees counts only once its node reports it, because
//! deleted data is reclaimed late. Nodes on one file system share its free space. A node that reports nothing, such as
//! a node of release 0.4.0, has no limit.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Fleet, Move, Piece};
use crate::ids::NodeId;
use crate::named::is_default;
use crate::planted::{self, Bug};
use crate::units::rounded_bytes;

/// What a node reports about its disk in each heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskSpace {
    pub free_bytes: u64,
    /// The free space that copies must leave.
    pub reserve_bytes: u64,
    /// Equal for the nodes that share a file system. `None` if unknown.
    #[serde(skip_serializing_if = "is_default")]
    pub file_system: Option<u64>,
    /// How much smaller the node's logs are on disk than uncompressed.
    #[serde(skip_serializing_if = "is_default")]
    pub compression_saved_percent: u8,
    /// Whether a replica on the node waits for disk space.
    #[serde(skip_serializing_if = "is_default")]
    pub is_waiting: bool,
}

/// A disk that cannot hold the copies that it would receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortage {
    pub node: NodeId,
    /// The size of all copies to the node's file system, including those of earlier plans.
    pub needed_bytes: u64,
    pub free_bytes: u64,
    pub reserve_bytes: u64,
}

impl Shortage {
    fn missing_bytes(self) -> u64 {
        self.needed_bytes.saturating_add(self.reserve_bytes).saturating_sub(self.free_bytes)
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the disk of node {} needs {} for new replicas, but has {} free and must keep a reserve of {}",
            self.node,
            rounded_bytes(self.needed_bytes),
            rounded_bytes(self.free_bytes),
            rounded_bytes(self.reserve_bytes)
        )
    }
}

/// The disks of the nodes, and the copies that are on their way. The default has no limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disks {
    reports: BTreeMap<NodeId, DiskSpace>,
    /// The bytes of the running and planned copies to each node.
    incoming: BTreeMap<NodeId, u64>,
}

impl Disks {
    pub fn new(reports: BTreeMap<NodeId, DiskSpace>) -> Self {
        Self { reports, incoming: BTreeMap::new() }
    }

    /// Counts a copy of `piece` to `node`.
    pub(super) fn add_copy(&mut self, piece: &Piece, node: NodeId) {
        let bytes = self.stored_bytes(piece);
        *self.incoming.entry(node).or_default() += bytes;
    }

    /// Reverts [`Self::add_copy`].
    pub(super) fn remove_copy(&mut self, piece: &Piece, node: NodeId) {
        let bytes = self.stored_bytes(piece);
        let incoming = self.incoming.entry(node).or_default();
        *incoming = incoming.saturating_sub(bytes);
    }

    /// The shortage that a further copy of `piece` to `node` would cause, if any.
    pub(super) fn shortage_with(&self, piece: &Piece, node: NodeId) -> Option<Shortage> {
        self.shortage(node, self.stored_bytes(piece))
    }

    /// How much space `node` lacks for a further copy of `piece`. Zero if the copy fits.
    pub(super) fn missing_bytes(&self, piece: &Piece, node: NodeId) -> u64 {
        self.shortage_with(piece, node).map_or(0, Shortage::missing_bytes)
    }

    /// Estimates the size of a replica on disk. Nodes measure compression only for their whole store, so this takes the
    /// lowest saving among the partition's nodes.
    fn stored_bytes(&self, piece: &Piece) -> u64 {
        let reports = piece.replicas.iter().filter_map(|node| self.reports.get(node));
        let saved_percent = reports.map(|report| report.compression_saved_percent).min().unwrap_or(0);
        piece.bytes - piece.bytes / 100 * u64::from(saved_percent.min(100))
    }

    fn shortage(&self, node: NodeId, further_bytes: u64) -> Option<Shortage> {
        let own = self.reports.get(&node).filter(|_| !planted::is(Bug::CopyIgnoresReserve))?;
        let mut shortage = Shortage { node, needed_bytes: further_bytes, free_bytes: u64::MAX, reserve_bytes: 0 };
        for (other, report) in &self.reports {
            if *other == node || (own.file_system.is_some() && report.file_system == own.file_system) {
                shortage.needed_bytes += self.incoming.get(other).copied().unwrap_or(0);
                shortage.free_bytes = shortage.free_bytes.min(report.free_bytes);
                shortage.reserve_bytes = shortage.reserve_bytes.max(report.reserve_bytes);
            }
        }
        (shortage.missing_bytes() > 0).then_some(shortage)
    }
}

impl Fleet {
    /// Counts the copies of `moves`, so that later plans leave room for them.
    pub fn count_copies(&mut self, moves: &[Move]) {
        self.disks = self.disks_with(moves);
    }

    /// The target nodes of `moves` on which the copies do not fit.
    pub fn shortages(&self, moves: &[Move]) -> Vec<Shortage> {
        let disks = self.disks_with(moves);
        let targets: BTreeSet<NodeId> = moves.iter().flat_map(Move::targets).collect();
        targets.into_iter().filter_map(|node| disks.shortage(node, 0)).collect()
    }

    fn disks_with(&self, moves: &[Move]) -> Disks {
        let pieces: BTreeMap<_, _> = self.pieces.iter().map(|piece| ((&piece.topic, piece.index), piece)).collect();
        let mut disks = self.disks.clone();
        for one in moves {
            let Some(piece) = pieces.get(&(&one.topic, one.index)) else { continue };
            for node in one.targets() {
                disks.add_copy(piece, node);
            }
        }
        disks
    }
}
