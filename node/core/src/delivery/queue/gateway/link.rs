//! A gateway's link to one queue: a task that finds the queue's leader, sends it the pending requests, and resends them
//! after a failover. The link only relays; the leader decides what becomes of a message.
//!
//! Invariants: requests to one leader are sent in order. At most one publish request and `SETTLES_MAX` settle requests
//! are in flight.
mod subscription;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use model::NodeId;
use model::controller::topology::Queue;
use model::cursor::ackset::Verdict;
use model::pauses::Pauses;
use model::stream::WantedId;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

pub use self::subscription::Subscription;
use self::subscription::pump;
use super::state::{Doubt, GetOutcome, PendingSettlement, Published, QueuedPublish, State, SyncReport, bytes_of};
use super::{LEADER_TIMEOUT, publish_timeout};
use crate::delivery::context::DeliveryContext;
use crate::delivery::queue::responses::MAYBE_APPENDED;
use crate::delivery::queue::sync_state;
use crate::delivery::types::{AnswerDelay, ConsumeError, ConsumerSpec, Events, Message, MessagesLost, PublishError};
use crate::log::linger::{Linger, LingerLimits};
use crate::peer::link::Failure;
use crate::rpc::queues::{Attachment, Item, Request, Response, Unpublished};

/// The backoff between attempts to reach a leader. It starts short, because a new queue has a leader within
/// milliseconds.
pub(crate) const BACKOFF: Pauses = Pauses::doubling(Duration::from_millis(2), Duration::from_millis(30));
/// How often a link with consumers checks for a new leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How often a link resends its full list of consumers, in case the leader has dropped this node as unresponsive.
const FULL_SYNC_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of settle requests in flight. Further settlements wait, and are then sent as a batch.
const SETTLES_MAX: usize = 16;

type RpcResult = Result<(Response, Vec<Bytes>), Failure>;

pub(crate) struct Link {
    context: DeliveryContext,
    queue: Arc<Queue>,
    session: u64,
    state: Mutex<State>,
    wake: Notify,
    /// Notified when a request completes or the link ends, to wake the callers of `until`.
    progress: Notify,
}

/// A finished request with its response or failure. `Settled` and `Got` begin with the number of the attachment in
/// which they were sent.
enum Completed {
    /// The messages of a publish request, and the term of the leader to which they were sent.
    Published(Vec<QueuedPublish>, u64, RpcResult),
    ConsumersSynced(SyncReport, RpcResult),
    Settled(u64, Vec<PendingSettlement>, RpcResult),
    Got(u64, (u64, oneshot::Sender<GetOutcome>), RpcResult),
}

struct InFlight {
    all: FuturesUnordered<BoxFuture<'static, Completed>>,
    /// When the publish request in flight was sent.
    publishing: Option<Instant>,
    /// An offset that the log had reached before the current publish request was sent. No record of that request can
    /// have a lower offset.
    floor: i64,
    linger: Linger,
    settles: usize,
    /// The end of the current backoff. No request is sent before this time.
    again_at: Instant,
    pauses: Pauses,
    /// When the full list of consumers was last sent.
    full_sync_at: Instant,
}

impl InFlight {
    fn new(now: Instant) -> Self {
        Self {
            all: FuturesUnordered::new(),
            publishing: None,
            floor: 0,
            linger: Linger::new(LingerLimits::GATEWAY),
            settles: 0,
            again_at: now,
            pauses: BACKOFF,
            full_sync_at: now,
        }
    }

    /// Backs off after a failed attempt.
    fn wait(&mut self) {
        self.again_at = Instant::now() + self.pauses.take();
    }
}

impl Link {
    /// Creates a link, which sends nothing until the caller spawns `Link::run`.
    pub(super) fn new(context: DeliveryContext, queue: Arc<Queue>, session: u64) -> Arc<Self> {
        Arc::new(Self {
            context,
            queue,
            session,
            state: Mutex::default(),
            wake: Notify::new(),
            progress: Notify::new(),
        })
    }

