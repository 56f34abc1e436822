//! The state of a gateway's link to one queue: its consumers, the messages that they hold, and the settlements and
//! publishes that wait to be sent. This file does no I/O; `link.rs` sends the requests.
//!
//! Invariant: a settlement is kept, and resent unchanged, until a leader confirms its commit. Until then the link also
//! keeps reporting the consumer, even if it has left, because a leader would otherwise redeliver the message.
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use model::NodeId;
use model::cursor::ackset::Verdict;
use model::planted::{self, Bug};
use model::stream::{Position, WantedId};
use node_base::memory::Charge;
use node_peer::rpc::log_requests::queues::Deliver;
use node_peer::rpc::queues::{Attachment, ConsumerState, Item, PausedConsumer, Rank, Settled};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::holder::{Consumer, Held, departed_state, holds};
use crate::consumer_memory::{ConsumerMemory, Offer};
use crate::types::{
    AnswerDelay, CREDIT_MAX, ConsumeError, ConsumerSpec, Delivered, Message, MessagesLost, PublishError, QueueEvent,
};

/// The maximum bytes of publishes that wait on one link.
const PUBLISH_BYTES_MAX: usize = 64 << 20;
/// The maximum bytes of one publish request. A larger message is sent alone.
pub(super) const BATCH_BYTES: usize = 1 << 20;
/// The maximum number of messages in one publish request.
pub(super) const BATCH_MESSAGES: usize = 512;
/// The maximum number of settlements in one request.
const SETTLED_MAX: usize = 4_096;

/// The outcome of a publish, with the record's position if the publisher has asked for a stream id.
pub(super) type Published = Result<Option<Position>, PublishError>;

/// A published message whose commit no leader has confirmed yet.
pub(super) struct QueuedPublish {
    pub(super) message: Message,
    pub(super) id: Option<WantedId>,
    pub(super) since: Instant,
    pub(super) responder: oneshot::Sender<Published>,
    /// Set if a leader may have appended the message without responding.
    pub(super) doubt: Option<Doubt>,
    /// The lowest offset at which an earlier attempt may have stored the message, which tells the leader how far back
    /// to search for a duplicate.
    pub(super) floor: Option<i64>,
    /// The message's memory in `Share::Publishes`, unless only its publisher is charged for it.
    pub(super) _charge: Option<Charge>,
}

impl QueuedPublish {
    pub(super) fn new(message: Message, responder: oneshot::Sender<Published>) -> Self {
        Self { message, id: None, since: Instant::now(), responder, doubt: None, floor: None, _charge: None }
    }

    /// Records that a leader may have appended the message at offset `floor` or later. The first floor is kept, because
    /// it also covers later attempts.
    pub(super) fn note_floor(&mut self, floor: i64) {
        self.floor = self.floor.or(Some(floor));
    }
}

/// Marks a publish whose outcome is unknown. Only a leader of a later term recognizes a resent message as a duplicate,
/// so the link waits to see whether the leader changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Doubt {
    /// The term of the leader to which the message was sent.
    pub(super) term: u64,
    /// When the wait for a new leader ends. A dead leader is detected by this time, so a node that still leads then is
    /// alive.
    pub(super) until: Instant,
    pub(super) why: String,
}

/// The result of a `basic.get`: the message and the number of messages still ready, or `None` if no message is ready.
pub(super) type GetOutcome = Result<Option<(Delivered, u64)>, ConsumeError>;

/// A settlement whose commit no leader has confirmed yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingSettlement {
    pub(super) settled: Settled,
    /// The `Held::serial` of the delivery that is settled.
    serial: u64,
    /// The settlement's sequence number in `Progress`, or `None` for an acknowledgement that no caller awaits.
    verdict: Option<u64>,
}

/// Tracks which of the link's settlements and consumer syncs the leader has confirmed, so that a later request, such as
/// a count, can wait for them instead of overtaking them.
#[derive(Default)]
pub(super) struct Progress {
    /// The sequence number of the latest requeue, rejection or awaited acknowledgement.
    pub(super) last_verdict: u64,
    uncommitted: BTreeSet<u64>,
    /// The sequence number of the latest `SyncConsumers` request.
    reported: u64,
    /// The sequence number of the latest `SyncConsumers` request to which a leader has responded.
    pub(super) answered: u64,
}

