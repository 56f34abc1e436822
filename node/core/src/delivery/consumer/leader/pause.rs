//! Sends an advisory when the pause of a cursor ends.
use std::collections::BTreeMap;
use std::time::Duration;

use super::ConsumerLeader;
use crate::delivery::proposals::Result;
use crate::delivery::{Advisory, ConsumerEvent, StreamHandle};

impl ConsumerLeader {
    /// Reports the pauses that have run out since the last call, and returns when the next does.
    pub(crate) fn announce_resumed(&self) -> Result<Duration> {
        let Some(listener) = self.advisory_listener.sender() else { return Ok(Duration::MAX) };
        let now_ms = self.log.wall_ms();
        let before = self.pauses.lock().clone();
        let mut pauses = BTreeMap::new();
        self.log.machine(|machine| {
            for (which, cursor) in machine.stream().cursors() {
                let Some(until_ms) = cursor.leases().and_then(|leases| leases.paused_until_ms) else { continue };
                let report = || {
                    let cursor = StreamHandle::from_queue(self.log.queue.clone()).cursor(cursor.name());
                    listener
                        .try_send(Advisory { cursor, event: ConsumerEvent::Pause { until_ms: Some(until_ms) } })
                        .is_ok()
                };
                // A report that finds no room waits for the next round.
                if now_ms < until_ms || (before.get(&which) == Some(&until_ms) && !report()) {
                    pauses.insert(which, until_ms);
                }
            }
        })?;

        let left_ms = pauses.values().map(|until_ms| until_ms.saturating_sub(now_ms).max(0).unsigned_abs()).min();
        *self.pauses.lock() = pauses;
        Ok(left_ms.map_or(Duration::MAX, Duration::from_millis))
    }
}
