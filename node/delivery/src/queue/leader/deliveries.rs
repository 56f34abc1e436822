//! The unreplicated state of a queue's leader: the gateways, their consumers, and which consumer holds which message.
//!
//! This file assigns messages to consumers and validates their settlements. An assigned message waits in the *outbox*
//! of the consumer's gateway until a *push*, one request to that gateway, carries it away. An *attachment* identifies
//! one registration of a gateway with the leader.
//!
//! The code does no I/O; the caller passes the time and the cursor. Deliveries are bounded by the consumers' credit,
//! and the outboxes by `OUTBOX_MAX`.
mod consumers;
mod eligibility;
mod liveness;
mod pushes;
mod redelivery;
mod unsent;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use model::NodeId;
use model::controller::topology::Arguments;
use model::cursor::ackset::{AckSet, ConsumerId, Dispatch, Dispatched, Ranges, Verdict};
use model::planted::{self, Bug};
use node_cluster::Pace;
use node_peer::rpc::channels::ConsumerKey;
use node_peer::rpc::queues::{Attachment, Rank, Settled};

use self::eligibility::Eligibility;
use self::redelivery::DeliveryHistory;
use self::unsent::Streak;
use super::Now;
use super::silent_nodes::SilentNodes;
use super::stats::LeaderStats;

/// No further message is assigned while the outboxes of all gateways hold this many messages.
const OUTBOX_MAX: usize = 1_024;
/// The placeholder consumer that is used to settle a message that no consumer holds.
const NOBODY: ConsumerId = ConsumerId(0);

/// A delivery that the leader has assigned to a consumer and must send to the consumer's gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Outgoing {
    /// The number by which the gateway identifies the consumer.
    pub(super) consumer: u64,
    pub(super) offset: i64,
    pub(super) failures: u32,
    pub(super) redelivered: bool,
    /// The number of deliveries that this leader assigned before this one.
    serial: u64,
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

/// The leader's state for one node whose clients consume from the queue.
struct Gateway {
    attachment: Attachment,
    consumers: BTreeMap<u64, ConsumerId>,
    outbox: VecDeque<Outgoing>,
    /// The first deliveries that wait until their consumer has credit again (`unsent.rs`).
    withheld: BTreeMap<ConsumerId, VecDeque<Outgoing>>,
    /// Whether a push to this gateway is in flight.
    pushing: bool,
    pushes: u64,
    /// The byte limit of the next push.
    push_bytes: usize,
    /// Whether the gateway has reported its consumers since the last push began.
    has_synced: bool,
    /// The boot id of the gateway's process, once known. A different id means that the process has restarted.
    boot: Option<u64>,
    /// The number of consecutive liveness checks that the node has failed.
    silent_checks: u32,
}

/// Counts the deliveries since this leader took over.
#[derive(Clone, Copy, Default)]
struct Sent {
    all: u64,
    /// The number of deliveries that had the redelivered flag.
    again: u64,
}

/// A numbered batch of deliveries for one gateway, whose records have not been read from the log yet.
pub(super) struct Push {
    pub(super) to: NodeId,
    pub(super) attachment: Attachment,
    pub(super) number: u64,
    pub(super) items: Vec<Outgoing>,
    /// A single larger message is still sent.
    pub(super) bytes_max: usize,
}

/// What became of a push that its gateway has received.
#[derive(Default)]
pub(super) struct Receipt {
    /// The numbers of the consumers that the gateway has paused.
    pub(super) paused: Vec<u64>,
    /// Whether the gateway had no memory for some of the messages.
    pub(super) has_declined: bool,
    /// Whether the push had reached its byte limit.
    pub(super) was_full: bool,
}

/// How far a new leader has come in discovering the existing consumers when a gateway's report arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The leader is still waiting for reports from other gateways.
    Discovering,
    /// The reporting gateway is the last one that the leader is waiting for.
    LastReport,
    Settled,
}

/// The error for a report whose attachment has ended or been replaced. The gateway must attach again.
pub(super) struct StaleAttachment;

/// Tracks a queue's consumers and their unacknowledged messages for one leader term.
pub(super) struct Deliveries {
    dispatch: Dispatch,
    gateways: BTreeMap<NodeId, Gateway>,
    /// The last attachment of each dropped gateway. The gateway must not reuse that attachment, because its push
    /// numbers would repeat.
    ended: BTreeMap<NodeId, Attachment>,
    consumers: BTreeMap<ConsumerId, Consumer>,
    last: u64,
    /// The number of subscribed consumers. Excludes entries that only hold messages after a `basic.get` or a cancel.
    consuming: u64,
    history: DeliveryHistory,
    sent: Sent,
    streak: Streak,
    silent_nodes: SilentNodes,
    /// An earlier leader may have delivered any message below this offset.
    old_below: i64,
    eligibility: Eligibility,
    /// Whether delivery must use `deliver_by_level`, because consumers differ in priority, have their own rate limits,
    /// or are not all eligible.
    mixed: bool,
    /// The limit on the delivery rate of the whole queue.
    pace: Option<Pace>,
}

