//! The metrics of the automatic repair and balancing, which are set at each scrape.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Label: `repair` or `rebalance`.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct AutomationTaskLabel {
    pub task: &'static str,
}

/// Label: a repair or a rebalance, and the name of the guard that makes it wait.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct AutomationGuardLabel {
    pub task: String,
    pub guard: String,
}

#[derive(Default)]
pub struct AutomationGauges {
    pub enabled: Gauge,
    pub waiting: Family<AutomationGuardLabel, Gauge>,
    pub moves_remaining: Family<AutomationTaskLabel, Gauge>,
    pub bytes_remaining: Family<AutomationTaskLabel, Gauge>,
}

impl AutomationGauges {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "automation_enabled",
            "1 if the cluster repairs and balances itself automatically",
            self.enabled.clone(),
        );
        registry.register(
            "automation_waiting",
            "1 while this guard makes an automatic repair or rebalance wait. Absent otherwise",
            self.waiting.clone(),
        );
        registry.register(
            "automation_moves_remaining",
            "Unfinished partition moves of the automatic repair or rebalance that is running or paused",
            self.moves_remaining.clone(),
        );
        registry.register(
            "automation_bytes_remaining",
            "Bytes in the unfinished partition moves of the automatic repair or rebalance that is running or paused",
            self.bytes_remaining.clone(),
        );
    }
}
