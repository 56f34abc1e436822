//! Purge and seek for operators, each with the queue's counts before and after.
use std::sync::Arc;

use model::controller::topology::Queue;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Queues;
use super::leader::{Command, Handle};
use super::types::{ConsumeError, QueueCounts};
use crate::base::Error;
use crate::log::bounds;
use crate::peer::queues::{Request, Response, SeekTo};
use crate::router::LocalPartition;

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

    /// The offset of a position in a local log.
    pub(crate) async fn offset_of(&self, local: &LocalPartition, position: SeekTo) -> Result<i64, Error> {
        let bounds = bounds(local)?;
        Ok(match position {
            SeekTo::Start => bounds.log_start,
            SeekTo::End => bounds.high_watermark,
            SeekTo::Offset(offset) => offset.clamp(bounds.log_start, bounds.high_watermark),
            SeekTo::TimeMs(time) => match self.0.log.first_from(local, time).await?.offset {
                ..0 => bounds.high_watermark,
                offset => offset,
            },
        })
    }

    /// Resolves the offset on the leader and passes it to the loop.
    pub(super) async fn seek_here(&self, handle: &Handle, to: SeekTo) -> Response {
        let Ok(to) = self.offset_of(&handle.local, to).await else { return Response::NotHere };
        handle.ask(|responder| Command::Seek { to, responder }).await
    }
}
