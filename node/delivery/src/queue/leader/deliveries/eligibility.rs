//! Decides which consumers of a queue may receive messages.
//!
//! A consumer that lets a delivery time out is *late*, and receives nothing until it settles that delivery. With
//! `x-single-active-consumer`, only the first consumer by *rank*, the order of joining, receives messages.
//!
//! Invariant: lateness and ranks can be rebuilt from the gateways' reports, so a new leader decides as its predecessor
//! did.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use model::NodeId;
use model::controller::topology::Arguments;
use model::cursor::ackset::ConsumerId;
use model::planted::{self, Bug};
use node_peer::rpc::queues::Rank;

use super::{Consumer, Deliveries, Now};

#[derive(Default)]
pub(super) struct Eligibility {
    /// Whether the queue has `x-single-active-consumer`.
    is_single: bool,
    /// Whether `x-priority` takes precedence over rank in choosing the active consumer, as in RabbitMQ's quorum queues.
    heeds_priority: bool,
    /// Whether the queue has a consumer timeout.
    pub(super) times_out: bool,
    pub(super) active: Option<ConsumerId>,
    last_rank: Rank,
    /// The offsets of the timed-out deliveries that each consumer must settle before it receives messages again.
    late: BTreeMap<ConsumerId, BTreeSet<i64>>,
    /// The consumers whose acknowledgements are delayed by a quota. Their deliveries are extended instead of timing
    /// out.
    pub(super) renewing: BTreeSet<ConsumerId>,
}

impl Eligibility {
    pub(super) fn new(rules: &Arguments) -> Self {
        Self {
            is_single: rules.single_active_consumer,
            heeds_priority: rules.queue_type.as_deref() == Some("quorum"),
            times_out: rules.consumer_timeout_ms.is_some(),
            ..Self::default()
        }
    }

    /// Returns the rank for a consumer: its previous rank `before` if there is one, or else a new rank behind all
    /// others.
    pub(super) fn rank(&mut self, before: Option<Rank>) -> Rank {
        let rank = before.unwrap_or(self.last_rank.saturating_add(1));
        self.last_rank = self.last_rank.max(rank);
        rank
    }

    pub(super) fn serves(&self, id: ConsumerId) -> bool {
        if self.is_single { self.active == Some(id) } else { !self.late.contains_key(&id) }
    }

    pub(super) fn serves_all(&self) -> bool {
        !self.is_single && self.late.is_empty()
    }

    /// Applies `change` to a consumer's set of timed-out deliveries, if it has any. Returns true if the set became
    /// empty, which makes the consumer eligible again.
    pub(super) fn update_late(&mut self, id: ConsumerId, change: impl FnOnce(&mut BTreeSet<i64>)) -> bool {
        let Some(late) = self.late.get_mut(&id) else { return false };
        change(late);
        late.is_empty() && self.late.remove(&id).is_some()
    }

    pub(super) fn choose_active(&mut self, consumers: &BTreeMap<ConsumerId, Consumer>) {
        if !self.is_single {
            return;
        }
        let candidates = consumers.iter().filter(|(id, consumer)| !consumer.gets && !self.late.contains_key(id));
        let first = candidates.min_by_key(|(_, consumer)| {
            let priority = if self.heeds_priority { consumer.priority } else { 0 };
            (Reverse(priority), consumer.rank)
        });
        self.active = first.map(|(id, _)| *id);
    }
}

impl Deliveries {
    /// Whether the single active consumer must wait because a previously active consumer still holds messages.
    pub(super) fn hands_over(&self) -> bool {
        let Some(active) = self.eligibility.active else { return false };
        self.consumers.iter().any(|(id, other)| *id != active && !other.gets && self.dispatch.count_of(*id) > 0)
    }

    /// Records that the delivery of `offset` has timed out. The consumer moves to the last rank, and receives no
    /// messages until it settles that delivery.
    pub(super) fn mark_late(&mut self, id: ConsumerId, offset: i64) {
        let Some(consumer) = self.consumers.get_mut(&id).filter(|_| !planted::is(Bug::HungConsumerFed)) else { return };
        if !self.eligibility.late.contains_key(&id) {
            consumer.rank = self.eligibility.rank(None);
        }
        self.eligibility.late.entry(id).or_default().insert(offset);
    }

    /// Records whether a quota delays the consumer's acknowledgements. When the delay ends, the consumer's deliveries
    /// are extended to `deadline`.
    pub(super) fn set_renewing(&mut self, id: ConsumerId, renews: bool, deadline: i64) {
        if renews {
            self.eligibility.renewing.insert(id);
        } else if self.eligibility.renewing.remove(&id) && self.eligibility.times_out {
            self.dispatch.renew(id, deadline);
        }
    }

    /// Extends to `deadline` the deliveries of all consumers whose acknowledgements are delayed by a quota.
    pub fn renew(&mut self, deadline: i64) {
        for id in &self.eligibility.renewing {
            self.dispatch.renew(*id, deadline);
        }
    }

    /// Ends up to `count_max` deliveries whose consumer timeout has passed.
    ///
    /// Returns each offset with a flag that says whether the timeout counts as a failed delivery. It counts only if the
    /// message has left the outbox and `answers` reports the consumer's gateway as responsive.
    pub fn overdue(&mut self, now: Now, count_max: usize, answers: impl Fn(NodeId) -> bool) -> Vec<(i64, bool)> {
        let outboxes = self.gateways.values().flat_map(|gateway| &gateway.outbox);
        let unsent: BTreeSet<i64> = outboxes.map(|outgoing| outgoing.offset).collect();
        let mut withheld = BTreeSet::new();
        for (id, waiting) in self.gateways.values().flat_map(|gateway| &gateway.withheld) {
            withheld.extend(waiting.iter().map(|outgoing| (*id, outgoing.offset)));
        }

        let mut overdue = Vec::new();
        for (id, offset) in self.dispatch.overdue(now.steady, count_max) {
            // The consumer never receives a withheld message that has timed out, so it could not settle it.
            if withheld.contains(&(id, offset)) {
                overdue.push((offset, false));
                continue;
            }
            let has_answered = self.consumers.get(&id).is_some_and(|consumer| answers(consumer.gateway));
            overdue.push((offset, has_answered && !unsent.contains(&offset)));
            self.mark_late(id, offset);
        }
        self.recount();
        overdue
    }
}
