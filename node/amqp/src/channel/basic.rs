//! Methods of class basic, except those in `publish`, `acknowledge` and `consumers`.

use std::collections::VecDeque;
use std::sync::Arc;

use model::controller::topology::max_rate;
use model::cursor::ackset::{Reason, Verdict};
use node_base::memory::Charge;
use node_cluster::ConsumerReport;
use node_cluster::access::{Rate, Read};
use node_delivery::MeteredCredit;
use node_queues::replies::PSEUDO_QUEUE;
use node_queues::{ConsumeError, ConsumerSpec, Delivered, GetResult};
use tokio::sync::mpsc;
use wire::amqp::ShortStr;
use wire::amqp::method::basic::{self, Method};

use super::acknowledge::{GIVEN_BACK, Held};
use super::consumers::{Consumer, credit, readable, traced};
use super::queues::{clamp, unanswered};
use super::{Channel, argument, streams, text};
use crate::assembly::Content;
use crate::failure::{Result, failure};
use crate::output;

/// The capacity of a consumer's event channel. Each event holds a few messages.
const EVENTS: usize = 4;

impl Channel {
    pub(super) async fn basic(&mut self, method: Method, content: Option<Content>) -> Result<()> {
        match method {
            Method::Publish(publish) => self.publish(publish, content).await,
            Method::Ack(ack) => self.acknowledge(&ack),
            Method::Nack(nack) => self.nack(&nack),
            Method::Reject(reject) => self.reject(&reject),
            Method::Qos(qos) => self.qos(&qos),
            Method::Consume(consume) => self.consume(consume).await,
            Method::Cancel(cancel) => {
                self.all_arrived().await;
                self.cancel_for_client(&cancel.consumer_tag).await;
                self.replies.take_if(|replies| replies.tag == cancel.consumer_tag);
                self.answer(basic::CancelOk { consumer_tag: cancel.consumer_tag }, cancel.no_wait);
                Ok(())
            }
            Method::CancelOk(_) => Ok(()),
            Method::Get(get) => self.get(&get).await,
            Method::RecoverAsync(recover) => self.recover(recover.requeue),
            Method::Recover(recover) => {
                self.recover(recover.requeue)?;
                self.put(basic::RecoverOk {});
                Ok(())
            }
            other => Err(failure!(CommandInvalid, "a client must not send {}", other.name())),
        }
    }

    /// Applies at once, to existing consumers too.
    fn qos(&mut self, qos: &basic::Qos) -> Result<()> {
        if qos.prefetch_size != 0 {
            return Err(failure!(NotImplemented, "prefetch_size!=0 ({})", qos.prefetch_size));
        }
        if qos.global {
            self.unacked.prefetch = qos.prefetch_count;
        } else {
            self.consumers.prefetch = qos.prefetch_count;
        }
        self.consumers.set_credit(self.unacked.prefetch);
        self.put(basic::QosOk {});
        Ok(())
    }

