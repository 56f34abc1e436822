//! The state of a link: consumers, their messages, pending settlements and pending publishes. Invariant: a settlement
//! is kept, and resent unchanged, until it is reported committed. Until then leaders also hear of its consumer, even
//! one that has left; otherwise they would redeliver the message.
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use model::NodeId;
use model::cursor::ackset::Verdict;
use model::planted::{self, Bug};
use model::stream::{Position, WantedId};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::holder::{Consumer, Held, UNREAD_MAX, departed_state, holds};
use crate::delivery::queue::responses::NotAdmitted;
use crate::delivery::queue::sync_state::{Ranks, SyncStates};
use crate::delivery::types::{
    AnswerDelay, CREDIT_MAX, ConsumeError, ConsumerSpec, Delivered, Message, MessagesLost, PublishError, QueueEvent,
};
use crate::rpc::queues::{Attachment, ConsumerRefused, ConsumerState, Item, Settled};

/// Bytes that wait to be published on one link.
const PUBLISH_BYTES_MAX: usize = 64 << 20;
/// Bytes and messages of one publish.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_MESSAGES: usize = 512;
/// Settlements of one request.
const SETTLED_MAX: usize = 4_096;

/// The outcome of a publish, with its position if the writer has asked for an id.
pub(super) type Published = Result<Option<Position>, PublishError>;

/// A message that is not confirmed.
pub(super) struct QueuedPublish {
    pub(super) message: Message,
    pub(super) id: Option<WantedId>,
    pub(super) since: Instant,
    pub(super) responder: oneshot::Sender<Published>,
    /// Set if a leader may have appended the message without responding.
    pub(super) doubt: Option<Doubt>,
    /// Set if a leader may have appended a message with an id: that copy has this offset or a later one.
    pub(super) floor: Option<i64>,
}

impl QueuedPublish {
    /// Notes that a leader may have appended the message, at `floor` or later.
    pub(super) fn note_floor(&mut self, floor: i64) {
        self.floor = self.floor.or(self.id.and(Some(floor)));
    }
}

/// The outcome of a publish is unknown. A later leader recognises a duplicate; the same leader does not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Doubt {
    /// The term of the leader that had it.
    pub(super) term: u64,
    /// A dead leader is detected by this time, so a leader that still leads then is alive.
    pub(super) until: Instant,
    pub(super) why: String,
}

/// The message and the number still ready, or `None` if no message is ready.
pub(super) type GetOutcome = Result<Option<(Delivered, u64)>, ConsumeError>;

/// A settlement, and which delivery it is of.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingSettlement {
    pub(super) settled: Settled,
    serial: u64,
    /// Its number in [`Progress`], unless it is an acknowledgement that nobody awaits.
    verdict: Option<u64>,
}

/// How far the leader has followed this link, for requests that must not overtake its work.
#[derive(Default)]
pub(super) struct Progress {
    /// Counts requeues, rejections and awaited acknowledgements.
    pub(super) last_verdict: u64,
    uncommitted: BTreeSet<u64>,
    /// Counts the syncs of consumers.
    reported: u64,
    /// The last sync that a leader has answered.
    pub(super) answered: u64,
}

impl Progress {
    fn next_verdict(&mut self) -> u64 {
        self.last_verdict += 1;
        self.uncommitted.insert(self.last_verdict);
        self.last_verdict
    }

    /// Whether all verdicts up to this one are committed.
    pub(super) fn has_committed(&self, verdict: u64) -> bool {
        self.uncommitted.first().is_none_or(|first| *first > verdict)
    }
}

/// What one `SyncConsumers` request reported, kept until its response arrives.
pub(super) struct SyncReport {
    /// Its number in [`Progress`].
    number: u64,
    pub(super) attachment: u64,
    /// The consumers that the request lists.
    consumers: Vec<u64>,
    /// Watched consumers that have left and whose settlements are all committed.
    finished: Vec<u64>,
}

#[derive(Default)]
struct AttachmentState {
    /// The leader and its term; `None` while detached.
    to: Option<(NodeId, u64)>,
    /// The leader's boot id, if known. A leader of 0.3.0 can keep its term across a restart, but not its attachments.
    boot: Option<u64>,
    /// The highest term so far; kept while detached.
    term: u64,
    /// The number of the latest attachment.
    number: u64,
    /// The number of the last push received in this attachment.
    pushes: u64,
    /// The last update did not reach the leader, so it may still count consumers that have left. Send the full list
    /// again, even if it is empty.
    must_resync: bool,
}

#[derive(Default)]
pub(super) struct State {
    consumers: BTreeMap<u64, Consumer>,
    /// The uncommitted settlements of consumers that have left.
    departed: BTreeMap<u64, BTreeMap<i64, Held>>,
    /// Watchers to notify once the leader knows that their consumer has left.
    departing: BTreeMap<u64, oneshot::Sender<()>>,
    last_consumer: u64,
    last_serial: u64,
    /// Consumers to report in the next sync.
    changed: BTreeSet<u64>,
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

