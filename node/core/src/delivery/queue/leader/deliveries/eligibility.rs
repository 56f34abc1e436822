//! Which consumers are served: not one that is late, having let a delivery time out, and in a queue with a single
//! active consumer only the first in line. Invariant: both follow from what gateways report, so a new leader decides as
//! its predecessor did.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use model::NodeId;
use model::controller::topology::Arguments;
use model::cursor::ackset::ConsumerId;
use model::planted::{self, Bug};

use super::{Consumer, Deliveries, Now};
use crate::delivery::queue::sync_state::Rank;

#[derive(Default)]
pub(super) struct Eligibility {
    /// `x-single-active-consumer`.
    is_single: bool,
    /// A higher `x-priority` goes first, as in RabbitMQ's quorum queues.
    heeds_priority: bool,
    /// The queue has a consumer timeout.
    pub(super) times_out: bool,
    pub(super) active: Option<ConsumerId>,
    last_rank: Rank,
    /// The timed-out deliveries that each late consumer has yet to answer.
    late: BTreeMap<ConsumerId, BTreeSet<i64>>,
    /// The consumers whose answers a quota delays, and which therefore cannot become late.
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

    /// The place of a consumer that had `before`, or else the last one.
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

    /// Changes what a late consumer has yet to answer. Returns whether that ends its lateness.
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
    /// Whether the single active consumer must wait, because the one before it still holds messages.
    pub(super) fn hands_over(&self) -> bool {
        let Some(active) = self.eligibility.active else { return false };
        self.consumers.iter().any(|(id, other)| *id != active && !other.gets && self.dispatch.count_of(*id) > 0)
    }

    /// Passes a consumer over until it answers this delivery, and sends it to the end of the line.
    pub(super) fn mark_late(&mut self, id: ConsumerId, offset: i64) {
        let Some(consumer) = self.consumers.get_mut(&id).filter(|_| !planted::is(Bug::HungConsumerFed)) else { return };
        if !self.eligibility.late.contains_key(&id) {
            consumer.rank = self.eligibility.rank(None);
        }
        self.eligibility.late.entry(id).or_default().insert(offset);
    }

    /// Notes whether a quota delays the consumer's answers. Its timeouts start anew when that ends.
    pub(super) fn set_renewing(&mut self, id: ConsumerId, renews: bool, deadline: i64) {
        if renews {
            self.eligibility.renewing.insert(id);
        } else if self.eligibility.renewing.remove(&id) && self.eligibility.times_out {
            self.dispatch.renew(id, deadline);
        }
    }

    /// Gives the consumers whose answers a quota delays until `deadline`.
    pub fn renew(&mut self, deadline: i64) {
        for id in &self.eligibility.renewing {
            self.dispatch.renew(*id, deadline);
        }
    }

    /// Ends the deliveries whose consumer timeout has passed. Returns each offset, and whether its consumer is to
    /// blame: the message has left this node, and `answers` holds for the consumer's gateway.
    pub fn overdue(&mut self, now: Now, count_max: usize, answers: impl Fn(NodeId) -> bool) -> Vec<(i64, bool)> {
        let outboxes = self.gateways.values().flat_map(|gateway| &gateway.outbox);
        let unsent: BTreeSet<i64> = outboxes.map(|outgoing| outgoing.offset).collect();

        let mut overdue = Vec::new();
        for (id, offset) in self.dispatch.overdue(now.steady, count_max) {
            let has_answered = self.consumers.get(&id).is_some_and(|consumer| answers(consumer.gateway));
            overdue.push((offset, has_answered && !unsent.contains(&offset)));
            self.mark_late(id, offset);
        }
        self.recount();
        overdue
    }
}