    /// Applies `change` to the state, and wakes the link's task to send any resulting requests.
    fn change<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let changed = change(&mut self.state.lock());
        self.wake.notify_one();
        changed
    }

    pub(super) fn publish(
        &self,
        message: Message,
        id: Option<WantedId>,
    ) -> Result<oneshot::Receiver<Published>, PublishError> {
        let (responder, outcome) = oneshot::channel();
        let waiting = QueuedPublish { message, id, since: Instant::now(), responder, doubt: None, floor: None };
        self.change(|state| state.publish(waiting, self.context.config().limits.request_memory_bytes)).map(|()| outcome)
    }

    pub(super) fn join(
        self: &Arc<Self>,
        spec: &ConsumerSpec,
        events: Events,
    ) -> Result<(Subscription, oneshot::Receiver<Result<(), ConsumeError>>), ConsumeError> {
        let (waiting, taken) = mpsc::unbounded_channel();
        let (responder, joined) = oneshot::channel();
        let (consumer, unread) = self.change(|state| {
            if state.is_over() { Err(ConsumeError::NotFound) } else { Ok(state.join(spec, waiting, responder)) }
        })?;
        self.context.work("consumer events", pump(taken, events, unread, Arc::downgrade(self), consumer));
        Ok((Subscription::new(self.clone(), consumer), joined))
    }

    pub(super) fn get(self: &Arc<Self>) -> Result<(Subscription, oneshot::Receiver<GetOutcome>), ConsumeError> {
        let (responder, got) = oneshot::channel();
        let consumer =
            self.change(|state| if state.is_over() { Err(ConsumeError::NotFound) } else { Ok(state.get(responder)) })?;
        Ok((Subscription::new(self.clone(), consumer), got))
    }

    pub(super) fn settle(&self, consumer: u64, offset: i64, verdict: Verdict) {
        self.change(|state| state.settle(consumer, offset, verdict));
    }

    /// Queues a settlement before it returns. The future resolves once the settlement is committed or the queue is
    /// deleted. It fails if the leader has already rejected the consumer.
    pub(super) fn settle_awaited(
        self: Arc<Self>,
        consumer: u64,
        offset: i64,
        verdict: Verdict,
    ) -> BoxFuture<'static, Result<(), MessagesLost>> {
        let awaited = self.change(|state| state.settle_awaited(consumer, offset, verdict));
        Box::pin(async move {
            let awaited = awaited.ok_or_else(|| MessagesLost { queue: self.queue.name.clone() })?;
            self.until(move |state| state.progress.has_committed(awaited)).await;
            Ok(())
        })
    }

    pub(super) fn set_credit(&self, consumer: u64, credit: u32) {
        self.change(|state| state.set_credit(consumer, credit));
    }

    pub(super) fn set_answer_delay(&self, consumer: u64, delay: AnswerDelay) {
        self.change(|state| state.set_answer_delay(consumer, delay));
    }

    pub(super) fn retire(&self, consumer: u64) {
        self.change(|state| state.retire(consumer));
    }

    pub(super) fn resume(&self, consumer: u64) {
        self.change(|state| state.resume(consumer));
    }

    pub(super) fn watch_departure(&self, consumer: u64) -> Option<oneshot::Receiver<()>> {
        self.state.lock().watch_departure(consumer)
    }

    pub(super) fn watch_loss(&self, consumer: u64) -> oneshot::Receiver<MessagesLost> {
        self.state.lock().watch_loss(consumer)
    }

    pub(super) fn leave(&self, consumer: u64) {
        self.change(|state| state.leave(consumer));
    }

    pub(crate) fn end(&self, why: &str) {
        self.change(|state| state.end(why));
        self.progress.notify_waiters();
    }

    /// Waits until all requeues and rejections made so far on this link are committed. Plain acknowledgements are not
    /// awaited, because they do not change which messages are ready.
    pub(super) async fn verdicts_committed(&self) {
        let last = self.state.lock().progress.last_verdict;
        self.until(|state| state.progress.has_committed(last)).await;
    }

    /// Waits until the leader has confirmed all consumer changes made so far on this link.
    pub(super) async fn consumers_reported(&self) {
        let needed = self.state.lock().report_needed();
        self.until(|state| state.progress.answered >= needed).await;
    }

    /// Waits until `is_done` holds or the link has ended.
    async fn until(&self, is_done: impl Fn(&State) -> bool) {
        let is_done = || {
            let state = self.state.lock();
            state.is_over() || is_done(&state)
        };
        loop {
            let progress = self.progress.notified();
            if is_done() {
                return;
            }
            progress.await;
        }
    }

    pub(crate) fn queue(&self) -> &Arc<Queue> {
        &self.queue
    }

    /// Handles the leader's `Request::Deliver`. Responds with `NotHere` if the attachment is stale or belongs to an
    /// earlier run of this node.
    pub(crate) fn deliver(&self, attachment: Attachment, push: u64, items: &[Item], parts: &[Bytes]) -> Response {
        let ours = attachment.session == self.session;
        let taken = ours && self.change(|state| state.deliver(attachment, push, items, parts));
        if taken { Response::Done } else { Response::NotHere }
    }

    /// Returns whether the link has no consumers and nothing to report. A new leader asks this, so the call also wakes
    /// the link's task to find that leader at once.
    pub(crate) fn is_idle(&self) -> bool {
        self.change(|state| !state.is_needed())
    }

    /// Sends the link's requests and handles their responses until the queue is deleted.
    pub(super) async fn run(self: Arc<Self>) {
        let now = Instant::now();
        let mut in_flight = InFlight::new(now);
        while !self.state.lock().is_over() {
            let next = self.step(&mut in_flight);
            tokio::select! {
                biased;
                Some(completed) = in_flight.all.next() => {
                    self.completed(completed, &mut in_flight);
                    self.progress.notify_waiters();
                }
                () = self.wake.notified() => {}
                () = sleep_until(next.unwrap_or(now)), if next.is_some() => {}
            }
        }
    }

    /// Sends the pending requests. Returns when to call it again at the latest, or `None` if the link can sleep until
    /// it is woken.
    fn step(&self, in_flight: &mut InFlight) -> Option<Instant> {
        let now = Instant::now();
        let mut state = self.state.lock();
        self.expire(&mut state, now);
        if !state.is_waiting() && !state.is_needed() {
            return None;
        }
        if now < in_flight.again_at {
            return Some(in_flight.again_at);
        }
        let leadership = self.context.router.leader(self.queue.partition_group);
        let Some(leader) = leadership.node.filter(|_| state.may_follow(leadership.term)) else {
            in_flight.wait();
            return Some(in_flight.again_at);
        };
        if state.is_needed() {
            // The order matters. A new leader must learn of the consumers before their settlements, whereas an attached
            // leader must receive the settlements before it learns of departures.
            if state.is_attached(leader, leadership.term, self.boot_of(leader)) {
                self.settle_all(&mut state, leader, in_flight);
            }
            self.sync_consumers(&mut state, leader, leadership.term, in_flight, now);
            self.settle_all(&mut state, leader, in_flight);
            self.get_all(&mut state, leader, in_flight);
        }
        if !state.settle_doubts(leadership.term, now) {
            return Some(now + BACKOFF.longest());
        }
        if in_flight.publishing.is_none() && state.publish_bytes() > 0 {
            // Wait briefly for more messages to fill the request, as Kafka's `linger.ms` does.
            if state.publish_bytes() < in_flight.linger.wanted(now) {
                return in_flight.linger.until();
            }
            self.publish_all(&mut state, leader, leadership.term, in_flight);
        }
        state.is_needed().then_some(now + LEADER_CHECK_INTERVAL)
    }

    /// Fails the publishes that no leader has accepted within `LEADER_TIMEOUT`.
    fn expire(&self, state: &mut State, now: Instant) {
        let expired = state.take_expired(now, LEADER_TIMEOUT);
        let lost = expired.iter().filter(|waiting| waiting.message.unconfirmed).count();
        if lost > 0 {
            tracing::warn!(
                queue = self.queue.name,
                lost,
                "dropped messages that were published without confirms: the publisher has disconnected, and the \
                 queue did not accept them in time"
            );
        }

        for waiting in expired {
            let reason = format!("no leader of the queue accepted the message within {} s", LEADER_TIMEOUT.as_secs());
            let _gone = waiting.responder.send(Err(PublishError::Unavailable(reason)));
        }
    }

    /// Returns the boot id of the leader's process, or `None` if this node receives no heartbeats from it.
    fn boot_of(&self, leader: NodeId) -> Option<u64> {
        self.context.router.hears(leader)
    }

    fn send(&self, to: NodeId, request: Request, parts: Vec<Bytes>) -> BoxFuture<'static, RpcResult> {
        self.context.send_to_leader(to, self.queue.partition_group, request, parts)
    }

    /// Reports the changed consumers to the leader. Sends the full list instead if the link has to attach first, or if
    /// `FULL_SYNC_INTERVAL` has passed since the last full list.
    fn sync_consumers(&self, state: &mut State, leader: NodeId, term: u64, in_flight: &mut InFlight, now: Instant) {
        let boot = self.boot_of(leader);
        let other = !state.is_attached(leader, term, boot);
        if other {
            state.attach(leader, term, boot);
        }
        let all = other || now >= in_flight.full_sync_at + FULL_SYNC_INTERVAL;
        let (changed, gone) = state.take_changes();
        let consumers = if all { state.all_consumers() } else { changed };
        if !all && consumers.is_empty() && gone.is_empty() {
            return;
        }
        if all {
            in_flight.full_sync_at = now;
        }
        let attachment = state.attachment(self.session);
        let report = state.report(&consumers);
        let sync_states = sync_state::to_parts(state.sync_states(&consumers, all));
        let answer = self.send(leader, Request::SyncConsumers { attachment, all, consumers, gone }, sync_states);
        in_flight.all.push(Box::pin(async move { Completed::ConsumersSynced(report, answer.await) }));
    }

    fn settle_all(&self, state: &mut State, leader: NodeId, in_flight: &mut InFlight) {
        while in_flight.settles < SETTLES_MAX {
            let pending = state.take_settlements();
            if pending.is_empty() {
                return;
            }
            in_flight.settles += 1;
            let attachment = state.attachment(self.session).number;
            let request = Request::Settle(pending.iter().map(|pending| pending.settled).collect());
            let answer = self.send(leader, request, Vec::new());
            in_flight.all.push(Box::pin(async move { Completed::Settled(attachment, pending, answer.await) }));
        }
    }

    fn get_all(&self, state: &mut State, leader: NodeId, in_flight: &mut InFlight) {
        let attachment = state.attachment(self.session);
        for (consumer, responder) in state.take_gets() {
            let answer = self.send(leader, Request::Get { attachment, consumer }, Vec::new());
            in_flight
                .all
                .push(Box::pin(async move { Completed::Got(attachment.number, (consumer, responder), answer.await) }));
        }
    }

    fn publish_all(&self, state: &mut State, leader: NodeId, term: u64, in_flight: &mut InFlight) {
        let waiting = state.take_publishes();
        in_flight.publishing = Some(Instant::now());
        in_flight.linger.proposed(bytes_of(&waiting));

        let has_ids = waiting.iter().any(|waiting| waiting.id.is_some());
        if has_ids && let Some(local) = self.context.router.local(self.queue.partition_group) {
            let committed = local.raft().partition(|machine| machine.high_watermark());
            in_flight.floor = in_flight.floor.max(committed.unwrap_or(0));
        }

        // Older releases do not know `Append`, so it is used only when a message needs an id.
        let request = match has_ids {
            true => Request::Append(waiting.iter().map(|waiting| (waiting.message.options, waiting.id)).collect()),
            false => Request::Publish(waiting.iter().map(|waiting| waiting.message.options).collect()),
        };
        let mut parts: Vec<Bytes> = waiting.iter().map(|waiting| waiting.message.batch.clone()).collect();
        if waiting.iter().any(|waiting| waiting.floor.is_some()) {
            parts.extend(sync_state::to_parts(Vec::from_iter(waiting.iter().map(|waiting| waiting.floor))));
        }
        let answer = self.send(leader, request, parts);
        in_flight.all.push(Box::pin(async move {
            let late = || Failure::Broken("the queue's leader did not respond in time".to_owned());
            let limit = publish_timeout(bytes_of(&waiting));
            let answer = timeout(limit, answer).await.unwrap_or_else(|_elapsed| Err(late()));
            Completed::Published(waiting, term, answer)
        }));
    }

    fn completed(&self, completed: Completed, in_flight: &mut InFlight) {
        let mut state = self.state.lock();
        match completed {
            Completed::Published(waiting, term, answer) => {
                let now = Instant::now();
                let took = in_flight.publishing.take().map_or(Duration::ZERO, |sent| now - sent);
                in_flight.linger.decided(bytes_of(&waiting), took, state.publish_bytes(), now);

                // A dead leader is detected by this time, so a leader that still leads then is alive.
                let until = now + self.context.config().raft.node_dead_after * 2;
                let again = published(waiting, answer, &mut in_flight.floor, |why| Doubt { term, until, why });
                if again.is_empty() {
                    in_flight.pauses.reset();
                } else {
                    in_flight.wait();
                }
                state.publish_again(again);
            }
            Completed::ConsumersSynced(report, Ok((Response::ConsumersSynced(refused), parts))) => {
                if state.refused(&refused, &self.queue.name) {
                    tracing::warn!(
                        queue = self.queue.name,
                        "unacknowledged messages of this node's consumers were redelivered, because this node did \
                         not respond to the queue's leader"
                    );
                }
                if state.synced(&report, sync_state::from_parts(&parts).as_ref()) {
                    in_flight.pauses.reset();
                } else {
                    in_flight.wait();
                }
            }
            Completed::ConsumersSynced(report, _) => {
                state.detach(report.attachment);
                in_flight.wait();
            }
            Completed::Settled(_, pending, Ok((Response::Done, _))) => {
                in_flight.settles -= 1;
                state.settled(&pending);
            }
            Completed::Settled(attachment, pending, _) => {
                in_flight.settles -= 1;
                state.settle_again(pending);
                state.detach(attachment);
                in_flight.wait();
            }
            Completed::Got(_, (_, responder), Ok((Response::Got(None), _))) => drop(responder.send(Ok(None))),
            Completed::Got(attachment, (number, responder), Ok((Response::Got(Some((item, remaining))), parts))) => {
                // The leader requeues unclaimed messages when an attachment ends, so a response from an earlier
                // attachment is void.
                let current = state.attachment(self.session).number == attachment;
                let record = parts.first().filter(|_| current);
                let got = record.and_then(|record| state.hold(&item, record));
                match got {
                    Some(delivered) => drop(responder.send(Ok(Some((delivered, remaining))))),
                    None => state.get_again(number, responder),
                }
            }
            Completed::Got(attachment, (number, responder), _) => {
                state.get_again(number, responder);
                state.detach(attachment);
                in_flight.wait();
            }
        }
    }
}

