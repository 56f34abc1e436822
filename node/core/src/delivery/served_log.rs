//! The handle of a log's loops on its leader: what both ways of delivery share, and a part for each.
pub(crate) mod upgrade;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use model::command::Payload;
use model::controller::topology::{Arguments, Queue};
use model::cursor::ackset::keys::HotLine;
use model::cursor::ackset::{AckSet, CursorId};
use model::stream::CursorRef;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::components::NamedHandle;
use super::queue::handle::{Command, QueueHandle};
use crate::router::LocalPartition;

/// The one cursor of a queue.
pub(crate) const CURSOR: u32 = 0;

/// The hot keys of a log's full windows, by named cursor; `None` stands for the queue's own.
pub(crate) type FullWindows = Arc<Mutex<BTreeMap<Option<CursorRef>, Vec<HotLine>>>>;

pub(crate) struct Handle {
    pub(crate) queue: Arc<Queue>,
    rules: watch::Sender<Arc<Arguments>>,
    pub(crate) local: Arc<LocalPartition>,
    /// This node leads and the cursor is open, so messages may be appended.
    pub(crate) open: AtomicBool,
    /// Sources and targets of dead letters that are missing from the image, and since when.
    missing: Mutex<BTreeMap<CursorId, Instant>>,
    pub(crate) full_windows: FullWindows,
    pub(crate) of_queue: QueueHandle,
    pub(crate) of_named: NamedHandle,
}

impl Handle {
    /// Returns the handle, and the receiver for the leader loop.
    pub(crate) fn new(
        queue: Arc<Queue>,
        rules: Arguments,
        local: Arc<LocalPartition>,
    ) -> (Arc<Self>, mpsc::Receiver<Command>) {
        let (of_queue, taken) = QueueHandle::new();
        let handle = Self {
            queue,
            rules: watch::Sender::new(Arc::new(rules)),
            local,
            open: AtomicBool::new(false),
            missing: Mutex::default(),
            full_windows: FullWindows::default(),
            of_queue,
            of_named: NamedHandle::default(),
        };
        (Arc::new(handle), taken)
    }

    /// The loops have ended: their callers ask again.
    pub(crate) fn end(&self) {
        self.open.store(false, Ordering::Release);
        self.of_named.turns.dismiss();
        self.local.pulse();
    }

    /// The effective arguments of a queue: its own merged with its policy's.
    pub(crate) fn rules(&self) -> Arc<Arguments> {
        self.rules.borrow().clone()
    }

    /// Replaces the rules, and wakes the loop if they differ.
    pub(crate) fn follow(&self, rules: Arguments) {
        self.rules.send_if_modified(|known| {
            let differ = **known != rules;
            if differ {
                *known = Arc::new(rules);
            }
            differ
        });
    }

    pub(crate) fn watch_rules(&self) -> watch::Receiver<Arc<Arguments>> {
        self.rules.subscribe()
    }

    /// Records whether `target` is missing. Returns whether it was missing at every check for `long`.
    pub(crate) fn is_missing_for(&self, long: Duration, target: CursorId, is_missing: bool) -> bool {
        let mut missing = self.missing.lock();
        if !is_missing {
            missing.remove(&target);
            return false;
        }
        let is_over = missing.entry(target).or_insert_with(Instant::now).elapsed() >= long;
        // The caller forgets the target; if that fails, the wait starts again.
        if is_over {
            missing.remove(&target);
        }
        is_over
    }

    /// Whether messages may be appended.
    pub(crate) fn is_open(&self) -> bool {
        self.open.load(Ordering::Acquire) && self.local.role().leads
    }

    /// Whether a majority confirms that this node still leads. Writes nothing, and wakes no sleeping group.
    pub(crate) async fn is_confirmed(&self) -> bool {
        self.local.raft().linearize().await.is_ok()
    }

    pub(crate) fn cursor<R>(&self, read: impl FnOnce(&AckSet) -> R) -> Option<R> {
        self.local.raft().partition(|machine| machine.cursor(CURSOR).map(read)).flatten()
    }

    /// Reads the cursor together with the last stable offset.
    pub(crate) fn stable_cursor<R>(&self, read: impl FnOnce(&AckSet, i64) -> R) -> Option<R> {
        self.local.raft().partition(|machine| Some(read(machine.cursor(CURSOR)?, machine.last_stable_offset())))?
    }
}

/// Proposes one entry, to a sleeping group too, and returns the machine's reply.
pub(crate) async fn commit(raft: &raft::Group, payload: Payload) -> Result<model::Reply, raft::ProposeError> {
    if !raft.can_propose() {
        raft.wake().await?;
    }
    let lost = raft::ProposeError::Lost { leader: None };
    Ok(raft.propose(vec![payload]).await.pop().unwrap_or(Err(lost))?.reply)
}
