//! Keeps the leader's list of consumers equal to what their gateways report, and refuses the consumers that may not
//! join. Invariant: removing a consumer frees its messages at once.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use model::NodeId;
use model::cursor::ackset::{AckSet, ConsumerId};
use model::planted::{self, Bug};

use super::{Consumer, Deliveries, Gateway, Phase, StaleAttachment};
use crate::base::Pace;
use crate::delivery::queue::leader::ConsumerSync;
use crate::delivery::queue::responses::NotAdmitted;
use crate::delivery::queue::sync_state::{Ranks, SyncState};
use crate::delivery::types::CREDIT_MAX;
use crate::rpc::queues::{Attachment, ConsumerState};

impl Deliveries {
    /// Updates the consumers of one gateway, and returns those that are refused.
    pub fn sync_consumers(
        &mut self,
        cursor: &AckSet,
        synced: &ConsumerSync,
        phase: Phase,
        deadline: i64,
    ) -> Result<Vec<(u64, NotAdmitted)>, StaleAttachment> {
        let ConsumerSync { from, attachment, all, .. } = *synced;
        if self.is_stale(from, attachment) {
            return Err(StaleAttachment);
        }
        // Other consumers have moved up while a gateway was away, unless the leader was new and waited for it.
        let keeps_ranks = phase != Phase::Settled || self.attachment(from).is_some();
        if self.attachment(from) != Some(attachment) {
            self.leave(from);
            self.open(from, attachment);
        }

        // Remove consumers before adding any: one of them may be exclusive.
        self.gone(from, synced.gone.iter().copied());
        if all {
            let named: BTreeSet<u64> = synced.consumers.iter().map(|state| state.consumer).collect();
            let gateway = self.gateways.get(&from).into_iter();
            let others: Vec<u64> = gateway.flat_map(|gateway| gateway.consumers.keys().copied()).collect();
            self.gone(from, others.into_iter().filter(|consumer| !named.contains(consumer)));
        }

        // New consumers come last, or an exclusive one that has left would get its successor refused.
        let joins = |state: &ConsumerState| synced.sync_states.get(&state.consumer).is_some_and(|one| one.joins);
        let mut consumers: Vec<&ConsumerState> = synced.consumers.iter().collect();
        consumers.sort_by_key(|state| (self.id(from, state.consumer).is_none(), joins(state)));

        let mut refused = Vec::new();
        for state in consumers {
            if let Some(id) = self.id(from, state.consumer) {
                self.update(id, state, all);
                continue;
            }
            // A gateway that has yet to report may have an exclusive consumer, or an earlier one. This one asks again.
            if phase == Phase::Discovering && joins(state) && state.holds.is_empty() {
                continue;
            }
            let mut sync_state = synced.sync_states.get(&state.consumer).copied();
            if let Some(sync_state) = &mut sync_state
                && (!keeps_ranks || planted::is(Bug::PlacesForgotten))
            {
                sync_state.rank = None;
            }
            if let Err(why) = self.admit(cursor, from, state, sync_state, deadline) {
                refused.push((state.consumer, why));
            }
        }

        for state in &synced.consumers {
            if let Some(id) = self.id(from, state.consumer) {
                let renews = synced.sync_states.get(&state.consumer).is_some_and(|sync_state| sync_state.renews);
                self.set_renewing(id, renews, deadline);
            }
        }

        if all && refused.is_empty() {
            self.silent_nodes.mark_back(from);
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

    /// The places of those reported consumers that are admitted.
    pub fn ranks(&self, synced: &ConsumerSync) -> Ranks {
        let rank = |number: &u64| Some((*number, self.consumers.get(&self.id(synced.from, *number)?)?.rank));
        synced.sync_states.keys().filter_map(rank).collect()
    }

    /// `has_holds` says that `state` lists the messages that the consumer holds.
    fn update(&mut self, id: ConsumerId, state: &ConsumerState, has_holds: bool) {
        self.set_credit(id, state.credit.min(CREDIT_MAX) as usize);
        if let Some(known) = self.consumers.get_mut(&id) {
            known.exclusive = state.exclusive;
            known.gets = state.gets;
        }

        // A delivery that never reached the gateway will not be answered.
        if has_holds {
            let is_held = |offset: &i64| {
                let hold = state.holds.get(state.holds.partition_point(|hold| hold.end <= *offset));
                hold.is_some_and(|hold| hold.first <= *offset)
            };
            self.eligibility.update_late(id, |late| late.retain(is_held));
        }
    }

    fn admit(
        &mut self,
        cursor: &AckSet,
        from: NodeId,
        state: &ConsumerState,
        sync_state: Option<SyncState>,
        deadline: i64,
    ) -> Result<(), NotAdmitted> {
        let ConsumerState { consumer: number, priority, exclusive, max_rate, gets, .. } = *state;
        if self.silent_nodes.has_lost(from, &state.holds) {
            return Err(NotAdmitted::MessagesLost);
        }
        let mut others = self.consumers.values().filter(|other| !other.gets && !gets);
        if others.any(|other| other.exclusive || exclusive) {
            return Err(NotAdmitted::Exclusive);
        }

        // A released build remembers no place, but a consumer that holds messages was the active one.
        let by_holds = if state.holds.is_empty() { None } else { Some(0) };
        let rank = self.eligibility.rank(sync_state.and_then(|sync_state| sync_state.rank).or(by_holds));
        let credit = state.credit.min(CREDIT_MAX) as usize;
        let pace = max_rate.map(Pace::new);
        let id = self.add(Consumer { gateway: from, number, credit, priority, exclusive, pace, gets, rank });

        // A message that the consumer has not answered, and that is no longer its own, has timed out.
        let may_be_late = self.eligibility.times_out && sync_state.is_some_and(|sync_state| !sync_state.settles);
        for hold in &state.holds {
            for offset in hold.first.max(0)..hold.end.min(cursor.state().next) {
                let is_current = cursor.is_live(offset) && cursor.exception(offset).failures == hold.failures;
                if !(is_current && self.dispatch.claim(id, offset, deadline)) && may_be_late {
                    self.mark_late(id, offset);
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

    /// Lowering the credit frees all unsent deliveries of the consumer. They count as seen only if there are other
    /// consumers, which may have got later messages: first deliveries come in order.
    fn set_credit(&mut self, id: ConsumerId, credit: usize) {
        let is_alone = self.consumers.len() == 1;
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
                if is_alone && !outgoing.redelivered {
                    self.seen.remove(outgoing.offset, outgoing.offset + 1);
                }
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
        self.eligibility.update_late(id, BTreeSet::clear);
        self.eligibility.renewing.remove(&id);
        let held = if planted::is(Bug::UnackedOrphaned) { Vec::new() } else { self.dispatch.held(id) };
        self.dispatch.remove(id);
        self.dispatch.applied(held.into_iter().map(|offset| (offset, offset + 1)));
    }

    /// Recounts the consumers and picks the single active one.
    pub(super) fn recount(&mut self) {
        let consuming = self.consumers.values().filter(|consumer| !consumer.gets);
        self.consuming = consuming.clone().count() as u64;

        let mut levels = consuming.map(|consumer| consumer.priority);
        let first = levels.next();
        self.mixed = !self.eligibility.serves_all() || levels.any(|level| Some(level) != first);
        self.mixed |= self.consumers.values().any(|consumer| consumer.pace.is_some());
        self.eligibility.choose_active(&self.consumers);
    }
}
