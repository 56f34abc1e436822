//! Purge and seek for operators, each with the queue's counts before and after.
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

/// Why the cursor of a queue was not moved.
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
    /// Drops the ready messages of a queue.
    pub async fn purge_and_report(&self, queue: &Permit<Read, Arc<Queue>>) -> Result<QueueChange, ConsumeError> {
        require_cursor(queue)?;
        let queues = self.delivery().queues();
        let before = queues.counts(queue).await?;
        let changed = queues.purge(queue).await?;
        Ok(QueueChange { before, after: queues.counts(queue).await?, changed })
    }

    /// Checks a seek, and returns the queue's log with the offset that the cursor would move to.
    pub async fn plan_seek(&self, queue: &Queue, to: SeekTo) -> Result<LogState, NotSought> {
        require_cursor(queue)?;
        let position = StartPosition::At(to);
        let log = self.0.log.state(queue.partition_group, position).await?;
        position.check_end("queue", &queue.name, log.end)?;
        Ok(log)
    }

    /// Moves the cursor: earlier messages count as settled, and later ones are delivered again.
    pub async fn seek(&self, queue: &Permit<Read, Arc<Queue>>, to: SeekTo) -> Result<QueueChange, NotSought> {
        require_cursor(queue)?;
        let queues = self.delivery().queues();
        // Asking for the counts waits until the queue has a leader.
        let before = queues.counts(queue).await?;
        // The leader would move an offset that lies past the end to the end. Other positions cannot lie there.
        if let SeekTo::Offset(_) = to {
            self.plan_seek(queue, to).await?;
        }

        match queues.ask_queue(queue, Request::Seek(to), &[]).await?.0 {
            Response::Sought(changed) => Ok(QueueChange { before, after: queues.counts(queue).await?, changed }),
            other => Err(ConsumeError::unexpected(&other).into()),
        }
    }
}