impl Progress {
    fn next_verdict(&mut self) -> u64 {
        self.last_verdict += 1;
        self.uncommitted.insert(self.last_verdict);
        self.last_verdict
    }

    /// Returns whether all settlements with sequence numbers up to and including `verdict` are committed.
    pub(super) fn has_committed(&self, verdict: u64) -> bool {
        self.uncommitted.first().is_none_or(|first| *first > verdict)
    }
}

/// What one `SyncConsumers` request reported, kept until its response arrives.
pub(super) struct SyncReport {
    /// The request's sequence number in `Progress`.
    number: u64,
    pub(super) attachment: u64,
    /// The consumers that the request lists.
    consumers: Vec<u64>,
    /// The departed consumers whose settlements are all committed, and whose watchers are notified when the response
    /// arrives.
    finished: Vec<u64>,
}

/// The link's current registration with a leader of the queue.
#[derive(Default)]
struct AttachmentState {
    /// The leader and its term; `None` while detached.
    to: Option<(NodeId, u64)>,
    /// The highest term of any leader that the link has attached to. It is kept while the link is detached.
    term: u64,
    /// The number of the latest attachment.
    number: u64,
    /// The number of the last push received in this attachment.
    pushes: u64,
    /// The response to that push.
    paused: Vec<PausedConsumer>,
    /// Set after a failed request, because the leader may still count consumers that have left. The link must then send
    /// the full list of consumers again, even if the list is empty.
    must_resync: bool,
}

#[derive(Default)]
pub(super) struct State {
    consumers: BTreeMap<u64, Consumer>,
    /// The messages with uncommitted settlements of consumers that have left, by consumer number and offset.
    departed: BTreeMap<u64, BTreeMap<i64, Held>>,
    /// Watchers to notify once the leader knows that their consumer has left.
    departing: BTreeMap<u64, oneshot::Sender<()>>,
    last_consumer: u64,
    last_serial: u64,
    /// The deliveries up to this `Held::serial` are void: see [`State::void_deliveries`].
    void_serial: u64,
    /// The consumers whose state the next sync must report to the leader.
    changed: BTreeSet<u64>,
    /// The consumers whose departure has yet to be reported to the leader.
    gone: BTreeSet<u64>,
    settling: VecDeque<PendingSettlement>,
    pub(super) progress: Progress,
    publishes: VecDeque<QueuedPublish>,
    publish_bytes: usize,
    gets: VecDeque<(u64, oneshot::Sender<GetOutcome>)>,
    attachment: AttachmentState,
    /// Why the link has ended, if it has.
    over: Option<String>,
}

impl State {
    pub(super) fn is_over(&self) -> bool {
        self.over.is_some()
    }

    /// Returns whether the link must be attached to a leader, because it has consumers, gets, settlements or departures
    /// to report. Publishes need no attachment.
    pub(super) fn is_needed(&self) -> bool {
        let has_no_consumers = self.consumers.is_empty() && self.departed.is_empty() && self.gone.is_empty();
        self.attachment.must_resync || !has_no_consumers || !self.settling.is_empty() || !self.gets.is_empty()
    }

    /// Returns whether the link has any request to send to the leader.
    pub(super) fn is_waiting(&self) -> bool {
        let all_sent =
            self.changed.is_empty() && self.gone.is_empty() && self.settling.is_empty() && self.gets.is_empty();
        !all_sent || !self.publishes.is_empty() || (self.attachment.to.is_none() && !self.consumers.is_empty())
    }

    /// Returns whether the link is attached to `leader` in `term`. A restarted leader has a new term (ADR 013).
    pub(super) fn is_attached(&self, leader: NodeId, term: u64) -> bool {
        self.attachment.to == Some((leader, term))
    }

    /// Returns whether the link may send to a leader of `term`. A leader older than the link's latest attachment is
    /// deposed without knowing it, and would redeliver settled messages.
    pub(super) fn may_follow(&self, term: u64) -> bool {
        term >= self.attachment.term
    }

