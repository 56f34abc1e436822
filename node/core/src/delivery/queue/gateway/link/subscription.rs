//! The handle of one consumer, and the task that forwards its events from the link. Bounded: a consumer with more than
//! `UNREAD_MAX` unread bytes is paused.
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use futures::future::{BoxFuture, ready};
use model::controller::topology::Queue;
use model::cursor::ackset::Verdict;
use tokio::sync::{mpsc, oneshot, watch};

use super::Link;
use crate::delivery::queue::gateway::holder::UNREAD_MAX;
use crate::delivery::types::{AnswerDelay, Credit, Events, MessagesLost, QueueEvent};

/// One consumer of a queue, or one reader of a stream. Dropping a consumer requeues its unsettled messages.
#[derive(Debug)]
pub struct Subscription(Source);

#[derive(Debug)]
enum Source {
    Consumer(Arc<Link>, u64),
    /// No leader knows a reader, and it has nothing to lose or to give back.
    Stream(Arc<Queue>, watch::Sender<Credit>),
}

impl Subscription {
    pub(super) fn new(link: Arc<Link>, consumer: u64) -> Self {
        Self(Source::Consumer(link, consumer))
    }

    pub(crate) fn of_stream(stream: Arc<Queue>, credit: watch::Sender<Credit>) -> Self {
        Self(Source::Stream(stream, credit))
    }

    /// The number by which the queue's leader knows the consumer among those of this node; 0 for a reader.
    pub fn number(&self) -> u64 {
        match self.0 {
            Source::Consumer(_, consumer) => consumer,
            Source::Stream(..) => 0,
        }
    }

    /// Settles a delivery. The link resends the settlement, to later leaders too, until it is committed. A reader only
    /// regains credit, whatever the verdict.
    pub fn settle(&self, offset: i64, verdict: Verdict) {
        match &self.0 {
            Source::Consumer(link, consumer) => link.settle(*consumer, offset, verdict),
            Source::Stream(_, credit) => credit.send_modify(|credit| credit.settled += 1),
        }
    }

    /// As [`Self::settle`], for a caller that answers after the commit. Dropping the future takes nothing back.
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
            Source::Stream(_, credit) => credit.send_modify(|credit| credit.limit = limit),
        }
    }

    /// A reader ignores the delay: it has no timeout, and keeps no message from others.
    pub fn set_answer_delay(&self, delay: AnswerDelay) {
        if let Source::Consumer(link, consumer) = &self.0 {
            link.set_answer_delay(*consumer, delay);
        }
    }

    /// Resolves once the consumer has left and all its messages are requeued or settled.
    /// `None` if it has a watcher already, and for a reader.
    pub fn departure(&self) -> Option<oneshot::Receiver<()>> {
        match &self.0 {
            Source::Consumer(link, consumer) => link.watch_departure(*consumer),
            Source::Stream(..) => None,
        }
    }

    /// Fires if the leader redelivers this consumer's messages because this node was silent.
    pub fn loss(&self) -> oneshot::Receiver<MessagesLost> {
        match &self.0 {
            Source::Consumer(link, consumer) => link.watch_loss(*consumer),
            Source::Stream(..) => oneshot::channel().1,
        }
    }

    pub fn queue(&self) -> &Arc<Queue> {
        match &self.0 {
            Source::Consumer(link, _) => link.queue(),
            Source::Stream(stream, _) => stream,
        }
    }

    /// Cancels the consumer, which may still settle the messages that it holds. Deliveries in flight may still arrive
    /// and must be requeued.
    pub fn retire(&self) {
        match &self.0 {
            Source::Consumer(link, consumer) => link.retire(*consumer),
            Source::Stream(_, credit) => credit.send_modify(|credit| credit.is_retired = true),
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

/// Forwards events to the consumer, and resumes the consumer once it has caught up.
pub(super) async fn pump(
    mut waiting: mpsc::UnboundedReceiver<QueueEvent>,
    events: Events,
    unread: Arc<AtomicUsize>,
    link: Weak<Link>,
    consumer: u64,
) {
    while let Some(event) = waiting.recv().await {
        let bytes = match &event {
            QueueEvent::Delivered(messages) => messages.iter().map(|message| message.record.len()).sum(),
            QueueEvent::Cancelled(_) => 0,
        };
        if events.send(event).await.is_err() {
            return;
        }
        let before = unread.fetch_sub(bytes, Ordering::AcqRel);
        if before > UNREAD_MAX && before - bytes <= UNREAD_MAX {
            let Some(link) = link.upgrade() else { return };
            link.resume(consumer);
        }
    }
}
