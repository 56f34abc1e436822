//! Runs the consumers that fill one slot of a queue in turn: how each settles its messages, and how it ends.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use wire::amqp::Value;
use wire::amqp::method::basic;

use super::client::{BEAT, Connection, Event, Message, short};
use super::publish;
use crate::history::queues::{Consumer, Delivery, Kind, Verdict};
use crate::plan::heal_time;
use crate::workload::{SharedHistory, now};

const PREFETCH: std::ops::RangeInclusive<u16> = 1..=8;
/// How long a consumer lives during the faults, and how long its slot then stays empty.
const LIFE_MS: std::ops::Range<u64> = 300..2_500;
const ABSENCE_MS: std::ops::Range<u64> = 20..1_500;
/// How long a consumer works on a message, ms.
const WORK_MS: std::ops::Range<u64> = 1..60;
/// How long a consumer stalls. Its node drops it after two seconds.
const STALL_MS: std::ops::Range<u64> = 500..3_500;
/// A requeue storm: every consumer requeues one message in this many at once, until it has `STORM_FAILURES` failures.
const STORM_EVERY: usize = 50;
const STORM_FAILURES: u32 = 24;

/// How a consumer ends.
#[derive(Clone, Copy)]
enum End {
    /// The consumer cancels, settles its messages and closes.
    Leaves,
    /// The consumer crashes with its messages unsettled.
    Dies,
    /// The consumer is silent for a while, then settles its messages.
    Stalls,
}

/// A running consumer.
struct Life<'a> {
    connection: Connection,
    /// The consumer's number in the history.
    consumer: usize,
    /// The unsettled deliveries: delivery tag and index in the history.
    held: Vec<(u64, usize)>,
    kind: Kind,
    history: &'a SharedHistory,
    rng: &'a mut SmallRng,
}

/// Runs one consumer after another until the queues are drained or given up.
pub async fn run(kind: Kind, nodes: u32, history: SharedHistory, mut rng: SmallRng) {
    while !history.borrow().queues.is_over {
        let node = rng.random_range(1..=nodes);
        if let Ok(mut life) = Life::begin(kind, node, &history, &mut rng).await
            && life.live().await.is_err()
        {
            history.borrow_mut().count("consumers lost their node");
        }
        let absence = if now() < heal_time() { rng.random_range(ABSENCE_MS) } else { ABSENCE_MS.start };
        tokio::time::sleep(Duration::from_millis(absence)).await;
    }
}

impl<'a> Life<'a> {
    async fn begin(kind: Kind, node: u32, history: &'a SharedHistory, rng: &'a mut SmallRng) -> anyhow::Result<Self> {
        let mut connection = Connection::open_as_library(node).await?;
        let prefetch = rng.random_range(PREFETCH);
        connection.ask(basic::Qos { prefetch_count: prefetch, ..Default::default() }).await?;
        let begun = now();
        let consumer = Consumer { queue: kind.name, node, prefetch, begun, heard: begun };
        let consumer = history.borrow_mut().consume(consumer);
        let consume = basic::Consume { queue: short(kind.name), consumer_tag: short("c"), ..Default::default() };
        connection.ask(consume).await?;
        Ok(Self { connection, consumer, held: Vec::new(), kind, history, rng })
    }

    /// Consumes until the consumer's time ends or its connection fails.
    async fn live(&mut self) -> anyhow::Result<()> {
        let until = now() + Duration::from_millis(self.rng.random_range(LIFE_MS));
        while now() < until || now() >= heal_time() {
            if self.history.borrow().queues.is_over {
                return Ok(());
            }
            self.moment(BEAT).await?;
        }
        let end = match self.rng.random_range(0..10) {
            0..3 => End::Leaves,
            3..8 => End::Dies,
            _ => End::Stalls,
        };
        self.end(end).await
    }

