//! Keeps the leader's list of consumers equal to what their gateways report, and refuses the consumers that may not
//! join. Invariant: removing a consumer frees its messages at once.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use model::NodeId;
use model::cursor::ackset::{AckSet, ConsumerId};
use model::planted::{self, Bug};

use super::{Consumer, ConsumerUpdate, Deliveries, Gateway, StaleAttachment};
use crate::peer::queues::{Attachment, ConsumerState};
use crate::queues::answers::NotAdmitted;
use crate::queues::leader::pace::Pace;
use crate::queues::types::CREDIT_MAX;

impl Deliveries {
    /// Updates the consumers of one gateway, and returns those that are refused.
    pub fn sync_consumers(
        &mut self,
        cursor: &AckSet,
        update: ConsumerUpdate<'_>,
        deadline: i64,
    ) -> Result<Vec<(u64, NotAdmitted)>, StaleAttachment> {
        let ConsumerUpdate { from, attachment, all, consumers } = update;
        if self.is_stale(from, attachment) {
            return Err(StaleAttachment);
        }
        if self.attachment(from) != Some(attachment) {
            self.leave(from);
            self.open(from, attachment);
        }

        if all {
            let named: BTreeSet<u64> = consumers.iter().map(|state| state.consumer).collect();
            let gateway = self.gateways.get(&from).into_iter();
            let others: Vec<u64> = gateway.flat_map(|gateway| gateway.consumers.keys().copied()).collect();
            self.gone(from, others.into_iter().filter(|consumer| !named.contains(consumer)));
        }

        // New consumers come last, or an exclusive one that has left would get its successor refused.
        let mut consumers: Vec<&ConsumerState> = consumers.iter().collect();
        consumers.sort_by_key(|state| self.id(from, state.consumer).is_none());
        let mut refused = Vec::new();
        for state in consumers {
            if let Err(why) = self.admit(cursor, from, state, deadline) {
                refused.push((state.consumer, why));
            }
        }

        if all && refused.is_empty() {
            self.strays.mark_back(from);
        }
        self.recount();
        Ok(refused)
    }

    /// Whether the gateway has made a later attachment in the same session, or this one has ended.
    fn is_stale(&self, node: NodeId, attachment: Attachment) -> bool {
        match (self.attachment(node), self.ended.get(&node)) {
            (Some(current), _) => current.session == attachment.session && current.number > attachment.number,
            (None, Some(ended)) => ended.session == attachment.session && ended.number >= attachment.number,
            (None, None) => false,
        }
    }

    fn open(&mut self, node: NodeId, attachment: Attachment) {
        let gateway = Gateway {
            attachment,
            consumers: BTreeMap::new(),
            outbox: VecDeque::new(),
            pushing: false,
            pushes: 0,
            boot: None,
            silent_checks: 0,
        };
        self.gateways.insert(node, gateway);
    }

    fn admit(
        &mut self,
        cursor: &AckSet,
        from: NodeId,
        state: &ConsumerState,
        deadline: i64,
    ) -> Result<(), NotAdmitted> {
        let ConsumerState { consumer: number, priority, exclusive, max_rate, gets, .. } = *state;
        let credit = state.credit.min(CREDIT_MAX) as usize;
        if let Some(id) = self.id(from, number) {
            self.set_credit(id, credit);
            if let Some(known) = self.consumers.get_mut(&id) {
                known.exclusive = exclusive;
                known.gets = gets;
            }
            return Ok(());
        }

        if self.strays.has_lost(from, &state.holds) {
            return Err(NotAdmitted::MessagesLost);
        }
        let mut others = self.consumers.values().filter(|other| !other.gets && !gets);
        if others.any(|other| other.exclusive || exclusive) {
            return Err(NotAdmitted::Exclusive);
        }

        let pace = max_rate.map(Pace::new);
        let id = self.add(Consumer { gateway: from, number, credit, priority, exclusive, pace, gets });
        for hold in &state.holds {
            for offset in hold.first.max(cursor.state().floor)..hold.end.min(cursor.state().next) {
                if cursor.is_live(offset) && cursor.exception(offset).failures == hold.failures {
                    self.dispatch.claim(id, offset, deadline);
                }
            }
        }
        Ok(())
    }

