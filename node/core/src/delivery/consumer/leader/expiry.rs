//! Closes the cursors that have been unused for their time to expire. A new leader starts each such time again.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::stream::{CursorRef, Leases};
use tokio::time::Instant;

use super::ConsumerLeader;
use crate::delivery::leases::millis;
use crate::delivery::proposals::Result;

/// The time between two checks of a cursor that only its waiting consumers keep in use.
const AWAITED_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The most time between two checks, since the wall clock may be set.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// What the leader knows about the use of cursors that can expire.
#[derive(Default)]
pub(super) struct CursorUsage {
    /// Until when each cursor that can expire is in use.
    used: BTreeMap<CursorRef, Instant>,
    /// The push consumers among them that were not used since their last subscriber left.
    abandoned: BTreeSet<CursorRef>,
    /// How soon the next cursor may expire, as the last round of maintenance has found.
    until_expiry: Option<Duration>,
}

impl CursorUsage {
    pub(super) fn retain(&mut self, open: &BTreeSet<CursorRef>) {
        self.used.retain(|of, _| open.contains(of));
        self.abandoned.retain(|of| open.contains(of));
    }
}

impl ConsumerLeader {
    /// Keeps a cursor from expiring for its own time after `more`.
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

    /// Starts a push consumer's time to expire, if its last subscriber has left the line.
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

    /// Closes the cursors that have expired, and returns when the next may. Waiting consumers and dead letters keep a
    /// cursor in use, and so does the start of this leader. So do pending messages, unless the cursor is abandoned.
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

        let mut pause = CHECK_INTERVAL_MAX;
        for (which, after, busy) in expiring {
            let used = *self.usage.lock().used.entry(which).or_insert_with(Instant::now);
            match (used + after).saturating_duration_since(Instant::now()).max(busy) {
                Duration::ZERO if self.wait_queues.is_awaited(which) => pause = pause.min(AWAITED_CHECK_INTERVAL),
                Duration::ZERO => drop(self.close(which).await?),
                left => pause = pause.min(left),
            }
        }
        self.usage.lock().until_expiry = Some(pause);
        Ok(pause)
    }

    /// How soon the next cursor may expire, if [`Self::expire`] has completed since the last call.
    pub(crate) fn take_until_expiry(&self) -> Option<Duration> {
        self.usage.lock().until_expiry.take()
    }
}
