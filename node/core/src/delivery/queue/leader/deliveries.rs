//! The leader's unreplicated state: gateways, their consumers, and which consumer holds which message. This file gives
//! messages to consumers and judges their settlements. Pure: the caller passes time and cursor.
//! Bounded: deliveries by credit, unsent ones by `OUTBOX_MAX`.
mod consumers;
mod eligibility;
mod liveness;
mod pushes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use model::NodeId;
use model::controller::topology::Arguments;
use model::cursor::ackset::{AckSet, ConsumerId, Delivery, Dispatch, OffsetSet, Verdict};
use model::planted::{self, Bug};

use self::eligibility::Eligibility;
use super::Now;
use super::silent_nodes::SilentNodes;
use super::stats::LeaderStats;
use crate::base::Pace;
use crate::delivery::queue::sync_state::Rank;
use crate::rpc::channels::ConsumerKey;
use crate::rpc::queues::{Attachment, Settled};

/// Messages that were given to consumers and did not leave for their gateways yet.
const OUTBOX_MAX: usize = 1_024;
/// Stands in for the consumer when a message without a holder is settled.
const NOBODY: ConsumerId = ConsumerId(0);

/// A message on its way to a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Outgoing {
    /// The consumer's number at its gateway.
    pub(super) consumer: u64,
    pub(super) offset: i64,
    pub(super) failures: u32,
    pub(super) redelivered: bool,
}

#[derive(Clone, Copy, Debug)]
struct Consumer {
    gateway: NodeId,
    number: u64,
    credit: usize,
    priority: i32,
    exclusive: bool,
    pace: Option<Pace>,
    gets: bool,
    rank: Rank,
}

impl Consumer {
    fn key(&self) -> ConsumerKey {
        ConsumerKey { gateway: self.gateway, number: self.number }
    }
}

/// A node with consumers.
struct Gateway {
    attachment: Attachment,
    consumers: BTreeMap<u64, ConsumerId>,
    outbox: VecDeque<Outgoing>,
    /// A push is on its way.
    pushing: bool,
    pushes: u64,
    /// The boot id of the gateway's process, once known.
    boot: Option<u64>,
    /// How often in a row it was found silent.
    silent_checks: u32,
}

/// Deliveries of one leader.
#[derive(Clone, Copy, Default)]
struct Sent {
    all: u64,
    /// Deliveries that were marked as redelivered.
    again: u64,
}

/// One push to be made.
pub(super) struct Push {
    pub(super) to: NodeId,
    pub(super) attachment: Attachment,
    pub(super) number: u64,
    pub(super) items: Vec<Outgoing>,
}

/// How much a leader knows of the consumers that its predecessor had, when a gateway reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Other gateways have yet to report.
    Discovering,
    /// Only this gateway has not reported yet.
    LastReport,
    Settled,
}

/// The attachment has ended; the gateway must start a new one.
pub(super) struct StaleAttachment;

pub(super) struct Deliveries {
    dispatch: Dispatch,
    gateways: BTreeMap<NodeId, Gateway>,
    /// The last attachment of each dropped gateway. It must not be reused, since its push numbers would repeat.
    ended: BTreeMap<NodeId, Attachment>,
    consumers: BTreeMap<ConsumerId, Consumer>,
    last: u64,
    /// The number of consumers, without those that only hold messages.
    consuming: u64,
    /// Delivered by this leader.
    seen: OffsetSet,
    sent: Sent,
    silent_nodes: SilentNodes,
    /// An earlier leader may have delivered offsets below this.
    old_below: i64,
    /// Offsets below this were settled once, and count as redelivered after a seek.
    settled_below: i64,
    eligibility: Eligibility,
    /// Priorities, consumers' rate limits or consumers that are passed over require delivery by level.
    mixed: bool,
    /// The queue's rate limit.
    pace: Option<Pace>,
}

impl Deliveries {
    /// An earlier leader may have delivered offsets below `old_below`.
    pub(super) fn new(old_below: i64, rules: &Arguments) -> Self {
        let mut dispatch = Dispatch::default();
        dispatch.offered_below(old_below);
        Self {
            dispatch,
            gateways: BTreeMap::new(),
            ended: BTreeMap::new(),
            consumers: BTreeMap::new(),
            last: NOBODY.0,
            consuming: 0,
            seen: OffsetSet::default(),
            sent: Sent::default(),
            silent_nodes: SilentNodes::default(),
            old_below,
            settled_below: 0,
            eligibility: Eligibility::new(rules),
            mixed: false,
            pace: rules.max_rate.map(Pace::new),
        }
    }

    /// Applies changed rules.
    pub(super) fn set_rules(&mut self, rules: &Arguments) {
        self.eligibility.times_out = rules.consumer_timeout_ms.is_some();
        match (self.pace, rules.max_rate) {
            (Some(pace), Some(rate)) if pace.is(rate) => {}
            (_, rate) => self.pace = rate.map(Pace::new),
        }
    }

    pub(super) fn dispatch(&mut self) -> &mut Dispatch {
        &mut self.dispatch
    }

