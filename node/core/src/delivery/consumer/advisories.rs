//! What happens to consumers, for the room that announces it. A leader hands its own advisories to this node's
//! listener. Invariant: an advisory is made at most once; that of a pause's end is lost with its leader.
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::delivery::NamedCursor;

/// The advisories that wait for the listener, each with up to a page of offsets.
const WAITING_MAX: usize = 64;

pub struct Advisory {
    pub cursor: NamedCursor,
    pub event: ConsumerEvent,
}

pub enum ConsumerEvent {
    /// Messages have died, because they were due after their last delivery.
    Exhausted {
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

/// Where the leaders on this node send their advisories. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct AdvisoryListener(Arc<Mutex<Option<mpsc::Sender<Advisory>>>>);

impl AdvisoryListener {
    /// The advisories of the logs that are led here. A later listener replaces an earlier one.
    pub(crate) fn listen_for_advisories(&self) -> mpsc::Receiver<Advisory> {
        let (listener, advisories) = mpsc::channel(WAITING_MAX);
        *self.0.lock() = Some(listener);
        advisories
    }

    /// Returns `None` until the node has a listener.
    pub(super) fn sender(&self) -> Option<mpsc::Sender<Advisory>> {
        self.0.lock().clone()
    }
}
