//! The state and the operations that all leader-side components of one log share.
//!
//! A *served log* is a local replica whose actor runs delivery loops for the log. Components read the replica's state
//! machine through `ServedLog`, and change the state by queuing commands for the proposer or the queue's leader loop.
//! `served_log/named_cursors.rs` adds the common operations on named cursors, and `served_log/upgrade.rs` upgrades the
//! log's state machine.
//!
//! A served log exists on followers too, and survives leader changes. The log is *open* while this node leads it and is
//! ready for requests. A deposed leader may not know of its successor yet, so a majority must confirm the leader before
//! it responds that there is nothing to take or to trim. The confirmation writes nothing, which lets the Raft group of
//! a log that is only polled go to sleep. `CallError::Retry` makes the gateway retry at the current leader.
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
use model::stream::{Command, Cursor, Reply, mirror};
use node_base::router::{Admitter, LocalPartition};
use node_peer::rpc::streams::{CallError, ReadWatermark};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

pub(crate) use super::context::CURSOR;
use crate::context::DeliveryContext;
use crate::key_order::budget::FullWindows;
use crate::page::Fetched;
use crate::proposals::{ProposalQueue, Result};
use crate::queue::handle::{Command as QueueCommand, QueueHandle};
use crate::queue::leader::stats::Length;
use crate::records::Visibility;

/// The longest time for which the leader holds a long poll before responding. Must stay below the 5 s after which a
/// connection between nodes gives up on a silent peer.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the work that waits for the cutover of a migration checks whether it may begin.
pub(crate) const CUTOVER_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A replica on this node whose log is served as a queue, as a stream, or to named cursors.
pub(crate) struct ServedLog {
    pub(crate) context: DeliveryContext,
    /// The definition of the queue or stream. A plain topic partition has a placeholder from `Queue::of_partition`.
    pub(crate) queue: Arc<Queue>,
    rules: watch::Sender<Arc<Arguments>>,
    pub(crate) local: Arc<LocalPartition>,
    /// Gives access to the batches that the inbox holds, until other delivery loops replace this log's loops.
    pub(crate) admitter: Admitter,
    /// Set while this node leads the log and has finished preparing it for appends and other requests.
    pub(crate) open: AtomicBool,
    /// The sources and targets of dead letters that are missing from the metadata image, each with the time at which it
    /// was first found missing.
    missing: Mutex<BTreeMap<CursorId, Instant>>,
    pub(crate) full_windows: FullWindows,
    pub(crate) queue_loop: QueueHandle,
    pub(crate) proposals: ProposalQueue,
    /// Notified when a named cursor may have dead letters to send.
    pub(crate) has_dead_letters: Notify,
    /// Notified when the log's need for maintenance may have changed.
    pub(crate) needs_maintenance: Notify,
    /// The number of records delivered by stream reads, readers and named cursors since `take_records_read` last ran.
    pub(crate) records_read: AtomicU64,
}

impl ServedLog {
    /// Returns the served log, and the receiver from which the queue's leader loop takes its commands.
    pub(crate) fn new(
        context: DeliveryContext,
        queue: Arc<Queue>,
        local: Arc<LocalPartition>,
    ) -> (Arc<Self>, mpsc::Receiver<QueueCommand>) {
        let (queue_loop, taken) = QueueHandle::new();
        let admitter = local.inbox().replace_admitter();
        let log = Self {
            context,
            queue,
            rules: watch::Sender::default(),
            local,
            admitter,
            open: AtomicBool::new(false),
            missing: Mutex::default(),
            full_windows: FullWindows::default(),
            queue_loop,
            proposals: ProposalQueue::default(),
            has_dead_letters: Notify::new(),
            needs_maintenance: Notify::new(),
            records_read: AtomicU64::new(0),
        };
        log.update_rules();
        (Arc::new(log), taken)
    }

    /// Closes the log after its loops are aborted, and wakes the waiting requests so that they are retried.
    pub(crate) fn end(&self) {
        self.open.store(false, Ordering::Release);
        self.proposals.close();
        self.local.pulse();
    }

    /// Returns the queue's effective arguments: the declared arguments merged with those of its policy.
    pub(crate) fn rules(&self) -> Arc<Arguments> {
        self.rules.borrow().clone()
    }

    /// Reads the queue's effective arguments from the metadata, and wakes the leader loop if they have changed.
    pub(crate) fn update_rules(&self) {
        // The queue arguments for message TTL, overflow and dead-lettering do not apply to a stream.
        if self.queue.is_stream() {
            return;
        }
        let rules = self.context.policies.rules(&self.context.image(), &self.queue).arguments;
        self.rules.send_if_modified(|known| {
            let differ = **known != rules;
            if differ {
                *known = Arc::new(rules);
            }
            differ
        });
        if restricts_producers(&self.rules()) {
            self.local.inbox().hold_for(&self.admitter);
        }
    }

    pub(crate) fn watch_rules(&self) -> watch::Receiver<Arc<Arguments>> {
        self.rules.subscribe()
    }

