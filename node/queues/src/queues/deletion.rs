//! Deletes a queue for a client (`queue.delete`), or because the connection that owns the queue has closed.
//!
//! One command to the controller deletes a queue, but the controller knows nothing about the queue's consumers and
//! messages. [`QueueDeletion`] therefore first asks the queue's leader how many of each the queue has. It waits until
//! the queue has sent its pending dead letters to their target queues, because the deletion would discard them. It then
//! checks the conditions `if-unused` and `if-empty`, and proposes the deletion. A Redis or NATS stream belongs to its
//! own protocol, and is never deleted here.
//!
//! The check and the deletion are not atomic: a message that arrives between them is deleted with the queue. If the
//! dead letters make no progress for a few seconds (`LETTERS_STUCK`), the deletion discards them, unless `if-empty` is
//! set. If the leader does not respond, a client's deletion fails and the queue remains.
use std::sync::Arc;
use std::time::Duration;

use model::controller::topology::{KindRejection, LogOperation, Queue};
use node_base::retry::Retry;
use node_cluster::Cluster;
use node_cluster::access::{Caller, Configure, Permit};
use node_delivery::{Delivery, StreamError, StreamHandle};

use super::{ConsumeError, QueueCounts, QueueTopology, TopologyFailure};

/// How long the deletion of a queue waits for progress in sending the queue's dead letters to their target queues. The
/// timeout is long enough for a target queue to elect a new leader.
const LETTERS_STUCK: Duration = Duration::from_secs(5);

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

    /// Deletes a queue unless the client's `if-unused` or `if-empty` condition forbids it. Returns the number of ready
    /// messages that the queue had.
    pub async fn delete_queue_if(
        &self,
        caller: &Caller,
        queue: &Permit<Configure, Arc<Queue>>,
        conditions: DeleteIf,
    ) -> Result<u64, NotDeleted> {
        self.cluster.image().check_kind(queue, LogOperation::AmqpDelete)?;

        // Deleting a queue may have to wait for the client's rate limit and for a controller election. Wait before
        // checking `if-unused` and `if-empty`, or the queue could gain consumers or messages between the check and the
        // deletion.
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

        // This deletion has already counted toward the client's rate limit. Delete the queue under the node's own
        // identity, so that the client is not throttled twice.
        self.delete_unconditionally(&Caller::owner(), queue).await?;
        Ok(counts.ready)
    }

    /// Deletes a queue even if it has consumers, messages or unsent dead letters. Fails if the name belongs to a
    /// Redis or NATS stream.
    pub async fn delete_unconditionally(
        &self,
        caller: &Caller,
        queue: &Permit<Configure, Arc<Queue>>,
    ) -> Result<(), NotDeleted> {
        self.cluster.access().throttle_of(caller).mutate().await;
        self.cluster.image().check_kind(queue, LogOperation::AmqpDelete)?;
        Ok(self.topology.delete_this_queue(queue).await?)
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

    /// Waits until a queue has sent all its dead letters to their target queues, or until the sending stalls. Returns
    /// the numbers of messages and consumers that the queue has at that time.
    async fn counts_after_letters(&self, queue: &Arc<Queue>) -> Result<QueueCounts, ConsumeError> {
        let mut fewest = u64::MAX;
        let mut retry = Retry::POLL.within(LETTERS_STUCK);
        loop {
            let counts = self.delivery.queues().counts(queue).await?;
            if counts.dead_pending < fewest {
                fewest = counts.dead_pending;
                retry = Retry::POLL.within(LETTERS_STUCK);
            }
            if fewest == 0 || !retry.again().await {
                return Ok(counts);
            }
        }
    }
}