    /// Starts a new attachment to `leader`. This discards the unreported consumer changes, so the caller must send the
    /// full list of consumers.
    pub(super) fn attach(&mut self, leader: NodeId, term: u64) {
        self.attachment.to = Some((leader, term));
        self.attachment.term = term;
        self.attachment.number += 1;
        self.attachment.pushes = 0;
        self.changed.clear();
        self.gone.clear();
    }

    /// Ends `attachment` after one of its requests has failed. Has no effect if a newer attachment has replaced it.
    pub(super) fn detach(&mut self, attachment: u64) {
        if self.attachment.number == attachment {
            self.attachment.to = None;
            self.attachment.must_resync = true;
        }
    }

    pub(super) fn attachment(&self, session: u64) -> Attachment {
        Attachment { session, number: self.attachment.number }
    }

    /// Adds a consumer. Returns its number.
    pub(super) fn join(
        &mut self,
        spec: &ConsumerSpec,
        memory: Option<Arc<ConsumerMemory>>,
        events: mpsc::UnboundedSender<QueueEvent>,
        joined: oneshot::Sender<Result<(), ConsumeError>>,
    ) -> u64 {
        let mut consumer = Consumer::new(spec, events, joined);
        consumer.memory = memory;
        let number = self.add(consumer);
        self.changed.insert(number);
        number
    }

    /// Queues a `basic.get`. Returns the number of the consumer entry that will hold the message.
    pub(super) fn get(&mut self, responder: oneshot::Sender<GetOutcome>) -> u64 {
        let number = self.add(Consumer::asking());
        self.gets.push_back((number, responder));
        number
    }

    fn add(&mut self, consumer: Consumer) -> u64 {
        self.last_consumer += 1;
        self.consumers.insert(self.last_consumer, consumer);
        self.last_consumer
    }

    /// Returns a receiver that fires once the consumer has left and all its messages are requeued or settled. Returns
    /// `None` if the consumer is unknown or its departure is already being watched.
    pub(super) fn watch_departure(&mut self, number: u64) -> Option<oneshot::Receiver<()>> {
        let signals = &mut self.consumers.get_mut(&number)?.signals;
        let (finished, receiver) = oneshot::channel();
        signals.departed.is_none().then(|| {
            signals.departed = Some(finished);
            receiver
        })
    }

    /// Returns a receiver that fires if the leader redelivers this consumer's messages because this node was
    /// unresponsive.
    pub(super) fn watch_loss(&mut self, number: u64) -> oneshot::Receiver<MessagesLost> {
        let (lost, receiver) = oneshot::channel();
        if let Some(consumer) = self.consumers.get_mut(&number) {
            consumer.signals.lost = Some(lost);
        }
        receiver
    }

    pub(super) fn set_credit(&mut self, number: u64, credit: u32) {
        if let Some(consumer) = self.consumers.get_mut(&number) {
            consumer.credit = credit.min(CREDIT_MAX);
            self.changed.insert(number);
        }
    }

    pub(super) fn set_answer_delay(&mut self, number: u64, delay: AnswerDelay) {
        if let Some(consumer) = self.consumers.get_mut(&number) {
            consumer.answer_delay = delay;
            self.changed.insert(number);
        }
    }

    /// Cancels the consumer, which may still settle the messages that it holds. Deliveries in flight may still arrive
    /// and must be requeued.
    pub(super) fn retire(&mut self, number: u64) {
        if let Some(consumer) = self.consumers.get_mut(&number) {
            consumer.credit = 0;
            consumer.exclusive = false;
            consumer.gets = true;
            self.changed.insert(number);
        }
    }

    pub(super) fn resume(&mut self, number: u64) {
        if let Some(consumer) = self.consumers.get_mut(&number)
            && std::mem::replace(&mut consumer.paused, false)
        {
            self.changed.insert(number);
        }
    }

