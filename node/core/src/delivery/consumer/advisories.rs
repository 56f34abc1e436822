//! What happens to consumers, for the room that announces it. A leader hands its own advisories to this node's
//! listener. Invariant: an advisory is made at most once; that of a pause's end is lost with its leader.
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::delivery::dispatch::stream_calls::Result;
use crate::delivery::{Cursors, Handle, NamedCursor, StreamHandle};

/// The advisories that wait for the listener, each with up to a page of offsets.
const WAITING_MAX: usize = 64;

pub struct Advisory {
    pub cursor: NamedCursor,
    pub event: ConsumerEvent,
}

pub enum ConsumerEvent {
    /// Messages have died, because they were due after their last delivery.
    Spent {
        offsets: Vec<i64>,
        delivery_limit: u64,
    },
    Terminated(Vec<Termination>),
    /// A pause has begun, changed or ended.
    Pause {
        until_ms: Option<i64>,
    },
}

/// A delivery whose consumer has given up on its message.
pub struct Termination {
    pub offset: i64,
    /// Which delivery of its message this is, and which of its cursor.
    pub deliveries: u64,
    pub sequence: u64,
    pub reason: String,
}

impl Cursors {
    /// The advisories of the logs that are led here. A later listener replaces an earlier one.
    pub(crate) fn listen_for_advisories(&self) -> mpsc::Receiver<Advisory> {
        let (listener, advisories) = mpsc::channel(WAITING_MAX);
        *self.0.advisory_listener.lock() = Some(listener);
        advisories
    }

    /// Reports the pauses that have run out since the last call, and returns when the next does.
    pub(crate) fn announce_resumed(&self, handle: &Handle) -> Result<Duration> {
        let Some(listener) = self.0.advisory_listener.lock().clone() else { return Ok(Duration::MAX) };
        let now_ms = self.clock().wall_ms();
        let before = handle.of_named.cache().pauses.clone();
        let mut pauses = BTreeMap::new();
        handle.machine(|machine| {
            for (which, cursor) in machine.stream().cursors() {
                let Some(until_ms) = cursor.leases().and_then(|leases| leases.paused_until_ms) else { continue };
                let report = || {
                    let cursor = StreamHandle::of_queue(handle.queue.clone()).cursor(cursor.name());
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
        handle.of_named.cache().pauses = pauses;
        Ok(left_ms.map_or(Duration::MAX, Duration::from_millis))
    }
}
