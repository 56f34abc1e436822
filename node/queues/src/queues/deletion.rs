//! Deletes a queue for a client, which may name conditions. Invariant: dead letters that can leave the queue do so
//! before it goes.
use std::sync::Arc;
use std::time::Duration;

use model::controller::topology::{KindRejection, LogOperation, Queue};
use node_cluster::Cluster;
use node_cluster::access::{Caller, Configure, Permit};
use node_delivery::{Delivery, StreamError, StreamHandle};
use tokio::time::{Instant, sleep};

use super::{ConsumeError, QueueCounts, QueueTopology, TopologyFailure};

/// How long a deletion waits for the next dead letter to leave; enough for a target's change of leader.
const LETTERS_STUCK: Duration = Duration::from_secs(5);
/// How often the dead letters are counted meanwhile.
const LETTERS_CHECK: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, Default)]
pub struct DeleteIf {
    /// The queue has no consumer of any protocol.
    pub unused: bool,
    /// The queue has no messages but those that consumers hold.
    pub empty: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum NotDeleted {
    #[error("queue '{}' in vhost '{}' in use", .0.name, .0.vhost)]
    InUse(Arc<Queue>),
    #[error("queue '{}' in vhost '{}' is not empty", .0.name, .0.vhost)]
    NotEmpty(Arc<Queue>),
    #[error(transparent)]
    Kind(#[from] KindRejection),
    #[error(transparent)]
    Uncounted(#[from] ConsumeError),
    #[error(transparent)]
    Topology(#[from] TopologyFailure),
}

/// Deletes queues under the conditions that a client names.
#[derive(Clone)]
pub struct QueueDeletion {
    cluster: Cluster,
    delivery: Delivery,
    topology: QueueTopology,
}

impl QueueDeletion {
    pub(crate) fn new(cluster: Cluster, delivery: Delivery, topology: QueueTopology) -> Self {
        Self { cluster, delivery, topology }
    }

    /// Deletes the queue if it meets the conditions, and returns the number of its ready messages.
    pub async fn delete_queue_if(
        &self,
        caller: &Caller,
        queue: &Permit<Configure, Arc<Queue>>,
        conditions: DeleteIf,
    ) -> Result<u64, NotDeleted> {
        // The conditions would not outlast a wait for a quota or for the election of a controller.
        self.cluster.access().throttle_of(caller).mutate().await;
        if (conditions.unused || conditions.empty) && !Box::pin(self.cluster.check_image_anew()).await {
            return Err(TopologyFailure::Unavailable("this node cannot reach the controller".to_owned()).into());
        }
        let counts = self.counts_after_letters(queue).await?;
        if conditions.unused && (counts.consumers > 0 || self.has_other_consumers(queue).await?) {
            return Err(NotDeleted::InUse(Arc::clone(queue)));
        }
        if conditions.empty && counts.ready + counts.delayed + counts.dead_pending > 0 {
            return Err(NotDeleted::NotEmpty(Arc::clone(queue)));
        }

        self.delete_for_client(&Caller::owner(), queue).await?;
        Ok(counts.ready)
    }

    /// Deletes the queue without counting, unless its kind forbids that to RabbitMQ's clients.
    pub async fn delete_for_client(
        &self,
        caller: &Caller,
        queue: &Permit<Configure, Arc<Queue>>,
    ) -> Result<(), NotDeleted> {
        self.cluster.access().throttle_of(caller).mutate().await;
        self.learn_seal(queue).await?;
        self.cluster.image().check_kind(queue, LogOperation::AmqpDelete)?;
        Ok(self.topology.delete_this_queue(queue).await?)
    }

    /// Brings this node's image up to date if another node may have sealed the stream.
    pub(super) async fn learn_seal(&self, queue: &Queue) -> Result<(), TopologyFailure> {
        if queue.kind().has_subjects() && !Box::pin(self.cluster.check_image()).await {
            return Err(TopologyFailure::Unavailable("this node cannot reach the controller".to_owned()));
        }
        Ok(())
    }

    /// Deletes the exclusive queue of a connection that has ended.
    pub async fn delete_owned(&self, queue: &Arc<Queue>) -> Result<(), TopologyFailure> {
        if self.topology.rules(queue).arguments.dead_letter_exchange.is_some() {
            let _deleted_anyway = self.counts_after_letters(queue).await;
        }
        self.topology.delete_this_queue(&Permit::node(queue.clone())).await
    }

    async fn has_other_consumers(&self, queue: &Arc<Queue>) -> Result<bool, ConsumeError> {
        let log = StreamHandle::from_queue(queue.clone());
        Box::pin(self.delivery.reports().has_other_consumers(log)).await.map_err(|error| match error {
            StreamError::Deleted => ConsumeError::NotFound,
            other => ConsumeError::Unavailable(other.to_string()),
        })
    }

    /// Counts the messages once the queue's dead letters have left, or have stopped getting fewer.
    async fn counts_after_letters(&self, queue: &Arc<Queue>) -> Result<QueueCounts, ConsumeError> {
        let mut fewest = u64::MAX;
        let mut moved = Instant::now();
        loop {
            let counts = self.delivery.queues().counts(queue).await?;
            if counts.dead_pending < fewest {
                fewest = counts.dead_pending;
                moved = Instant::now();
            }
            if fewest == 0 || moved.elapsed() >= LETTERS_STUCK {
                return Ok(counts);
            }
            sleep(LETTERS_CHECK).await;
        }
    }
}
