//! Periodically adds a connection's bytes sent and received, and the time for which quotas have delayed it, to the
//! metrics of its user. Requests therefore never contend for the counters that all of a user's connections share. Each
//! byte and each delay is added exactly once; the remainder is added when the connection ends.
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use node_base::metrics::UserCounters;
use node_base::platform::ByteMeter;

use crate::access::Throttle;

pub(super) struct UserMetrics {
    meter: Arc<ByteMeter>,
    throttle: Throttle,
    /// The counters of the connection's user, or `None` before the first login. Traffic from before that login is added
    /// to the first user who logs in.
    user: Option<UserCounters>,
    added: Totals,
}

#[derive(Default)]
struct Totals {
    received: u64,
    sent: u64,
    throttled: Duration,
}

impl UserMetrics {
    pub(super) fn new(meter: Arc<ByteMeter>, throttle: Throttle) -> Self {
        Self { meter, throttle, user: None, added: Totals::default() }
    }

    pub(super) fn set_user(&mut self, user: UserCounters) {
        self.add_new();
        self.user = Some(user);
    }

    /// Adds the bytes that the connection has transferred since the previous call, and the time for which quotas have
    /// delayed it, to its user's metrics.
    pub(super) fn add_new(&mut self) {
        let Some(user) = &self.user else { return };
        let now = Totals {
            received: self.meter.read.load(Ordering::Relaxed),
            sent: self.meter.written.load(Ordering::Relaxed),
            throttled: self.throttle.throttled(),
        };
        user.received_bytes.inc_by(now.received - self.added.received);
        user.sent_bytes.inc_by(now.sent - self.added.sent);
        user.throttled_seconds.inc_by(now.throttled.saturating_sub(self.added.throttled).as_secs_f64());
        self.added = now;
    }
}

impl Drop for UserMetrics {
    fn drop(&mut self) {
        self.add_new();
    }
}
