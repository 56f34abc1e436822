//! Bounds the catch-up bytes in flight to each node, over all groups. A returning node lacks entries of hundreds of
//! groups; they take turns, so a new entry never waits behind more than one window.
//! Invariants: requests enter in their order of arrival; a request larger than the window goes alone.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::NodeId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::settings::{FRAME_BYTES, FRAMES_IN_FLIGHT};

/// The size of a window: as much as one group may have in flight.
pub(crate) const WINDOW_BYTES: usize = FRAMES_IN_FLIGHT * FRAME_BYTES;

/// The windows of all nodes.
#[derive(Default)]
pub(crate) struct Windows(Mutex<BTreeMap<NodeId, Window>>);

/// The window of one node. Clones share it.
#[derive(Clone)]
pub(crate) struct Window(Arc<Semaphore>);

impl Windows {
    pub(crate) fn of(&self, node: NodeId) -> Window {
        let mut windows = self.0.lock();
        windows.entry(node).or_insert_with(|| Window(Arc::new(Semaphore::new(WINDOW_BYTES)))).clone()
    }
}

impl Window {
    /// Waits until `bytes` fit into the window. They count as in flight until the permit is dropped.
    pub(crate) async fn enter(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.0.clone().acquire_many_owned(bytes.min(WINDOW_BYTES) as u32).await.ok()
    }
}
