//! This node's link to one queue: finds the leader, sends it the pending requests, and sends them again after a change of
//! leader. Bounded: one publish request and `SETTLES_MAX` settle requests in flight. Invariant: requests to one leader leave in
//! order. Never decides what becomes of a message.
mod subscription;

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use model::NodeId;
use model::controller::topology::Queue;
use model::cursor::ackset::Verdict;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

pub use self::subscription::Subscription;
use self::subscription::pump;
use super::PATIENCE;
use super::state::{Doubt, GotOne, Pending, Report, State, Waiting};
use crate::peer::link::Failure;
use crate::peer::queues::{Attachment, Heard, Item, Told, Unattended, Unpublished};
use crate::queues::Queues;
use crate::queues::types::{ConsumeError, ConsumerSpec, Events, Message, PublishError};

/// The first and the longest pause between attempts to reach a leader; it doubles each time. A new queue has a leader within
/// milliseconds.
const PAUSES: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(30));
/// How often a link with consumers checks for a new leader.
const LOOK: Duration = Duration::from_millis(200);
/// How often the full list of consumers is resent: the leader may have given up on this node meanwhile.
const REMIND: Duration = Duration::from_secs(5);
/// Settle requests in flight; further settlements are batched meanwhile.
const SETTLES_MAX: usize = 16;

type Answer = Result<(Heard, Vec<Bytes>), Failure>;

pub(in crate::queues) struct Link {
    queues: Queues,
    queue: Arc<Queue>,
    session: u64,
    state: Mutex<State>,
    wake: Notify,
}

/// A finished request with its response or failure.
enum Landed {
    /// With the term of the leader that was asked.
    Published(Vec<Waiting>, u64, Answer),
    Attended(Report, Answer),
    Settled(u64, Vec<Pending>, Answer),
    Got(u64, (u64, oneshot::Sender<GotOne>), Answer),
}

struct Flights {
    all: FuturesUnordered<BoxFuture<'static, Landed>>,
    publishing: bool,
    settles: usize,
    /// No request is sent before this time.
    again_at: Instant,
    pauses: Pauses,
    reminded: Instant,
}

/// See [`PAUSES`].
pub(super) struct Pauses(Duration);

impl Default for Pauses {
    fn default() -> Self {
        Self(PAUSES.0)
    }
}

impl Pauses {
    pub(super) fn next(&mut self) -> Duration {
        let longer = (self.0 * 2).min(PAUSES.1);
        std::mem::replace(&mut self.0, longer)
    }
}

impl Flights {
    /// Backs off after a failed attempt.
    fn wait(&mut self) {
        self.again_at = Instant::now() + self.pauses.next();
    }
}

impl Link {
    /// The caller must spawn [`Link::run`].
    pub(super) fn new(queues: Queues, queue: Arc<Queue>, session: u64) -> Arc<Self> {
        Arc::new(Self { queues, queue, session, state: Mutex::default(), wake: Notify::new() })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let changed = change(&mut self.state());
        self.wake.notify_one();
        changed
    }

    pub(super) fn publish(
        &self,
        message: Message,
    ) -> Result<oneshot::Receiver<Result<(), PublishError>>, PublishError> {
        let (told, outcome) = oneshot::channel();
        let waiting = Waiting { message, since: Instant::now(), told, doubt: None };
        self.change(|state| state.publish(waiting)).map(|()| outcome)
    }

    pub(super) fn join(
        self: &Arc<Self>,
        spec: &ConsumerSpec,
        events: Events,
    ) -> Result<(Subscription, oneshot::Receiver<Result<(), ConsumeError>>), ConsumeError> {
        let (waiting, taken) = mpsc::unbounded_channel();
        let (told, joined) = oneshot::channel();
        let (consumer, unread) = self.change(|state| {
            if state.is_over() { Err(ConsumeError::NotFound) } else { Ok(state.join(spec, waiting, told)) }
        })?;
        self.queues.0.work(Box::pin(pump(taken, events, unread, Arc::downgrade(self), consumer)));
        Ok((Subscription::new(self.clone(), consumer), joined))
    }

    pub(super) fn get(self: &Arc<Self>) -> Result<(Subscription, oneshot::Receiver<GotOne>), ConsumeError> {
        let (told, got) = oneshot::channel();
        let consumer =
            self.change(|state| if state.is_over() { Err(ConsumeError::NotFound) } else { Ok(state.get(told)) })?;
        Ok((Subscription::new(self.clone(), consumer), got))
    }

