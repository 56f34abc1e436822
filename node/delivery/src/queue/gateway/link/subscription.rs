//! The handle through which a protocol controls one consumer, and the task that forwards the link's events to that
//! consumer. The backlog of events is bounded, because a consumer without memory is paused (`consumer_memory.rs`).
use std::sync::{Arc, Weak};

use futures::future::{BoxFuture, ready};
use model::controller::topology::Queue;
use model::cursor::ackset::Verdict;
use tokio::sync::{mpsc, oneshot, watch};

use super::Link;
use crate::consumer_memory::ConsumerMemory;
use crate::types::{AnswerDelay, Credit, Events, MessagesLost, QueueEvent};

/// The handle of a queue consumer or a stream subscription. Dropping the handle of a queue consumer requeues its
/// unsettled messages.
#[derive(Debug)]
pub struct Subscription(Source);

#[derive(Debug)]
enum Source {
    /// A queue consumer, with its number on the link.
    Consumer(Arc<Link>, u64),
    /// A stream subscription. The leader does not track it, and it holds no messages that could be lost or requeued.
    Stream(Arc<Queue>, watch::Sender<Credit>, Arc<ConsumerMemory>),
}

impl Subscription {
    pub(super) fn new(link: Arc<Link>, consumer: u64) -> Self {
        Self(Source::Consumer(link, consumer))
    }

    pub(crate) fn of_stream(stream: Arc<Queue>, credit: watch::Sender<Credit>, memory: Arc<ConsumerMemory>) -> Self {
        Self(Source::Stream(stream, credit, memory))
    }

    /// Returns the number that identifies the consumer among this node's consumers of the queue, or 0 for a stream
    /// subscription.
    pub fn number(&self) -> u64 {
        match self.0 {
            Source::Consumer(_, consumer) => consumer,
            Source::Stream(..) => 0,
        }
    }

    /// Acknowledges, requeues or rejects the delivery at `offset`. The link resends the settlement, across failovers,
    /// until it is committed. A stream subscription ignores the verdict and only regains credit.
    pub fn settle(&self, offset: i64, verdict: Verdict) {
        match &self.0 {
            Source::Consumer(link, consumer) => link.settle(*consumer, offset, verdict),
            Source::Stream(_, credit, memory) => {
                memory.note_settlement();
                credit.send_modify(|credit| credit.settled += 1);
            }
        }
    }

    /// Like `settle`, but returns a future that resolves after the commit. It fails if the leader has already given the
    /// consumer's messages to other consumers. Dropping the future does not cancel the settlement.
    pub fn settle_awaited(&self, offset: i64, verdict: Verdict) -> BoxFuture<'static, Result<(), MessagesLost>> {
        match &self.0 {
            Source::Consumer(link, consumer) => link.clone().settle_awaited(*consumer, offset, verdict),
            Source::Stream(..) => {
                self.settle(offset, verdict);
                Box::pin(ready(Ok(())))
            }
        }
    }

    pub fn set_credit(&self, limit: u32) {
        match &self.0 {
            Source::Consumer(link, consumer) => link.set_credit(*consumer, limit),
            Source::Stream(_, credit, _) => credit.send_modify(|credit| credit.limit = limit),
        }
    }

    /// Tells the leader that a quota delays this consumer's acknowledgements. A stream subscription ignores the delay,
    /// because it has no acknowledgement timeout and withholds no message from other consumers.
    pub fn set_answer_delay(&self, delay: AnswerDelay) {
        if let Source::Consumer(link, consumer) = &self.0 {
            link.set_answer_delay(*consumer, delay);
        }
    }

    /// Returns a receiver that fires once the consumer has left and all its messages are requeued or settled. Returns
    /// `None` if the departure is already being watched, and for a stream subscription.
    pub fn departure(&self) -> Option<oneshot::Receiver<()>> {
        match &self.0 {
            Source::Consumer(link, consumer) => link.watch_departure(*consumer),
            Source::Stream(..) => None,
        }
    }

    /// Returns a receiver that fires if the leader redelivers this consumer's messages because this node was
    /// unresponsive.
    pub fn loss(&self) -> oneshot::Receiver<MessagesLost> {
        match &self.0 {
            Source::Consumer(link, consumer) => link.watch_loss(*consumer),
            Source::Stream(..) => oneshot::channel().1,
        }
    }

    pub fn queue(&self) -> &Arc<Queue> {
        match &self.0 {
            Source::Consumer(link, _) => link.queue(),
            Source::Stream(stream, ..) => stream,
        }
    }

    /// Cancels the consumer (`basic.cancel`), which may still settle the messages that it holds. Deliveries in flight
    /// may still arrive, and the caller must requeue them.
    pub fn retire(&self) {
        match &self.0 {
            Source::Consumer(link, consumer) => link.retire(*consumer),
            Source::Stream(_, credit, _) => credit.send_modify(|credit| credit.is_retired = true),
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if let Source::Consumer(link, consumer) = &self.0 {
            link.leave(*consumer);
        }
    }
}

/// Forwards one consumer's events from the link to its connection, so that a slow connection never blocks the link.
/// Also resumes the consumer after each pause, once it has memory again.
pub(super) async fn pump(
    mut waiting: mpsc::UnboundedReceiver<QueueEvent>,
    events: Events,
    memory: Option<Arc<ConsumerMemory>>,
    link: Weak<Link>,
    consumer: u64,
) {
    let forward = async {
        while let Some(event) = waiting.recv().await {
            if events.send(event).await.is_err() {
                return;
            }
        }
    };
    let Some(memory) = memory else { return forward.await };

    let resume = async {
        loop {
            memory.until_paused().await;
            memory.catch_up().await;
            if let Some(link) = link.upgrade() {
                link.resume(consumer);
            }
        }
    };
    tokio::select! {
        biased;
        () = forward => {}
        () = resume => {}
    }
}
