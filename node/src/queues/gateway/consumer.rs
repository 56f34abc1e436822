//! The handle of one consumer, and the pump from its link to whoever hears its events.
//! Bounded: a consumer with `UNREAD_MAX` bytes that nobody takes gets no more until there is room.
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use model::controller::topology::Queue;
use model::cursor::ackset::Verdict;
use tokio::sync::{mpsc, oneshot};

use super::link::Link;
use crate::queues::types::{Events, QueueEvent};

/// Bytes of messages that wait for a consumer's room, above which it gets none.
pub(super) const UNREAD_MAX: usize = 4 << 20;

/// One consumer of a queue. Dropping it ends it: what it holds and did not settle goes to others.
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

    /// Says what became of a message that it holds. It may be forgotten then: the link tells leader after leader until that is committed.
    pub fn settle(&self, offset: i64, verdict: Verdict) {
        self.link.settle(self.consumer, offset, verdict);
    }

    /// Lets it hold so many messages from now on.
    pub fn set_credit(&self, credit: u32) {
        self.link.set_credit(self.consumer, credit);
    }

    /// Hears when all that it held is back in the queue, or settled, once this is dropped. `None` if somebody hears that already.
    pub fn departure(&self) -> Option<oneshot::Receiver<()>> {
        self.link.watch_departure(self.consumer)
    }

    /// Hears why its messages are others' now, in words, if that happens: only while its node does not answer.
    pub fn loss(&self) -> oneshot::Receiver<String> {
        self.link.watch_loss(self.consumer)
    }

    /// What it consumes.
    pub fn queue(&self) -> &Arc<Queue> {
        self.link.queue()
    }

    /// It is no consumer any more, but settles what it holds. What is on its way to it may still come, to be given back.
    pub fn retire(&self) {
        self.link.retire(self.consumer);
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.link.leave(self.consumer);
    }
}

/// Hands events over one by one, as fast as they are taken.
pub(super) async fn pump(
    mut waiting: mpsc::UnboundedReceiver<QueueEvent>,
    events: Events,
    unread: Arc<AtomicUsize>,
    (link, consumer): (Weak<Link>, u64),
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