    /// Removes a consumer. The leader requeues its unsettled messages once the departure is reported. Its settled
    /// messages stay in `departed` until their commit.
    pub(super) fn leave(&mut self, number: u64) {
        self.changed.remove(&number);
        if let Some(mut consumer) = self.consumers.remove(&number).filter(|_| !self.is_over()) {
            self.gone.insert(number);
            self.departing.extend(consumer.signals.departed.take().map(|finished| (number, finished)));
            consumer.held.retain(|_, held| held.settled.is_some());
            if !consumer.held.is_empty() {
                self.departed.insert(number, consumer.held);
                self.changed.insert(number);
            }
        }
        self.gets.retain(|(consumer, _)| *consumer != number);
    }

    pub(super) fn settle(&mut self, number: u64, offset: i64, verdict: Verdict) {
        self.queue_settlement(number, offset, verdict, verdict != Verdict::Accept);
    }

    /// Queues a settlement, and returns the sequence number to pass to `Progress::has_committed`. Returns `None` if the
    /// leader has rejected the consumer and given its messages to other consumers.
    pub(super) fn settle_awaited(&mut self, number: u64, offset: i64, verdict: Verdict) -> Option<u64> {
        self.queue_settlement(number, offset, verdict, true);
        self.consumers.contains_key(&number).then_some(self.progress.last_verdict)
    }

    fn queue_settlement(&mut self, number: u64, offset: i64, verdict: Verdict, is_awaited: bool) {
        let Some(consumer) = self.consumers.get_mut(&number) else { return };
        let Some(held) = consumer.held.get_mut(&offset).filter(|held| held.settled.is_none()) else { return };
        held.settled = Some(verdict);
        if let Some(memory) = &consumer.memory {
            memory.note_settlement();
        }
        let settled = Settled { consumer: number, offset, failures: held.failures, verdict };
        if self.over.is_none() {
            let verdict = is_awaited.then(|| self.progress.next_verdict());
            self.settling.push_back(PendingSettlement { settled, serial: held.serial, verdict });
        }
    }

    /// Queues a publish, or fails if the link has ended or its buffer is full. A publisher without confirms would not
    /// learn of a failure, so its messages may exceed the limit by `budget_bytes`, the most that this node's clients
    /// can have in flight.
    pub(super) fn publish(&mut self, waiting: QueuedPublish, budget_bytes: usize) -> Result<(), PublishError> {
        if self.is_over() {
            return Err(PublishError::NotFound);
        }
        let bytes = waiting.message.batch.len();
        let bytes_max = PUBLISH_BYTES_MAX + if waiting.message.unconfirmed { budget_bytes } else { 0 };
        if self.publish_bytes > 0 && self.publish_bytes + bytes > bytes_max {
            return Err(PublishError::Unavailable(
                "this node's publish buffer for the queue is full; try again later".to_owned(),
            ));
        }
        self.publish_bytes += bytes;
        self.publishes.push_back(waiting);
        Ok(())
    }

    /// Removes and returns the publishes that have waited for `max` or longer. A publish without a confirm does not
    /// expire while its publisher is connected, because the loss could not be reported.
    pub(super) fn take_expired(&mut self, now: Instant, max: Duration) -> Vec<QueuedPublish> {
        let max = if planted::is(Bug::BlockedPublishDropped) { max / 30 } else { max };
        let old = self.publishes.iter().take_while(|waiting| now.duration_since(waiting.since) >= max).count();
        let is_late = |waiting: &QueuedPublish| {
            !waiting.message.unconfirmed || waiting.responder.is_closed() || planted::is(Bug::BlockedPublishDropped)
        };
        if !self.publishes.iter().take(old).any(is_late) {
            return Vec::new();
        }

        let (late, patient): (Vec<_>, Vec<_>) = self.publishes.drain(..old).partition(is_late);
        self.publish_bytes -= bytes_of(&late) + bytes_of(&patient);
        self.publish_again(patient);
        late
    }

