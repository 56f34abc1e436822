//! Tells queues from streams. A *stream in name only* is an ordinary queue that has the queue type `stream`, as
//! releases up to 0.5.0 could create. Its consumers compete for messages although they expect to receive all of them,
//! so this file also logs warnings about such queues.

use model::controller::topology::Queue;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::queues::QueueTopology;

/// The text that tells an operator that a queue of the type `stream` is an ordinary queue.
pub const STREAM_IN_NAME_ONLY: &str = "the queue has the type stream but was created as an ordinary queue, so \
     consumers compete for messages, x-stream-offset is rejected, and x-max-age has no effect; to get a stream, \
     delete the queue and declare it again";

/// How a queue delivers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum QueueKind {
    /// Consumers compete for the messages, and settle them.
    #[default]
    Queue,
    /// Each consumer reads from an offset of its own. The ready messages are those that the stream retains.
    Stream,
    /// An ordinary queue that has the type `stream`, as releases up to 0.5.0 could create.
    StreamInNameOnly,
}

impl QueueKind {
    pub fn of(queue: &Queue) -> Self {
        if queue.is_stream() {
            Self::Stream
        } else if queue.is_stream_in_name_only() {
            Self::StreamInNameOnly
        } else {
            Self::Queue
        }
    }
}

impl QueueTopology {
    /// Logs a rate-limited warning if the queue was declared with the type `stream` but is an ordinary queue.
    pub fn warn_unless_stream(&self, queue: &Queue) {
        if queue.is_stream_in_name_only() && self.mistaken_streams.count("").is_some() {
            tracing::warn!(vhost = queue.vhost, queue = queue.name, "{STREAM_IN_NAME_ONLY}");
        }
    }
}
