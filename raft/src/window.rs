//! Bounds the catch-up bytes in flight to each node, over all groups. A returning node lacks entries of hundreds of
//! groups; they take turns, so a new entry never waits behind more than one window.
//! A window also counts all append bytes in flight, which determine how long an append may take on a slow link.
//! Invariants: requests enter in their order of arrival; a request larger than the window goes alone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use model::NodeId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::settings::{APPEND_BYTES_PER_SECOND_MIN, APPEND_DEADLINE, FRAME_BYTES, FRAMES_IN_FLIGHT};
use crate::throttle::Throttle;

/// The size of a window: as much as one group may have in flight.
pub(crate) const WINDOW_BYTES: usize = FRAMES_IN_FLIGHT * FRAME_BYTES;
/// The rate at which a node is offered entries that it has rejected. A full disk can reject the entries of hundreds of
/// groups for hours, and each group would retry twice a second.
const RETRY_BYTES_PER_SECOND: u64 = 16 << 20;

/// The windows of all nodes.
#[derive(Default)]
pub(crate) struct Windows(Mutex<BTreeMap<NodeId, Window>>);

/// The window of one node. Clones share it.
#[derive(Clone)]
pub(crate) struct Window {
    catch_up: Arc<Semaphore>,
    bytes_in_flight: Arc<AtomicUsize>,
    pub(crate) retries: Arc<Throttle>,
}

/// Counts the bytes of an append as in flight until it is dropped.
pub(crate) struct AppendInFlight {
    /// Allows for the transfer of this append and of those ahead of it.
    pub(crate) timeout: Duration,
    bytes: usize,
    total: Arc<AtomicUsize>,
}

impl Drop for AppendInFlight {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Windows {
    pub(crate) fn of(&self, node: NodeId) -> Window {
        let mut windows = self.0.lock();
        windows.entry(node).or_insert_with(Window::new).clone()
    }
}

impl Window {
    fn new() -> Self {
        let retries = Arc::new(Throttle::new(RETRY_BYTES_PER_SECOND));
        Self { catch_up: Arc::new(Semaphore::new(WINDOW_BYTES)), bytes_in_flight: Arc::default(), retries }
    }

    pub(crate) fn begin_append(&self, bytes: usize) -> AppendInFlight {
        let ahead = self.bytes_in_flight.fetch_add(bytes, Ordering::Relaxed);
        let transfer = Duration::from_secs(((ahead + bytes) / APPEND_BYTES_PER_SECOND_MIN) as u64);
        AppendInFlight { timeout: APPEND_DEADLINE + transfer, bytes, total: self.bytes_in_flight.clone() }
    }

    /// Waits until `bytes` fit into the window. They count as in flight until the permit is dropped.
    pub(crate) async fn enter(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.catch_up.clone().acquire_many_owned(bytes.min(WINDOW_BYTES) as u32).await.ok()
    }
}