    /// Returns whether the link may publish to the leader of `term`. It may not while a publish with an unknown outcome
    /// waits for a later term (see `Doubt`). If the same leader outlasts that wait, such publishes fail unless they
    /// allow a duplicate.
    pub(super) fn settle_doubts(&mut self, term: u64, now: Instant) -> bool {
        let is_in_doubt = |one: &&QueuedPublish| one.doubt.as_ref().is_some_and(|doubt| doubt.term >= term);
        let Some(until) = self.publishes.front().filter(is_in_doubt).and_then(|one| Some(one.doubt.as_ref()?.until))
        else {
            return true;
        };
        if now < until {
            return false;
        }
        for one in std::mem::take(&mut self.publishes) {
            if one.message.allows_duplicate || !is_in_doubt(&&one) {
                self.publishes.push_back(one);
                continue;
            }
            self.publish_bytes -= one.message.batch.len();
            let why = one.doubt.map(|doubt| doubt.why).unwrap_or_default();
            let _gone = one.responder.send(Err(PublishError::Unavailable(why)));
        }
        true
    }

    pub(super) fn publish_bytes(&self) -> usize {
        self.publish_bytes
    }

    pub(super) fn has_full_request(&self) -> bool {
        self.publishes.len() >= BATCH_MESSAGES || self.publish_bytes >= BATCH_BYTES
    }

