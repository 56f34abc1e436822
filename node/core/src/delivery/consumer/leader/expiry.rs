//! Closes cursors that have been unused for their inactivity timeout (JetStream's `inactive_threshold`). Usage is not
//! replicated, so a new leader restarts every timer.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::stream::{CursorRef, Leases};
use tokio::time::Instant;

use super::ConsumerLeader;
use crate::delivery::leases::millis;
use crate::delivery::proposals::Result;

/// How often the leader checks a cursor whose inactivity timeout has passed, but which still has waiters.
const AWAITED_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum time between two expiry checks, because the wall clock may jump.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// What the leader knows about the use of cursors that can expire.
#[derive(Default)]
pub(super) struct CursorUsage {
    /// For each cursor that can expire, the instant from which its inactivity timeout runs. May lie in the future.
    used: BTreeMap<CursorRef, Instant>,
    /// The push consumers that can expire and have not been used since their last subscriber left.
    abandoned: BTreeSet<CursorRef>,
    /// The time until the next cursor may expire, as of the last maintenance round.
    until_expiry: Option<Duration>,
}

impl CursorUsage {
    pub(super) fn retain(&mut self, open: &BTreeSet<CursorRef>) {
        self.used.retain(|of, _| open.contains(of));
        self.abandoned.retain(|of| open.contains(of));
    }
}

impl ConsumerLeader {
    /// Marks the cursor as in use for the duration `more`, such as the length of a long poll. The cursor's inactivity
    /// timeout starts after that.
    pub(crate) fn note_use(&self, cursor: &str, more: Duration) {
        let expiring = self.log.machine(|machine| {
            let (which, cursor) = machine.stream().cursor(cursor)?;
            cursor.leases()?.expires_ms.map(|_| which)
        });
        if let Ok(Some(which)) = expiring {
            let until = Instant::now() + more;
            let mut usage = self.usage.lock();
            usage.used.entry(which).and_modify(|used| *used = until.max(*used)).or_insert(until);
            usage.abandoned.remove(&which);
        }
    }

    /// Starts a push consumer's inactivity timeout if its last subscriber has left the wait queue.
    pub(super) fn note_left(&self, which: CursorRef) {
        let is_expiring_push = |leases: &Leases| leases.pushes_to.is_some() && leases.expires_ms.is_some();
        let may_expire = self.log.with_cursor(which, |cursor, _| cursor.leases().is_some_and(is_expiring_push));
        if may_expire == Ok(true) && !self.wait_queues.is_awaited(which) {
            let mut usage = self.usage.lock();
            usage.used.insert(which, Instant::now());
            usage.abandoned.insert(which);
            self.log.needs_maintenance.notify_one();
        }
    }

    /// Closes the expired cursors, and returns the delay until the next check. A cursor does not expire while it has
    /// waiters or unsent dead letters. Running leases also keep a cursor, except a push consumer whose last subscriber
    /// has left.
    pub(crate) async fn expire(&self, now_ms: i64) -> Result<Duration> {
        let abandoned = self.usage.lock().abandoned.clone();
        let expiring: Vec<(CursorRef, Duration, Duration)> = self.log.machine(|machine| {
            let expiring = machine.stream().cursors().filter_map(|(which, cursor)| {
                let leased = cursor.due_between().filter(|_| !abandoned.contains(&which));
                let leased_ms = leased.map_or(0, |(_, last_ms)| last_ms.saturating_sub(now_ms));
                let busy = if cursor.set().counts(0).dead_pending > 0 { CHECK_INTERVAL_MAX } else { millis(leased_ms) };
                Some((which, millis(cursor.leases()?.expires_ms?), busy))
            });
            expiring.collect()
        })?;

        let mut delay = CHECK_INTERVAL_MAX;
        for (which, after, busy) in expiring {
            // If this leader has seen no use of the cursor, the timeout starts at this check.
            let used = *self.usage.lock().used.entry(which).or_insert_with(Instant::now);
            match (used + after).saturating_duration_since(Instant::now()).max(busy) {
                Duration::ZERO if self.wait_queues.is_awaited(which) => delay = delay.min(AWAITED_CHECK_INTERVAL),
                Duration::ZERO => drop(self.close(which).await?),
                left => delay = delay.min(left),
            }
        }
        self.usage.lock().until_expiry = Some(delay);
        Ok(delay)
    }

    /// Returns the time until the next cursor may expire, or `None` if `expire` has not completed since the last call.
    pub(crate) fn take_until_expiry(&self) -> Option<Duration> {
        self.usage.lock().until_expiry.take()
    }
}