    async fn consume(&mut self, consume: basic::Consume) -> Result<()> {
        let tag = match text(&consume.consumer_tag)? {
            "" => {
                ShortStr::shortened(&format!("amq.ctag-{:016x}{:016x}", rand::random::<u64>(), rand::random::<u64>()))
            }
            _ => consume.consumer_tag,
        };
        if self.consumers.has(&tag) || self.replies.as_ref().is_some_and(|replies| replies.tag == tag) {
            return Err(failure!(NotAllowed, "attempt to reuse consumer tag '{}'", tag.to_string_lossy()));
        }
        if *consume.queue == *PSEUDO_QUEUE.as_bytes() {
            return self.consume_replies(tag, consume.no_ack, consume.no_wait);
        }
        let queue = self.named(Read, &consume.queue)?;
        self.all_arrived().await;
        let priority = match consume.arguments.get("x-priority") {
            Some(value) => {
                value.as_integer().ok_or_else(|| failure!(PreconditionFailed, "x-priority must be an integer"))?
            }
            None => 0,
        };
        let max_rate = consume.arguments.get("x-max-rate").map(|value| max_rate("x-max-rate", &argument(&value)));
        let asked = credit(consume.no_ack, self.consumers.prefetch, self.unacked.prefetch);
        let credit = MeteredCredit::new(self.session.throttle.clone(), asked);
        let spec = ConsumerSpec {
            credit: credit.granted(),
            priority: i32::try_from(priority).unwrap_or(0),
            exclusive: consume.exclusive,
            max_rate: max_rate.transpose().map_err(|error| failure!(PreconditionFailed, "{error}"))?,
            accounts: Some(self.session.output.consumer_accounts(!consume.no_ack)),
        };
        let ConsumerSpec { priority, exclusive, max_rate, .. } = spec;
        let (events, inbox) = mpsc::channel(EVENTS);
        let queues = &self.session.handles().queues;
        queues.topology().warn_unless_stream(&queue);
        let subscribed = if queue.is_stream() {
            let reader = self.following(&queue, &consume.arguments, consume.no_ack, spec.credit)?;
            queues.delivery().streams().subscribe(&queue, reader, events).await
        } else {
            streams::reject_stream_arguments(&queue, &consume.arguments)?;
            queues.delivery().queues().consume(&queue, spec, events).await
        };
        let subscription = Arc::new(subscribed.map_err(|error| unanswered(&queue, error))?);
        let backlog = VecDeque::new();
        let no_ack = consume.no_ack;
        let number = subscription.number();
        let report = ConsumerReport { queue: queue.partition_group, number, no_ack, exclusive, priority, max_rate };
        self.listed.report().consumers.insert(tag.to_string_lossy().into_owned(), report);
        self.watch(&subscription);
        if !no_ack {
            self.session.acknowledgers.add(&subscription);
        }
        self.answer(basic::ConsumeOk { consumer_tag: tag.clone() }, consume.no_wait);
        self.consumers
            .insert(tag, Consumer { queue: queue.into_inner(), subscription, credit, events: inbox, backlog, no_ack });
        Ok(())
    }

    async fn get(&mut self, get: &basic::Get) -> Result<()> {
        let queue = self.named(Read, &get.queue)?;
        self.all_arrived().await;
        self.session.output.room_in_budget().await;
        let mut reserved: Option<Charge> = None;
        loop {
            let got = self.session.handles().queues.delivery().queues().get(&queue).await;
            let got = got.map_err(|error: ConsumeError| unanswered(&queue, error))?;
            let Some(GetResult { delivered, remaining, subscription }) = got else {
                self.put(basic::GetEmpty {});
                return Ok(());
            };
            // The client has not waited for the message, which is requeued without a failure.
            if self.commands.has_ended() {
                self.watch(&subscription);
                return Ok(());
            }
            // A message without memory waits in its queue rather than here.
            let size = delivered.record.len();
            let account = &self.session.output.account;
            let charge = reserved.take().filter(|charge| charge.bytes() >= size);
            let Some(_charge) = charge.or_else(|| account.try_take_lasting(size, true)) else {
                subscription.settle(delivered.offset, GIVEN_BACK);
                drop((delivered, subscription));
                reserved = Some(Box::pin(account.take_lasting(size, true)).await);
                continue;
            };

            let traced = traced(self.session.handles(), &queue, &delivered);
            let Delivered { offset, failures, .. } = delivered;
            let position = self.session.output.buffer.position();
            let held = Held { subscription: Arc::new(subscription), offset, failures, position, traced, _slot: None };
            let Some(content) = readable(&delivered, &queue, &self.session) else {
                held.settle(Verdict::Reject(Reason::Failed));
                continue;
            };
            let delivery_tag = self.unacked.next_tag();
            let message_count = clamp(remaining);
            let redelivered = delivered.redelivered;
            let exchange = content.exchange;
            let routing_key = content.routing_key;
            let ok = basic::GetOk { delivery_tag, redelivered, exchange, routing_key, message_count };
            let whole = output::Content { properties: &content.properties, body: &content.body };
            let bytes = self.session.output.put_content(self.number, ok, &whole);
            self.session.throttle.spend(Rate::Consume, bytes);
            if get.no_ack {
                held.settle(Verdict::Accept);
            } else {
                self.watch(&held.subscription);
                self.session.acknowledgers.add(&held.subscription);
                self.unacked.hold(delivery_tag, held);
            }
            return Ok(());
        }
    }
}
