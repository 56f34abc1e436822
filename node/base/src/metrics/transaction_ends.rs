//! How the transactions end that this node coordinates.
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

#[derive(Default)]
pub struct TransactionEnds {
    pub committed: Counter,
    pub aborted: Counter,
    pub timed_out: Counter,
}

impl TransactionEnds {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "transactions_committed",
            "Transactions that this node has committed",
            self.committed.clone(),
        );
        registry.register(
            "transactions_aborted",
            "Transactions that this node has aborted, for any reason",
            self.aborted.clone(),
        );
        registry.register(
            "transactions_timed_out",
            "Transactions that this node has aborted because they timed out",
            self.timed_out.clone(),
        );
    }
}
