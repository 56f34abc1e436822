//! The handle of a log's loops on its leader: the state and the operations that all components share.
mod named_cursors;
mod upgrade;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use model::command::Payload;
use model::controller::topology::{Arguments, Queue};
use model::cursor::ackset::{AckSet, CursorId};
use model::partition::{Extent, PartitionMachine};
use model::planted::{self, Bug};
use model::stream::{Command, Cursor, Reply};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

pub(crate) use super::context::CURSOR;
use super::context::DeliveryContext;
use super::key_order::budget::FullWindows;
use super::page::Fetched;
use super::proposals::{ProposalQueue, Result};
use super::queue::handle::{Command as QueueCommand, QueueHandle};
use super::records::Visibility;
use crate::router::LocalPartition;
use crate::rpc::streams::{CallError, Outcome, ReadWatermark};

/// How long a wait lasts at the leader: a link gives up on a peer that answers nothing for 5 s.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// A replica on this node whose log is served as a queue, as a stream, or to named cursors.
pub(crate) struct ServedLog {
    pub(crate) context: DeliveryContext,
    pub(crate) queue: Arc<Queue>,
    rules: watch::Sender<Arc<Arguments>>,
    pub(crate) local: Arc<LocalPartition>,
    /// This node leads and the cursor is open, so messages may be appended.
    pub(crate) open: AtomicBool,
    /// Sources and targets of dead letters that are missing from the image, and since when.
    missing: Mutex<BTreeMap<CursorId, Instant>>,
    pub(crate) full_windows: FullWindows,
    pub(crate) queue_loop: QueueHandle,
    pub(crate) proposals: ProposalQueue,
    /// Notified when a named cursor may have dead letters to send.
    pub(crate) has_dead_letters: Notify,
    /// Notified when the log's need for maintenance may have changed.
    pub(crate) needs_maintenance: Notify,
    /// The records that readers and named cursors have got since the last sample.
    pub(crate) records_read: AtomicU64,
}

impl ServedLog {
    /// Returns the handle, and the receiver for the leader loop.
    pub(crate) fn new(
        context: DeliveryContext,
        queue: Arc<Queue>,
        rules: Arguments,
        local: Arc<LocalPartition>,
    ) -> (Arc<Self>, mpsc::Receiver<QueueCommand>) {
        let (queue_loop, taken) = QueueHandle::new();
        let log = Self {
            context,
            queue,
            rules: watch::Sender::new(Arc::new(rules)),
            local,
            open: AtomicBool::new(false),
            missing: Mutex::default(),
            full_windows: FullWindows::default(),
            queue_loop,
            proposals: ProposalQueue::default(),
            has_dead_letters: Notify::new(),
            needs_maintenance: Notify::new(),
            records_read: AtomicU64::new(0),
        };
        (Arc::new(log), taken)
    }

    /// The loops have ended: their callers ask again.
    pub(crate) fn end(&self) {
        self.open.store(false, Ordering::Release);
        self.proposals.close();
        self.local.pulse();
    }

    /// The effective arguments of a queue: its own merged with its policy's.
    pub(crate) fn rules(&self) -> Arc<Arguments> {
        self.rules.borrow().clone()
    }

    /// Replaces the rules, and wakes the loop if they differ.
    pub(crate) fn set_rules(&self, rules: Arguments) {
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

    pub(crate) fn machine<R>(&self, read: impl FnOnce(&PartitionMachine) -> R) -> Result<R> {
        self.local.raft().partition(read).ok_or(CallError::Retry)
    }

    /// A deposed leader may be behind, so what it knows must not end a client's work.
    pub(crate) async fn confirm(&self) -> Result<()> {
        if self.is_confirmed().await { Ok(()) } else { Err(CallError::Retry) }
    }

    /// For a call that may find nothing to do: no commit then shows that this node still leads.
    pub(crate) async fn confirm_idle(&self) -> Result<()> {
        if planted::is(Bug::IdleUnconfirmed) { Ok(()) } else { self.confirm().await }
    }

    pub(crate) async fn confirmed<R>(&self, read: impl FnOnce(&PartitionMachine) -> R) -> Result<R> {
        self.confirm().await?;
        self.machine(read)
    }

    pub(crate) async fn change(&self, command: Command) -> Result<Outcome> {
        match self.proposals.run(command).await? {
            Reply::Changed(count) => Ok(Outcome::Changed(count)),
            Reply::Claimed(claimed) => Ok(Outcome::Claimed(claimed, None)),
            Reply::Deleted(results) => Ok(Outcome::Deleted(results)),
        }
    }

    /// Once true it stays so, which is why no majority has to confirm it.
    pub(crate) fn has_expired(&self) -> bool {
        self.machine(|machine| machine.stream().has_expired()) == Ok(true)
    }

    /// Reads this log's records at these ascending offsets: about `bytes_max` bytes, and at least one batch.
    pub(crate) async fn entries(&self, wanted: &[i64], bytes_max: usize) -> Result<Fetched> {
        self.context.records().entries(&self.local, wanted, bytes_max).await
    }

    pub(crate) fn wall_ms(&self) -> i64 {
        self.context.clock().wall_ms()
    }
}

/// The log as a cursor sees it. Only a share group may read beyond the last stable offset.
pub(crate) fn extent_of(cursor: &Cursor, machine: &PartitionMachine) -> Extent {
    if Visibility::of(cursor) == Visibility::Committed { machine.stable_extent() } else { machine.extent() }
}

pub(crate) fn seen(machine: &PartitionMachine) -> ReadWatermark {
    ReadWatermark { next: machine.last_stable_offset(), applied: machine.applied().0 }
}

/// Proposes one entry, to a sleeping group too, and returns the machine's reply.
pub(crate) async fn commit(
    raft: &raft::Group,
    payload: Payload,
) -> std::result::Result<model::Reply, raft::ProposeError> {
    if !raft.can_propose() {
        raft.wake().await?;
    }
    let lost = raft::ProposeError::Lost { leader: None };
    Ok(raft.propose(vec![payload]).await.pop().unwrap_or(Err(lost))?.reply)
}
