//! Drops the gateways whose nodes died or fell silent. Invariant: the messages of a silent node are remembered, so that
//! the node learns on its return which of them were redelivered.
use model::NodeId;
use model::cursor::ackset::AckSet;

use super::Deliveries;

/// Failed liveness checks in a row after which a gateway whose process has ended is dropped.
const DEAD_CHECKS: u32 = 4;
/// A gateway that is only silent gets more checks: it may be paused while its clients still work.
const SILENT_CHECKS: u32 = 10;

impl Deliveries {
    /// Records the gateway's boot id, unless one is known.
    pub fn set_boot(&mut self, node: NodeId, boot: Option<u64>) {
        if let Some(gateway) = self.gateways.get_mut(&node) {
            gateway.boot = gateway.boot.or(boot);
        }
    }

    /// Drops gateways that died, restarted or were silent too long, and returns the silent ones. `boot` gives a live
    /// node's boot id.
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

    /// Frees the messages of a silent node, and remembers them in case it returns.
    fn mark_silent(&mut self, node: NodeId) {
        let consumers = self.gateways.get(&node).into_iter().flat_map(|gateway| gateway.consumers.values());
        let held: Vec<i64> = consumers.flat_map(|id| self.dispatch.held(*id)).collect();
        self.silent_nodes.mark_silent(node, held.into_iter().map(|offset| (offset, offset + 1)));
        self.leave(node);
    }

    /// Records nodes that did not report in time. They may hold any message that an earlier leader delivered.
    pub fn missed(&mut self, cursor: &AckSet, nodes: impl IntoIterator<Item = NodeId>) {
        let old = (cursor.state().floor, self.old_below);
        for node in nodes {
            self.silent_nodes.mark_silent(node, [old]);
        }
    }

    /// Whether a node that is silent may still have consumers.
    pub fn has_silent_nodes(&self) -> bool {
        !self.silent_nodes.is_empty()
    }
}