/// Reports each outcome of a publish request to its publisher. Returns the messages to resend, because they were not
/// appended or their outcome is unknown. Also raises the link's `floor` above the confirmed records, since a node
/// without a replica cannot read the log's high watermark.
fn published(
    mut waiting: Vec<QueuedPublish>,
    answer: RpcResult,
    floor: &mut i64,
    doubt: impl Fn(String) -> Doubt,
) -> Vec<QueuedPublish> {
    let sent_floor = *floor;
    let outcomes = match answer {
        Ok((Response::Appended(outcomes), _)) => outcomes,
        Ok((Response::Published(outcomes), _)) => outcomes.into_iter().map(|outcome| outcome.map(|()| None)).collect(),
        Ok(_) | Err(Failure::Unreachable(_)) => return waiting,
        Err(Failure::Broken(why)) => {
            for one in &mut waiting {
                one.doubt = Some(doubt(why.clone()));
                one.note_floor(sent_floor);
            }
            return waiting;
        }
        Err(Failure::Refused(why)) => vec![Err(Unpublished::Failed(why.to_string())); waiting.len()],
    };
    let mut again = Vec::new();
    let silent = || Err(Unpublished::Failed("the queue's leader returned no result for the message".to_owned()));
    let outcomes = outcomes.into_iter().chain(std::iter::repeat_with(silent));
    for (mut one, outcome) in waiting.into_iter().zip(outcomes) {
        if outcome == Err(MAYBE_APPENDED) {
            one.note_floor(sent_floor);
        }
        let outcome = match outcome {
            Ok(position) => {
                *floor = position.map_or(0, |position| position.offset + 1).max(*floor);
                Ok(position)
            }
            Err(Unpublished::NotHere | Unpublished::Early) => {
                again.push(one);
                continue;
            }
            // A publisher without confirms cannot be told of the failure, so the link keeps trying.
            Err(Unpublished::Failed(_)) if one.message.unconfirmed => {
                again.push(one);
                continue;
            }
            Err(Unpublished::Id(refusal)) => Err(PublishError::Id(refusal)),
            Err(Unpublished::Full) => Err(PublishError::Rejected),
            Err(Unpublished::Failed(why)) => Err(PublishError::Unavailable(why)),
        };
        let _gone = one.responder.send(outcome);
    }
    again
}

