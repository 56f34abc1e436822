//! The statistics of a queue.
//!
//! The leader loop publishes them in every turn, and rates are computed from successive samples. Reading the statistics
//! neither wakes the loop nor counts as a use of the queue for `x-expires`.
use std::time::Duration;

use model::controller::topology::{Arguments, Overflow};
use model::cursor::ackset::AckSet;
use node_peer::rpc::channels::ConsumerKey;
use node_peer::rpc::queues::{QueueCounts, QueueTraffic};
use tokio::time::Instant;

use super::Now;

/// The length of a queue: the number of ready messages and the total size of their bodies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Length {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
}

impl Length {
    /// Returns the limits set by `x-max-length` and `x-max-length-bytes`, or `None` if the queue has neither.
    pub(crate) fn max_of(rules: &Arguments) -> Option<Self> {
        rules.max_length.or(rules.max_length_bytes)?;
        let bound = |limit: Option<i64>| limit.map_or(u64::MAX, i64::unsigned_abs);
        Some(Self { messages: bound(rules.max_length), bytes: bound(rules.max_length_bytes) })
    }

    /// Returns the limits beyond which publishes are rejected, or `None` if the queue has no limit or drops its oldest
    /// messages instead.
    pub(crate) fn rejected_beyond(rules: &Arguments) -> Option<Self> {
        Self::max_of(rules).filter(|_| rules.overflow != Overflow::DropHead)
    }

    pub(crate) fn exceeds(self, max: Self) -> bool {
        self.messages > max.messages || self.bytes > max.bytes
    }
}

/// The shortest interval over which rates are averaged.
const RATE_OVER: Duration = Duration::from_secs(5);

/// A snapshot of the unreplicated delivery statistics, which the leader loop refreshes in every pass.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaderStats {
    /// The number of messages that are unacknowledged, or whose settlement is not committed yet.
    pub(crate) taken: u64,
    /// The number of messages that are delivered but not yet acknowledged.
    pub(crate) unacked: u64,
    pub(crate) consumers: u64,
    /// When the oldest unacknowledged delivery started, in milliseconds of the steady clock.
    pub(crate) oldest_since: Option<i64>,
    /// The number of deliveries since this leader took over.
    pub(crate) delivered: u64,
    /// The number of this leader's deliveries that had the redelivered flag.
    pub(crate) redelivered: u64,
    /// The active consumer, if the queue has `x-single-active-consumer`.
    pub(crate) single_active: Option<ConsumerKey>,
}

impl LeaderStats {
    /// Counts the queue's messages by state. Messages that wait for an open transaction to end count as delayed.
    pub(crate) fn counts(&self, cursor: &AckSet, last_stable: i64, now: Now) -> QueueCounts {
        let counts = cursor.counts(now.wall);
        let unstable = cursor.ready_in(last_stable, cursor.state().next, now.wall);
        QueueCounts {
            ready: counts.ready.saturating_sub(self.taken + unstable),
            unacked: self.unacked,
            delayed: counts.delayed + unstable,
            dead_pending: counts.dead_pending,
            consumers: self.consumers,
            oldest_unacked_ms: self.oldest_since.map(|since| u64::try_from(now.steady - since).unwrap_or(0)),
        }
    }
}

/// Computes a queue's publish and delivery rates, in that order and per second, from samples of its counters.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    sampled: Option<(Instant, QueueTraffic)>,
    pub(crate) rates: (f64, f64),
}

impl Meter {
    pub(crate) fn sample(&mut self, now: Instant, traffic: QueueTraffic) {
        let Some((at, before)) = self.sampled else {
            self.sampled = Some((now, traffic));
            return;
        };
        let seconds = now.duration_since(at).as_secs_f64();
        if seconds >= RATE_OVER.as_secs_f64() {
            let rate = |before: u64, now: u64| now.saturating_sub(before) as f64 / seconds;
            self.rates = (rate(before.published, traffic.published), rate(before.delivered, traffic.delivered));
            self.sampled = Some((now, traffic));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rates_are_those_between_two_looks_far_enough_apart() {
        let (mut meter, start) = (Meter::default(), Instant::now());
        let at = |published, delivered| QueueTraffic { published, delivered, ..QueueTraffic::default() };
        meter.sample(start, at(1_000, 7));
        assert_eq!(meter.rates, (0.0, 0.0), "the time of the first thousand is unknown");
        meter.sample(start + RATE_OVER / 2, at(2_000, 7));
        assert_eq!(meter.rates, (0.0, 0.0));
        meter.sample(start + RATE_OVER * 2, at(2_000, 27));
        assert_eq!(meter.rates, (100.0, 2.0));
        // A new leader counts deliveries from zero.
        meter.sample(start + RATE_OVER * 4, at(2_000, 0));
        assert_eq!(meter.rates, (0.0, 0.0));
    }
}
