//! Purge and seek for operators, each with the queue's counts before and after.
use std::sync::Arc;

use model::controller::topology::Queue;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Queues;
use super::leader::{Command, Handle};
use super::types::{ConsumeError, QueueCounts};
use crate::peer::queues::{Request, Response, SeekTo};

/// What a change did to a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueueChange {
    /// The queue's counts before the change.
    pub before: QueueCounts,
    /// The queue's counts after the change.
    pub after: QueueCounts,
    /// The number of messages that were dropped or became ready again.
    pub changed: u64,
}

impl Queues {
    /// Drops the ready messages of a queue.
    pub async fn purge_and_report(&self, queue: &Arc<Queue>) -> Result<QueueChange, ConsumeError> {
        let before = self.counts(queue).await?;
        let changed = self.purge(queue).await?;
        Ok(QueueChange { before, after: self.counts(queue).await?, changed })
    }

    /// Moves the cursor: earlier messages count as settled, and later ones are delivered again.
    pub async fn seek(&self, queue: &Arc<Queue>, to: SeekTo) -> Result<QueueChange, ConsumeError> {
        let before = self.counts(queue).await?;
        match self.ask_queue(queue, Request::Seek(to)).await?.0 {
            Response::Sought(changed) => Ok(QueueChange { before, after: self.counts(queue).await?, changed }),
            other => Err(ConsumeError::unexpected(&other)),
        }
    }

    /// Resolves the offset on the leader and passes it to the loop.
    pub(super) async fn seek_here(&self, handle: &Handle, to: SeekTo) -> Response {
        let ends = handle.local.raft().partition(|machine| (machine.log_start(), machine.high_watermark()));
        let Some((start, end)) = ends else { return Response::NotHere };
        let to = match to {
            SeekTo::Start => start,
            SeekTo::End => end,
            SeekTo::Offset(offset) => offset.clamp(start, end),
            SeekTo::TimeMs(time) => match self.0.log.first_from(&handle.local, time).await {
                Ok(found) if found.offset >= 0 => found.offset,
                Ok(_) => end,
                Err(_) => return Response::NotHere,
            },
        };
        handle.ask(|responder| Command::Seek { to, responder }).await
    }
}
