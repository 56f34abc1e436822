//! Sends an advisory when the pause of a JetStream consumer ends. No Raft entry marks that moment, so the leader
//! compares the pauses with its clock in each maintenance round.
use std::collections::BTreeMap;
use std::time::Duration;

use super::ConsumerLeader;
use crate::proposals::Result;
use crate::{Advisory, ConsumerEvent, StreamHandle};

impl ConsumerLeader {
    /// Sends an advisory for each pause that has ended since the last call. Returns the time until the next pause ends,
    /// or `Duration::MAX` if there is no pause or no listener.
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
                // If the listener's channel is full, keep the ended pause, so that the next round sends its advisory.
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
