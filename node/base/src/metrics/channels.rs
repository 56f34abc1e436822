//! What passes through this node on Redis' channels.
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Default)]
pub struct Channels {
    pub subscriptions: Gauge,
    pub subscribers: Gauge,
    pub published: Counter,
    pub slow_clients: Counter,
}

impl Channels {
    /// Counts one subscription more or less, and its client too if that has no other.
    pub fn count(&self, is_only: bool, more: i64) {
        self.subscriptions.inc_by(more);
        if is_only {
            self.subscribers.inc_by(more);
        }
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "redis_subscriptions",
            "Subscriptions of this node's Redis clients to channels and patterns",
            self.subscriptions.clone(),
        );
        registry.register("redis_subscribers", "Redis clients that have a subscription", self.subscribers.clone());
        registry.register("redis_published", "Messages that Redis clients have published", self.published.clone());
        registry.register(
            "redis_slow_clients",
            "Redis clients disconnected because they read too slowly",
            self.slow_clients.clone(),
        );
    }
}
