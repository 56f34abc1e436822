//! Metrics of the queues that this node leads, collected at each scrape. Each queue appears on one node only, and a
//! deleted queue disappears. Bounded as `labels` says.
use std::collections::BTreeMap;
use std::fmt::Error;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};

use super::labels::{self, OTHERS};

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct QueueRow {
    /// Messages ready for delivery.
    pub ready: u64,
    /// Messages delivered and not yet acknowledged.
    pub unacked: u64,
    /// Messages whose delay has not ended.
    pub delayed: u64,
    pub consumers: u64,
    /// The age of the oldest unacknowledged delivery; 0 if there is none.
    pub oldest_unacked_seconds: f64,
    /// Messages published since the queue was created.
    pub published: u64,
    /// Delivered by this leader.
    pub delivered: u64,
    /// Deliveries marked as redelivered.
    pub redelivered: u64,
    /// Dead letters since the queue was created, by reason.
    pub dead: [(&'static str, u64); 4],
}

impl QueueRow {
    fn add(&mut self, other: &QueueRow) {
        self.ready += other.ready;
        self.unacked += other.unacked;
        self.delayed += other.delayed;
        self.consumers += other.consumers;
        self.oldest_unacked_seconds = self.oldest_unacked_seconds.max(other.oldest_unacked_seconds);
        self.published += other.published;
        self.delivered += other.delivered;
        self.redelivered += other.redelivered;
        for ((reason, dead), (other_reason, more)) in self.dead.iter_mut().zip(other.dead) {
            (*reason, *dead) = (other_reason, *dead + more);
        }
    }
}

/// Virtual host and name of a queue.
pub type QueueLabel = (String, String);
type Rows = BTreeMap<QueueLabel, QueueRow>;

/// Metrics of the queues led here, and of unroutable messages.
#[derive(Default)]
pub struct Queues {
    rows: Arc<Mutex<Rows>>,
    /// Messages that no queue got.
    pub unroutable: Counter,
}

impl Queues {
    /// Replaces all rows. Queues keep their labels, and new queues get one up to the limit.
    pub fn show(&self, all: BTreeMap<QueueLabel, QueueRow>) {
        labels::replace(&mut self.rows.lock(), &all, &(String::new(), OTHERS.to_owned()), QueueRow::add);
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "unroutable",
            "Published messages that were not routed to any queue",
            self.unroutable.clone(),
        );
        registry.register_collector(Box::new(Page(self.rows.clone())));
    }
}

#[derive(Debug)]
struct Page(Arc<Mutex<Rows>>);

impl Collector for Page {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let rows = self.0.lock();
        let mut gauge = |name, help, of: fn(&QueueRow) -> u64| {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            rows.iter().try_for_each(|((vhost, queue), row)| {
                let value = ConstGauge::new(i64::try_from(of(row)).unwrap_or(i64::MAX));
                value.encode(family.encode_family(&[("queue", &**queue), ("vhost", vhost)])?)
            })
        };
        gauge("queue_messages_ready", "Messages ready for delivery", |row| row.ready)?;
        gauge("queue_messages_unacked", "Messages delivered and not yet acknowledged", |row| row.unacked)?;
        gauge("queue_messages_delayed", "Messages waiting for a delay or a transaction to end", |row| row.delayed)?;
        gauge("queue_consumers", "Consumers of the queue", |row| row.consumers)?;
        let mut counter = |name, help, of: fn(&QueueRow) -> u64| {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            rows.iter().try_for_each(|((vhost, queue), row)| {
                ConstCounter::new(of(row)).encode(family.encode_family(&[("queue", &**queue), ("vhost", vhost)])?)
            })
        };
        counter("queue_published", "Messages published, including those from Kafka clients", |row| row.published)?;
        counter("queue_delivered", "Deliveries since this node became the leader", |row| row.delivered)?;
        counter("queue_redelivered", "Deliveries marked as redelivered", |row| row.redelivered)?;
        let (name, help) = ("queue_oldest_unacked", "Age of the oldest unacknowledged delivery");
        let mut family = encoder.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Gauge)?;
        rows.iter().try_for_each(|((vhost, queue), row)| {
            ConstGauge::new(row.oldest_unacked_seconds)
                .encode(family.encode_family(&[("queue", &**queue), ("vhost", vhost)])?)
        })?;
        let help = "Messages dead-lettered, by reason. If the queue has no dead-letter exchange, they are dropped";
        let mut family = encoder.encode_descriptor("queue_dead", help, None, MetricType::Counter)?;
        rows.iter().try_for_each(|((vhost, queue), row)| {
            row.dead.iter().try_for_each(|(reason, count)| {
                ConstCounter::new(*count).encode(family.encode_family(&[
                    ("queue", &**queue),
                    ("vhost", vhost),
                    ("reason", reason),
                ])?)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::labels::LABELLED_MAX;
    use super::*;

    fn of(queue: &str) -> QueueLabel {
        ("/".to_owned(), queue.to_owned())
    }

    fn rows(queues: &Queues) -> Rows {
        queues.rows.lock().clone()
    }

    #[test]
    fn labels_are_bounded_and_free_again_when_queues_go() {
        let queues = Queues::default();
        let row = QueueRow { ready: 2, oldest_unacked_seconds: 7.0, dead: [("a", 1); 4], ..QueueRow::default() };
        let named = |names: std::ops::Range<usize>| names.map(|name| (of(&format!("q{name:03}")), row)).collect();
        queues.show(named(0..LABELLED_MAX + 50));
        assert_eq!(rows(&queues).len(), LABELLED_MAX + 1);
        let label = (String::new(), OTHERS.to_owned());
        let others = rows(&queues)[&label];
        assert_eq!((others.ready, others.oldest_unacked_seconds, others.dead), (100, 7.0, [("a", 50); 4]));
        queues.show(named(100..LABELLED_MAX + 50));
        let now = rows(&queues);
        assert_eq!((now.len(), now.contains_key(&label)), (LABELLED_MAX - 50, false), "those that went made room");
        queues.show(named(0..LABELLED_MAX + 50));
        assert!(rows(&queues).contains_key(&of("q249")), "who has a row keeps it");
        queues.show(BTreeMap::from([(of(OTHERS), row)]));
        assert_eq!(rows(&queues)[&of(OTHERS)], row);
    }
}
