//! What passes through this node by subject.
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Default)]
pub struct Subjects {
    pub subscriptions: Gauge,
    pub interests: Gauge,
    pub published: Counter,
    pub dropped: Counter,
    pub slow_consumers: Counter,
    pub refused: Counter,
}

impl Subjects {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "nats_subscriptions",
            "Subscriptions of this node's NATS clients",
            self.subscriptions.clone(),
        );
        registry.register(
            "nats_interests",
            "Entries in this node's table of the subjects that clients of all nodes subscribe to",
            self.interests.clone(),
        );
        registry.register("nats_published", "Messages that NATS clients have published", self.published.clone());
        registry.register(
            "nats_dropped",
            "NATS messages that may have been lost on the way to another node",
            self.dropped.clone(),
        );
        registry.register(
            "nats_slow_consumers",
            "NATS clients disconnected because they read too slowly",
            self.slow_consumers.clone(),
        );
        registry.register(
            "nats_refused",
            "NATS publishes rejected because their stream has no quorum",
            self.refused.clone(),
        );
    }
}
