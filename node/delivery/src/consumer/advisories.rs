//! Consumer events that the module `subjects` publishes as JetStream advisories. The leader of a log passes its
//! advisories to the listener on its own node.
//!
//! Invariant: an advisory is produced at most once. The advisory for the end of a pause is lost if the leader fails.
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::NamedCursor;

/// The maximum number of advisories queued for the listener. Each may hold up to a page of offsets.
const WAITING_MAX: usize = 64;

pub struct Advisory {
    pub cursor: NamedCursor,
    pub event: ConsumerEvent,
}

pub enum ConsumerEvent {
    /// The messages at `offsets` are dead, because their last permitted delivery was not acknowledged in time.
    Exhausted {
        offsets: Vec<i64>,
        delivery_limit: u64,
    },
    Terminated(Vec<Termination>),
    /// The consumer's pause has begun, changed or ended.
    Pause {
        until_ms: Option<i64>,
    },
}

/// A delivery that the client has terminated (JetStream `+TERM`), so that the message is not delivered again.
pub struct Termination {
    pub offset: i64,
    /// How often the message has been delivered, including this delivery.
    pub deliveries: u64,
    /// The number of this delivery among all deliveries of the cursor (JetStream's consumer sequence).
    pub sequence: u64,
    pub reason: String,
}

/// The channel to which the log leaders on this node send their advisories. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct AdvisoryListener(Arc<Mutex<Option<mpsc::Sender<Advisory>>>>);

impl AdvisoryListener {
    /// Subscribes to the advisories of all logs that this node leads. Replaces any earlier listener.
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