    /// Whether the link needs an attachment: it has consumers, gets, settlements or departures to report.
    pub(super) fn is_needed(&self) -> bool {
        let has_no_consumers = self.consumers.is_empty() && self.departed.is_empty() && self.gone.is_empty();
        self.attachment.must_resync || !has_no_consumers || !self.settling.is_empty() || !self.gets.is_empty()
    }

    /// Whether a request waits to be sent.
    pub(super) fn is_waiting(&self) -> bool {
        let all_sent =
            self.changed.is_empty() && self.gone.is_empty() && self.settling.is_empty() && self.gets.is_empty();
        !all_sent || !self.publishes.is_empty() || (self.attachment.to.is_none() && !self.consumers.is_empty())
    }

    /// `boot` is the leader's boot id, if known.
    pub(super) fn is_attached(&self, leader: NodeId, term: u64, boot: Option<u64>) -> bool {
        self.attachment.to == Some((leader, term)) && (boot.is_none() || boot == self.attachment.boot)
    }

    /// A leader of an earlier term is deposed without knowing it, and would redeliver settled messages.
    pub(super) fn may_follow(&self, term: u64) -> bool {
        term >= self.attachment.term
    }

    /// Starts a new attachment. The caller must send the full list of consumers.
    pub(super) fn attach(&mut self, leader: NodeId, term: u64, boot: Option<u64>) {
        self.attachment.to = Some((leader, term));
        self.attachment.term = term;
        self.attachment.boot = boot;
        self.attachment.number += 1;
        self.attachment.pushes = 0;
        self.changed.clear();
        self.gone.clear();
    }

    /// Ends the attachment after a failed request, unless a newer one exists.
    pub(super) fn detach(&mut self, attachment: u64) {
        if self.attachment.number == attachment {
            self.attachment.to = None;
            self.attachment.must_resync = true;
        }
    }

    pub(super) fn attachment(&self, session: u64) -> Attachment {
        Attachment { session, number: self.attachment.number }
    }

    /// Adds a consumer. Returns its number and its count of unread bytes.
    pub(super) fn join(
        &mut self,
        spec: &ConsumerSpec,
        events: mpsc::UnboundedSender<QueueEvent>,
        joined: oneshot::Sender<Result<(), ConsumeError>>,
    ) -> (u64, Arc<AtomicUsize>) {
        let number = self.add(Consumer::new(spec, events, joined));
        self.changed.insert(number);
        (number, self.consumers[&number].unread.clone())
    }

    /// Queues a get. Returns the number of the consumer that will hold the message.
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

    /// Resolves once the consumer has left and all its messages are requeued or settled.
    /// `None` if it has a watcher already.
    pub(super) fn watch_departure(&mut self, number: u64) -> Option<oneshot::Receiver<()>> {
        let signals = &mut self.consumers.get_mut(&number)?.signals;
        let (finished, receiver) = oneshot::channel();
        signals.departed.is_none().then(|| {
            signals.departed = Some(finished);
            receiver
        })
    }

    /// Fires if the leader redelivers this consumer's messages because this node was silent.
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

    /// Returns the number in [`Progress`] to wait for; `None` if the leader has given the consumer's messages away.
    pub(super) fn settle_awaited(&mut self, number: u64, offset: i64, verdict: Verdict) -> Option<u64> {
        self.queue_settlement(number, offset, verdict, true);
        self.consumers.contains_key(&number).then_some(self.progress.last_verdict)
    }

    fn queue_settlement(&mut self, number: u64, offset: i64, verdict: Verdict, is_awaited: bool) {
        let Some(consumer) = self.consumers.get_mut(&number) else { return };
        let Some(held) = consumer.held.get_mut(&offset).filter(|held| held.settled.is_none()) else { return };
        held.settled = Some(verdict);
        let settled = Settled { consumer: number, offset, failures: held.failures, verdict };
        if self.over.is_none() {
            let verdict = is_awaited.then(|| self.progress.next_verdict());
            self.settling.push_back(PendingSettlement { settled, serial: held.serial, verdict });
        }
    }

    /// A message without a confirm may exceed the link's bound by `budget_bytes`, all that clients can have sent.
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

    /// Takes the publishes that have waited for `max` or longer. One without a confirm stays while it is awaited.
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

