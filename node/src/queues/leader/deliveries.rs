//! The leader's unreplicated state: gateways, their consumers, and which consumer holds which message. Pure: the caller
//! passes time and cursor. Bounded: deliveries by credit, unsent ones by `OUTBOX_MAX`. Invariant: removing a consumer
//! frees its messages at once.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use model::NodeId;
use model::controller::topology::Arguments;
use model::cursor::ackset::{AckSet, ConsumerId, Delivery, Dispatch, OffsetSet, Ranges, Verdict};
use model::planted::{self, Bug};

use super::Now;
use super::pace::Pace;
use super::shown::Shown;
use super::strays::Strays;
use crate::peer::channels::ConsumerKey;
use crate::peer::queues::{Attachment, ConsumerRefused, ConsumerState, Hold, Settled};
use crate::queues::types::CREDIT_MAX;

/// Messages that were given to consumers and did not leave for their gateways yet.
const OUTBOX_MAX: usize = 1_024;
/// Messages of one push, at most.
const PUSH_MAX: usize = 256;
/// Failed liveness checks in a row after which a gateway whose process has ended is dropped.
const DEAD_LOOKS: u32 = 4;
/// A gateway that is only silent gets more checks: it may be paused while its clients still work.
const SILENT_LOOKS: u32 = 10;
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
    silent_looks: u32,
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

