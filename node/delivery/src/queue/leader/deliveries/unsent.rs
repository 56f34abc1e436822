//! Decides what becomes of a consumer's unsent deliveries when its credit falls or the consumer leaves.
//!
//! Invariant: each consumer receives the messages without the redelivered flag in log order. Other consumers may have
//! received later messages, so an unsent first delivery is *withheld*: it stays assigned to its consumer, and is sent
//! once that consumer has credit for it. Only a consumer that cancels or leaves passes it on, and then with the flag.
use std::collections::VecDeque;

use model::cursor::ackset::ConsumerId;

use super::{Deliveries, Outgoing};

impl Deliveries {
    /// Stops sending to a consumer whose credit has fallen. A queue's only consumer keeps no unsent message.
    pub(super) fn withhold_unsent(&mut self, id: ConsumerId) {
        if self.consumers.len() == 1 {
            return self.free_unsent(id);
        }
        let (flagged, first): (VecDeque<_>, VecDeque<_>) =
            self.take_unsent(id).into_iter().partition(|outgoing| outgoing.redelivered);
        self.dispatch.applied(flagged.iter().map(|outgoing| (outgoing.offset, outgoing.offset + 1)));

        if !first.is_empty()
            && let Some(gateway) = self.consumers.get(&id).and_then(|consumer| self.gateways.get_mut(&consumer.gateway))
        {
            gateway.withheld.insert(id, first);
        }
    }

    /// Makes a consumer's unsent messages available again. They count as delivered only if there are other consumers.
    pub(super) fn free_unsent(&mut self, id: ConsumerId) {
        let is_alone = self.consumers.len() == 1;
        for Outgoing { offset, redelivered, .. } in self.take_unsent(id) {
            if is_alone && !redelivered {
                self.history.own.remove(offset, offset + 1);
            }
            self.dispatch.applied([(offset, offset + 1)]);
        }
    }

    /// Returns withheld deliveries to their outbox, as far as their consumers have credit. This must precede every
    /// assignment of messages, which would otherwise overtake them.
    pub(super) fn resume_withheld(&mut self) {
        for gateway in self.gateways.values_mut() {
            for (id, withheld) in &mut gateway.withheld {
                let credit = self.consumers.get(id).map_or(0, |consumer| consumer.credit);
                let held = self.dispatch.count_of(*id);
                let room = |withheld_count: usize| credit.saturating_sub(held.saturating_sub(withheld_count));
                if room(withheld.len()) == 0 {
                    continue;
                }

                // A purge or the consumer timeout may have ended a delivery.
                withheld.retain(|outgoing| self.dispatch.holder(outgoing.offset) == Some(*id));
                let count = room(withheld.len()).min(withheld.len());
                gateway.outbox.extend(withheld.drain(..count));
            }
            gateway.withheld.retain(|_, withheld| !withheld.is_empty());
        }
    }

    /// Removes a consumer's deliveries from the outbox and from the withheld ones. Returns those that the consumer
    /// still holds, in the order of their assignment.
    fn take_unsent(&mut self, id: ConsumerId) -> VecDeque<Outgoing> {
        let Some(consumer) = self.consumers.get(&id) else { return VecDeque::new() };
        let Some(gateway) = self.gateways.get_mut(&consumer.gateway) else { return VecDeque::new() };

        let (mut unsent, others): (VecDeque<_>, VecDeque<_>) =
            gateway.outbox.drain(..).partition(|outgoing| outgoing.consumer == consumer.number);
        gateway.outbox = others;
        unsent.extend(gateway.withheld.remove(&id).unwrap_or_default());
        // Another consumer may have acknowledged a message meanwhile.
        unsent.retain(|outgoing| self.dispatch.holder(outgoing.offset) == Some(id));
        unsent
    }
}
