//! Lets an operator purge a queue or move its cursor (*seek*). Both operations report the queue's message counts before
//! and after the change. The counts come from separate requests, so they include the effects of concurrent clients.
use std::sync::Arc;

use model::controller::topology::Queue;
use node_base::PeerCallError;
use node_base::config::units::{PastEnd, StartPosition};
use node_base::rpc::queues::{Request, Response, SeekTo};
use node_cluster::access::{Permit, Read};
use node_cluster::log::LogState;
use node_delivery::require_cursor;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ConsumeError, QueueCounts, Queues};

/// The result of a change to a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueueChange {
    /// The queue's counts before the change.
    pub before: QueueCounts,
    /// The queue's counts after the change.
    pub after: QueueCounts,
    /// The number of messages that were dropped or became ready again.
    pub changed: u64,
}

/// The reason why a seek failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotSought {
    #[error(transparent)]
    PastEnd(#[from] PastEnd),
    #[error(transparent)]
    Leader(#[from] PeerCallError),
    #[error(transparent)]
    Queue(#[from] ConsumeError),
}

impl Queues {
    /// Discards the ready messages of a queue, and reports the queue's counts before and after the purge.
    pub async fn purge_and_report(&self, queue: &Permit<Read, Arc<Queue>>) -> Result<QueueChange, ConsumeError> {
        require_cursor(queue)?;
        let queues = self.delivery().queues();
        let before = queues.counts(queue).await?;
        let changed = queues.purge(queue).await?;
        Ok(QueueChange { before, after: queues.counts(queue).await?, changed })
    }

    /// Validates a seek without performing it. Returns the state of the queue's log, including the offset to which the
    /// cursor would move.
    pub async fn plan_seek(&self, queue: &Queue, to: SeekTo) -> Result<LogState, NotSought> {
        require_cursor(queue)?;
        let position = StartPosition::At(to);
        let log = self.0.log.state(queue.partition_group, position).await?;
        position.check_end("queue", &queue.name, log.end)?;
        Ok(log)
    }

    /// Moves the queue's cursor to `to`. Messages before that position count as settled, and the messages from that
    /// position onward are delivered again.
    pub async fn seek(&self, queue: &Permit<Read, Arc<Queue>>, to: SeekTo) -> Result<QueueChange, NotSought> {
        require_cursor(queue)?;
        let queues = self.delivery().queues();
        // Requesting the message counts also waits until the queue has a leader, which the seek needs.
        let before = queues.counts(queue).await?;

        // The leader would silently treat an offset past the end of the log as the end, so reject such an offset here.
        // The other kinds of position cannot lie past the end.
        if let SeekTo::Offset(_) = to {
            self.plan_seek(queue, to).await?;
        }

        match queues.ask_queue(queue, Request::Seek(to), &[]).await?.0 {
            Response::Sought(changed) => Ok(QueueChange { before, after: queues.counts(queue).await?, changed }),
            other => Err(ConsumeError::unexpected(&other).into()),
        }
    }
}