pub(super) struct ConsumerUpdate<'a> {
    pub(super) from: NodeId,
    pub(super) attachment: Attachment,
    /// `consumers` is the gateway's full list.
    pub(super) all: bool,
    pub(super) consumers: &'a [ConsumerState],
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
    strays: Strays,
    /// An earlier leader may have delivered offsets below this.
    old_below: i64,
    /// Offsets below this were settled once, and count as redelivered after a seek.
    settled_below: i64,
    /// `x-single-active-consumer`.
    single: bool,
    active: Option<ConsumerId>,
    /// Priorities, consumers' rate limits or a single active consumer require delivery by level.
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
            strays: Strays::default(),
            old_below,
            settled_below: 0,
            single: rules.single_active_consumer,
            active: None,
            mixed: false,
            pace: rules.max_rate.map(Pace::new),
        }
    }

    /// Applies a changed rate limit.
    pub(super) fn follow(&mut self, rules: &Arguments) {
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

    /// The number of ready messages that no consumer holds.
    pub(super) fn ready(&self, cursor: &AckSet, now_ms: i64) -> u64 {
        cursor.counts(now_ms).ready.saturating_sub(self.dispatch.taken_count())
    }

    /// The statistics of deliveries. `timeout_ms` is the consumer timeout, which turns a deadline into a start time.
    pub(super) fn shown(&self, timeout_ms: i64) -> Shown {
        let active = self.active.and_then(|id| self.consumers.get(&id));
        Shown {
            taken: self.dispatch.taken_count(),
            unacked: self.dispatch.in_flight() as u64,
            consumers: self.consuming,
            oldest_since: self.dispatch.next_deadline().map(|deadline| deadline.saturating_sub(timeout_ms)),
            delivered: self.sent.all,
            redelivered: self.sent.again,
            single_active: active.map(Consumer::key),
        }
    }

    /// Updates the consumers of one gateway, and returns those that are refused.
    pub(super) fn sync_consumers(
        &mut self,
        cursor: &AckSet,
        update: ConsumerUpdate<'_>,
        deadline: i64,
    ) -> Result<Vec<(u64, ConsumerRefused)>, StaleAttachment> {
        let ConsumerUpdate { from, attachment, all, consumers } = update;
        let known = self.gateways.get(&from).map(|gateway| gateway.attachment);
        let is_over = |by: &Attachment, from: u64| by.session == attachment.session && by.number >= from;
        let overtaken = known.is_some_and(|known| is_over(&known, attachment.number + 1));
        let ended = known.is_none() && self.ended.get(&from).is_some_and(|ended| is_over(ended, attachment.number));
        if overtaken || ended {
            return Err(StaleAttachment);
        }
        if known != Some(attachment) {
            self.leave(from);
            self.open(from, attachment);
        }
        // New consumers come last, or an exclusive one that has left would get its successor refused.
        if all {
            let named: BTreeSet<u64> = consumers.iter().map(|state| state.consumer).collect();
            let gateway = self.gateways.get(&from).into_iter();
            let others: Vec<u64> = gateway.flat_map(|gateway| gateway.consumers.keys().copied()).collect();
            self.gone(from, others.into_iter().filter(|consumer| !named.contains(consumer)));
        }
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

    fn open(&mut self, node: NodeId, attachment: Attachment) {
        let consumers = BTreeMap::new();
        let outbox = VecDeque::new();
        let gateway = Gateway { attachment, consumers, outbox, pushing: false, pushes: 0, boot: None, silent_looks: 0 };
        self.gateways.insert(node, gateway);
    }

    fn admit(
        &mut self,
        cursor: &AckSet,
        from: NodeId,
        state: &ConsumerState,
        deadline: i64,
    ) -> Result<(), ConsumerRefused> {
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
        // The peer format has no refusal for lost messages. The gateway infers the loss, since it knows that the
        // consumer was accepted.
        if self.strays.has_lost(from, &state.holds) {
            return Err(ConsumerRefused::Exclusive);
        }
        let mut others = self.consumers.values().filter(|other| !other.gets && !gets);
        if others.any(|other| other.exclusive || exclusive) {
            return Err(ConsumerRefused::Exclusive);
        }
        let pace = max_rate.map(Pace::new);
        let id = self.add(Consumer { gateway: from, number, credit, priority, exclusive, pace, gets });
        let open = |hold: &Hold| hold.first.max(cursor.state().floor)..hold.end.min(cursor.state().next);
        let held = state.holds.iter().flat_map(|hold| open(hold).map(|offset| (offset, hold.failures)));
        let is_held = |(offset, failures): &(i64, u32)| {
            cursor.is_live(*offset) && cursor.exception(*offset).failures == *failures
        };
        for (offset, _) in held.filter(is_held) {
            self.dispatch.claim(id, offset, deadline);
        }
        Ok(())
    }

    fn add(&mut self, consumer: Consumer) -> ConsumerId {
        self.last += 1;
        let id = ConsumerId(self.last);
        if let Some(gateway) = self.gateways.get_mut(&consumer.gateway) {
            gateway.consumers.insert(consumer.number, id);
        }
        self.dispatch.set_credit(id, consumer.credit);
        self.consumers.insert(id, consumer);
        id
    }

    fn id(&self, from: NodeId, number: u64) -> Option<ConsumerId> {
        self.gateways.get(&from)?.consumers.get(&number).copied()
    }

    /// Lowering the credit frees all unsent deliveries of the consumer.
    fn set_credit(&mut self, id: ConsumerId, credit: usize) {
        let Some(consumer) = self.consumers.get_mut(&id) else { return };
        let less = std::mem::replace(&mut consumer.credit, credit) > credit;
        self.dispatch.set_credit(id, credit);
        if less && let Some(gateway) = self.gateways.get_mut(&consumer.gateway) {
            let number = consumer.number;
            let (back, stays) = gateway.outbox.drain(..).partition(|outgoing| outgoing.consumer == number);
            gateway.outbox = stays;
            let back: VecDeque<Outgoing> = back;
            // Another consumer may have acknowledged one of the messages meanwhile.
            let is_held = |outgoing: &&Outgoing| self.dispatch.holder(outgoing.offset) == Some(id);
            let back: Vec<i64> = back.iter().filter(is_held).map(|outgoing| outgoing.offset).collect();
            self.dispatch.applied(back.into_iter().map(|offset| (offset, offset + 1)));
        }
    }

    /// Removes consumers and frees their messages.
    pub(super) fn gone(&mut self, from: NodeId, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            let Some(gateway) = self.gateways.get_mut(&from) else { return };
            let Some(id) = gateway.consumers.remove(&number) else { continue };
            gateway.outbox.retain(|outgoing| outgoing.consumer != number);
            self.forget(id);
        }
        self.recount();
    }

    /// Removes a gateway with its consumers.
    pub(super) fn leave(&mut self, node: NodeId) {
        let Some(gateway) = self.gateways.remove(&node) else { return };
        self.ended.insert(node, gateway.attachment);
        gateway.consumers.into_values().for_each(|id| self.forget(id));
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

    /// Records the gateway's boot id, unless one is known.
    pub(super) fn set_boot(&mut self, node: NodeId, boot: Option<u64>) {
        if let Some(gateway) = self.gateways.get_mut(&node) {
            gateway.boot = gateway.boot.or(boot);
        }
    }

    /// Drops gateways that died, restarted or were silent too long, and returns the silent ones. `boot` gives a live
    /// node's boot id.
    pub(super) fn look(
        &mut self,
        boot: impl Fn(NodeId) -> Option<u64>,
        has_ended: impl Fn(NodeId) -> bool,
    ) -> Vec<NodeId> {
        let mut dead = Vec::new();
        let mut silent = Vec::new();
        for (node, gateway) in &mut self.gateways {
            let heard = boot(*node);
            gateway.silent_looks = if heard.is_some() { 0 } else { gateway.silent_looks + 1 };
            let restarted = heard.is_some() && gateway.boot.is_some_and(|known| heard != Some(known));
            gateway.boot = gateway.boot.or(heard);
            if restarted || (gateway.silent_looks >= DEAD_LOOKS && has_ended(*node)) {
                dead.push(*node);
            } else if gateway.silent_looks >= SILENT_LOOKS {
                silent.push(*node);
            }
        }
        dead.into_iter().for_each(|node| self.leave(node));
        silent.iter().for_each(|node| self.give_up(*node));
        silent
    }

    /// Frees the messages of a silent node, and remembers them in case it returns.
    fn give_up(&mut self, node: NodeId) {
        let consumers = self.gateways.get(&node).into_iter().flat_map(|gateway| gateway.consumers.values());
        let held: Vec<i64> = consumers.flat_map(|id| self.dispatch.held(*id)).collect();
        self.strays.give_up(node, held.into_iter().map(|offset| (offset, offset + 1)));
        self.leave(node);
    }

    /// Records nodes that did not report in time. They may hold any message that an earlier leader delivered.
    pub(super) fn missed(&mut self, cursor: &AckSet, nodes: impl IntoIterator<Item = NodeId>) {
        let old = (cursor.state().floor, self.old_below);
        nodes.into_iter().for_each(|node| self.strays.give_up(node, [old]));
    }

    /// Whether a node that is silent may still have consumers.
    pub(super) fn has_strays(&self) -> bool {
        !self.strays.is_empty()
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

    /// Gives messages to consumers: to those of the highest priority first.
    pub(super) fn deliver(&mut self, cursor: &AckSet, now: Now, deadline: i64) {
        let paced = self.pace.map_or(usize::MAX, |pace| pace.room(now.steady));
        let room = self.outbox_room().min(paced);
        if self.mixed {
            self.deliver_by_level(cursor, now, deadline, room);
        } else {
            self.deliver_alike(cursor, now, deadline, room);
        }
        // A full outbox says nothing about the consumers: they may still take what is left.
        if self.outbox_room() > 0 {
            self.dispatch.offered_below(cursor.state().next);
        }
    }

    fn outbox_room(&self) -> usize {
        OUTBOX_MAX.saturating_sub(self.gateways.values().map(|gateway| gateway.outbox.len()).sum())
    }

    fn deliver_by_level(&mut self, cursor: &AckSet, now: Now, deadline: i64, mut room: usize) {
        let consuming = self.consumers.values().filter(|consumer| !consumer.gets);
        let levels: BTreeSet<i32> = consuming.map(|consumer| consumer.priority).collect();
        for level in levels.into_iter().rev() {
            for (id, consumer) in &self.consumers {
                let turn = consumer.priority == level && (!self.single || self.active == Some(*id));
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
            consumer.pace.iter_mut().for_each(|pace| pace.spend(now.steady));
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
        self.pace.iter_mut().for_each(|pace| pace.spend(now.steady));
        self.sent.all += 1;
        self.sent.again += u64::from(redelivered);
        self.strays.delivered(offset);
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
        self.gateways.get(&from).filter(|gateway| gateway.attachment == attachment)?;
        let id = self.id(from, number).unwrap_or_else(|| {
            let credit = 0;
            let priority = 0;
            self.add(Consumer { gateway: from, number, credit, priority, exclusive: false, pace: None, gets: true })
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
        if !cursor.is_live(offset) {
            if holder.is_some() && holder == sender {
                self.dispatch.applied([(offset, offset + 1)]);
            }
            return None;
        }
        match holder {
            Some(holder) if Some(holder) == sender && cursor.exception(offset).failures == failures => {
                self.dispatch.settle(holder, offset);
            }
            // A late acknowledgement counts even if the message has been redelivered.
            Some(holder) if verdict == Verdict::Accept => drop_flight(&mut self.dispatch, holder, offset),
            Some(_) => return None,
            None if self.dispatch.is_taken(offset) => return None,
            None if verdict != Verdict::Accept && cursor.exception(offset).failures != failures => return None,
            None => {
                self.dispatch.claim(NOBODY, offset, now.steady);
                drop_flight(&mut self.dispatch, NOBODY, offset);
            }
        }
        Some(verdict)
    }

    /// Pushes that can be made now.
    pub(super) fn pushes(&mut self) -> Vec<Push> {
        let push = |(node, gateway): (&NodeId, &mut Gateway)| {
            if gateway.pushing || gateway.outbox.is_empty() {
                return None;
            }
            gateway.pushing = true;
            gateway.pushes += 1;
            let count = gateway.outbox.len().min(PUSH_MAX);
            let items = gateway.outbox.drain(..count).collect();
            Some(Push { to: *node, attachment: gateway.attachment, number: gateway.pushes, items })
        };
        self.gateways.iter_mut().filter_map(push).collect()
    }

    /// Ends a push, and puts the unsent deliveries in `left` back into the outbox.
    pub(super) fn pushed(&mut self, to: NodeId, attachment: Attachment, left: Vec<Outgoing>) {
        let current = |gateway: &&mut Gateway| gateway.attachment == attachment;
        let Some(gateway) = self.gateways.get_mut(&to).filter(current) else { return };
        gateway.pushing = false;
        for outgoing in left.into_iter().rev().filter(|outgoing| gateway.consumers.contains_key(&outgoing.consumer)) {
            gateway.outbox.push_front(outgoing);
        }
    }

    /// Drops the gateway if `attachment` is still its current one.
    pub(super) fn drop_stale(&mut self, to: NodeId, attachment: Attachment) {
        if self.gateways.get(&to).is_some_and(|gateway| gateway.attachment == attachment) {
            self.leave(to);
        }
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

    /// The deliveries whose consumer timeout has passed.
    pub(super) fn overdue(&mut self, now: Now, count_max: usize) -> Ranges {
        self.dispatch.overdue(now.steady, count_max)
    }
}

fn drop_flight(dispatch: &mut Dispatch, holder: ConsumerId, offset: i64) {
    let held = dispatch.settle(holder, offset);
    debug_assert!(held, "{offset} is not with {holder:?}");
}
