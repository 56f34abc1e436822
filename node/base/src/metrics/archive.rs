//! The age of the archive, set at each scrape. It has no sample while the archive is off or its age is unknown.
use std::fmt::Error;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType::Gauge;
use prometheus_client::metrics::gauge::ConstGauge;

/// Clones are the same metric.
#[derive(Clone, Debug, Default)]
pub struct ArchiveAge(Arc<Mutex<Option<u64>>>);

impl ArchiveAge {
    pub fn show(&self, age_ms: Option<u64>) {
        *self.0.lock() = age_ms;
    }
}

impl Collector for ArchiveAge {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let metric = encoder.encode_descriptor(
            "archive_age_seconds",
            "Seconds since the archive (the continuous backup) was last complete and up to date. During a \
             repair, the age of the newest restorable recovery point. Absent if unknown",
            None,
            Gauge,
        )?;
        let age_ms = *self.0.lock();
        age_ms.map_or(Ok(()), |ms| ConstGauge::new(ms as f64 / 1_000.0).encode(metric))
    }
}
