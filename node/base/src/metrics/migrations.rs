//! The metrics of migrations from other brokers, which are set at each scrape.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Clone, Debug, Default, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct MigrationLabel {
    pub migration: String,
}

#[derive(Default)]
pub struct MigrationGauges {
    pub lag: Family<MigrationLabel, Gauge>,
    pub copy_back_lag: Family<MigrationLabel, Gauge>,
    pub copy_back_topics: Family<MigrationLabel, Gauge>,
    pub held_bytes: Family<MigrationLabel, Gauge>,
}

impl MigrationGauges {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "migration_lag",
            "Offsets that a migration has not yet copied from its source. Absent while unknown",
            self.lag.clone(),
        );
        registry.register(
            "migration_copy_back_lag",
            "Offsets that a migration has not yet copied back to its source. Absent while unknown",
            self.copy_back_lag.clone(),
        );
        registry.register(
            "migration_copy_back_topics",
            "Topics whose records a migration must copy back to its source",
            self.copy_back_topics.clone(),
        );
        registry.register(
            "migration_held_bytes",
            "Bytes that a migration keeps from retention, in the partitions that this node leads",
            self.held_bytes.clone(),
        );
    }
}
