//! A channel's consumers, served round-robin with basic.deliver. Bounded by their credit, their accounts and the
//! output. Invariant: a cancelled consumer gets nothing more; its undelivered messages are requeued.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use model::config::CLASSIC_DELIVERY_COUNT;
use model::controller::topology::Queue;
use model::cursor::ackset::{Reason, Verdict};
use node_base::message::{Content, envelope, record};
use node_cluster::access::Read;
use node_cluster::trace::{Traced, TracedOperation, age_ms};
use node_delivery::MeteredCredit;
use node_queues::{CREDIT_MAX, Delivered, QueueEvent, Rules, Subscription};
use tokio::sync::mpsc;
use wire::amqp::ShortStr;
use wire::amqp::method::basic;

use super::acknowledge::{GIVEN_BACK, Held};
use super::{Channel, streams};
use crate::AmqpHandles;
use crate::failure::Result;
use crate::output::{self, Output};
use crate::session::Session;

/// The credit of a `no_ack` consumer.
const UNACKNOWLEDGED_CREDIT: u32 = 1000;
/// How long cancel-ok waits for the deletion of an auto-delete queue, which stays if another consumer has just come.
const DELETED_WITHIN: Duration = Duration::from_secs(3);

pub(super) struct Consumer {
    pub queue: Arc<Queue>,
    pub subscription: Arc<Subscription>,
    pub credit: MeteredCredit,
    pub events: mpsc::Receiver<QueueEvent>,
    /// Messages that are not yet sent to the client.
    pub backlog: VecDeque<Delivered>,
    /// Deliveries count as acknowledged.
    pub no_ack: bool,
}

impl Consumer {
    fn give_back_backlog(&mut self) {
        self.backlog.drain(..).for_each(|message| self.subscription.settle(message.offset, GIVEN_BACK));
    }

    /// Requeues the late messages of a cancelled consumer. Returns whether it still has unsettled deliveries.
    fn is_held(&mut self, context: &mut Context<'_>) -> bool {
        while let Poll::Ready(Some(event)) = self.events.poll_recv(context) {
            if let QueueEvent::Delivered(messages) = event {
                self.backlog.extend(messages);
            }
        }
        self.give_back_backlog();
        Arc::strong_count(&self.subscription) > 1
    }
}

pub(super) enum ConsumerEvent {
    Delivery(ShortStr, Delivered),
    Cancelled(ShortStr, String),
}

#[derive(Default)]
pub(super) struct Consumers {
    by_tag: BTreeMap<ShortStr, Consumer>,
    /// Cancelled consumers that still have unsettled deliveries.
    retired: Vec<Consumer>,
    /// The tag of the consumer that was served last.
    served: ShortStr,
    /// The limit for each consumer; 0 means none.
    pub prefetch: u16,
}

/// Messages that a consumer may hold, given its own limit and its channel's; 0 is none.
pub(super) fn credit(no_ack: bool, own: u16, of_channel: u16) -> u32 {
    let limits = [own, of_channel].into_iter().filter(|limit| *limit > 0).map(u32::from);
    if no_ack { UNACKNOWLEDGED_CREDIT } else { limits.min().unwrap_or(CREDIT_MAX) }
}

impl Consumers {
    pub(super) fn has(&self, tag: &ShortStr) -> bool {
        self.by_tag.contains_key(tag)
    }

    pub(super) fn insert(&mut self, tag: ShortStr, consumer: Consumer) {
        self.by_tag.insert(tag, consumer);
    }

    /// Cancels the consumer, which may still settle the messages that it holds. Deliveries in flight may still arrive
    /// and must be requeued.
    pub(super) fn retire(&mut self, tag: &ShortStr) {
        if let Some(mut consumer) = self.by_tag.remove(tag) {
            consumer.credit.retire(&consumer.subscription);
            while let Ok(QueueEvent::Delivered(messages)) = consumer.events.try_recv() {
                consumer.backlog.extend(messages);
            }
            consumer.give_back_backlog();
            self.retired.push(consumer);
        }
    }

    /// Updates the credit of every consumer from the current prefetch limits.
    pub(super) fn set_credit(&mut self, of_channel: u16) {
        for consumer in self.by_tag.values_mut() {
            consumer.credit.ask(&consumer.subscription, credit(consumer.no_ack, self.prefetch, of_channel));
        }
    }

