//! Metrics of all kinds of consumer under the same names, collected at each scrape. A node has the groups that it
//! coordinates, and the queues and named cursors that it leads. A figure that is unknown has no sample.
use std::collections::BTreeMap;
use std::fmt::Error;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::MetricType::Gauge;
use prometheus_client::metrics::gauge::ConstGauge;

use super::labels::{LABELLED_MAX, OTHERS};

/// Label: one consumer of one topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, EncodeLabelSet)]
pub struct ConsumerLabel {
    pub kind: &'static str,
    pub consumer: String,
    pub topic: String,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct ConsumerRow {
    pub backlog: Option<u64>,
    pub members: Option<u64>,
    pub lag_seconds: Option<f64>,
}

impl ConsumerRow {
    pub fn add(&mut self, other: &Self) {
        let sum = |one: Option<u64>, other: Option<u64>| one.into_iter().chain(other).reduce(u64::saturating_add);
        self.backlog = sum(self.backlog, other.backlog);
        self.members = sum(self.members, other.members);
        self.lag_seconds = self.lag_seconds.into_iter().chain(other.lag_seconds).reduce(f64::max);
    }
}

#[derive(Debug, Default)]
struct Shown {
    rows: BTreeMap<ConsumerLabel, ConsumerRow>,
    ephemeral: i64,
}

/// Clones are the same metrics.
#[derive(Clone, Debug, Default)]
pub struct Consumers(Arc<Mutex<Shown>>);

impl Consumers {
    /// Replaces all rows. Consumers that are `slow_seconds` behind get their labels first, so that an alert names them;
    /// those beyond the limit are added up by kind.
    pub fn show(&self, all: BTreeMap<ConsumerLabel, ConsumerRow>, ephemeral: i64, slow_seconds: f64) {
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|(_, row)| row.lag_seconds.is_none_or(|seconds| seconds < slow_seconds));

        let mut rows = BTreeMap::<ConsumerLabel, ConsumerRow>::new();
        for (index, (mut label, row)) in all.into_iter().enumerate() {
            if index >= LABELLED_MAX {
                label = ConsumerLabel { kind: label.kind, consumer: OTHERS.to_owned(), topic: String::new() };
            }
            rows.entry(label).or_default().add(&row);
        }
        *self.0.lock() = Shown { rows, ephemeral };
    }
}

impl Collector for Consumers {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let shown = self.0.lock();
        let mut gauge = |name, help, of: fn(&ConsumerRow) -> Option<f64>| {
            let mut family = encoder.encode_descriptor(name, help, None, Gauge)?;
            let mut known = shown.rows.iter().filter_map(|(label, row)| Some((label, of(row)?)));
            known.try_for_each(|(label, figure)| ConstGauge::new(figure).encode(family.encode_family(label)?))
        };
        let help = "Messages that are waiting for delivery or acknowledgement, for consumers of any protocol";
        gauge("consumer_backlog_messages", help, |row| row.backlog.map(|count| count as f64))?;
        let help = "Age of the oldest message in a consumer's backlog in seconds, or 0 if there is none";
        gauge("consumer_lag_seconds", help, |row| row.lag_seconds)?;
        let help = "Members of a group, consumers of a queue, or known consumers of a named cursor";
        gauge("consumer_members", help, |row| row.members.map(|count| count as f64))?;

        let help = "Watchers and other ephemeral consumers, which the other consumer metrics exclude";
        ConstGauge::new(shown.ephemeral).encode(encoder.encode_descriptor("ephemeral_consumers", help, None, Gauge)?)
    }
}
