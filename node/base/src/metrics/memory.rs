//! The metrics of the node's memory budget, which are set at each scrape.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Label: one share of the budget.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct MemoryShareLabel {
    pub share: &'static str,
}

/// Label: one of the largest holders of a share.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord, EncodeLabelSet)]
pub struct MemoryHolderLabel {
    pub share: &'static str,
    /// `client`, `log`, `node` or `task`.
    pub kind: &'static str,
    pub holder: String,
}

#[derive(Default)]
pub struct MemoryGauges {
    pub capacity: Family<MemoryShareLabel, Gauge>,
    pub used: Family<MemoryShareLabel, Gauge>,
    pub waiting: Family<MemoryShareLabel, Gauge>,
    pub longest_wait: Family<MemoryShareLabel, Gauge<f64, AtomicU64>>,
    pub holders: Family<MemoryHolderLabel, Gauge>,
}

impl MemoryGauges {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("memory_capacity_bytes", "Size of a share of the memory budget", self.capacity.clone());
        let used = "Bytes in use in a share of the memory budget, which can exceed the size of the share";
        registry.register("memory_used_bytes", used, self.used.clone());
        let waiting = "Requests that make no progress until they get memory from a share";
        registry.register("memory_waiting_requests", waiting, self.waiting.clone());
        let longest_wait = "How long the oldest request has waited for memory from a share, or 0 if none waits";
        registry.register("memory_longest_wait_seconds", longest_wait, self.longest_wait.clone());
        registry.register(
            "memory_holder_bytes",
            "Bytes of the five largest holders of a share. The connections of one user and host count together",
            self.holders.clone(),
        );
    }
}