impl fmt::Debug for Link {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Link({})", self.queue.name)
    }
}

#[cfg(test)]
mod tests {
    use model::stream::{Id, Position};

    use super::*;
    use crate::delivery::types::PublishOptions;

    type Outcome = oneshot::Receiver<Published>;

    fn waiting(unconfirmed: bool) -> (QueuedPublish, Outcome) {
        let (responder, outcome) = oneshot::channel();
        let message = Message { batch: Bytes::from_static(b"x"), options: PublishOptions::default(), unconfirmed };
        (QueuedPublish { message, id: None, since: Instant::now(), responder, doubt: None, floor: None }, outcome)
    }

    const LEADS_ON: Duration = Duration::from_secs(1);

    /// Returns a state with two publishes of term 3 whose outcome is unknown, and their receivers. Only the first
    /// publish has a confirm.
    fn in_doubt() -> (State, Outcome, Outcome) {
        let ((confirmed, nack), (plain, nothing)) = (waiting(false), waiting(true));
        let doubt = |why| Doubt { term: 3, until: Instant::now() + LEADS_ON, why };
        let again =
            published(vec![confirmed, plain], Err(Failure::Broken("its leader died".to_owned())), &mut 0, doubt);
        let mut state = State::default();
        state.publish_again(again);
        (state, nack, nothing)
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_record_that_may_be_appended_gets_a_floor_and_keeps_its_first() {
        let records = (0..3).map(|_| QueuedPublish { id: Some(WantedId::Next), ..waiting(false).0 }).collect();
        let doubt = |why| Doubt { term: 3, until: Instant::now(), why };
        let stored = Ok(Some(Position { offset: 8, id: Id::ZERO }));
        let response = Response::Appended(vec![stored, Err(MAYBE_APPENDED), Err(Unpublished::NotHere)]);
        let mut floor = 5;
        let again = published(records, Ok((response, Vec::new())), &mut floor, doubt);
        assert_eq!([again[0].floor, again[1].floor], [Some(5), None]);

        let again = published(again, Err(Failure::Broken("its leader died".to_owned())), &mut floor, doubt);
        assert_eq!([again[0].floor, again[1].floor], [Some(5), Some(9)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_publish_in_doubt_is_sent_again_to_the_next_leader() {
        let (mut state, mut nack, mut nothing) = in_doubt();
        assert!(!state.settle_doubts(3, Instant::now()), "the leader is not yet known to be dead");
        assert!(state.settle_doubts(4, Instant::now()));
        assert_eq!(state.take_publishes().len(), 2);
        assert!(nack.try_recv().is_err() && nothing.try_recv().is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_publish_in_doubt_is_nacked_if_the_same_leader_stays_unless_it_has_no_confirm() {
        let (mut state, mut nack, mut nothing) = in_doubt();
        tokio::time::advance(LEADS_ON).await;
        assert!(state.settle_doubts(3, Instant::now()));
        assert!(matches!(nack.try_recv(), Ok(Err(PublishError::Unavailable(_)))));
        assert!(nothing.try_recv().is_err());
        let left = state.take_publishes();
        assert_eq!(
            left.iter().map(|one| one.message.unconfirmed).collect::<Vec<_>>(),
            [true],
            "no nack can report a loss"
        );
    }
}
