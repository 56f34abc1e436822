//! Deletes a queue for a client (`queue.delete`), or because the connection that owns the queue has closed.
//!
//! `QueueTopology` can delete a queue with one controller command, but the controller knows nothing about the queue's
//! consumers and messages. [`QueueDeletion`] therefore first asks the queue's leader for its counts. It waits until the
//! pending dead letters have reached their target queues, because the deletion would discard them. It then checks the
//! conditions `if-unused` and `if-empty`, checks that the queue is not a sealed stream, and proposes the deletion.
//!
//! The check and the deletion are not atomic: a message that arrives between them is deleted with the queue. If the
//! dead letters make no progress for `LETTERS_STUCK`, the deletion proceeds without them, unless `if-empty` is set. If
//! the leader does not respond, `delete_queue_if` fails and the queue remains.
use std::sync::Arc;
use std::time::Duration;

use model::controller::topology::{KindRejection, LogOperation, Queue};
use node_cluster::Cluster;
use node_cluster::access::{Caller, Configure, Permit};
use node_delivery::{Delivery, StreamError, StreamHandle};
use tokio::time::{Instant, sleep};

use super::{ConsumeError, QueueCounts, QueueTopology, TopologyFailure};

/// How long the deletion of a queue waits for progress in sending the queue's dead letters to their target queues. The
/// timeout is long enough for a target queue to elect a new leader.
const LETTERS_STUCK: Duration = Duration::from_secs(5);
/// The interval at which the deletion of a queue counts the dead letters that the queue has yet to send.
const LETTERS_CHECK: Duration = Duration::from_millis(10);

/// The conditions `if-unused` and `if-empty` of AMQP's `queue.delete`.
#[derive(Clone, Copy, Debug, Default)]
pub struct DeleteIf {
    /// Delete the queue only if it has no consumer of any protocol.
    pub unused: bool,
    /// Delete the queue only if it has no ready messages, delayed messages or pending dead letters. Unacknowledged
    /// messages do not count.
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

/// Deletes queues, after checking `if-unused` and `if-empty` and waiting until a queue has sent its dead letters.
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

    /// Deletes the queue if it meets `conditions`, and returns the number of ready messages that it had.
    pub async fn delete_queue_if(
        &self,
        caller: &Caller,
        queue: &Permit<Configure, Arc<Queue>>,
        conditions: DeleteIf,
    ) -> Result<u64, NotDeleted> {
        // Wait for the caller's rate quota and for a controller leader before checking the conditions. Otherwise, the
        // queue could gain consumers or messages during a long wait between the check and the deletion.
        self.cluster.access().throttle_of(caller).mutate().await;
        if (conditions.unused || conditions.empty) && !Box::pin(self.cluster.check_image_now()).await {
            return Err(TopologyFailure::Unavailable("this node cannot reach the controller".to_owned()).into());
        }

        let counts = self.counts_after_letters(queue).await?;
        if conditions.unused && (counts.consumers > 0 || self.has_other_consumers(queue).await?) {
            return Err(NotDeleted::InUse(Arc::clone(queue)));
        }
        if conditions.empty && counts.ready + counts.delayed + counts.dead_pending > 0 {
            return Err(NotDeleted::NotEmpty(Arc::clone(queue)));
        }

        // This function has already charged the caller's rate quota. Delete under the node's own identity, so that the
        // caller is not throttled twice.
        self.delete_unconditionally(&Caller::owner(), queue).await?;
        Ok(counts.ready)
    }

    /// Deletes the queue without asking its leader, and so without waiting for pending dead letters. Fails for the
    /// kinds of log that RabbitMQ clients must not delete, such as a NATS bucket or a sealed JetStream stream.
    pub async fn delete_unconditionally(
        &self,
        caller: &Caller,
        queue: &Permit<Configure, Arc<Queue>>,
    ) -> Result<(), NotDeleted> {
        self.cluster.access().throttle_of(caller).mutate().await;
        self.learn_seal(queue).await?;
        self.cluster.image().check_kind(queue, LogOperation::AmqpDelete)?;
        Ok(self.topology.delete_this_queue(queue).await?)
    }

    /// Refreshes this node's copy of the cluster metadata if `queue` is a JetStream stream or a NATS key-value bucket.
    /// A client of another node may just have sealed the stream (made it read-only), which forbids its deletion.
    pub(super) async fn learn_seal(&self, queue: &Queue) -> Result<(), TopologyFailure> {
        if queue.kind().has_subjects() && !Box::pin(self.cluster.check_image()).await {
            return Err(TopologyFailure::Unavailable("this node cannot reach the controller".to_owned()));
        }
        Ok(())
    }

    /// Deletes an exclusive queue whose connection has closed, after waiting for its pending dead letters. The queue is
    /// deleted even if its leader does not respond.
    pub async fn delete_exclusive(&self, queue: &Arc<Queue>) -> Result<(), TopologyFailure> {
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

    /// Waits until the queue has no pending dead letters, or until their number has not decreased for `LETTERS_STUCK`.
    /// Returns the queue's counts at that time.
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