    /// Records whether `target`, a source or target of dead letters, is missing from the metadata image. Returns `true`
    /// once every check over a period of `long` has found it missing.
    pub(crate) fn is_missing_for(&self, long: Duration, target: CursorId, is_missing: bool) -> bool {
        let mut missing = self.missing.lock();
        if !is_missing {
            missing.remove(&target);
            return false;
        }
        let is_over = missing.entry(target).or_insert_with(Instant::now).elapsed() >= long;
        // The caller will propose to remove the target from the cursor. If that proposal fails, the wait starts again.
        if is_over {
            missing.remove(&target);
        }
        is_over
    }

    /// Returns whether this node leads the log and is ready for appends and other requests. Uses only local state.
    pub(crate) fn is_open(&self) -> bool {
        self.open.load(Ordering::Acquire) && self.local.role().leads
    }

    /// Returns whether these loops serve a plain partition whose topic has become a queue or a stream. The partition's
    /// actor is about to replace them.
    pub(crate) fn is_taken_over(&self) -> bool {
        self.queue.is_partition() && self.context.image.borrow().queue_of_topic(self.queue.topic).is_some()
    }

    /// Returns whether a majority confirms that this node still leads the log. The check writes no entry, and does not
    /// wake a sleeping Raft group.
    pub(crate) async fn is_confirmed(&self) -> bool {
        self.local.raft().linearize().await.is_ok()
    }

    /// Applies `read` to the queue's own cursor. Returns `None` if the replica has no such cursor.
    pub(crate) fn cursor<R>(&self, read: impl FnOnce(&AckSet) -> R) -> Option<R> {
        self.local.raft().partition(|machine| machine.cursor(CURSOR).map(read)).flatten()
    }

    /// Applies `read` to a consistent view of the queue's cursor and the last stable offset. Returns `None` if the
    /// replica has no queue cursor.
    pub(crate) fn stable_cursor<R>(&self, read: impl FnOnce(&AckSet, i64) -> R) -> Option<R> {
        self.local.raft().partition(|machine| Some(read(machine.cursor(CURSOR)?, machine.last_stable_offset())))?
    }

    /// Applies `read` to the local state machine, without checking that this node leads the log.
    pub(crate) fn machine<R>(&self, read: impl FnOnce(&PartitionMachine) -> R) -> Result<R> {
        self.local.raft().partition(read).ok_or(CallError::Retry)
    }

    /// Fails with `Retry` unless a majority confirms that this node still leads the log. Call this before giving a
    /// client a final response from local state, because the state of a deposed leader may be stale.
    pub(crate) async fn confirm(&self) -> Result<()> {
        if self.is_confirmed().await { Ok(()) } else { Err(CallError::Retry) }
    }

    /// Confirms leadership for a request that may find nothing to do, such as a take without messages. Such a request
    /// commits no entry that would prove that this node still leads the log.
    pub(crate) async fn confirm_idle(&self) -> Result<()> {
        if planted::is(Bug::IdleUnconfirmed) { Ok(()) } else { self.confirm().await }
    }

    /// Performs a linearizable read: confirms leadership, then applies `read` to the state machine.
    pub(crate) async fn confirmed<R>(&self, read: impl FnOnce(&PartitionMachine) -> R) -> Result<R> {
        self.confirm().await?;
        self.machine(read)
    }

    /// Commits `command` through the proposer, and returns the number of items that it has changed. Not for takes,
    /// claims and deletions, whose replies list their messages.
    pub(crate) async fn change(&self, command: Command) -> Result<u64> {
        let Reply::Changed(count) = self.proposals.run(command).await? else { return Err(CallError::Retry) };
        Ok(count)
    }

    /// Returns whether the whole stream has expired. Expiry is permanent, so even a deposed leader may report it.
    pub(crate) fn has_expired(&self) -> bool {
        self.machine(|machine| machine.stream().status.has_expired()) == Ok(true)
    }

    /// Returns whether a migration has made the log read-only, in which case no record and no consumer expires.
    pub(crate) fn is_mirrored(&self) -> bool {
        self.machine(|machine| mirror::is_read_only(machine.stream())) == Ok(true)
    }

    /// Reads the records at the ascending offsets `wanted`. Stops after about `bytes_max` bytes, but not before the
    /// first record.
    pub(crate) async fn entries(&self, wanted: &[i64], bytes_max: usize) -> Result<Fetched> {
        self.context.records().entries(&self.local, wanted, bytes_max).await
    }

    pub(crate) fn wall_ms(&self) -> i64 {
        self.context.clock().wall_ms()
    }
}

/// Returns whether the leader must admit each batch of a producer. A `drop-head` limit acts only after the append.
pub(crate) fn restricts_producers(rules: &Arguments) -> bool {
    rules.message_ttl_ms.is_some() || Length::rejected_beyond(rules).is_some()
}

/// Returns the range of the log that `cursor` may read. The range ends at the last stable offset, except for a share
/// group that reads uncommitted records.
pub(crate) fn extent_of(cursor: &Cursor, machine: &PartitionMachine) -> Extent {
    if Visibility::of(cursor) == Visibility::Committed { machine.stable_extent() } else { machine.extent() }
}

/// Returns how far the log has advanced, so that a gateway can later wait for changes beyond this point.
pub(crate) fn seen(machine: &PartitionMachine) -> ReadWatermark {
    ReadWatermark { next: machine.last_stable_offset(), applied: machine.applied().0 }
}

/// Proposes one entry, and returns the state machine's reply once the entry is applied. Wakes the Raft group first if
/// it is sleeping.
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
