//! Cuts the outbox of each gateway into numbered pushes. Invariant: a gateway has at most one push on its way, so its
//! deliveries arrive in order.
use model::NodeId;

use super::{Deliveries, Outgoing, Push};
use crate::rpc::queues::Attachment;

/// Messages of one push, at most.
const PUSH_MAX: usize = 256;

impl Deliveries {
    /// Pushes that can be made now.
    pub fn pushes(&mut self) -> Vec<Push> {
        let mut pushes = Vec::new();
        for (node, gateway) in &mut self.gateways {
            if gateway.pushing || gateway.outbox.is_empty() {
                continue;
            }
            gateway.pushing = true;
            gateway.pushes += 1;

            let count = gateway.outbox.len().min(PUSH_MAX);
            let items = gateway.outbox.drain(..count).collect();
            pushes.push(Push { to: *node, attachment: gateway.attachment, number: gateway.pushes, items });
        }
        pushes
    }

    /// Ends a push, and puts the unsent deliveries in `left` back into the outbox.
    pub fn pushed(&mut self, to: NodeId, attachment: Attachment, left: Vec<Outgoing>) {
        let Some(gateway) = self.gateways.get_mut(&to) else { return };
        if gateway.attachment != attachment {
            return;
        }

        gateway.pushing = false;
        for outgoing in left.into_iter().rev() {
            if gateway.consumers.contains_key(&outgoing.consumer) {
                gateway.outbox.push_front(outgoing);
            }
        }
    }

    /// Drops the gateway if `attachment` is still its current one.
    pub fn drop_stale(&mut self, to: NodeId, attachment: Attachment) {
        if self.attachment(to) == Some(attachment) {
            self.leave(to);
        }
    }
}
