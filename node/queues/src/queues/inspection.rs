//! Shows operators the contents of queues and streams, without delivering or settling any message.
//!
//! An operator who investigates a queue must not change what its consumers receive. A `basic.get` followed by a requeue
//! would mark the message as redelivered, so [`QueueInspection`] instead asks the leader of the log for a copy of the
//! records, and converts them to reports for the HTTP API and the console.
//!
//! - `peek` shows messages as AMQP clients see them, together with their delivery state.
//! - `entries` shows a Redis stream, a JetStream stream or a NATS key-value bucket as Redis or NATS clients see it.
//! - `dead_letters` shows where a queue's dead letters have gone, and where the dead letters in a queue came from.
//!
//! A request for messages returns a page of limited size, and fails if the leader does not respond. It changes nothing,
//! so the caller can always retry. The list of a queue's dead-letter targets omits the queues whose leaders do not
//! respond.
mod dead_letters;
mod entries;
mod peek;

use node_cluster::Cluster;
use node_delivery::Delivery;

pub use entries::{EntryForm, EntryPage, EntryQuery, EntryReport, config_in_words, stream_config};
pub use peek::MessageReport;

/// Shows operators the messages of a queue or a stream, and where its dead letters go.
#[derive(Clone)]
pub struct QueueInspection {
    cluster: Cluster,
    delivery: Delivery,
}

impl QueueInspection {
    pub(crate) fn new(cluster: Cluster, delivery: Delivery) -> Self {
        Self { cluster, delivery }
    }
}
