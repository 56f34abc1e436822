//! Applies markers at the participants that this node leads: partitions, and the shards of groups.
//! Invariant: a marker counts as done only when it is applied, or when the controller confirms that its topic is gone.
use std::time::Duration;

use futures::future::join_all;
use model::coordinator::transaction::TransactionCommand;
use model::coordinator::{Command, Reply};
use model::named::Named;
use tokio::time::timeout;

use crate::base::PartitionRef;
use crate::groups::Groups;
use crate::peer::transactions::AddressedMarker;
use crate::router::shard::GroupRequest;

/// Shorter than the question's limit, so that the sender learns of the other markers.
const MARKER_TIMEOUT: Duration = Duration::from_secs(5);

impl Groups {
    /// Says for each marker whether it is done.
    pub(super) async fn write_markers_here(&self, markers: Vec<AddressedMarker>) -> Vec<bool> {
        let write = |marker| async move { timeout(MARKER_TIMEOUT, self.write_marker(marker)).await.unwrap_or(false) };
        join_all(markers.into_iter().map(write)).await
    }

    pub(super) async fn write_marker(&self, addressed: AddressedMarker) -> bool {
        let AddressedMarker { to, marker, coordinator_epoch } = addressed;
        let image = self.image();
        let Some(topic) = image.topic_by_id(to.topic) else {
            // The image may lag behind the topic's creation, and it does not remember a deletion for ever.
            return image.was_deleted(to.topic)
                || (self.check_image_anew().await && self.image().topic_by_id(to.topic).is_none());
        };
        if !topic.is_internal() {
            let partition = PartitionRef { topic: to.topic, index: to.partition };
            return self.0.log.end_transaction(partition, marker.producer, marker.end, coordinator_epoch).await.is_ok();
        }

        let local = topic.partition(to.partition).and_then(|shard| self.router.local(shard.group));
        let Some(handle) = local.and_then(|local| local.shard().cloned()) else { return false };
        let command = Command::Transaction(Named(TransactionCommand::Marker(marker)));
        handle.request(|reply_to| GroupRequest::Run(command, reply_to)).await == Ok(Reply::Done(Ok(())))
    }
}