    pub(super) fn settle(&self, consumer: u64, offset: i64, verdict: Verdict) {
        self.change(|state| state.settle(consumer, offset, verdict));
    }

    pub(super) fn set_credit(&self, consumer: u64, credit: u32) {
        self.change(|state| state.set_credit(consumer, credit));
    }

    pub(super) fn retire(&self, consumer: u64) {
        self.change(|state| state.retire(consumer));
    }

    pub(super) fn resume(&self, consumer: u64) {
        self.change(|state| state.resume(consumer));
    }

    pub(super) fn watch_departure(&self, consumer: u64) -> Option<oneshot::Receiver<()>> {
        self.state().watch_departure(consumer)
    }

    pub(super) fn watch_loss(&self, consumer: u64) -> oneshot::Receiver<String> {
        self.state().watch_loss(consumer)
    }

    pub(super) fn leave(&self, consumer: u64) {
        self.change(|state| state.leave(consumer));
    }

    pub(in crate::queues) fn end(&self, why: &str) {
        self.change(|state| state.end(why));
    }

    pub(in crate::queues) fn queue(&self) -> &Arc<Queue> {
        &self.queue
    }

    /// Messages from the leader.
    pub(in crate::queues) fn deliver(
        &self,
        attachment: Attachment,
        push: u64,
        items: &[Item],
        parts: &[Bytes],
    ) -> Heard {
        let ours = attachment.session == self.session;
        let taken = ours && self.change(|state| state.deliver(attachment, push, items, parts));
        if taken { Heard::Done } else { Heard::NotHere }
    }

    /// Whether the link has no consumers and nothing to report. Also wakes the link, so that it finds a new leader at once.
    pub(in crate::queues) fn is_idle(&self) -> bool {
        self.change(|state| !state.is_needed())
    }

    /// Works until the queue is gone.
    pub(super) async fn run(self: Arc<Self>) {
        let now = Instant::now();
        let all = FuturesUnordered::new();
        let mut flights =
            Flights { all, publishing: false, settles: 0, again_at: now, pauses: Pauses::default(), reminded: now };
        while !self.state().is_over() {
            let next = self.step(&mut flights);
            tokio::select! {
                biased;
                Some(landed) = flights.all.next() => self.landed(landed, &mut flights),
                () = self.wake.notified() => {}
                () = sleep_until(next.unwrap_or(now)), if next.is_some() => {}
            }
        }
    }

    /// Sends the pending requests. Returns when to run again if nothing wakes the link.
    fn step(&self, flights: &mut Flights) -> Option<Instant> {
        let now = Instant::now();
        let mut state = self.state();
        self.expire(&mut state, now);
        if !state.is_waiting() && !state.is_needed() {
            return None;
        }
        if now < flights.again_at {
            return Some(flights.again_at);
        }
        let leadership = self.queues.router.leader(self.queue.partition_group);
        let Some(leader) = leadership.node.filter(|_| state.may_follow(leadership.term)) else {
            flights.wait();
            return Some(flights.again_at);
        };
        if state.is_needed() {
            // A new leader needs the consumers first. An attached leader needs the settlements before it hears of departures.
            if state.is_attached(leader, leadership.term, self.boot_of(leader)) {
                self.settle_all(&mut state, leader, flights);
            }
            self.attend(&mut state, leader, leadership.term, flights, now);
            self.settle_all(&mut state, leader, flights);
            self.get_all(&mut state, leader, flights);
        }
        if !state.settle_doubts(leadership.term, now) {
            return Some(now + PAUSES.1);
        }
        self.publish_all(&mut state, leader, leadership.term, flights);
        state.is_needed().then_some(now + LOOK)
    }

    /// Fails the publishes that have waited too long.
    fn expire(&self, state: &mut State, now: Instant) {
        let waiting = state.take_expired(now, PATIENCE);
        for one in waiting {
            let words = "nobody leads the queue".to_owned();
            let _gone = one.told.send(Err(PublishError::Unavailable(words)));
        }
    }

    /// The boot id of the leader's process, if its heartbeats arrive.
    fn boot_of(&self, leader: NodeId) -> Option<u64> {
        self.queues.router.hears(leader)
    }

