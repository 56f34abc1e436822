//! The handle of a log's loops on its leader: their channels, and the state that other tasks read. Bounded by
//! `COMMANDS_MAX`; beyond that a caller gets `NotHere` and retries.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use model::NodeId;
use model::command::Payload;
use model::controller::topology::{Arguments, Queue};
use model::cursor::ackset::{AckSet, CursorId, Reason};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::leader::recent::Recent;
use super::leader::shown::{Length, Meter, Shown};
use super::named::jobs::Turns;
use super::named::recall::Recall;
use super::now::Now;
use crate::cursors::standing::{Places, Standings};
use crate::peer::channels::ConsumerKey;
use crate::peer::queues::{
    Attachment, ConsumerState, Deaths, QueueCounts, QueueStats, QueueTraffic, Response, Settled,
};
use crate::peer::refusal::Refusal;
use crate::peer::tools::CursorView;
use crate::router::LocalPartition;

/// The one cursor of a queue.
pub(super) const CURSOR: u32 = 0;
/// Commands that wait for the next turn.
pub(super) const COMMANDS_MAX: usize = 4_096;

pub(super) struct Handle {
    pub(super) queue: Arc<Queue>,
    rules: watch::Sender<Arc<Arguments>>,
    pub(super) local: Arc<LocalPartition>,
    commands: mpsc::Sender<Command>,
    /// This node leads and the cursor is open, so messages may be appended.
    pub(super) open: AtomicBool,
    /// Held while messages are appended to a queue that refuses beyond its limit, so that the length stays true.
    pub(super) admitting: tokio::sync::Mutex<()>,
    /// What earlier leaders appended last.
    recent: Mutex<Arc<Recent>>,
    /// Sources and targets of dead letters that are missing from the image, and since when.
    missing: Mutex<BTreeMap<CursorId, Instant>>,
    shown: Mutex<Shown>,
    meter: Mutex<Meter>,
    pub(super) turns: Turns,
    recall: Mutex<Recall>,
    /// Notified when a named cursor may have dead letters to send.
    pub(super) has_letters: Notify,
    /// Notified when the log may need other chores.
    pub(super) has_chores: Notify,
}

pub(super) type ReplySender = oneshot::Sender<Response>;

/// A gateway's report of its consumers: [`crate::peer::queues::Request::SyncConsumers`] with its part.
pub(super) struct Synced {
    pub(super) from: NodeId,
    pub(super) attachment: Attachment,
    /// `consumers` is the gateway's full list.
    pub(super) all: bool,
    pub(super) consumers: Vec<ConsumerState>,
    pub(super) gone: Vec<u64>,
    /// Empty if the gateway is a released build.
    pub(super) standings: Standings,
}

pub(super) enum Command {
    SyncConsumers {
        synced: Synced,
        admitted: oneshot::Sender<Places>,
        responder: ReplySender,
    },
    Settle {
        from: NodeId,
        settled: Vec<Settled>,
        responder: ReplySender,
    },
    Get {
        from: NodeId,
        attachment: Attachment,
        consumer: u64,
        responder: ReplySender,
    },
    /// These records are not in the log any more.
    Missing(Vec<i64>),
    /// An append waits for the marks of the whole tail.
    ReadTail,
    Purge(ReplySender),
    Count(ReplySender),
    /// A count that no client has asked for, so it is no use of the queue.
    Recount(ReplySender),
    Length(oneshot::Sender<Length>),
    HotKey(oneshot::Sender<Option<(i64, usize)>>),
    Peek {
        from: i64,
        count: usize,
        responder: ReplySender,
    },
    View {
        from: i64,
        count: usize,
        responder: oneshot::Sender<CursorView>,
    },
    Seek {
        to: i64,
        responder: ReplySender,
    },
}

impl Handle {
    /// Returns the handle, and the receiver for the leader loop.
    pub(super) fn new(
        queue: Arc<Queue>,
        rules: Arguments,
        local: Arc<LocalPartition>,
    ) -> (Arc<Self>, mpsc::Receiver<Command>) {
        let (commands, taken) = mpsc::channel(COMMANDS_MAX);
        let handle = Self {
            queue,
            rules: watch::Sender::new(Arc::new(rules)),
            local,
            commands,
            open: AtomicBool::new(false),
            admitting: tokio::sync::Mutex::default(),
            recent: Mutex::default(),
            missing: Mutex::default(),
            shown: Mutex::default(),
            meter: Mutex::default(),
            turns: Turns::default(),
            recall: Mutex::default(),
            has_letters: Notify::new(),
            has_chores: Notify::new(),
        };
        (Arc::new(handle), taken)
    }

    /// The loops have ended: their callers ask again.
    pub(super) fn end(&self) {
        self.open.store(false, Ordering::Release);
        self.turns.dismiss();
        self.local.pulse();
    }

