//! The timers of a queue's leader, which determine when its loop wakes if no event arrives.
//!
//! Invariant: a timer is armed only while a turn would act on it. A due timer that no turn resets would make the loop
//! spin.
use std::time::Duration;

use model::pauses::Pauses;
use tokio::time::Instant;

use super::look_ahead::BUDGET_CHECK_INTERVAL;
use super::stats::Length;
use super::{Leader, Now};
use crate::dead_letters;

/// How often remote gateways are checked for liveness.
pub(super) const GATEWAY_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The longest sleep toward a wall-clock deadline. The sleep is capped because the clock may be adjusted meanwhile.
const WALL_SLEEP_MAX: Duration = Duration::from_secs(5);

pub(super) struct Timers {
    /// The earliest time for the next proposal. A failed proposal moves this time forward.
    pub(super) propose_at: Instant,
    /// The earliest time at which the leader may send dead letters again.
    pub(super) dead_letters_at: Instant,
    pub(super) dead_letter_backoff: Pauses,
    /// When the leader last checked the liveness of the gateways.
    pub(super) gateways_checked: Instant,
    /// When the leader last checked for deleted sources of dead letters.
    pub(super) sources_checked: Instant,
    /// When this node took over as the queue's leader.
    pub(super) led: Instant,
    /// When a client last used the queue. `x-expires` counts from this time.
    pub(super) used: Instant,
    /// When the leader last warned that the queue has `QUEUE_HELD_MAX` unacknowledged messages.
    pub(super) warned: Option<Instant>,
}

impl Timers {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            propose_at: now,
            dead_letters_at: now,
            dead_letter_backoff: dead_letters::BACKOFF,
            gateways_checked: now,
            sources_checked: now,
            led: now,
            used: now,
            warned: None,
        }
    }
}

/// Accumulates the earliest of several wake-up times. Holds `None` until a time is added.
struct Wake(Option<Instant>);

impl Wake {
    fn no_later_than(&mut self, time: Instant) {
        self.0 = Some(self.0.map_or(time, |earliest| earliest.min(time)));
    }
}

impl Leader {
    /// Returns when the leader loop must wake for its next timer, or `None` if it can sleep until an event arrives.
    pub(super) fn next_wake(&self, now: Now) -> Option<Instant> {
        let mut wake = Wake(None);
        // A proposal in flight needs no timer, since its outcome wakes the loop.
        if self.leads && self.in_flight.is_none() && !self.pending.is_empty() {
            wake.no_later_than(self.timers.propose_at);
        }
        if !self.leads || !self.is_open() || self.log.queue.is_stream() {
            return wake.0;
        }
        let instant = Instant::now();

        // A delayed message that comes due matters only to a consumer or to a length limit.
        if let Some(due_ms) = self.log.cursor(|cursor| cursor.due_after(now.wall)).flatten()
            && (self.deliveries.has_consumers() || Length::max_of(&self.log.rules()).is_some())
        {
            wake.no_later_than(instant + time_until(due_ms, now.wall).min(WALL_SLEEP_MAX));
        }
        if let Some(expiry_ms) = self.log.cursor(|cursor| cursor.expiry_after(now.wall)).flatten() {
            wake.no_later_than(instant + time_until(expiry_ms, now.wall).min(WALL_SLEEP_MAX));
        }
        if self.may_send_dead_letters() {
            wake.no_later_than(self.timers.dead_letters_at.max(instant));
        }

        if let Some(timeout_ms) = self.deliveries.next_deadline().filter(|_| !self.holds_back()) {
            wake.no_later_than(instant + time_until(timeout_ms, now.steady));
        }
        if let Some(rate_allows_ms) = self.deliveries.again_at(now) {
            wake.no_later_than(instant + time_until(rate_allows_ms, now.steady));
        }
        if self.awaits_budget() {
            wake.no_later_than(instant + BUDGET_CHECK_INTERVAL);
        }

        if self.deliveries.has_remote(self.log.context.node_id()) {
            wake.no_later_than(self.timers.gateways_checked + GATEWAY_CHECK_INTERVAL);
        }
        if !self.discovery.is_over() {
            wake.no_later_than(self.discovery.next_check());
        }

        if let Some(time) = self.unused_at() {
            wake.no_later_than(time);
        }
        wake.0
    }
}

/// Returns the time until `then_ms`, but at least a millisecond, so that the clock has advanced when the loop wakes.
fn time_until(then_ms: i64, now_ms: i64) -> Duration {
    Duration::from_millis(u64::try_from(then_ms - now_ms).unwrap_or(0).max(1))
}