    fn tell(&self, to: NodeId, told: Told, parts: Vec<Bytes>) -> BoxFuture<'static, Answer> {
        self.queues.tell_queue(to, self.queue.partition_group, told, parts)
    }

    /// Reports changed consumers; all consumers if the leader is new or `REMIND` has passed.
    fn attend(&self, state: &mut State, leader: NodeId, term: u64, flights: &mut Flights, now: Instant) {
        let boot = self.boot_of(leader);
        let other = !state.is_attached(leader, term, boot);
        if other {
            state.attach(leader, term, boot);
        }
        let all = other || now >= flights.reminded + REMIND;
        let (changed, gone) = state.take_changes();
        let consumers = if all { state.everybody() } else { changed };
        if !all && consumers.is_empty() && gone.is_empty() {
            return;
        }
        if all {
            flights.reminded = now;
        }
        let attachment = state.attachment(self.session);
        let report = Report {
            attachment: attachment.number,
            consumers: consumers.iter().map(|attendant| attendant.consumer).collect(),
            departed: state.departed(),
        };
        let answer = self.tell(leader, Told::Attend { attachment, all, consumers, gone }, Vec::new());
        flights.all.push(Box::pin(async move { Landed::Attended(report, answer.await) }));
    }

    fn settle_all(&self, state: &mut State, leader: NodeId, flights: &mut Flights) {
        while flights.settles < SETTLES_MAX {
            let pending = state.take_settlements();
            if pending.is_empty() {
                return;
            }
            flights.settles += 1;
            let attachment = state.attachment(self.session).number;
            let told = Told::Settle(pending.iter().map(|pending| pending.settled).collect());
            let answer = self.tell(leader, told, Vec::new());
            flights.all.push(Box::pin(async move { Landed::Settled(attachment, pending, answer.await) }));
        }
    }

    fn get_all(&self, state: &mut State, leader: NodeId, flights: &mut Flights) {
        let attachment = state.attachment(self.session);
        for (consumer, told) in state.take_gets() {
            let answer = self.tell(leader, Told::Get { attachment, consumer }, Vec::new());
            flights.all.push(Box::pin(async move { Landed::Got(attachment.number, (consumer, told), answer.await) }));
        }
    }

    fn publish_all(&self, state: &mut State, leader: NodeId, term: u64, flights: &mut Flights) {
        if flights.publishing {
            return;
        }
        let waiting = state.take_publishes();
        if waiting.is_empty() {
            return;
        }
        flights.publishing = true;
        let told = Told::Publish(waiting.iter().map(|waiting| waiting.message.saying).collect());
        let parts = waiting.iter().map(|waiting| waiting.message.batch.clone()).collect();
        let answer = self.tell(leader, told, parts);
        flights.all.push(Box::pin(async move {
            let late = || Failure::Broken("its leader does not answer in time".to_owned());
            let answer = timeout(PATIENCE, answer).await.unwrap_or_else(|_elapsed| Err(late()));
            Landed::Published(waiting, term, answer)
        }));
    }

    fn landed(&self, landed: Landed, flights: &mut Flights) {
        let mut state = self.state();
        match landed {
            Landed::Published(waiting, term, answer) => {
                flights.publishing = false;
                // A dead leader is detected by this time, so a leader that still leads then is alive.
                let until = Instant::now() + self.queues.config().raft.node_dead_after * 2;
                let again = published(waiting, answer, |why| Doubt { term, until, why });
                if again.is_empty() {
                    flights.pauses = Pauses::default();
                } else {
                    flights.wait();
                }
                state.publish_again(again);
            }
            Landed::Attended(report, Ok((Heard::Attended(refused), _))) => {
                flights.pauses = Pauses::default();
                self.attended(&mut state, &report, &refused);
            }
            Landed::Attended(report, _) => {
                state.detach(report.attachment);
                flights.wait();
            }
            Landed::Settled(_, pending, Ok((Heard::Done, _))) => {
                flights.settles -= 1;
                state.settled(&pending);
            }
            Landed::Settled(attachment, pending, _) => {
                flights.settles -= 1;
                state.settle_again(pending);
                state.detach(attachment);
                flights.wait();
            }
            Landed::Got(_, (_, told), Ok((Heard::Got(None), _))) => drop(told.send(Ok(None))),
            Landed::Got(attachment, (number, told), Ok((Heard::Got(Some((item, remaining))), parts))) => {
                // The leader requeues unclaimed messages when an attachment ends, so a response from an earlier attachment is
                // void.
                let current = state.attachment(self.session).number == attachment;
                let record = parts.first().filter(|_| current);
                let got = record.and_then(|record| state.hold(&item, record));
                match got {
                    Some(delivered) => drop(told.send(Ok(Some((delivered, remaining))))),
                    None => state.get_again(number, told),
                }
            }
            Landed::Got(attachment, (number, told), _) => {
                state.get_again(number, told);
                state.detach(attachment);
                flights.wait();
            }
        }
    }
}

