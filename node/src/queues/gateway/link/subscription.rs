//! The handle of one consumer, and the task that forwards its events from the link. Bounded: a consumer with more than
//! `UNREAD_MAX` unread bytes is paused.
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use model::controller::topology::Queue;
use model::cursor::ackset::Verdict;
use tokio::sync::{mpsc, oneshot};

use super::Link;
use crate::queues::gateway::holder::UNREAD_MAX;
use crate::queues::types::{Events, MessagesLost, QueueEvent};

/// One consumer of a queue. Dropping it requeues its unsettled messages.
#[derive(Debug)]
pub struct Subscription {
    link: Arc<Link>,
    consumer: u64,
}

impl Subscription {
    pub(super) fn new(link: Arc<Link>, consumer: u64) -> Self {
        Self { link, consumer }
    }

    /// The number by which the queue's leader knows the consumer among those of this node.
    pub fn number(&self) -> u64 {
        self.consumer
    }

    /// Settles a delivery. The link resends the settlement, to later leaders too, until it is committed.
    pub fn settle(&self, offset: i64, verdict: Verdict) {
        self.link.settle(self.consumer, offset, verdict);
    }

    pub fn set_credit(&self, credit: u32) {
        self.link.set_credit(self.consumer, credit);
    }

    /// Resolves once the consumer has left and all its messages are requeued or settled.
    /// `None` if it has a watcher already.
    pub fn departure(&self) -> Option<oneshot::Receiver<()>> {
        self.link.watch_departure(self.consumer)
    }

    /// Fires if the leader redelivers this consumer's messages because this node was silent.
    pub fn loss(&self) -> oneshot::Receiver<MessagesLost> {
        self.link.watch_loss(self.consumer)
    }

    pub fn queue(&self) -> &Arc<Queue> {
        self.link.queue()
    }

    /// Cancels the consumer, which may still settle the messages that it holds. Deliveries in flight may still arrive
    /// and must be requeued.
    pub fn retire(&self) {
        self.link.retire(self.consumer);
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.link.leave(self.consumer);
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