    /// Whether an earlier leader may have delivered messages that are still unsettled.
    pub(super) fn has_old(&self, cursor: &AckSet) -> bool {
        cursor.state().floor < self.old_below
    }

    pub(super) fn has_consumers(&self) -> bool {
        self.consuming > 0
    }

    /// Whether any other node has consumers.
    pub(super) fn has_remote(&self, me: NodeId) -> bool {
        self.gateways.keys().any(|node| *node != me)
    }

    /// The number of ready messages that no consumer holds. A taken message may be settled or delayed in the cursor
    /// already, since the leader hears of a commit after it is applied.
    pub(super) fn ready(&self, cursor: &AckSet, now_ms: i64) -> u64 {
        let taken = self.dispatch.taken().within(i64::MAX).unwrap_or_default();
        let taken_ready: u64 = taken.into_iter().map(|(from, to)| cursor.ready_in(from, to, now_ms)).sum();
        cursor.counts(now_ms).ready - taken_ready
    }

    /// As [`Self::ready`], without the offsets from `end` on.
    pub(super) fn ready_below(&self, cursor: &AckSet, end: i64, now_ms: i64) -> u64 {
        let later = self.dispatch.untaken(end, cursor.state().next);
        self.ready(cursor, now_ms) - later.map(|(from, to)| cursor.ready_in(from, to, now_ms)).sum::<u64>()
    }

    /// The statistics of deliveries. `timeout_ms` is the consumer timeout, which turns a deadline into a start time.
    pub(super) fn stats(&self, timeout_ms: i64) -> LeaderStats {
        let active = self.eligibility.active.and_then(|id| self.consumers.get(&id));
        LeaderStats {
            taken: self.dispatch.taken_count(),
            unacked: self.dispatch.in_flight() as u64,
            consumers: self.consuming,
            oldest_since: self.dispatch.next_deadline().map(|deadline| deadline.saturating_sub(timeout_ms)),
            delivered: self.sent.all,
            redelivered: self.sent.again,
            single_active: active.map(Consumer::key),
        }
    }

    /// Whether the message is held, or its settlement awaits the commit.
    pub(super) fn is_taken(&self, offset: i64) -> bool {
        self.dispatch.is_taken(offset)
    }

    pub(super) fn holder(&self, offset: i64) -> Option<ConsumerKey> {
        self.consumers.get(&self.dispatch.holder(offset)?).map(Consumer::key)
    }

    pub(super) fn held(&self) -> Vec<(ConsumerKey, usize)> {
        self.consumers.iter().map(|(id, consumer)| (consumer.key(), self.dispatch.count_of(*id))).collect()
    }

    /// Gives messages to consumers: to those of the highest priority first. Returns whether they have all that they
    /// can take.
    pub(super) fn deliver(&mut self, cursor: &AckSet, now: Now, deadline: i64) -> bool {
        let paced = self.pace.map_or(usize::MAX, |pace| pace.room(now.steady));
        let room = self.outbox_room().min(paced);
        if self.mixed {
            self.deliver_by_level(cursor, now, deadline, room);
        } else {
            self.deliver_alike(cursor, now, deadline, room);
        }
        // A full outbox and unread keys say nothing about the consumers: they may still take what is left.
        let is_offered = self.outbox_room() > 0 && !self.dispatch.needs_keys(cursor, now.wall);
        if is_offered {
            self.dispatch.offered_below(cursor.state().next);
        }
        is_offered
    }

    fn outbox_room(&self) -> usize {
        OUTBOX_MAX.saturating_sub(self.gateways.values().map(|gateway| gateway.outbox.len()).sum())
    }

    fn deliver_by_level(&mut self, cursor: &AckSet, now: Now, deadline: i64, mut room: usize) {
        let consuming = self.consumers.values().filter(|consumer| !consumer.gets);
        let levels: BTreeSet<i32> = consuming.map(|consumer| consumer.priority).collect();
        let hands_over = self.hands_over();
        for level in levels.into_iter().rev() {
            for (id, consumer) in &self.consumers {
                let turn = consumer.priority == level && !hands_over && self.eligibility.serves(*id);
                let more = consumer.pace.map_or(usize::MAX, |pace| pace.room(now.steady));
                let credit = consumer.credit.min(self.dispatch.count_of(*id).saturating_add(more));
                self.dispatch.set_credit(*id, if turn && !consumer.gets { credit } else { 0 });
            }
            room -= self.deliver_alike(cursor, now, deadline, room);
        }
        // Restore the credits: the next turn may not deliver by level.
        for (id, consumer) in &self.consumers {
            self.dispatch.set_credit(*id, consumer.credit);
        }
    }