impl Link {
    fn attended(&self, state: &mut State, report: &Report, refused: &[(u64, Unattended)]) {
        let queue = &self.queue.name;
        let why =
            format!("others were given messages of queue '{queue}' that this channel held, as its node did not answer");
        if state.attended(report, refused, &why) {
            tracing::warn!(queue, "others were given messages that clients of this node held, as it did not answer");
        }
    }
}

/// Reports each outcome to its publisher. Returns the messages to send again: those not appended and those in doubt.
fn published(mut waiting: Vec<Waiting>, answer: Answer, doubt: impl Fn(String) -> Doubt) -> Vec<Waiting> {
    let outcomes = match answer {
        Ok((Heard::Published(outcomes), _)) => outcomes,
        Ok(_) | Err(Failure::Unreachable(_)) => return waiting,
        Err(Failure::Broken(why)) => {
            waiting.iter_mut().for_each(|one| one.doubt = Some(doubt(why.clone())));
            return waiting;
        }
        Err(Failure::Refused(why)) => vec![Err(Unpublished::Failed(why)); waiting.len()],
    };
    let mut again = Vec::new();
    let silent = || Err(Unpublished::Failed("its leader says nothing of it".to_owned()));
    let outcomes = outcomes.into_iter().chain(std::iter::repeat_with(silent));
    for (one, outcome) in waiting.into_iter().zip(outcomes) {
        let outcome = match outcome {
            Ok(()) => Ok(()),
            Err(Unpublished::NotHere | Unpublished::Early) => {
                again.push(one);
                continue;
            }
            Err(Unpublished::Failed(_)) if one.message.insists => {
                again.push(one);
                continue;
            }
            Err(Unpublished::Full) => Err(PublishError::Rejected),
            Err(Unpublished::Failed(why)) => Err(PublishError::Unavailable(why)),
        };
        let _gone = one.told.send(outcome);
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
    use super::*;
    use crate::queues::types::Saying;

    type Outcome = oneshot::Receiver<Result<(), PublishError>>;

    fn waiting(insists: bool) -> (Waiting, Outcome) {
        let (told, outcome) = oneshot::channel();
        let message = Message { batch: Bytes::from_static(b"x"), saying: Saying::default(), insists };
        (Waiting { message, since: Instant::now(), told, doubt: None }, outcome)
    }

    const LEADS_ON: Duration = Duration::from_secs(1);

    /// Two publishes in doubt from term 3: one awaits a confirm, the other does not.
    fn in_doubt() -> (State, Outcome, Outcome) {
        let ((confirmed, nack), (plain, nothing)) = (waiting(false), waiting(true));
        let doubt = |why| Doubt { term: 3, until: Instant::now() + LEADS_ON, why };
        let again = published(vec![confirmed, plain], Err(Failure::Broken("its leader died".to_owned())), doubt);
        let mut state = State::default();
        state.publish_again(again);
        (state, nack, nothing)
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_in_doubt_is_published_again_to_the_next_leader() {
        let (mut state, mut nack, mut nothing) = in_doubt();
        assert!(!state.settle_doubts(3, Instant::now()), "nobody knows yet whether it is dead");
        assert!(state.settle_doubts(4, Instant::now()));
        assert_eq!(state.take_publishes().len(), 2);
        assert!(nack.try_recv().is_err() && nothing.try_recv().is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_that_leads_on_would_take_it_twice() {
        let (mut state, mut nack, mut nothing) = in_doubt();
        tokio::time::advance(LEADS_ON).await;
        assert!(state.settle_doubts(3, Instant::now()));
        assert!(matches!(nack.try_recv(), Ok(Err(PublishError::Unavailable(_)))));
        assert!(nothing.try_recv().is_err());
        let left = state.take_publishes();
        assert_eq!(left.iter().map(|one| one.message.insists).collect::<Vec<_>>(), [true], "nobody would hear of it");
    }
}
