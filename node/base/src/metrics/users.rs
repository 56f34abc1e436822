//! What each user's connections to this node have moved, those that have ended included.
//! Invariant: a user keeps its label while the node runs, so no counter goes back. A client id is never a label.
use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use super::labels;

/// Label: one user, or `other`.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct UserLabel {
    user: String,
}

#[derive(Default)]
pub struct Users {
    labelled: Mutex<BTreeSet<String>>,
    received: Family<UserLabel, Counter>,
    sent: Family<UserLabel, Counter>,
    throttled: Family<UserLabel, Counter<f64, AtomicU64>>,
}

/// The counters of one user, looked up once.
pub struct UserCounters {
    pub received_bytes: Counter,
    pub sent_bytes: Counter,
    pub throttled_seconds: Counter<f64, AtomicU64>,
}

impl Users {
    pub fn of(&self, user: &str) -> UserCounters {
        let label = UserLabel { user: labels::admit(&mut self.labelled.lock(), user) };
        UserCounters {
            received_bytes: self.received.get_or_create_owned(&label),
            sent_bytes: self.sent.get_or_create_owned(&label),
            throttled_seconds: self.throttled.get_or_create_owned(&label),
        }
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("user_received_bytes", "Bytes received from a user's clients", self.received.clone());
        registry.register("user_sent_bytes", "Bytes sent to a user's clients", self.sent.clone());
        let throttled = "Total seconds for which quotas have throttled a user's connections";
        registry.register("user_throttled_seconds", throttled, self.throttled.clone());
    }
}