    pub(super) fn add(&mut self, consumer: Consumer) -> ConsumerId {
        self.last += 1;
        let id = ConsumerId(self.last);
        if let Some(gateway) = self.gateways.get_mut(&consumer.gateway) {
            gateway.consumers.insert(consumer.number, id);
        }
        self.dispatch.set_credit(id, consumer.credit);
        self.consumers.insert(id, consumer);
        id
    }

    pub(super) fn id(&self, from: NodeId, number: u64) -> Option<ConsumerId> {
        self.gateways.get(&from)?.consumers.get(&number).copied()
    }

    /// Lowering the credit frees all unsent deliveries of the consumer.
    fn set_credit(&mut self, id: ConsumerId, credit: usize) {
        let Some(consumer) = self.consumers.get_mut(&id) else { return };
        let less = std::mem::replace(&mut consumer.credit, credit) > credit;
        self.dispatch.set_credit(id, credit);
        if !less {
            return;
        }

        let Some(gateway) = self.gateways.get_mut(&consumer.gateway) else { return };
        let mut freed = Vec::new();
        for outgoing in std::mem::take(&mut gateway.outbox) {
            if outgoing.consumer != consumer.number {
                gateway.outbox.push_back(outgoing);
            } else if self.dispatch.holder(outgoing.offset) == Some(id) {
                // The holder is checked because another consumer may have acknowledged the message meanwhile.
                freed.push((outgoing.offset, outgoing.offset + 1));
            }
        }
        self.dispatch.applied(freed);
    }

    /// Removes consumers and frees their messages.
    pub fn gone(&mut self, from: NodeId, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            let Some(gateway) = self.gateways.get_mut(&from) else { return };
            let Some(id) = gateway.consumers.remove(&number) else { continue };
            gateway.outbox.retain(|outgoing| outgoing.consumer != number);
            self.forget(id);
        }
        self.recount();
    }

    /// Removes a gateway with its consumers.
    pub fn leave(&mut self, node: NodeId) {
        let Some(gateway) = self.gateways.remove(&node) else { return };
        self.ended.insert(node, gateway.attachment);
        for id in gateway.consumers.into_values() {
            self.forget(id);
        }
        self.recount();
    }

    fn forget(&mut self, id: ConsumerId) {
        self.consumers.remove(&id);
        let held = if planted::is(Bug::UnackedOrphaned) { Vec::new() } else { self.dispatch.held(id) };
        self.dispatch.remove(id);
        self.dispatch.applied(held.into_iter().map(|offset| (offset, offset + 1)));
    }

    /// Recounts the consumers and picks the single active one. It prefers one that holds messages, then the current
    /// one, then the highest priority, then the oldest.
    fn recount(&mut self) {
        let consuming = self.consumers.values().filter(|consumer| !consumer.gets);
        self.consuming = consuming.clone().count() as u64;
        let mut levels = consuming.map(|consumer| consumer.priority);
        let first = levels.next();
        self.mixed = self.single || levels.any(|level| Some(level) != first);
        self.mixed |= self.consumers.values().any(|consumer| consumer.pace.is_some());
        if !self.single {
            return;
        }

        let candidates = self.consumers.iter().filter(|(_, consumer)| !consumer.gets);
        let rank = |(id, consumer): &(&ConsumerId, &Consumer)| {
            let works = self.dispatch.count_of(**id) > 0;
            (works, self.active == Some(**id), consumer.priority, std::cmp::Reverse(id.0))
        };
        self.active = candidates.max_by_key(rank).map(|(id, _)| *id);
    }
}