    /// Whether publishing to the leader of `term` may go on. Messages in doubt wait for a later term. If the same
    /// leader outlasts the wait, those that await a confirm fail and the others are sent again.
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
            if one.message.unconfirmed || !is_in_doubt(&&one) {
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

    /// Puts publishes back at the front, in their order.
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

    /// Puts settlements that may not be committed back at the front.
    pub(super) fn settle_again(&mut self, again: Vec<PendingSettlement>) {
        again.into_iter().rev().for_each(|pending| self.settling.push_front(pending));
    }

    /// Forgets deliveries whose settlement is committed.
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

    /// All consumers with their holds, departed ones included.
    pub(super) fn all_consumers(&self) -> Vec<ConsumerState> {
        let consumers = self.consumers.iter().map(|(number, consumer)| consumer.consumer_state(*number, true));
        consumers.chain(self.departed.iter().map(|(number, held)| departed_state(*number, holds(held)))).collect()
    }

    /// Takes the changed consumers and those that are gone. A consumer is reported gone only after its settlements are
    /// committed: a new leader would otherwise redeliver those messages.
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

    /// Notes a sync of these consumers.
    pub(super) fn report(&mut self, consumers: &[ConsumerState]) -> SyncReport {
        self.progress.reported += 1;
        SyncReport {
            number: self.progress.reported,
            attachment: self.attachment.number,
            consumers: consumers.iter().map(|state| state.consumer).collect(),
            finished: self.departing.keys().copied().filter(|number| !self.departed.contains_key(number)).collect(),
        }
    }

    /// The number of the sync that reports the changes so far.
    pub(super) fn report_needed(&self) -> u64 {
        let has_gone = self.gone.iter().any(|number| !self.departed.contains_key(number));
        self.progress.reported + u64::from(has_gone || !self.changed.is_empty())
    }

    /// `with_holds` says that the sync lists the messages that each consumer holds.
    pub(super) fn sync_states(&self, consumers: &[ConsumerState], with_holds: bool) -> SyncStates {
        let sync_state = |state: &ConsumerState| {
            let sync_state = self.consumers.get(&state.consumer)?.sync_state(with_holds);
            (!state.gets || sync_state.renews).then_some((state.consumer, sync_state))
        };
        consumers.iter().filter_map(sync_state).collect()
    }

    /// Removes the consumers that the leader refuses. Returns whether one of them lost messages.
    pub(super) fn refused(&mut self, refused: &[(u64, ConsumerRefused)], queue: &str) -> bool {
        let mut lost = false;
        for (number, refusal) in refused {
            if let Some(consumer) = self.consumers.remove(number) {
                lost |= consumer.refuse(*refusal, queue) == NotAdmitted::MessagesLost;
            }
        }
        lost
    }

    /// Applies the leader's response to a sync. `ranks` is `None` if the leader is a released build. Returns false if
    /// a new consumer is neither admitted nor refused, and must be reported again.
    pub(super) fn synced(&mut self, report: &SyncReport, ranks: Option<&Ranks>) -> bool {
        if self.attachment.to.is_some() && self.attachment.number == report.attachment {
            self.attachment.must_resync = false;
            self.progress.answered = self.progress.answered.max(report.number);
        }

        let mut all_decided = true;
        for number in &report.consumers {
            let Some(consumer) = self.consumers.get_mut(number) else { continue };
            consumer.rank = ranks.and_then(|ranks| ranks.get(number).copied()).or(consumer.rank);
            if consumer.joins() && ranks.is_some_and(|ranks| !ranks.contains_key(number)) {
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

    /// Hands a push to its consumers. Returns false if its attachment is stale.
    pub(super) fn deliver(&mut self, attachment: Attachment, push: u64, items: &[Item], parts: &[Bytes]) -> bool {
        if self.attachment.to.is_none() || attachment.number != self.attachment.number || self.is_over() {
            return false;
        }
        if push <= self.attachment.pushes {
            return true;
        }
        self.attachment.pushes = push;
        let mut events: BTreeMap<u64, Vec<Delivered>> = BTreeMap::new();
        for item in items {
            if let Some(delivered) = parts.get(item.part as usize).and_then(|record| self.hold(item, record)) {
                events.entry(item.consumer).or_default().push(delivered);
            }
        }
        for (number, delivered) in events {
            let Some(consumer) = self.consumers.get_mut(&number) else { continue };
            let bytes: usize = delivered.iter().map(|message| message.record.len()).sum();
            let unread = consumer.unread.fetch_add(bytes, Ordering::AcqRel) + bytes;
            let _gone = consumer.events.send(QueueEvent::Delivered(delivered));
            if unread > UNREAD_MAX && !std::mem::replace(&mut consumer.paused, true) {
                self.changed.insert(number);
            }
        }
        true
    }

    /// Records a delivery; `None` if the consumer has left.
    pub(super) fn hold(&mut self, item: &Item, record: &Bytes) -> Option<Delivered> {
        let consumer = self.consumers.get_mut(&item.consumer)?;
        self.last_serial += 1;
        let held = Held { failures: item.failures, serial: self.last_serial, settled: None };
        consumer.held.insert(item.offset, held);
        let Item { offset, failures, redelivered, .. } = *item;
        Some(Delivered { offset, failures, redelivered, record: record.clone() })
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

pub(super) fn bytes_of(publishes: &[QueuedPublish]) -> usize {
    publishes.iter().map(|waiting| waiting.message.batch.len()).sum()
}

#[cfg(test)]
mod tests;
