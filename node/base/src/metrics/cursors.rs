//! Metrics of the named cursors whose logs this node leads, collected at each scrape. Each cursor appears on one node
//! only, and a deleted one disappears. Bounded as `labels` says.
use std::collections::BTreeMap;
use std::fmt::Error;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::MetricType::{self, Counter, Gauge};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use super::labels::{self, OTHERS};

/// Label: one cursor of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, EncodeLabelSet)]
pub struct CursorLabel {
    pub cursor: String,
    pub topic: String,
    pub partition: i32,
}

/// The figures of `CursorFigures`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct CursorRow {
    pub unread: u64,
    pub pending: u64,
    pub lost: u64,
    pub dead: u64,
    pub dead_waiting: u64,
    pub consumers: u64,
    /// A lag that is unknown has no sample.
    pub lag_seconds: Option<f64>,
}

impl CursorRow {
    fn add(&mut self, other: &Self) {
        self.unread += other.unread;
        self.pending += other.pending;
        self.lost += other.lost;
        self.dead += other.dead;
        self.dead_waiting += other.dead_waiting;
        self.consumers += other.consumers;
        self.lag_seconds = self.lag_seconds.into_iter().chain(other.lag_seconds).reduce(f64::max);
    }
}

/// Clones are the same metrics.
#[derive(Clone, Debug, Default)]
pub struct Cursors(Arc<Mutex<BTreeMap<CursorLabel, CursorRow>>>);

impl Cursors {
    /// Replaces all rows.
    pub fn show(&self, all: &BTreeMap<CursorLabel, CursorRow>) {
        let others = CursorLabel { cursor: OTHERS.to_owned(), ..CursorLabel::default() };
        labels::replace(&mut self.0.lock(), all, &others, CursorRow::add);
    }
}

impl Collector for Cursors {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let rows = self.0.lock();
        let mut count = |name, help, kind: MetricType, of: fn(&CursorRow) -> u64| {
            let mut family = encoder.encode_descriptor(name, help, None, kind)?;
            rows.iter().try_for_each(|(label, row)| match kind {
                Counter => ConstCounter::new(of(row)).encode(family.encode_family(label)?),
                _ => ConstGauge::new(i64::try_from(of(row)).unwrap_or(i64::MAX)).encode(family.encode_family(label)?),
            })
        };
        count("cursor_messages_unread", "Messages that a named cursor has not delivered yet", Gauge, |row| row.unread)?;
        count("cursor_messages_pending", "Messages delivered and not yet acknowledged", Gauge, |row| row.pending)?;
        count("cursor_consumers", "Consumers of the cursor, including disconnected ones", Gauge, |row| row.consumers)?;
        count("cursor_lost", "Messages deleted by retention or a trim before processing", Counter, |row| row.lost)?;
        count("cursor_dead", "Messages that were rejected or reached the delivery limit", Counter, |row| row.dead)?;
        let help = "Dead letters waiting to be written to the dead-letter topic";
        count("cursor_dead_letters_waiting", help, Gauge, |row| row.dead_waiting)?;

        let help = "Age of the oldest unread or pending message in seconds, or 0 if there is none";
        let mut family = encoder.encode_descriptor("cursor_lag_seconds", help, None, Gauge)?;
        let mut lags = rows.iter().filter_map(|(label, row)| Some((label, row.lag_seconds?)));
        lags.try_for_each(|(label, seconds)| ConstGauge::new(seconds).encode(family.encode_family(label)?))
    }
}
