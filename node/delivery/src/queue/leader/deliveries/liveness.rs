//! Drops the gateways whose nodes have died or are *silent*: unresponsive, but possibly still running.
//!
//! Invariant: the leader remembers the messages of a silent node, so that it can tell the returning node which
//! consumers lost messages to redelivery.
use model::NodeId;
use model::cursor::ackset::AckSet;

use super::Deliveries;

/// The number of consecutive failed liveness checks after which a gateway is dropped if its process has ended.
const DEAD_CHECKS: u32 = 4;
/// The number of consecutive failed liveness checks after which any gateway is dropped. This limit is higher than
/// `DEAD_CHECKS`, because the node may only be paused while its clients still process their messages.
const SILENT_CHECKS: u32 = 10;

impl Deliveries {
    /// Records the first known boot id of a gateway, so that liveness checks can detect a restart.
    pub fn set_boot(&mut self, node: NodeId, boot: Option<u64>) {
        if let Some(gateway) = self.gateways.get_mut(&node) {
            gateway.boot = gateway.boot.or(boot);
        }
    }

    /// Runs one liveness check, and drops the gateways that have died, restarted or been unresponsive for too long.
    /// Returns only the unresponsive ones. `boot` returns a node's boot id, or `None` if the node is not responding.
    pub fn check_gateways(
        &mut self,
        boot: impl Fn(NodeId) -> Option<u64>,
        has_ended: impl Fn(NodeId) -> bool,
    ) -> Vec<NodeId> {
        let mut dead = Vec::new();
        let mut silent = Vec::new();
        for (node, gateway) in &mut self.gateways {
            let heard = boot(*node);
            gateway.silent_checks = if heard.is_some() { 0 } else { gateway.silent_checks + 1 };
            let restarted = heard.is_some() && gateway.boot.is_some_and(|known| heard != Some(known));
            gateway.boot = gateway.boot.or(heard);
            if restarted || (gateway.silent_checks >= DEAD_CHECKS && has_ended(*node)) {
                dead.push(*node);
            } else if gateway.silent_checks >= SILENT_CHECKS {
                silent.push(*node);
            }
        }

        for node in dead {
            self.leave(node);
        }
        for node in &silent {
            self.mark_silent(*node);
        }
        silent
    }

    /// Drops and returns the gateways whose nodes have disconnected their clients. Such a node may still send
    /// heartbeats, but be unable to report that its consumers have left. A gateway is dropped only once per outage,
    /// because its in-process consumers may attach again.
    pub fn check_outages(&mut self, disconnects_clients: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let in_outage = &mut self.silent_nodes.in_outage;
        in_outage.retain(|node| disconnects_clients(*node));
        let mut dropped: Vec<NodeId> = self.gateways.keys().copied().collect();
        dropped.retain(|node| disconnects_clients(*node) && in_outage.insert(*node));
        for node in &dropped {
            self.mark_silent(*node);
        }
        dropped
    }

    /// Drops an unresponsive gateway and frees its messages, but remembers their offsets in case the node returns.
    fn mark_silent(&mut self, node: NodeId) {
        let consumers = self.gateways.get(&node).into_iter().flat_map(|gateway| gateway.consumers.values());
        let held: Vec<i64> = consumers.flat_map(|id| self.dispatch.held(*id)).collect();
        self.silent_nodes.mark_silent(node, held.into_iter().map(|offset| (offset, offset + 1)));
        self.leave(node);
    }

    /// Records the nodes that did not report their consumers to a new leader in time. These nodes may hold any
    /// unsettled message that an earlier leader delivered.
    pub fn missed(&mut self, cursor: &AckSet, nodes: impl IntoIterator<Item = NodeId>) {
        let old = (cursor.state().floor, self.old_below);
        for node in nodes {
            self.silent_nodes.mark_silent(node, [old]);
        }
    }

    /// Whether the queue may still have consumers on an unresponsive node.
    pub fn has_silent_nodes(&self) -> bool {
        !self.silent_nodes.is_empty()
    }
}
