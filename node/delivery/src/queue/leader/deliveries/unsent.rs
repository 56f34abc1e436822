//! Decides what becomes of a consumer's unsent deliveries when its credit falls or the consumer leaves.
//!
//! Invariant: each consumer receives the messages without the redelivered flag in log order. An unsent first delivery
//! returns to the queue without the flag, unless it is *overtaken*: another consumer has been assigned a later message.
//! An overtaken delivery is *withheld*: it stays assigned to its consumer, and is sent once that consumer has credit
//! for it. Only a consumer that cancels or leaves passes it on, and then with the flag.
use std::collections::{BTreeMap, VecDeque};

use model::cursor::ackset::{ConsumerId, Dispatch};

use super::{Consumer, Deliveries, Gateway, Outgoing};

/// The latest deliveries, as far back as they were all assigned to one consumer.
pub(super) struct Streak {
    pub(super) consumer: ConsumerId,
    pub(super) first_serial: u64,
}

impl Streak {
    /// Whether another consumer may receive a message that was assigned after this delivery to the consumer `id`.
    fn is_overtaken(&self, id: ConsumerId, outgoing: &Outgoing, consumer_count: usize) -> bool {
        let is_in_streak = self.consumer == id && outgoing.serial >= self.first_serial;
        consumer_count > 1 && !is_in_streak
    }
}

impl Gateway {
    /// Returns withheld deliveries to the outbox, as far as their consumers have credit. This must precede every
    /// assignment of messages, which would otherwise overtake them.
    pub(super) fn resume_withheld(&mut self, consumers: &BTreeMap<ConsumerId, Consumer>, dispatch: &Dispatch) {
        for (id, withheld) in &mut self.withheld {
            let credit = consumers.get(id).map_or(0, |consumer| consumer.credit);
            let held = dispatch.count_of(*id);
            let room = |withheld_count: usize| credit.saturating_sub(held.saturating_sub(withheld_count));
            if room(withheld.len()) == 0 {
                continue;
            }

            // A purge or the consumer timeout may have ended a delivery.
            withheld.retain(|outgoing| dispatch.holder(outgoing.offset) == Some(*id));
            let count = room(withheld.len()).min(withheld.len());
            self.outbox.extend(withheld.drain(..count));
        }
        self.withheld.retain(|_, withheld| !withheld.is_empty());
    }
}

impl Deliveries {
    /// Stops sending to a consumer whose credit has fallen.
    pub(super) fn withhold_unsent(&mut self, id: ConsumerId) {
        let mut withheld = VecDeque::new();
        for outgoing in self.take_unsent(id) {
            if !outgoing.redelivered && self.streak.is_overtaken(id, &outgoing, self.consumers.len()) {
                withheld.push_back(outgoing);
            } else {
                self.free(id, &outgoing);
            }
        }

        if !withheld.is_empty()
            && let Some(gateway) = self.consumers.get(&id).and_then(|consumer| self.gateways.get_mut(&consumer.gateway))
        {
            gateway.withheld.insert(id, withheld);
        }
    }

    /// Makes all unsent messages of a consumer available again.
    pub(super) fn free_unsent(&mut self, id: ConsumerId) {
        for outgoing in self.take_unsent(id) {
            self.free(id, &outgoing);
        }
    }

    fn free(&mut self, id: ConsumerId, outgoing: &Outgoing) {
        let Outgoing { offset, redelivered, .. } = *outgoing;
        if !redelivered && !self.streak.is_overtaken(id, outgoing, self.consumers.len()) {
            self.history.own.remove(offset, offset + 1);
        }
        self.dispatch.applied([(offset, offset + 1)]);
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
