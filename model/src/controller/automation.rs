//! What the automatic repair and balancing must remember across failovers of the controller: pinned partitions, nodes
//! that wait for their share, and recent cancellations. `crate::automation` decides what to do, and
//! `operations::automatic` has the commands.
//!
//! Invariant: the state stays empty below storage level 7.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{GroupId, NodeId};
use crate::limits::TRAFFIC_HOLD_MS;
use crate::named::is_default;

/// The part of the cluster's metadata that automatic repairs and rebalances use. Times are in ms since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AutomationState {
    /// The partitions that an operator has placed on specific nodes. An automatic rebalance does not move them.
    #[serde(skip_serializing_if = "is_default")]
    pub pins: BTreeSet<GroupId>,
    /// The nodes that the next automatic rebalance must give their share of the replicas: new nodes, and nodes whose
    /// replicas were rebuilt elsewhere while they were down.
    #[serde(skip_serializing_if = "is_default")]
    pub newcomers: BTreeSet<NodeId>,
    /// When an operator last cancelled an automatic repair.
    #[serde(skip_serializing_if = "is_default")]
    pub repair_cancelled_ms: Option<i64>,
    /// When an operator last cancelled an automatic rebalance.
    #[serde(skip_serializing_if = "is_default")]
    pub rebalance_cancelled_ms: Option<i64>,
    /// For each partition's Raft group, when `flotilla rebalance apply --traffic` last changed its preferred leader.
    #[serde(skip_serializing_if = "is_default")]
    pub traffic_moves_ms: BTreeMap<u32, i64>,
}

impl AutomationState {
    /// Whether a rebalance that evens out write traffic has changed this partition's preferred leader in the last hour.
    pub fn was_moved_for_traffic(&self, group: GroupId, now_ms: i64) -> bool {
        self.traffic_moves_ms.get(&group.0).is_some_and(|moved_ms| (now_ms - moved_ms).abs() < TRAFFIC_HOLD_MS)
    }
}
