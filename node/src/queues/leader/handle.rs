//! The handle of a queue's leader loop: its command channel, and the state that other tasks read. Bounded by
//! `COMMANDS_MAX`; beyond that a caller gets `NotHere` and retries.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use model::NodeId;
use model::controller::topology::{Arguments, Queue};
use model::cursor::ackset::{AckSet, CursorId, Reason};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::Now;
use super::recent::Recent;
use super::shown::{Length, Meter, Shown};
use crate::peer::channels::ConsumerKey;
use crate::peer::queues::{Attachment, ConsumerState, Deaths, QueueStats, QueueTraffic, Response, Settled};
use crate::peer::tools::CursorView;
use crate::queues::standing::{Places, Standings};
use crate::router::LocalPartition;

/// The one cursor of a queue.
pub(in crate::queues) const CURSOR: u32 = 0;
/// Commands that wait for the next turn.
pub(super) const COMMANDS_MAX: usize = 4_096;

pub(in crate::queues) struct Handle {
    pub(in crate::queues) queue: Arc<Queue>,
    rules: watch::Sender<Arc<Arguments>>,
    pub(in crate::queues) local: Arc<LocalPartition>,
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
}

pub(in crate::queues) type ReplySender = oneshot::Sender<Response>;

/// A gateway's report of its consumers: [`crate::peer::queues::Request::SyncConsumers`] with its part.
pub(in crate::queues) struct Synced {
    pub(in crate::queues) from: NodeId,
    pub(in crate::queues) attachment: Attachment,
    /// `consumers` is the gateway's full list.
    pub(in crate::queues) all: bool,
    pub(in crate::queues) consumers: Vec<ConsumerState>,
    pub(in crate::queues) gone: Vec<u64>,
    /// Empty if the gateway is a released build.
    pub(in crate::queues) standings: Standings,
}

pub(in crate::queues) enum Command {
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
    Purge(ReplySender),
    Count(ReplySender),
    /// A count that no client has asked for, so it is no use of the queue.
    Recount(ReplySender),
    Length(oneshot::Sender<Length>),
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
    pub(in crate::queues) fn new(
        queue: Arc<Queue>,
        rules: Arguments,
        local: Arc<LocalPartition>,
    ) -> (Arc<Self>, mpsc::Receiver<Command>) {
        let (commands, taken) = mpsc::channel(COMMANDS_MAX);
        let open = AtomicBool::new(false);
        let shown = Mutex::default();
        let meter = Mutex::default();
        let rules = watch::Sender::new(Arc::new(rules));
        let recent = Mutex::default();
        let missing = Mutex::default();
        let admitting = tokio::sync::Mutex::default();
        (Arc::new(Self { queue, rules, local, commands, open, admitting, recent, missing, shown, meter }), taken)
    }

    /// The effective arguments of a queue: its own merged with its policy's.
    pub(in crate::queues) fn rules(&self) -> Arc<Arguments> {
        self.rules.borrow().clone()
    }

    /// Replaces the rules, and wakes the loop if they differ.
    pub(in crate::queues) fn follow(&self, rules: Arguments) {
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
    pub(in crate::queues) fn ask(&self, command: impl FnOnce(ReplySender) -> Command) -> BoxFuture<'static, Response> {
        let (responder, answer) = oneshot::channel();
        let queued = self.commands.try_send(command(responder)).is_ok();
        Box::pin(async move { if queued { answer.await.unwrap_or(Response::NotHere) } else { Response::NotHere } })
    }

    pub(in crate::queues) async fn view(&self, from: i64, count: usize) -> Option<CursorView> {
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

    /// Reports to the loop that these records are missing from the log.
    pub(in crate::queues) fn missing(&self, offsets: Vec<i64>) {
        if !offsets.is_empty() {
            let _asked_again = self.commands.try_send(Command::Missing(offsets));
        }
    }

    /// The statistics that only the loop knows, as of its last turn.
    pub(super) fn shown(&self) -> MutexGuard<'_, Shown> {
        self.shown.lock()
    }

    pub(super) fn meter(&self) -> MutexGuard<'_, Meter> {
        self.meter.lock()
    }

    /// Whether messages may be appended.
    pub(in crate::queues) fn is_open(&self) -> bool {
        self.open.load(Ordering::Acquire) && self.local.role().leads
    }

    pub(in crate::queues) fn cursor<R>(&self, read: impl FnOnce(&AckSet) -> R) -> Option<R> {
        self.local.raft().partition(|machine| machine.cursor(CURSOR).map(read)).flatten()
    }

    /// `None` unless this node leads the queue.
    pub(in crate::queues) fn stats(&self, now: Now) -> Option<QueueStats> {
        let shown = *self.shown();
        let (counts, dead) = self.cursor(|cursor| (shown.counts(cursor, now), cursor.state().dead))?;
        let [rejected, expired, delivery_limit, maxlen] = dead;
        const { assert!(matches!(Reason::ALL, [Reason::Rejected, Reason::Expired, Reason::Failed, Reason::Overflow])) }
        let dead = Deaths { rejected, expired, delivery_limit, maxlen };
        let (publish_rate, deliver_rate) = self.meter().rates;
        let traffic = QueueTraffic { publish_rate, deliver_rate, ..self.traffic()? };
        self.is_open().then_some(QueueStats { counts, dead, traffic })
    }

    pub(in crate::queues) fn single_active(&self) -> Option<ConsumerKey> {
        self.shown().single_active.filter(|_| self.is_open())
    }

    /// Samples the rates if a sample is due.
    pub(in crate::queues) fn measure(&self) {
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
            Command::View { .. } | Command::Length(_) | Command::Missing(_) => {}
        }
    }
}
