//! A gateway's link to one queue: a task that finds the queue's leader, sends it the pending requests, and resends them
//! after a failover. The link only relays; the leader decides what becomes of a message.
//!
//! The methods in this file record what clients ask for, and wake the task (`task`, `publishes`).
mod in_flight;
mod publishes;
mod subscription;
mod task;
mod window;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use model::controller::topology::Queue;
use model::cursor::ackset::Verdict;
use model::pauses::Pauses;
use model::stream::WantedId;
use node_base::memory::{Account, Charge, Holder, Share};
use node_peer::rpc::log_requests::queues::Deliver;
use node_peer::rpc::queues::PausedConsumer;
use node_peer::rpc::streams::CallError;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};

pub use self::subscription::Subscription;
use self::subscription::pump;
use super::state::{GetOutcome, Published, QueuedPublish, State};
use crate::consumer_memory::{ConsumerMemory, Turns};
use crate::context::DeliveryContext;
use crate::types::{
    AnswerDelay, ConsumeError, ConsumerAccounts, ConsumerSpec, Events, Message, MessagesLost, PublishError,
};

/// The backoff between attempts to reach a leader. It starts short, because a new queue has a leader within
/// milliseconds.
pub(crate) const BACKOFF: Pauses = Pauses::doubling(Duration::from_millis(2), Duration::from_millis(30));

pub(crate) struct Link {
    context: DeliveryContext,
    queue: Arc<Queue>,
    session: u64,
    state: Mutex<State>,
    wake: Notify,
    /// Notified when a request completes or the link ends, to wake the callers of `until`.
    progress: Notify,
    /// The queue's account in `Share::Publishes`.
    pub(super) account: Account,
    /// Held by the one publish that waits for the account, so that small messages cannot starve a large one.
    pub(super) turn: tokio::sync::Mutex<()>,
    consumer_turns: Turns,
}

impl Link {
    /// Creates a link, which sends nothing until the caller spawns `Link::run`.
    pub(super) fn new(context: DeliveryContext, queue: Arc<Queue>, session: u64) -> Arc<Self> {
        let account = context.memory.account(Share::Publishes, Holder::Log(queue.name.as_str().into()));
        Arc::new(Self {
            context,
            queue,
            session,
            state: Mutex::default(),
            wake: Notify::new(),
            progress: Notify::new(),
            account,
            turn: tokio::sync::Mutex::default(),
            consumer_turns: Turns::default(),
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
        charge: Option<Charge>,
    ) -> Result<oneshot::Receiver<Published>, PublishError> {
        let (responder, outcome) = oneshot::channel();
        let waiting = QueuedPublish { id, _charge: charge, ..QueuedPublish::new(message, responder) };
        self.change(|state| state.publish(waiting, self.context.config().limits.request_memory_bytes)).map(|()| outcome)
    }

    pub(super) fn join(
        self: &Arc<Self>,
        spec: &ConsumerSpec,
        events: Events,
    ) -> Result<(Subscription, oneshot::Receiver<Result<(), ConsumeError>>), ConsumeError> {
        let (waiting, taken) = mpsc::unbounded_channel();
        let (responder, joined) = oneshot::channel();
        let memory = spec.accounts.clone().map(|accounts| self.consumer_memory(accounts));
        let consumer = self.change(|state| {
            if state.is_over() {
                Err(ConsumeError::NotFound)
            } else {
                Ok(state.join(spec, memory.clone(), waiting, responder))
            }
        })?;
        self.context.work("consumer events", pump(taken, events, memory, Arc::downgrade(self), consumer));
        Ok((Subscription::new(self.clone(), consumer), joined))
    }

    pub(super) fn consumer_memory(&self, accounts: ConsumerAccounts) -> Arc<ConsumerMemory> {
        Arc::new(ConsumerMemory::new(accounts, self.consumer_turns.clone()))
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

    pub(super) fn void_deliveries(&self) {
        self.change(|state| state.void_deliveries(&self.queue.name));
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

    /// Handles a push of the leader. Fails if the attachment is stale or belongs to an earlier run of this node.
    pub(crate) fn deliver(&self, request: &Deliver) -> Result<Vec<PausedConsumer>, CallError> {
        if request.attachment.session != self.session {
            return Err(CallError::NotHere);
        }
        self.change(|state| state.deliver(request)).ok_or(CallError::NotHere)
    }

    /// Returns whether the link has no consumers and nothing to report. A new leader asks this, so the call also wakes
    /// the link's task to find that leader at once.
    pub(crate) fn is_idle(&self) -> bool {
        self.change(|state| !state.is_needed())
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Link({})", self.queue.name)
    }
}
