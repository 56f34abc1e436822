//! The metrics that say which node this is, whether it can serve, whom it rejects, and what it finds wrong.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::ListenerLabel;
use super::archive::ArchiveAge;
use super::automation::AutomationGauges;
use super::memory::MemoryGauges;
use super::migrations::MigrationGauges;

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

/// Label: `node` for the certificate that this node shows, `issuer` for the first of its file's others to end, `ca`
/// for the one of the cluster's CA.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct CertificateLabel {
    pub certificate: &'static str,
}

/// Label: one disk quota. One of the two names is empty.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct DiskQuotaLabel {
    pub vhost: String,
    pub topic_prefix: String,
}

/// Label: the name of a limit in `model::capacity`.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct LimitLabel {
    pub limit: &'static str,
}

/// The gauges are set at each scrape.
#[derive(Default)]
pub struct Health {
    pub info: Family<NodeLabel, Gauge>,
    pub ready: Gauge,
    pub findings: Family<FindingLabel, Gauge>,
    pub days_left: Family<CertificateLabel, Gauge>,
    pub refused: Family<ListenerLabel, Counter>,
    pub archive_age: ArchiveAge,
    pub disk_quota_limit: Family<DiskQuotaLabel, Gauge>,
    pub disk_quota_used: Family<DiskQuotaLabel, Gauge>,
    pub limit_used: Family<LimitLabel, Gauge>,
    pub limit_max: Family<LimitLabel, Gauge>,
    pub memory: MemoryGauges,
    pub migrations: MigrationGauges,
    pub automation: AutomationGauges,
}

impl Health {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("node_info", "Always 1. The labels identify this node and its cluster", self.info.clone());
        registry.register("ready", "1 if the node is ready (/readyz returns 200)", self.ready.clone());
        let findings = "Number of nodes, links, partitions or topics with this health finding, as seen by this node";
        registry.register("findings", findings, self.findings.clone());
        let days_left = "Whole days until a certificate expires. Absent if there is no certificate";
        registry.register("certificate_days_left", days_left, self.days_left.clone());
        let refused = "Clients and requests rejected because they lack TLS, valid credentials or a permission";
        registry.register("access_refused", refused, self.refused.clone());
        let limit = "The disk quota of a virtual host or a topic prefix";
        registry.register("disk_quota_limit_bytes", limit, self.disk_quota_limit.clone());
        let used = "Bytes that count toward a disk quota in the whole cluster. Absent while unknown";
        registry.register("disk_quota_used_bytes", used, self.disk_quota_used.clone());
        let used = "Usage of a limit. For a limit per virtual host, shard or partition, the usage of the fullest one";
        registry.register("limit_used", used, self.limit_used.clone());
        registry.register("limit_max", "The value of the limit whose usage is reported", self.limit_max.clone());
        self.memory.register(registry);
        self.migrations.register(registry);
        self.automation.register(registry);
        registry.register_collector(Box::new(self.archive_age.clone()));
    }
}
