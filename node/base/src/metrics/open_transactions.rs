//! Metrics of the open transactions in the partitions that this node leads, collected at each scrape. A topic without
//! an open transaction has no sample.
use std::collections::BTreeMap;
use std::fmt::Error;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::MetricType::Gauge;
use prometheus_client::metrics::gauge::ConstGauge;

use super::TopicLabel;

/// Label: a transaction that is open for too long, and the topic that has waited longest for it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, EncodeLabelSet)]
pub struct LongTransactionLabel {
    /// Empty if no coordinator names the transaction.
    pub transactional_id: String,
    pub topic: String,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct TransactionRow {
    pub open: u64,
    pub records: u64,
    pub oldest_seconds: f64,
}

#[derive(Debug, Default)]
struct Shown {
    topics: BTreeMap<TopicLabel, TransactionRow>,
    long_seconds: BTreeMap<LongTransactionLabel, f64>,
}

/// Clones are the same metrics.
#[derive(Clone, Debug, Default)]
pub struct OpenTransactions(Arc<Mutex<Shown>>);

impl OpenTransactions {
    /// Replaces all rows. Those of one topic are added up; the caller bounds the number of long transactions.
    pub fn show(
        &self,
        partitions: impl Iterator<Item = (TopicLabel, TransactionRow)>,
        long_seconds: impl Iterator<Item = (LongTransactionLabel, f64)>,
    ) {
        let mut topics = BTreeMap::<TopicLabel, TransactionRow>::new();
        for (label, row) in partitions {
            let sum = topics.entry(label).or_default();
            sum.open += row.open;
            sum.records += row.records;
            sum.oldest_seconds = sum.oldest_seconds.max(row.oldest_seconds);
        }
        *self.0.lock() = Shown { topics, long_seconds: long_seconds.collect() };
    }
}

impl Collector for OpenTransactions {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let shown = self.0.lock();
        let mut gauge = |name, help, of: fn(&TransactionRow) -> f64| {
            let mut family = encoder.encode_descriptor(name, help, None, Gauge)?;
            shown
                .topics
                .iter()
                .try_for_each(|(label, row)| ConstGauge::new(of(row)).encode(family.encode_family(label)?))
        };
        gauge("open_transactions", "Open transactions, counted once per partition", |row| row.open as f64)?;
        gauge("oldest_transaction_seconds", "Age of the oldest open transaction in seconds", |row| row.oldest_seconds)?;
        gauge("unstable_records", "Records at or after the last stable offset", |row| row.records as f64)?;

        let mut family = encoder.encode_descriptor(
            "long_transaction_seconds",
            "Age in seconds of a transaction that has been open for half of its timeout and for at least a minute",
            None,
            Gauge,
        )?;
        let mut long = shown.long_seconds.iter();
        long.try_for_each(|(label, seconds)| ConstGauge::new(*seconds).encode(family.encode_family(label)?))
    }
}