impl Deliveries {
    /// Creates the state of a new leader. An earlier leader may have delivered any message below `old_below`.
    pub(super) fn new(old_below: i64, rules: &Arguments) -> Self {
        let mut dispatch = Dispatch::default();
        dispatch.offered_below(old_below);
        let mut history = DeliveryHistory::default();
        history.inherit(vec![(0, old_below)]);
        Self {
            dispatch,
            gateways: BTreeMap::new(),
            ended: BTreeMap::new(),
            consumers: BTreeMap::new(),
            last: NOBODY.0,
            consuming: 0,
            history,
            sent: Sent::default(),
            streak: Streak { consumer: NOBODY, first_serial: 0 },
            silent_nodes: SilentNodes::default(),
            old_below,
            eligibility: Eligibility::new(rules),
            mixed: false,
            pace: rules.max_rate.map(Pace::new),
        }
    }

    /// Narrows the messages that earlier leaders may have delivered to those that the last one has recorded.
    pub(super) fn inherit(&mut self, delivered: &Ranges) {
        if let Some(ranges) = delivered.within(i64::MAX) {
            self.history.inherit(ranges);
        }
    }

    /// Returns the messages that this leader or an earlier one may have delivered.
    pub(super) fn delivered(&self) -> Ranges {
        self.history.ranges()
    }

    /// Adopts a change of the queue's consumer timeout or rate limit. An unchanged rate limit keeps its state.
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

    /// Whether a gateway on a node other than `me` is attached.
    pub(super) fn has_remote(&self, me: NodeId) -> bool {
        self.gateways.keys().any(|node| *node != me)
    }

    /// Counts the ready messages that are neither held by a consumer nor being settled.
    ///
    /// Only taken messages that are still ready in the cursor are subtracted. Others may already be settled or delayed
    /// there, because the leader loop learns of a commit after the entry has been applied.
    pub(super) fn ready(&self, cursor: &AckSet, now_ms: i64) -> u64 {
        let taken = self.dispatch.taken().within(i64::MAX).unwrap_or_default();
        let taken_ready: u64 = taken.into_iter().map(|(from, to)| cursor.ready_in(from, to, now_ms)).sum();
        cursor.counts(now_ms).ready - taken_ready
    }

    /// Counts the ready messages below the offset `end` that are neither held by a consumer nor being settled.
    pub(super) fn ready_below(&self, cursor: &AckSet, end: i64, now_ms: i64) -> u64 {
        let later = self.dispatch.untaken(end, cursor.state().next);
        self.ready(cursor, now_ms) - later.map(|(from, to)| cursor.ready_in(from, to, now_ms)).sum::<u64>()
    }

    /// Returns the delivery statistics. `timeout_ms` is the consumer timeout, which is needed to derive the start of
    /// the oldest delivery from its deadline.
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

    /// Whether a consumer holds the message, or the message's settlement is waiting for its commit.
    pub(super) fn is_taken(&self, offset: i64) -> bool {
        self.dispatch.is_taken(offset)
    }

    pub(super) fn holder(&self, offset: i64) -> Option<ConsumerKey> {
        self.consumers.get(&self.dispatch.holder(offset)?).map(Consumer::key)
    }

    /// Returns each consumer with the number of its unacknowledged messages.
    pub(super) fn held(&self) -> Vec<(ConsumerKey, usize)> {
        self.consumers.iter().map(|(id, consumer)| (consumer.key(), self.dispatch.count_of(*id))).collect()
    }

    /// Assigns ready messages to consumers, serving the consumers with the highest priority first. The deliveries time
    /// out at `deadline`. Returns whether the consumers now have all the messages that they can take.
    pub(super) fn deliver(&mut self, cursor: &AckSet, now: Now, deadline: i64) -> bool {
        for gateway in self.gateways.values_mut() {
            gateway.resume_withheld(&self.consumers, &self.dispatch);
        }

        let paced = self.pace.map_or(usize::MAX, |pace| pace.room(now.steady));
        let room = self.outbox_room().min(paced);
        if self.mixed {
            self.deliver_by_level(cursor, now, deadline, room);
        } else {
            self.deliver_alike(cursor, now, deadline, room);
        }
        // If delivery stopped at a full outbox or at unread keys, the consumers may still take the remaining messages.
        let is_offered = self.outbox_room() > 0 && !self.dispatch.needs_keys(cursor, now.wall);
        if is_offered {
            self.dispatch.offered_below(cursor.state().next);
        }
        is_offered
    }

