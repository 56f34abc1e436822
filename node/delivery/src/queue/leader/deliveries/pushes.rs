//! Splits each gateway's unsent deliveries into numbered batches, called pushes.
//!
//! Invariant: at most one push per gateway is in flight, so the gateway receives its deliveries in order.
use model::NodeId;
use node_peer::rpc::queues::Attachment;

use super::{Deliveries, Outgoing, Push, Receipt};

/// The maximum number of messages in one push to a gateway.
const PUSH_MAX: usize = 256;
/// The byte limit of a push grows while the gateway keeps up, and shrinks when it declines messages, because those were
/// read and sent in vain.
pub(super) const PUSH_BYTES_FIRST: usize = 64 << 10;
const PUSH_BYTES_MIN: usize = 16 << 10;
const PUSH_BYTES_MAX: usize = 1 << 20;

impl Deliveries {
    /// Takes the next batch of unsent deliveries for each gateway that has no push in flight. The caller must send
    /// them.
    pub fn pushes(&mut self) -> Vec<Push> {
        let mut pushes = Vec::new();
        for (node, gateway) in &mut self.gateways {
            if gateway.pushing || gateway.outbox.is_empty() {
                continue;
            }
            gateway.pushing = true;
            gateway.pushes += 1;
            gateway.has_synced = false;

            let count = gateway.outbox.len().min(PUSH_MAX);
            let items = gateway.outbox.drain(..count).collect();
            let bytes_max = gateway.push_bytes;
            pushes.push(Push { to: *node, attachment: gateway.attachment, number: gateway.pushes, items, bytes_max });
        }
        pushes
    }

    /// Whether a message is assigned to a consumer on a reachable node, but has not reached that node's gateway.
    pub fn has_unsent(&self, is_reachable: impl Fn(NodeId) -> bool) -> bool {
        let mut reachable = self.gateways.iter().filter(|(node, _)| is_reachable(**node));
        reachable.any(|(_, gateway)| gateway.pushing || !gateway.outbox.is_empty())
    }

    /// Completes the push in flight to the gateway `to`. The deliveries in `left` were not sent, and return to the
    /// front of the gateway's outbox.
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

    /// Adapts the size of the gateway's pushes, and stops sending to the consumers that the gateway has paused.
    pub fn follow_receipt(&mut self, to: NodeId, attachment: Attachment, receipt: &Receipt) {
        let Some(gateway) = self.gateways.get_mut(&to).filter(|gateway| gateway.attachment == attachment) else {
            return;
        };
        if receipt.has_declined {
            gateway.push_bytes = PUSH_BYTES_MIN;
        } else if receipt.was_full && receipt.paused.is_empty() {
            gateway.push_bytes = (4 * gateway.push_bytes).min(PUSH_BYTES_MAX);
        }

        // A report may have overtaken the response, and may even have resumed the consumer. Its credit then stands.
        let has_synced = gateway.has_synced;
        for number in &receipt.paused {
            let Some(id) = self.id(to, *number) else { continue };
            let Some(consumer) = self.consumers.get_mut(&id) else { continue };
            if has_synced && consumer.credit > 0 {
                continue;
            }
            consumer.credit = 0;
            self.dispatch.set_credit(id, 0);
            if consumer.gets { self.free_unsent(id) } else { self.withhold_unsent(id) }
        }
    }

    /// Drops a gateway that has rejected a push for `attachment`, unless the gateway has attached again since.
    pub fn drop_stale(&mut self, to: NodeId, attachment: Attachment) {
        if self.attachment(to) == Some(attachment) {
            self.leave(to);
        }
    }
}

#[cfg(test)]
mod tests {
    use model::controller::topology::Arguments;
    use node_peer::rpc::queues::ConsumerState;

    use super::*;
    use crate::queue::leader::deliveries::Phase;
    use crate::queue::leader::tests::published;
    use crate::queue::leader::{ConsumerSync, Now};

    const GATEWAY: NodeId = NodeId(2);

    #[test]
    fn a_declined_message_waits_until_its_consumer_resumes_even_if_that_report_comes_first() {
        let cursor = published(2);
        let attachment = Attachment { session: 7, number: 1 };
        let consumers = vec![ConsumerState { consumer: 1, credit: 9, ..ConsumerState::default() }];
        let synced = ConsumerSync { from: GATEWAY, attachment, all: true, consumers, gone: Vec::new() };
        let report = |deliveries: &mut Deliveries| {
            assert!(deliveries.sync_consumers(&cursor, &synced, Phase::Settled, 1_000).is_ok());
        };
        let next_push = |deliveries: &mut Deliveries| {
            deliveries.deliver(&cursor, Now::default(), 1_000);
            deliveries.pushes().pop()
        };

        for is_overtaken in [false, true] {
            let mut deliveries = Deliveries::new(0, &Arguments::default());
            report(&mut deliveries);
            let declined = next_push(&mut deliveries).unwrap().items.split_off(1);
            if is_overtaken {
                report(&mut deliveries);
            }

            deliveries.pushed(GATEWAY, attachment, declined);
            let receipt = Receipt { paused: vec![1], has_declined: true, was_full: false };
            deliveries.follow_receipt(GATEWAY, attachment, &receipt);
            if !is_overtaken {
                assert!(next_push(&mut deliveries).is_none());
                report(&mut deliveries);
            }

            let Push { items, bytes_max, .. } = next_push(&mut deliveries).unwrap();
            assert!(matches!(items[..], [Outgoing { consumer: 1, offset: 1, failures: 0, redelivered: false, .. }]));
            assert_eq!(bytes_max, PUSH_BYTES_MIN);
        }
    }
}
