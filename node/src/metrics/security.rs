//! The metrics of certificates and logins.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::ListenerLabel;

/// Label: `node` for the certificate that this node shows, `ca` for the one of the cluster's CA.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct CertificateLabel {
    pub certificate: &'static str,
}

#[derive(Default)]
pub struct Security {
    pub days_left: Family<CertificateLabel, Gauge>,
    pub refused: Family<ListenerLabel, Counter>,
}

impl Security {
    pub(super) fn register(&self, registry: &mut Registry) {
        let days_left = "Whole days until a certificate ends; absent without a certificate";
        registry.register("certificate_days_left", days_left, self.days_left.clone());
        let refused = "Clients and requests refused for lack of TLS, a right login or a permission";
        registry.register("access_refused", refused, self.refused.clone());
    }
}