    /// The next event, round-robin over the consumers. Waits for room in the output, and yields deliveries only if
    /// `may_deliver` is set. Cancel safe.
    pub(super) async fn next(&mut self, output: &Output, may_deliver: bool) -> ConsumerEvent {
        let mut room = std::pin::pin!(output.room_for_deliveries());
        let mut has_room = false;
        std::future::poll_fn(|context| {
            self.retired.retain_mut(|consumer| consumer.is_held(context));
            has_room = has_room || room.as_mut().poll(context).is_ready();
            if has_room { self.poll(context, may_deliver) } else { Poll::Pending }
        })
        .await
    }

    fn poll(&mut self, context: &mut Context<'_>, may_deliver: bool) -> Poll<ConsumerEvent> {
        let served = self.served.clone();
        let behind = (std::ops::Bound::Excluded(&served), std::ops::Bound::Unbounded);
        let mut found = self.by_tag.range_mut(behind).find_map(|(tag, one)| one.poll(tag, context, may_deliver));
        if found.is_none() {
            found = self.by_tag.range_mut(..=&served).find_map(|(tag, one)| one.poll(tag, context, may_deliver));
        }
        match found {
            Some(event) => {
                if let ConsumerEvent::Delivery(tag, _) = &event {
                    self.served = tag.clone();
                }
                Poll::Ready(event)
            }
            None => Poll::Pending,
        }
    }
}

impl Consumer {
    fn poll(&mut self, tag: &ShortStr, context: &mut Context<'_>, may_deliver: bool) -> Option<ConsumerEvent> {
        self.credit.poll_resume(&self.subscription, context);
        while self.backlog.is_empty() {
            match self.events.poll_recv(context) {
                Poll::Ready(Some(QueueEvent::Delivered(messages))) => self.backlog.extend(messages),
                Poll::Ready(Some(QueueEvent::Cancelled(why))) => {
                    return Some(ConsumerEvent::Cancelled(tag.clone(), why));
                }
                Poll::Ready(None) => {
                    return Some(ConsumerEvent::Cancelled(tag.clone(), "the subscription ended".to_owned()));
                }
                Poll::Pending => return None,
            }
        }
        may_deliver.then(|| self.backlog.pop_front().map(|message| ConsumerEvent::Delivery(tag.clone(), message)))?
    }
}

impl Channel {
    /// Waits until an auto-delete queue has gone with its last consumer: a client that declares the name again must get
    /// a new queue.
    pub(super) async fn cancel_for_client(&mut self, tag: &ShortStr) {
        let queues = self.session.handles().queues.clone();
        let Some(queue) = self.consumers.by_tag.get(tag).map(|consumer| consumer.queue.clone()) else {
            return self.cancel(tag);
        };
        let queue_gateway = queues.delivery().queues();
        let is_last =
            queue.spec.auto_delete && queue_gateway.counts(&queue).await.is_ok_and(|counts| counts.consumers == 1);
        self.cancel(tag);
        if is_last {
            queue_gateway.is_deleted_within(&queue, DELETED_WITHIN).await;
        }
    }

    fn cancel(&mut self, tag: &ShortStr) {
        self.consumers.retire(tag);
        self.listed.report().consumers.remove(&*tag.to_string_lossy());
    }

    pub(super) fn consumer_event(&mut self, event: ConsumerEvent) -> Result<()> {
        match event {
            // No client would read the message, which is requeued without a failure when the channel ends.
            ConsumerEvent::Delivery(..) if self.commands.has_ended() => {}
            ConsumerEvent::Delivery(tag, message) => {
                self.check_consumer(&tag)?;
                self.deliver(tag, message);
            }
            ConsumerEvent::Cancelled(consumer_tag, why) => {
                self.cancel(&consumer_tag);
                tracing::debug!(consumer = ?consumer_tag, why, "consumer canceled by the server");
                if self.session.cancels_notified {
                    self.put(basic::Cancel { consumer_tag, no_wait: true });
                }
            }
        }
        Ok(())
    }