    fn deliver_alike(&mut self, cursor: &AckSet, now: Now, deadline: i64, count_max: usize) -> usize {
        self.settled_below = self.settled_below.max(cursor.state().floor);
        let deliveries = self.dispatch.deliver(cursor, now.wall, deadline, count_max);
        for delivery in &deliveries {
            let Some(consumer) = self.consumers.get_mut(&delivery.consumer) else { continue };
            if let Some(pace) = &mut consumer.pace {
                pace.spend(now.steady);
            }
            let Consumer { gateway, number, .. } = *consumer;
            let outgoing = self.outgoing(delivery, number, now);
            if let Some(gateway) = self.gateways.get_mut(&gateway) {
                gateway.outbox.push_back(outgoing);
            }
        }
        if !deliveries.is_empty() {
            self.seen.remove(0, cursor.state().floor);
        }
        deliveries.len()
    }

    /// Notes a delivery to the consumer that its gateway calls `number`.
    fn outgoing(&mut self, delivery: &Delivery, number: u64, now: Now) -> Outgoing {
        let Delivery { offset, failures, .. } = *delivery;
        let again = self.seen.insert(offset, offset + 1) == 0;
        let redelivered = again || failures > 0 || offset < self.old_below.max(self.settled_below);
        let forgets = planted::is(Bug::FailuresForgotten) && offset < self.old_below;

        if let Some(pace) = &mut self.pace {
            pace.spend(now.steady);
        }
        self.sent.all += 1;
        self.sent.again += u64::from(redelivered);
        self.silent_nodes.delivered(offset);
        Outgoing { consumer: number, offset, failures: if forgets { 0 } else { failures }, redelivered }
    }

    /// Delivers one message, or repeats the one that the consumer holds. `None` if the attachment is unknown.
    pub(super) fn get(
        &mut self,
        cursor: &AckSet,
        from: NodeId,
        attachment: Attachment,
        number: u64,
        now: Now,
        deadline: i64,
    ) -> Option<Option<Outgoing>> {
        if self.attachment(from) != Some(attachment) {
            return None;
        }

        let id = self.id(from, number).unwrap_or_else(|| {
            self.add(Consumer {
                gateway: from,
                number,
                credit: 0,
                priority: 0,
                exclusive: false,
                pace: None,
                gets: true,
                rank: 0,
            })
        });
        if let Some(offset) = self.dispatch.held(id).first().copied() {
            let failures = cursor.exception(offset).failures;
            return Some(Some(Outgoing { consumer: number, offset, failures, redelivered: true }));
        }

        self.settled_below = self.settled_below.max(cursor.state().floor);
        self.seen.remove(0, cursor.state().floor);
        let delivery = self.dispatch.deliver_to(id, cursor, now.wall, deadline);
        Some(delivery.map(|delivery| self.outgoing(&delivery, number, now)))
    }

    /// The verdict to propose; `None` if the settlement is stale.
    pub(super) fn settle(&mut self, cursor: &AckSet, from: NodeId, settled: &Settled, now: Now) -> Option<Verdict> {
        let Settled { consumer, offset, failures, verdict } = *settled;
        let sender = self.id(from, consumer);
        let holder = self.dispatch.holder(offset);
        if sender.is_some_and(|sender| self.eligibility.update_late(sender, |late| _ = late.remove(&offset))) {
            self.recount();
        }
        if !cursor.is_live(offset) {
            if holder.is_some() && holder == sender {
                self.dispatch.applied([(offset, offset + 1)]);
            }
            return None;
        }

        // A late acknowledgement counts even if the message has been redelivered, unless that may free a key on which
        // a consumer works. Of a message that only an earlier leader delivered, the holder may be unknown.
        let frees_no_other = holder.is_none() && self.seen.contains(offset);
        let counts_late = verdict == Verdict::Accept && (self.dispatch.keys().is_none() || frees_no_other);
        match holder {
            Some(holder) if Some(holder) == sender && cursor.exception(offset).failures == failures => {
                self.dispatch.settle(holder, offset);
            }
            Some(holder) if counts_late => drop_flight(&mut self.dispatch, holder, offset),
            Some(_) => return None,
            None if self.dispatch.is_taken(offset) => return None,
            None if !counts_late && cursor.exception(offset).failures != failures => return None,
            None => {
                self.dispatch.claim(NOBODY, offset, now.steady);
                drop_flight(&mut self.dispatch, NOBODY, offset);
            }
        }
        Some(verdict)
    }

    pub(super) fn attachment(&self, node: NodeId) -> Option<Attachment> {
        self.gateways.get(&node).map(|gateway| gateway.attachment)
    }

    /// The earliest consumer timeout, by the steady clock.
    pub(super) fn next_deadline(&self) -> Option<i64> {
        self.dispatch.next_deadline()
    }

    /// When an exhausted rate limit next allows a delivery, by the steady clock.
    pub(super) fn again_at(&self, now: Now) -> Option<i64> {
        let paces = self.pace.into_iter().chain(self.consumers.values().filter_map(|consumer| consumer.pace));
        paces.filter_map(|pace| pace.again_at(now.steady)).min()
    }
}

fn drop_flight(dispatch: &mut Dispatch, holder: ConsumerId, offset: i64) {
    let held = dispatch.settle(holder, offset);
    debug_assert!(held, "{offset} is not with {holder:?}");
}
