//! Read-only views of queues and streams for operators. Looking at a message never delivers or settles it.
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