    /// Fails if a consumer may no longer read its queue.
    pub(super) fn check_consumers(&mut self) -> Result<()> {
        let tags: Vec<ShortStr> = self.consumers.by_tag.keys().cloned().collect();
        tags.iter().try_for_each(|tag| self.check_consumer(tag))
    }

    fn check_consumer(&mut self, tag: &ShortStr) -> Result<()> {
        let Some(consumer) = self.consumers.by_tag.get(tag) else { return Ok(()) };
        if let Err(forbidden) = self.session.authorize(Read, &consumer.queue) {
            // The client is not at fault, so its deliveries are requeued without a failure.
            drop(self.unacked.take_all());
            return Err(forbidden.into());
        }
        Ok(())
    }

    fn deliver(&mut self, consumer_tag: ShortStr, message: Delivered) {
        let Some(consumer) = self.consumers.by_tag.get_mut(&consumer_tag) else { return };
        let traced = traced(self.session.handles(), &consumer.queue, &message);
        let Delivered { offset, failures, .. } = message;
        let slot = self.unacked.slot.clone();
        let position = self.session.output.buffer.position();
        let held =
            Held { subscription: consumer.subscription.clone(), offset, failures, position, traced, _slot: Some(slot) };
        let Some(content) = readable(&message, &consumer.queue, &self.session) else {
            return held.settle(Verdict::Reject(Reason::Failed));
        };
        let delivery_tag = self.unacked.next_tag();
        let Content { exchange, routing_key, properties, body, .. } = content;
        let redelivered = message.redelivered;
        let deliver = basic::Deliver { consumer_tag, delivery_tag, redelivered, exchange, routing_key };
        let whole = output::Content { properties: &properties, body: &body };
        let bytes = self.session.output.put_content(self.number, deliver, &whole);
        if consumer.no_ack {
            held.settle(Verdict::Accept);
            drop(held);
        } else {
            self.unacked.hold(delivery_tag, held);
        }
        consumer.credit.spend(&consumer.subscription, bytes);
    }
}

/// Logs the delivery if it is traced.
pub(super) fn traced(handles: &AmqpHandles, queue: &Queue, message: &Delivered) -> Option<Box<Traced>> {
    let content = || Content::from_batch(&message.record, message.offset, &queue.name);
    let traced = handles.traced(queue, || content().map(|content| content.properties.read()).unwrap_or_default())?;
    let result = if message.redelivered { "delivered again" } else { "delivered" };
    let age_ms = age_ms(&message.record, handles.clock().wall_ms());
    traced.log_after(TracedOperation { op: "deliver", offset: Some(message.offset), result }, age_ms);
    Some(Box::new(traced))
}

/// The message as this delivery shows it.
pub(super) fn readable(message: &Delivered, queue: &Queue, session: &Session) -> Option<Content> {
    let Some(record) = record(&message.record, message.offset) else {
        tracing::warn!(
            queue = queue.name,
            offset = message.offset,
            "cannot read a stored message, so it is not delivered"
        );
        return None;
    };
    let own = if queue.is_stream() {
        Some((streams::OFFSET, message.offset))
    } else if message.failures > 0 && shows_delivery_count(session, queue) {
        Some(("x-delivery-count", i64::from(message.failures)))
    } else {
        None
    };
    Some(envelope::for_amqp(&record, &queue.name, own, session.frame_limit(&message.record)))
}

/// Whether a queue tells its consumers how often a message has failed. RabbitMQ does that only in quorum queues, and
/// some clients of classic queues reject the header.
fn shows_delivery_count(session: &Session, queue: &Queue) -> bool {
    let handles = session.handles();
    let Rules { arguments, typed_retry, .. } = handles.queues.topology().rules(queue);
    let has_retry_delay = arguments.retry.is_some() || typed_retry.is_some();
    let has_delivery_limit = arguments.delivery_limit.is_some_and(|limit| limit >= 0);

    session.is_library
        || arguments.queue_type.as_deref() == Some("quorum")
        || has_delivery_limit
        || has_retry_delay
        || queue.spec.ordered_by().is_some()
        || handles.queues.image().configs().broker_value(CLASSIC_DELIVERY_COUNT, Some(handles.queues.node_id()))
            == "true"
}