    pub(super) fn recall(&self) -> MutexGuard<'_, Recall> {
        self.recall.lock()
    }

    /// The effective arguments of a queue: its own merged with its policy's.
    pub(super) fn rules(&self) -> Arc<Arguments> {
        self.rules.borrow().clone()
    }

    /// Replaces the rules, and wakes the loop if they differ.
    pub(super) fn follow(&self, rules: Arguments) {
        self.rules.send_if_modified(|known| {
            let differ = **known != rules;
            if differ {
                *known = Arc::new(rules);
            }
            differ
        });
    }

    pub(super) fn remember(&self, recent: Recent) {
        *self.recent.lock() = Arc::new(recent);
    }

    /// The marks of earlier leaders' last appends; empty once no gateway can resend them.
    pub(super) fn recent(&self) -> Arc<Recent> {
        let mut recent = self.recent.lock();
        if recent.is_over() {
            *recent = Arc::default();
        }
        recent.clone()
    }

    pub(super) fn watch_rules(&self) -> watch::Receiver<Arc<Arguments>> {
        self.rules.subscribe()
    }

    /// Records whether `target` is missing. Returns whether it was missing at every check for `long`.
    pub(super) fn is_missing_for(&self, long: Duration, target: CursorId, is_missing: bool) -> bool {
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

    /// Queues a command before it returns; the future yields the response.
    pub(super) fn ask(&self, command: impl FnOnce(ReplySender) -> Command) -> BoxFuture<'static, Response> {
        let (responder, answer) = oneshot::channel();
        let queued = self.commands.try_send(command(responder)).is_ok();
        Box::pin(async move { if queued { answer.await.unwrap_or(Response::NotHere) } else { Response::NotHere } })
    }

    pub(super) async fn view(&self, from: i64, count: usize) -> Option<CursorView> {
        let (responder, view) = oneshot::channel();
        self.commands.try_send(Command::View { from, count, responder }).ok()?;
        view.await.ok()
    }

    /// The length once consumers have taken what they can; `None` if this node does not lead.
    pub(super) async fn length(&self) -> Option<Length> {
        let (responder, length) = oneshot::channel();
        self.commands.try_send(Command::Length(responder)).ok()?;
        length.await.ok()
    }

    /// The first message of a key that fills the window, and how many it has there.
    pub(super) async fn hot_key(&self) -> Result<Option<(i64, usize)>, Refusal> {
        let (responder, hot) = oneshot::channel();
        self.commands.try_send(Command::HotKey(responder)).map_err(|_| Refusal::NotLeader)?;
        hot.await.map_err(|_| Refusal::NotLeader)
    }

    /// Reports to the loop that these records are missing from the log.
    pub(super) fn missing(&self, offsets: Vec<i64>) {
        if !offsets.is_empty() {
            let _asked_again = self.commands.try_send(Command::Missing(offsets));
        }
    }

    /// Asks the loop to complete [`Self::recent`].
    pub(super) fn read_tail(&self) {
        let _asked_again = self.commands.try_send(Command::ReadTail);
    }

    /// The statistics that only the loop knows, as of its last turn.
    pub(super) fn shown(&self) -> MutexGuard<'_, Shown> {
        self.shown.lock()
    }

    pub(super) fn meter(&self) -> MutexGuard<'_, Meter> {
        self.meter.lock()
    }

    /// Whether messages may be appended.
    pub(super) fn is_open(&self) -> bool {
        self.open.load(Ordering::Acquire) && self.local.role().leads
    }

    pub(super) fn cursor<R>(&self, read: impl FnOnce(&AckSet) -> R) -> Option<R> {
        self.local.raft().partition(|machine| machine.cursor(CURSOR).map(read)).flatten()
    }

    /// `None` unless this node leads the queue.
    pub(super) fn stats(&self, now: Now) -> Option<QueueStats> {
        let shown = *self.shown();
        let (counts, dead) = if self.queue.is_stream() {
            let ready = self.local.raft().partition(|machine| machine.stream().view(machine.extent()).length)?;
            (QueueCounts { ready, ..QueueCounts::default() }, Default::default())
        } else {
            self.cursor(|cursor| (shown.counts(cursor, now), cursor.state().dead))?
        };
        let [rejected, expired, delivery_limit, maxlen] = dead;
        const { assert!(matches!(Reason::ALL, [Reason::Rejected, Reason::Expired, Reason::Failed, Reason::Overflow])) }
        let dead = Deaths { rejected, expired, delivery_limit, maxlen };
        let (publish_rate, deliver_rate) = self.meter().rates;
        let traffic = QueueTraffic { publish_rate, deliver_rate, ..self.traffic()? };
        self.is_open().then_some(QueueStats { counts, dead, traffic })
    }

    pub(super) fn single_active(&self) -> Option<ConsumerKey> {
        self.shown().single_active.filter(|_| self.is_open())
    }

    /// Samples the rates if a sample is due.
    pub(super) fn measure(&self) {
        if let Some(traffic) = self.traffic().filter(|_| self.is_open()) {
            self.meter().sample(Instant::now(), traffic);
        }
    }

    /// The high watermark counts all publishes, under any leader.
    fn traffic(&self) -> Option<QueueTraffic> {
        let end = self.local.raft().partition(|machine| machine.high_watermark())?;
        let shown = *self.shown();
        let published = u64::try_from(end).unwrap_or(0);
        let delivered = shown.delivered;
        let redelivered = shown.redelivered;
        Some(QueueTraffic { published, delivered, redelivered, ..QueueTraffic::default() })
    }
}

impl Command {
    pub(super) fn refuse(self) {
        match self {
            Command::SyncConsumers { responder, .. }
            | Command::Settle { responder, .. }
            | Command::Get { responder, .. }
            | Command::Peek { responder, .. }
            | Command::Seek { responder, .. }
            | Command::Purge(responder)
            | Command::Count(responder)
            | Command::Recount(responder) => drop(responder.send(Response::NotHere)),
            Command::View { .. }
            | Command::Length(_)
            | Command::HotKey(_)
            | Command::Missing(_)
            | Command::ReadTail => {}
        }
    }
}

/// Proposes one entry, to a sleeping group too, and returns the machine's reply.
pub(super) async fn commit(raft: &raft::Group, payload: Payload) -> Result<model::Reply, raft::ProposeError> {
    if !raft.can_propose() {
        raft.wake().await?;
    }
    let lost = raft::ProposeError::Lost { leader: None };
    Ok(raft.propose(vec![payload]).await.pop().unwrap_or(Err(lost))?.reply)
}
