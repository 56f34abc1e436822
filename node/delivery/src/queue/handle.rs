//! The handle through which other tasks send commands to the loop of a queue's leader, and read the state that the loop
//! publishes. At most `COMMANDS_MAX` commands wait; beyond that, a caller gets `Response::NotHere` and retries.
use std::sync::Arc;

use futures::future::BoxFuture;
use model::NodeId;
use node_base::rpc::queues::{Attachment, ConsumerState, Response, Settled};
use node_base::rpc::tools::QueueCursorView;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot};

use super::leader::recent_appends::RecentAppends;
use super::leader::stats::{LeaderStats, Length, Meter};
use super::pipelines::Pipelines;
use super::responses::MAYBE_CHANGED;
use super::sync_state::{Ranks, SyncStates};

/// The maximum number of commands that wait for the leader's loop.
pub(crate) const COMMANDS_MAX: usize = 4_096;

pub(crate) struct QueueHandle {
    commands: mpsc::Sender<Command>,
    /// Serializes appends to a queue that rejects publishes beyond its length limit, so that no concurrent append
    /// invalidates the length check.
    pub admitting: tokio::sync::Mutex<()>,
    /// Shared by the appends in flight, and held exclusively while the leader checks what publishes expect of other
    /// subjects.
    pub appending: Arc<tokio::sync::RwLock<()>>,
    pub pipelines: Pipelines,
    /// The last appends of earlier leaders, by which this leader recognizes a resent publish.
    recent: Mutex<Arc<RecentAppends>>,
    stats: Mutex<LeaderStats>,
    meter: Mutex<Meter>,
}

pub(crate) type ReplySender = oneshot::Sender<Response>;

/// A gateway's report of its consumers: `Request::SyncConsumers` together with its decoded frame part.
pub(crate) struct ConsumerSync {
    pub from: NodeId,
    pub attachment: Attachment,
    /// Whether `consumers` is the gateway's full list, rather than only the changes.
    pub all: bool,
    pub consumers: Vec<ConsumerState>,
    pub gone: Vec<u64>,
    /// Additional state by consumer number.
    pub sync_states: SyncStates,
}

/// A request to the loop of a queue's leader. Most variants carry the `rpc::queues::Request` of the same name.
pub(crate) enum Command {
    SyncConsumers {
        synced: ConsumerSync,
        admitted: oneshot::Sender<Ranks>,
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
        /// The last stable offset at the time when the get first found no message. The get does not wait for later
        /// Kafka transactions.
        awaited: Option<i64>,
        responder: ReplySender,
    },
    /// Reports that the log no longer contains the records at these offsets.
    Missing(Vec<i64>),
    /// Asks the loop to continue the search of `RecentAppends` toward this offset, for a resent publish.
    SearchBack(i64),
    Purge(ReplySender),
    Count(ReplySender),
    /// Like `Count`, but for a `queue.declare` that is not passive, which renews the queue.
    Renew(ReplySender),
    /// Like `Count`, but for an internal caller, so it does not keep an unused queue from expiring.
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
        responder: oneshot::Sender<QueueCursorView>,
    },
    Seek {
        to: i64,
        responder: ReplySender,
    },
}

impl QueueHandle {
    pub fn new() -> (Self, mpsc::Receiver<Command>) {
        let (commands, taken) = mpsc::channel(COMMANDS_MAX);
        let handle = Self {
            commands,
            admitting: tokio::sync::Mutex::default(),
            appending: Arc::default(),
            pipelines: Pipelines::default(),
            recent: Mutex::default(),
            stats: Mutex::default(),
            meter: Mutex::default(),
        };
        (handle, taken)
    }

    pub fn remember(&self, recent: RecentAppends) {
        *self.recent.lock() = Arc::new(recent);
    }

    /// Returns the last appends of earlier leaders, for detecting resent publishes.
    pub fn recent(&self) -> Arc<RecentAppends> {
        let mut recent = self.recent.lock();
        if let Some(unsearched) = recent.expired() {
            *recent = Arc::new(unsearched);
        }
        recent.clone()
    }

    /// Queues a command before it returns, so commands keep the order of the calls. The future yields the loop's
    /// response, or `NotHere` if the channel is full or the loop drops the command. A dropped purge or seek yields
    /// `MAYBE_CHANGED` instead.
    pub fn ask(&self, command: impl FnOnce(ReplySender) -> Command) -> BoxFuture<'static, Response> {
        let (responder, answer) = oneshot::channel();
        let command = command(responder);
        let is_change = matches!(command, Command::Purge(_) | Command::Seek { .. });
        let if_dropped = if is_change { MAYBE_CHANGED } else { Response::NotHere };
        let queued = self.commands.try_send(command).is_ok();
        Box::pin(async move { if queued { answer.await.unwrap_or(if_dropped) } else { Response::NotHere } })
    }

    /// Returns whether any command waits for the leader's loop.
    pub fn has_commands(&self) -> bool {
        self.commands.capacity() < COMMANDS_MAX
    }

    pub async fn view(&self, from: i64, count: usize) -> Option<QueueCursorView> {
        let (responder, view) = oneshot::channel();
        self.commands.try_send(Command::View { from, count, responder }).ok()?;
        view.await.ok()
    }

    /// Returns the queue's length after consumers have received all that their credit allows. Returns `None` if this
    /// node is not the leader or the command channel is full.
    pub async fn length(&self) -> Option<Length> {
        let (responder, length) = oneshot::channel();
        self.commands.try_send(Command::Length(responder)).ok()?;
        length.await.ok()
    }

    /// Tells the leader's loop that the log no longer contains the records at `offsets`.
    pub fn missing(&self, offsets: Vec<i64>) {
        if !offsets.is_empty() {
            let _asked_again = self.commands.try_send(Command::Missing(offsets));
        }
    }

    /// Asks the leader's loop to extend the result of `recent` toward the offset `floor`.
    pub fn search_back(&self, floor: i64) {
        let _asked_again = self.commands.try_send(Command::SearchBack(floor));
    }

    /// Locks the statistics that the leader's loop published in its last iteration.
    pub fn stats(&self) -> MutexGuard<'_, LeaderStats> {
        self.stats.lock()
    }

    pub fn meter(&self) -> MutexGuard<'_, Meter> {
        self.meter.lock()
    }
}

impl Command {
    /// Rejects the command with `NotHere`, so that its sender retries. A command with another response type is dropped.
    pub fn reject(self) {
        match self {
            Command::SyncConsumers { responder, .. }
            | Command::Settle { responder, .. }
            | Command::Get { responder, .. }
            | Command::Peek { responder, .. }
            | Command::Seek { responder, .. }
            | Command::Purge(responder)
            | Command::Count(responder)
            | Command::Renew(responder)
            | Command::Recount(responder) => drop(responder.send(Response::NotHere)),
            Command::View { .. } | Command::Length(_) | Command::Missing(_) | Command::SearchBack(_) => {}
        }
    }
}
