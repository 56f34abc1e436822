//! The part of a log's handle that belongs to its queue's leader: the loop's commands, and the state that other tasks
//! read. Bounded by `COMMANDS_MAX`; beyond that a caller gets `NotHere` and retries.
use std::sync::Arc;

use futures::future::BoxFuture;
use model::NodeId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot};

use super::leader::recent_appends::RecentAppends;
use super::leader::stats::{LeaderStats, Length, Meter};
use super::sync_state::{Ranks, SyncStates};
use crate::rpc::queues::{Attachment, ConsumerState, Response, Settled};
use crate::rpc::tools::QueueCursorView;

/// Commands that wait for the next turn.
pub(crate) const COMMANDS_MAX: usize = 4_096;

pub(crate) struct QueueHandle {
    commands: mpsc::Sender<Command>,
    /// Held while messages are appended to a queue that refuses beyond its limit, so that the length stays true.
    pub admitting: tokio::sync::Mutex<()>,
    /// What earlier leaders appended last.
    recent: Mutex<Arc<RecentAppends>>,
    stats: Mutex<LeaderStats>,
    meter: Mutex<Meter>,
}

pub(crate) type ReplySender = oneshot::Sender<Response>;

/// A gateway's report of its consumers: [`crate::rpc::queues::Request::SyncConsumers`] with its part.
pub(crate) struct ConsumerSync {
    pub from: NodeId,
    pub attachment: Attachment,
    /// `consumers` is the gateway's full list.
    pub all: bool,
    pub consumers: Vec<ConsumerState>,
    pub gone: Vec<u64>,
    /// Empty if the gateway is a released build.
    pub sync_states: SyncStates,
}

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
        /// The last stable offset when the get first found nothing. It waits for no later transaction.
        awaited: Option<i64>,
        responder: ReplySender,
    },
    /// These records are not in the log any more.
    Missing(Vec<i64>),
    /// An append waits for the marks of the whole tail.
    ReadTail,
    Purge(ReplySender),
    Count(ReplySender),
    /// The count for a declaration that is not passive.
    Renew(ReplySender),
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
            recent: Mutex::default(),
            stats: Mutex::default(),
            meter: Mutex::default(),
        };
        (handle, taken)
    }

    pub fn remember(&self, recent: RecentAppends) {
        *self.recent.lock() = Arc::new(recent);
    }

    /// The marks of earlier leaders' last appends; empty once no gateway can resend them.
    pub fn recent(&self) -> Arc<RecentAppends> {
        let mut recent = self.recent.lock();
        if recent.is_over() {
            *recent = Arc::default();
        }
        recent.clone()
    }

    /// Queues a command before it returns; the future yields the response.
    pub fn ask(&self, command: impl FnOnce(ReplySender) -> Command) -> BoxFuture<'static, Response> {
        let (responder, answer) = oneshot::channel();
        let queued = self.commands.try_send(command(responder)).is_ok();
        Box::pin(async move { if queued { answer.await.unwrap_or(Response::NotHere) } else { Response::NotHere } })
    }

    /// Whether commands wait for the loop.
    pub fn has_commands(&self) -> bool {
        self.commands.capacity() < COMMANDS_MAX
    }

    pub async fn view(&self, from: i64, count: usize) -> Option<QueueCursorView> {
        let (responder, view) = oneshot::channel();
        self.commands.try_send(Command::View { from, count, responder }).ok()?;
        view.await.ok()
    }

    /// The length once consumers have taken what they can; `None` if this node does not lead.
    pub async fn length(&self) -> Option<Length> {
        let (responder, length) = oneshot::channel();
        self.commands.try_send(Command::Length(responder)).ok()?;
        length.await.ok()
    }

    /// Reports to the loop that these records are missing from the log.
    pub fn missing(&self, offsets: Vec<i64>) {
        if !offsets.is_empty() {
            let _asked_again = self.commands.try_send(Command::Missing(offsets));
        }
    }

    /// Asks the loop to complete [`Self::recent`].
    pub fn read_tail(&self) {
        let _asked_again = self.commands.try_send(Command::ReadTail);
    }

    /// The statistics that only the loop knows, as of its last turn.
    pub fn stats(&self) -> MutexGuard<'_, LeaderStats> {
        self.stats.lock()
    }

    pub fn meter(&self) -> MutexGuard<'_, Meter> {
        self.meter.lock()
    }
}

impl Command {
    pub fn refuse(self) {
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
            Command::View { .. } | Command::Length(_) | Command::Missing(_) | Command::ReadTail => {}
        }
    }
}