    pub(super) fn take_publishes(&mut self) -> Vec<QueuedPublish> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        while let Some(next) = self.publishes.front() {
            bytes += next.message.batch.len();
            if !taken.is_empty() && (bytes > BATCH_BYTES || taken.len() >= BATCH_MESSAGES) {
                break;
            }
            taken.extend(self.publishes.pop_front());
        }
        self.publish_bytes -= bytes_of(&taken);
        taken
    }

    /// Returns publishes to the front of the buffer, in their original order, so that they are sent next.
    pub(super) fn publish_again(&mut self, again: Vec<QueuedPublish>) {
        for waiting in again.into_iter().rev() {
            self.publish_bytes += waiting.message.batch.len();
            self.publishes.push_front(waiting);
        }
    }

    pub(super) fn take_settlements(&mut self) -> Vec<PendingSettlement> {
        let count = self.settling.len().min(SETTLED_MAX);
        self.settling.drain(..count).collect()
    }

    /// Returns the settlements of a failed request to the front of the buffer, so that they are resent.
    pub(super) fn settle_again(&mut self, mut again: Vec<PendingSettlement>) {
        again.retain(|pending| pending.serial > self.void_serial);
        let (done, open): (Vec<_>, Vec<_>) = again.into_iter().partition(|pending| self.is_delivered_again(pending));
        self.settled(&done);
        for pending in open.into_iter().rev() {
            self.settling.push_front(pending);
        }
    }

    /// Whether the settlement is a requeue, and its consumer has received the message again. A resent requeue that
    /// counts no failure would end that new delivery.
    fn is_delivered_again(&self, pending: &PendingSettlement) -> bool {
        let Settled { consumer, offset, verdict, .. } = pending.settled;
        let held = self.consumers.get(&consumer).and_then(|consumer| consumer.held.get(&offset));
        matches!(verdict, Verdict::Release { counted: false, .. })
            && held.is_some_and(|held| held.serial != pending.serial)
    }

    /// Rejects the consumers that hold messages, and drops all uncommitted settlements. After a recovery has shortened
    /// the queue's log, their offsets can belong to new messages.
    pub(super) fn void_deliveries(&mut self, queue: &str) {
        for (number, consumer) in self.consumers.extract_if(.., |_, consumer| !consumer.held.is_empty()) {
            consumer.report_loss(queue);
            self.gone.insert(number);
        }
        self.gone.extend(std::mem::take(&mut self.departed).into_keys());

        self.void_serial = self.last_serial;
        self.settling.clear();
        self.progress.uncommitted.clear();
    }

    /// Forgets the deliveries whose settlements the leader has committed. A departed consumer that holds nothing more
    /// is then reported as gone.
    pub(super) fn settled(&mut self, done: &[PendingSettlement]) {
        for PendingSettlement { settled, serial, verdict } in done {
            if let Some(verdict) = verdict {
                self.progress.uncommitted.remove(verdict);
            }
            let consumer = self.consumers.get_mut(&settled.consumer).map(|consumer| &mut consumer.held);
            if let Some(held) = consumer.or_else(|| self.departed.get_mut(&settled.consumer))
                && held.get(&settled.offset).is_some_and(|held| held.serial == *serial)
            {
                held.remove(&settled.offset);
            }
        }
        self.gone.extend(self.departed.extract_if(.., |_, held| held.is_empty()).map(|(number, _)| number));
    }

    pub(super) fn take_gets(&mut self) -> Vec<(u64, oneshot::Sender<GetOutcome>)> {
        self.gets.drain(..).collect()
    }

    pub(super) fn get_again(&mut self, number: u64, responder: oneshot::Sender<GetOutcome>) {
        if self.consumers.contains_key(&number) {
            self.gets.push_back((number, responder));
        }
    }

    /// Returns the full list of consumers for a sync, with the messages that each holds. It includes departed consumers
    /// with uncommitted settlements.
    pub(super) fn all_consumers(&self) -> Vec<ConsumerState> {
        let consumers = self.consumers.iter().map(|(number, consumer)| consumer.consumer_state(*number, true));
        consumers.chain(self.departed.iter().map(|(number, held)| departed_state(*number, holds(held)))).collect()
    }

    /// Drains the changes for the next sync: the states of changed consumers, and the numbers of consumers that are
    /// gone. A consumer is reported as gone only after its settlements are committed, because a new leader would
    /// otherwise redeliver those messages.
    pub(super) fn take_changes(&mut self) -> (Vec<ConsumerState>, Vec<u64>) {
        let changed = std::mem::take(&mut self.changed);
        let departed_state = |number| self.departed.contains_key(&number).then(|| departed_state(number, Vec::new()));
        let consumer_state = |number| match self.consumers.get(&number) {
            Some(consumer) => Some(consumer.consumer_state(number, false)),
            None => departed_state(number),
        };
        let gone = self.gone.extract_if(.., |number| !self.departed.contains_key(number)).collect();
        (changed.into_iter().filter_map(consumer_state).collect(), gone)
    }

    /// Numbers a `SyncConsumers` request that lists `consumers`. Returns the report to pass to `synced` with the
    /// response.
    pub(super) fn report(&mut self, consumers: &[ConsumerState]) -> SyncReport {
        self.progress.reported += 1;
        SyncReport {
            number: self.progress.reported,
            attachment: self.attachment.number,
            consumers: consumers.iter().map(|state| state.consumer).collect(),
            finished: self.departing.keys().copied().filter(|number| !self.departed.contains_key(number)).collect(),
        }
    }

    /// Returns the sequence number of the sync that covers all consumer changes so far. That sync may not have been
    /// sent yet.
    pub(super) fn report_needed(&self) -> u64 {
        let has_gone = self.gone.iter().any(|number| !self.departed.contains_key(number));
        self.progress.reported + u64::from(has_gone || !self.changed.is_empty())
    }

    /// Removes and notifies the consumers that the leader has rejected. Returns whether any has lost its messages.
    ///
    /// A new consumer is rejected for a conflict with an exclusive consumer. A consumer that was admitted earlier is
    /// rejected only after its rank and its messages have gone to other consumers.
    pub(super) fn refused(&mut self, rejected: &[u64], queue: &str) -> bool {
        let mut lost = false;
        for mut consumer in rejected.iter().filter_map(|number| self.consumers.remove(number)) {
            if consumer.joins() {
                consumer.finish_join(Err(ConsumeError::Exclusive));
            } else {
                consumer.report_loss(queue);
                lost = true;
            }
        }
        lost
    }

    /// Applies the leader's response to a sync. Returns false if the leader has neither admitted nor rejected a new
    /// consumer, which must then be reported again.
    pub(super) fn synced(&mut self, report: &SyncReport, ranks: &BTreeMap<u64, Rank>) -> bool {
        if self.attachment.to.is_some() && self.attachment.number == report.attachment {
            self.attachment.must_resync = false;
            self.progress.answered = self.progress.answered.max(report.number);
        }

        let mut all_decided = true;
        for number in &report.consumers {
            let Some(consumer) = self.consumers.get_mut(number) else { continue };
            consumer.rank = ranks.get(number).copied().or(consumer.rank);
            if consumer.joins() && !ranks.contains_key(number) {
                self.changed.insert(*number);
                all_decided = false;
            } else {
                consumer.finish_join(Ok(()));
            }
        }

        for finished in report.finished.iter().filter_map(|number| self.departing.remove(number)) {
            let _gone = finished.send(());
        }
        all_decided
    }

    /// Hands the messages of a leader's push to their consumers, as far as these have memory. Returns the consumers
    /// that must pause, or `None` if the attachment is stale or the link has ended.
    pub(super) fn deliver(&mut self, request: &Deliver) -> Option<Vec<PausedConsumer>> {
        if self.attachment.to.is_none() || request.attachment.number != self.attachment.number || self.is_over() {
            return None;
        }
        // The leader has repeated a push that already arrived. Repeat the response without delivering twice.
        if request.push <= self.attachment.pushes {
            return Some(self.attachment.paused.clone());
        }
        self.attachment.pushes = request.push;
        self.attachment.paused.clear();

        let mut by_consumer: BTreeMap<u64, Vec<Delivered>> = BTreeMap::new();
        for item in &request.items {
            if let Some(record) = request.batches.get(item.part as usize) {
                by_consumer.entry(item.consumer).or_default().push(delivered(item, record));
            }
        }
        let offer = Offer { may_decline: request.may_decline, is_shared: by_consumer.len() > 1 };
        for (number, messages) in by_consumer {
            self.deliver_to(number, messages, offer);
        }
        Some(self.attachment.paused.clone())
    }

    fn deliver_to(&mut self, number: u64, mut messages: Vec<Delivered>, offer: Offer) {
        let Some(consumer) = self.consumers.get_mut(&number) else { return };
        if let Some(memory) = &consumer.memory
            && memory.admit(&mut messages, offer).must_pause
        {
            self.attachment.paused.push(PausedConsumer { consumer: number, accepted: messages.len() as u32 });
            if !std::mem::replace(&mut consumer.paused, true) {
                memory.note_pause();
                self.changed.insert(number);
            }
        }

        for &Delivered { offset, failures, .. } in &messages {
            self.last_serial += 1;
            consumer.held.insert(offset, Held { failures, serial: self.last_serial, settled: None });
        }
        if !messages.is_empty() {
            let _gone = consumer.events.send(QueueEvent::Delivered(messages));
        }
    }

    /// Records that a consumer holds the message `item`, and returns the delivery. Returns `None` if the consumer has
    /// left.
    pub(super) fn hold(&mut self, item: &Item, record: &Bytes) -> Option<Delivered> {
        let consumer = self.consumers.get_mut(&item.consumer)?;
        self.last_serial += 1;
        let held = Held { failures: item.failures, serial: self.last_serial, settled: None };
        consumer.held.insert(item.offset, held);
        Some(delivered(item, record))
    }

    /// Cancels all consumers and fails all requests, because the queue is deleted.
    pub(super) fn end(&mut self, why: &str) {
        self.over = Some(why.to_owned());
        for consumer in self.consumers.values_mut() {
            consumer.finish_join(Err(ConsumeError::NotFound));
            let _gone = consumer.events.send(QueueEvent::Cancelled(why.to_owned()));
        }
        for waiting in self.publishes.drain(..) {
            let _gone = waiting.responder.send(Err(PublishError::NotFound));
        }
        self.publish_bytes = 0;
        for (_, responder) in self.gets.drain(..) {
            let _gone = responder.send(Err(ConsumeError::NotFound));
        }
        self.settling.clear();
        self.departed.clear();
        self.departing.clear();
    }
}

fn delivered(item: &Item, record: &Bytes) -> Delivered {
    let Item { offset, failures, redelivered, .. } = *item;
    Delivered { offset, failures, redelivered, record: record.clone() }
}

pub(super) fn bytes_of(publishes: &[QueuedPublish]) -> usize {
    publishes.iter().map(|waiting| waiting.message.batch.len()).sum()
}

#[cfg(test)]
mod tests;