    fn outbox_room(&self) -> usize {
        OUTBOX_MAX.saturating_sub(self.gateways.values().map(|gateway| gateway.outbox.len()).sum())
    }

    /// Assigns up to `room` messages, one consumer priority at a time. Consumers of other priorities and ineligible
    /// consumers are skipped by temporarily setting their credit to zero.
    fn deliver_by_level(&mut self, cursor: &AckSet, now: Now, deadline: i64, mut room: usize) {
        let consuming = self.consumers.values().filter(|consumer| !consumer.gets);
        let levels: BTreeSet<i32> = consuming.map(|consumer| consumer.priority).collect();
        let hands_over = self.hands_over();
        for level in levels.into_iter().rev() {
            for (id, consumer) in &self.consumers {
                let is_served = consumer.priority == level && !hands_over && self.eligibility.serves(*id);
                let more = consumer.pace.map_or(usize::MAX, |pace| pace.room(now.steady));
                let credit = consumer.credit.min(self.dispatch.count_of(*id).saturating_add(more));
                self.dispatch.set_credit(*id, if is_served && !consumer.gets { credit } else { 0 });
            }
            room -= self.deliver_alike(cursor, now, deadline, room);
        }
        // Restore the real credits, because the next turn may call `deliver_alike` directly.
        for (id, consumer) in &self.consumers {
            self.dispatch.set_credit(*id, consumer.credit);
        }
    }

    /// Assigns up to `count_max` messages among all consumers that have credit, and returns how many were assigned.
    fn deliver_alike(&mut self, cursor: &AckSet, now: Now, deadline: i64, count_max: usize) -> usize {
        self.history.note_floor(cursor.state().floor);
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
        deliveries.len()
    }

    /// Records a delivery in the statistics and the queue's rate limit, and decides its redelivered flag. `number`
    /// identifies the consumer at its gateway.
    fn outgoing(&mut self, delivery: &Dispatched, number: u64, now: Now) -> Outgoing {
        let Dispatched { offset, failures, .. } = *delivery;
        let redelivered = self.history.note_delivery(offset) || failures > 0;
        let forgets = planted::is(Bug::FailuresForgotten) && offset < self.old_below;

        if let Some(pace) = &mut self.pace {
            pace.spend(now.steady);
        }
        let serial = self.sent.all;
        if self.streak.consumer != delivery.consumer {
            self.streak = Streak { consumer: delivery.consumer, first_serial: serial };
        }
        self.sent.all += 1;
        self.sent.again += u64::from(redelivered);
        self.silent_nodes.delivered(offset);
        Outgoing { consumer: number, offset, failures: if forgets { 0 } else { failures }, redelivered, serial }
    }

    /// Assigns one message for a `basic.get`. A retried get receives the message that it already holds.
    ///
    /// Returns `None` if `attachment` is not the gateway's current attachment, and `Some(None)` if no message is
    /// available.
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
            return Some(Some(Outgoing { consumer: number, offset, failures, redelivered: true, serial: 0 }));
        }

        self.history.note_floor(cursor.state().floor);
        let delivery = self.dispatch.deliver_to(id, cursor, now.wall, deadline);
        Some(delivery.map(|delivery| self.outgoing(&delivery, number, now)))
    }

    /// Validates a consumer's settlement and ends the delivery. Returns the verdict to propose, or `None` if the
    /// settlement is stale or a duplicate.
    ///
    /// A settlement names the message's failure count at the time of delivery, so a resent failure is not counted
    /// twice.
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

        // A late acknowledgement counts even if the message has been redelivered. In a queue ordered by key, however,
        // it must not free a key that another consumer is working on. If only an earlier leader delivered the message,
        // such a consumer may exist without this leader knowing.
        let frees_no_other = holder.is_none() && self.history.own.contains(offset);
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

    /// Returns the time, by the steady clock, at which the next delivery times out.
    pub(super) fn next_deadline(&self) -> Option<i64> {
        self.dispatch.next_deadline()
    }

    /// Returns the earliest time, by the steady clock, at which an exhausted rate limit allows another delivery.
    pub(super) fn again_at(&self, now: Now) -> Option<i64> {
        let paces = self.pace.into_iter().chain(self.consumers.values().filter_map(|consumer| consumer.pace));
        paces.filter_map(|pace| pace.again_at(now.steady)).min()
    }
}

/// Ends the delivery of `offset` to `holder`. The message stays taken until its settlement commits.
fn drop_flight(dispatch: &mut Dispatch, holder: ConsumerId, offset: i64) {
    let held = dispatch.settle(holder, offset);
    debug_assert!(held, "{offset} is not with {holder:?}");
}
