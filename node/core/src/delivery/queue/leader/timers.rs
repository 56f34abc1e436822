//! The timers of a queue's leader, and the time at which its loop must wake if no event wakes it sooner.
//! Invariant: a timer counts only while a turn would act on it; a due timer that no turn resets would spin the loop.
use std::time::Duration;

use model::pauses::Pauses;
use tokio::time::Instant;

use super::look_ahead::BUDGET_CHECK_INTERVAL;
use super::stats::Length;
use super::{Leader, Now};
use crate::delivery::dead_letters;

/// How often remote gateways are checked for liveness.
pub(super) const GATEWAY_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The longest sleep towards a time of day, since the clock may be corrected meanwhile.
const WALL_SLEEP_MAX: Duration = Duration::from_secs(5);

pub(super) struct Timers {
    /// The earliest time of the next proposal.
    pub(super) propose_at: Instant,
    /// The earliest time of the next round of dead letters.
    pub(super) dead_letters_at: Instant,
    pub(super) dead_letter_backoff: Pauses,
    /// The last liveness check of gateways.
    pub(super) gateways_checked: Instant,
    /// The last check for deleted sources of dead letters.
    pub(super) sources_checked: Instant,
    /// When this term began.
    pub(super) led: Instant,
    /// The last use of the queue, for `x-expires`.
    pub(super) used: Instant,
    /// The last warning about `QUEUE_HELD_MAX`.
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

/// The earliest of several times; `None` while there is none.
struct Wake(Option<Instant>);

impl Wake {
    fn no_later_than(&mut self, time: Instant) {
        self.0 = Some(self.0.map_or(time, |earliest| earliest.min(time)));
    }
}

impl Leader {
    /// When the next timer is due.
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

/// At least a millisecond, so that the clock has moved when the loop wakes.
fn time_until(then_ms: i64, now_ms: i64) -> Duration {
    Duration::from_millis(u64::try_from(then_ms - now_ms).unwrap_or(0).max(1))
}
