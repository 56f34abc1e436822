//! Keeps the leader's list of consumers in sync with the reports of their gateways, and rejects consumers that may not
//! join.
//!
//! Invariant: removing a consumer frees its messages for redelivery immediately, without a write to the log.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use model::NodeId;
use model::cursor::ackset::{AckSet, ConsumerId};
use model::planted::{self, Bug};
use node_cluster::Pace;
use node_peer::rpc::queues::{Attachment, ConsumerState, Rank};

use super::pushes::PUSH_BYTES_FIRST;
use super::{Consumer, Deliveries, Gateway, Phase, StaleAttachment};
use crate::queue::leader::ConsumerSync;
use crate::types::CREDIT_MAX;

impl Deliveries {
    /// Applies a gateway's report of its consumers. Returns the numbers of the rejected consumers. The messages that
    /// newly admitted consumers already hold time out at `deadline`.
    pub fn sync_consumers(
        &mut self,
        cursor: &AckSet,
        synced: &ConsumerSync,
        phase: Phase,
        deadline: i64,
    ) -> Result<Vec<u64>, StaleAttachment> {
        let ConsumerSync { from, attachment, all, .. } = *synced;
        if self.is_stale(from, attachment) {
            return Err(StaleAttachment);
        }
        // The consumers of a dropped gateway lose their ranks, because other consumers have moved up in the meantime.
        // Ranks are kept if the gateway is still attached, or if a new leader is still waiting for reports.
        let keeps_ranks = phase != Phase::Settled || self.attachment(from).is_some();
        if self.attachment(from) != Some(attachment) {
            self.leave(from);
            self.open(from, attachment);
        }
        if let Some(gateway) = self.gateways.get_mut(&from) {
            gateway.has_synced = true;
        }

        // Remove consumers before adding any, because a departed exclusive consumer would block the new ones.
        self.gone(from, synced.gone.iter().copied());
        if all {
            let named: BTreeSet<u64> = synced.consumers.iter().map(|state| state.consumer).collect();
            let gateway = self.gateways.get(&from).into_iter();
            let others: Vec<u64> = gateway.flat_map(|gateway| gateway.consumers.keys().copied()).collect();
            self.gone(from, others.into_iter().filter(|consumer| !named.contains(consumer)));
        }

        // Handle new consumers last. Otherwise an exclusive consumer that this report cancels would cause its successor
        // to be rejected.
        let joins = |state: &ConsumerState| state.status.is_some_and(|status| status.joins);
        let mut consumers: Vec<&ConsumerState> = synced.consumers.iter().collect();
        consumers.sort_by_key(|state| (self.id(from, state.consumer).is_none(), joins(state)));

        let mut refused = Vec::new();
        for state in consumers {
            if let Some(id) = self.id(from, state.consumer) {
                self.update(id, state, all);
                continue;
            }
            // A gateway that has not reported yet may have an exclusive or an older consumer. Skip the new consumer for
            // now; its gateway reports it again.
            if phase == Phase::Discovering && joins(state) && state.holds.is_empty() {
                continue;
            }
            let rank = state.status.and_then(|status| status.rank);
            let rank = rank.filter(|_| keeps_ranks && !planted::is(Bug::PlacesForgotten));
            if !self.admit(cursor, from, state, rank, deadline) {
                refused.push(state.consumer);
            }
        }

        for state in &synced.consumers {
            if let Some(id) = self.id(from, state.consumer) {
                self.set_renewing(id, state.status.is_some_and(|status| status.renews), deadline);
            }
        }

        if all && refused.is_empty() {
            self.silent_nodes.mark_back(from);
        }
        self.recount();
        Ok(refused)
    }