    /// Waits for one event, and may settle the held messages.
    async fn moment(&mut self, wait: Duration) -> anyhow::Result<()> {
        match self.connection.event(wait).await? {
            Some(Event::Message(message)) => self.note(&message),
            Some(Event::Method(_)) => {}
            None => self.connection.beat().await?,
        }
        self.history.borrow_mut().queues.consumers[self.consumer].heard = self.connection.heard;
        if self.held.iter().any(|(_, place)| self.is_in_storm(*place)) {
            return self.settle().await;
        }
        if now() < heal_time() && self.rng.random_bool(0.3) {
            tokio::time::sleep(Duration::from_millis(self.rng.random_range(WORK_MS))).await;
        }
        let settles = now() >= heal_time() || self.rng.random_bool(0.6);
        if settles { self.settle().await } else { Ok(()) }
    }

    fn note(&mut self, message: &Message) {
        let headers = message.properties.headers.as_ref();
        let failures = headers.and_then(|headers| headers.get("x-delivery-count")).as_ref().and_then(Value::as_integer);
        let Some(number) = publish::number(&message.body) else {
            self.history
                .borrow_mut()
                .violate(now(), format!("S9 NothingVanishes: nobody published {:?}", message.body));
            return;
        };
        let delivery = Delivery {
            number,
            consumer: self.consumer,
            at: now(),
            redelivered: message.deliver.redelivered,
            failures: failures.and_then(|count| u32::try_from(count).ok()).unwrap_or(0),
            settled: None,
        };
        if delivery.failures == STORM_FAILURES {
            self.history.borrow_mut().count("message outlived a requeue storm");
        }
        let place = self.history.borrow_mut().deliver(delivery);
        self.held.push((message.deliver.delivery_tag, place));
    }

    /// Settles all held messages, in random order.
    async fn settle(&mut self) -> anyhow::Result<()> {
        let mut held = std::mem::take(&mut self.held);
        held.shuffle(self.rng);
        let places: Vec<usize> = held.iter().map(|(_, place)| *place).collect();
        for (delivery_tag, place) in held {
            let verdict = if self.is_in_storm(place) { Verdict::Failed } else { self.verdict() };
            self.history.borrow_mut().settle(now(), place, verdict);
            match verdict {
                Verdict::Done => self.connection.tell(basic::Ack { delivery_tag, multiple: false }).await?,
                Verdict::Failed => {
                    let nack = basic::Nack { delivery_tag, multiple: false, requeue: true };
                    self.connection.tell(nack).await?;
                }
                Verdict::Rejected => self.connection.tell(basic::Reject { delivery_tag, requeue: false }).await?,
            }
        }
        if !places.is_empty() {
            self.connection.sync().await?;
            let mut history = self.history.borrow_mut();
            history.heard(now(), &places);
            history.queues.consumers[self.consumer].heard = now();
        }
        Ok(())
    }

    /// Whether the delivery at this index of the history is part of a requeue storm.
    fn is_in_storm(&self, place: usize) -> bool {
        let delivery = &self.history.borrow().queues.deliveries[place];
        now() < heal_time() && delivery.number.is_multiple_of(STORM_EVERY) && delivery.failures < STORM_FAILURES
    }

    fn verdict(&mut self) -> Verdict {
        let draw = if now() < heal_time() { self.rng.random_range(0..100) } else { 100 };
        match draw {
            0..5 if self.kind.has_dead_letters => Verdict::Rejected,
            5..20 => Verdict::Failed,
            20..30 if self.kind.failures_max.is_some() => Verdict::Failed,
            _ => Verdict::Done,
        }
    }

    async fn end(&mut self, end: End) -> anyhow::Result<()> {
        match end {
            End::Leaves => {
                let cancel = basic::Cancel { consumer_tag: short("c"), no_wait: false };
                self.connection.ask(cancel).await?;
                self.settle().await?;
                self.connection.close().await
            }
            End::Dies => {
                if !self.held.is_empty() {
                    self.history.borrow_mut().count("consumers died with what they held");
                }
                Ok(())
            }
            End::Stalls => {
                tokio::time::sleep(Duration::from_millis(self.rng.random_range(STALL_MS))).await;
                self.history.borrow_mut().count("consumers stood still");
                self.settle().await
            }
        }
    }
}
