//! The metrics that say which node this is, whether it can serve, and what it finds wrong in the cluster.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Label: one node of one cluster.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct NodeLabel {
    /// Empty until the node is a member.
    pub cluster_id: String,
    pub node_id: u32,
}

/// Label: one kind of finding.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct FindingLabel {
    pub kind: &'static str,
    /// `problem` or `warning`.
    pub severity: &'static str,
}

/// Set at each scrape.
#[derive(Default)]
pub struct Health {
    pub info: Family<NodeLabel, Gauge>,
    pub ready: Gauge,
    pub findings: Family<FindingLabel, Gauge>,
}

impl Health {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("node_info", "Always 1; the labels name this node and its cluster", self.info.clone());
        registry.register("ready", "1 while /readyz answers 200", self.ready.clone());
        let findings = "Nodes, links, partitions or topics with this finding, as this node sees the cluster";
        registry.register("findings", findings, self.findings.clone());
    }
}