    /// Whether `attachment` has ended, or the gateway has replaced it with a later attachment of the same session.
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
            withheld: BTreeMap::new(),
            pushing: false,
            pushes: 0,
            push_bytes: PUSH_BYTES_FIRST,
            has_synced: false,
            boot: None,
            silent_checks: 0,
        };
        self.gateways.insert(node, gateway);
    }

    /// Returns the ranks of the admitted consumers in a gateway's report. The gateway keeps them for the next leader.
    pub fn ranks(&self, synced: &ConsumerSync) -> BTreeMap<u64, Rank> {
        let rank = |number: u64| Some((number, self.consumers.get(&self.id(synced.from, number)?)?.rank));
        synced
            .consumers
            .iter()
            .filter(|state| state.status.is_some())
            .filter_map(|state| rank(state.consumer))
            .collect()
    }

    /// Updates a known consumer from its gateway's report. `has_holds` means that `state` lists all messages that the
    /// consumer holds.
    fn update(&mut self, id: ConsumerId, state: &ConsumerState, has_holds: bool) {
        let Some(known) = self.consumers.get_mut(&id) else { return };
        let credit = state.credit.min(CREDIT_MAX) as usize;
        let before = *known;
        *known = Consumer { credit, exclusive: state.exclusive, gets: state.gets, ..before };
        self.dispatch.set_credit(id, credit);
        if state.gets && !before.gets {
            self.free_unsent(id);
        } else if credit < before.credit {
            self.withhold_unsent(id);
        }

        // Stop waiting for timed-out deliveries that never reached the gateway, because the consumer cannot settle
        // them.
        if has_holds {
            let is_held = |offset: &i64| {
                let hold = state.holds.get(state.holds.partition_point(|hold| hold.end <= *offset));
                hold.is_some_and(|hold| hold.first <= *offset)
            };
            self.eligibility.update_late(id, |late| late.retain(is_held));
        }
    }

    /// Adds a consumer that this leader does not know yet, and claims the messages that the consumer already holds.
    /// Returns false if those messages were redelivered, or if the consumer conflicts with an exclusive consumer.
    fn admit(
        &mut self,
        cursor: &AckSet,
        from: NodeId,
        state: &ConsumerState,
        rank: Option<Rank>,
        deadline: i64,
    ) -> bool {
        let ConsumerState { consumer: number, priority, exclusive, max_rate, gets, .. } = *state;
        let mut others = self.consumers.values().filter(|other| !other.gets && !gets);
        if self.silent_nodes.has_lost(from, &state.holds) || others.any(|other| other.exclusive || exclusive) {
            return false;
        }

        // A gateway may have missed the response with the rank. A consumer that holds messages must have been the
        // active consumer, so it ranks first.
        let by_holds = if state.holds.is_empty() { None } else { Some(0) };
        let rank = self.eligibility.rank(rank.or(by_holds));
        let credit = state.credit.min(CREDIT_MAX) as usize;
        let pace = max_rate.map(Pace::new);
        let id = self.add(Consumer { gateway: from, number, credit, priority, exclusive, pace, gets, rank });

        // If the consumer still holds an unsettled message that it can no longer claim, that delivery has timed out.
        let may_be_late = self.eligibility.times_out && state.status.is_some_and(|status| !status.settles);
        for hold in &state.holds {
            for offset in hold.first.max(0)..hold.end.min(cursor.state().next) {
                let is_current = cursor.is_live(offset) && cursor.exception(offset).failures == hold.failures;
                if !(is_current && self.dispatch.claim(id, offset, deadline)) && may_be_late {
                    self.mark_late(id, offset);
                }
            }
        }
        true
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

    /// Removes the given consumers of the gateway `from`, and frees their messages for redelivery.
    pub fn gone(&mut self, from: NodeId, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            let Some(gateway) = self.gateways.get_mut(&from) else { return };
            let Some(id) = gateway.consumers.remove(&number) else { continue };
            self.free_unsent(id);
            self.forget(id);
        }
        self.recount();
    }

    /// Removes a gateway and its consumers, ends its attachment, and frees their messages for redelivery.
    pub fn leave(&mut self, node: NodeId) {
        let listed = self.gateways.get(&node).into_iter().flat_map(|gateway| gateway.consumers.values());
        let ids: Vec<ConsumerId> = listed.copied().collect();
        for id in ids {
            self.free_unsent(id);
        }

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

    /// Recomputes the consumer count, the delivery mode and the single active consumer after the consumers have
    /// changed.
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
