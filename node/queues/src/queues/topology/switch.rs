//! The cluster setting that enables RabbitMQ streams. While streams are disabled, a declaration with the queue type
//! `stream` creates an ordinary queue, which is called a *stream in name only*. Its consumers compete for messages
//! although they expect to receive all of them, so this file also logs warnings about such queues.

use model::controller::Command;
use model::controller::topology::{Queue, StreamSwitch};
use model::named::Named;
use node_cluster::access::{Caller, Run};
use node_cluster::{MetadataChangeError, outcome};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::queues::QueueTopology;

/// The text that tells an operator why a queue that was declared with the type `stream` is an ordinary queue.
pub const STREAM_IN_NAME_ONLY: &str = "a queue of type stream that is declared while streams are off is an ordinary \
     queue, so consumers compete for messages, and x-stream-offset and x-max-age have no effect; to get a stream, \
     run `flotilla cluster streams on` before you declare the queue";

/// The cluster setting that enables RabbitMQ streams.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Streams {
    /// Whether declaring a queue of the type `stream` creates a stream. Existing queues and streams do not change.
    pub enabled: bool,
}

/// How a queue delivers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum QueueKind {
    /// Consumers compete for the messages, and settle them.
    #[default]
    Queue,
    /// Each consumer reads from an offset of its own. The ready messages are those that the stream retains.
    Stream,
    /// An ordinary queue that was declared with the type `stream` while streams were disabled.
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
    /// Enables or disables RabbitMQ streams for the whole cluster. Existing queues and streams do not change.
    pub async fn switch_streams(&self, caller: &Caller, wanted: Streams) -> Result<(), MetadataChangeError> {
        let command = Command::SwitchStreams(Named(StreamSwitch { enabled: wanted.enabled }));
        let reply = self.cluster.metadata().control(self.cluster.access().authorize(caller, Run, command)?).await?;
        for result in outcome::each(reply.outcome)? {
            result?;
        }
        self.cluster.metadata().await_on_all_nodes(reply.version).await;
        Ok(())
    }

    /// Logs a rate-limited warning if the queue was declared with the type `stream` but is an ordinary queue.
    pub fn warn_unless_stream(&self, queue: &Queue) {
        if queue.is_stream_in_name_only() && self.mistaken_streams.count("").is_some() {
            tracing::warn!(vhost = queue.vhost, queue = queue.name, "{STREAM_IN_NAME_ONLY}");
        }
    }

    /// Logs a rate-limited warning if a consumer sets `x-stream-offset` on an ordinary queue, where it has no effect.
    pub fn warn_of_offset(&self, queue: &Queue) {
        if QueueKind::of(queue) == QueueKind::Queue && self.mistaken_streams.count("offset").is_some() {
            tracing::warn!(
                vhost = queue.vhost,
                queue = queue.name,
                "x-stream-offset has no effect on an ordinary queue, so this consumer competes with other consumers \
                 for messages; declare a stream instead"
            );
        }
    }
}
