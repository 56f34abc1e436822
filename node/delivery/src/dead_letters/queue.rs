//! Routes the dead letters of a queue through its dead-letter exchange, and records the cause in the `x-death` header.
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use model::GroupId;
use model::controller::topology::Queue;
use model::cursor::ackset::{AckSet, CursorId};
use model::limits::DEAD_TARGETS_MAX;
use node_base::message::{Content, Death};
use node_cluster::access::Permit;
use tokio::time::sleep;

use super::{BACKOFF, Outbox};
use crate::queue::gateway::QueueGateway;
use crate::served_log::{CURSOR, ServedLog};
use crate::{Message, PublishError, PublishOptions, Topology};

pub(crate) struct QueueOutbox<'a> {
    pub(crate) gateway: &'a QueueGateway,
    pub(crate) log: &'a ServedLog,
    pub(crate) topology: &'a dyn Topology,
    /// Whether the metadata image has already been refreshed during this pass over the dead messages.
    pub(crate) is_current: bool,
}

impl Outbox for QueueOutbox<'_> {
    fn number(&self) -> u32 {
        CURSOR
    }

    fn set<R>(&self, read: impl FnOnce(&AckSet) -> R) -> Option<R> {
        self.log.cursor(read)
    }

    async fn targets(&mut self, batch: &Bytes, offset: i64) -> Option<Vec<CursorId>> {
        let mut targets = self.route(batch, offset);
        // A stale metadata image may lack a binding, so refresh the image before dropping a message as unroutable.
        if targets.is_empty() && !self.is_current {
            self.is_current = self.topology.refresh().await;
            targets = self.is_current.then(|| self.route(batch, offset))?;
        }

        // The outbox stores a limited number of targets per message. The others get an ordinary publish, in two groups
        // because JetStream streams need a different encoding.
        let further = targets.split_off(targets.len().min(DEAD_TARGETS_MAX));
        let (with_subjects, others): (Vec<_>, Vec<_>) =
            further.into_iter().partition(|target| target.kind().has_subjects());
        self.publish(batch, offset, &with_subjects).await;
        self.publish(batch, offset, &others).await;
        Some(targets.iter().map(|target| CursorId { group: target.partition_group, queue: CURSOR }).collect())
    }

    fn dead_letter(&self, batch: &Bytes, offset: i64, target: GroupId) -> Option<(Bytes, PublishOptions)> {
        let (content, death) = self.dead(batch, offset)?;
        let rules = self.log.rules();
        let exchange = rules.dead_letter_exchange.as_deref().unwrap_or_default();
        let mut letter = content.dead(&death, exchange, rules.dead_letter_routing_key.as_deref());

        // A JetStream stream would use the record's key as the subject, instead of the subject by which the dead letter
        // was routed.
        let image = self.log.context.image();
        let queue = image.partition_of_group(target).and_then(|(topic, _)| image.queue_of_topic(topic.id));
        if queue.is_some_and(|queue| queue.kind().has_subjects()) {
            letter.key = None;
        }

        let options = PublishOptions { priority: content.properties.read().priority, ..PublishOptions::default() };
        Some((letter.to_batch(death.at_ms).ok()?, options))
    }
}

impl QueueOutbox<'_> {
    fn dead(&self, batch: &Bytes, offset: i64) -> Option<(Content, Death<'_>)> {
        let queue = &self.log.queue.name;
        let reason = self.set(|set| set.exception(offset).dead)??.reason;
        Some((
            Content::from_batch(batch, offset, queue)?,
            Death { queue, reason, at_ms: self.log.context.clock().stamp_ms() },
        ))
    }

    fn route(&self, batch: &Bytes, offset: i64) -> Vec<Arc<Queue>> {
        let Some((content, death)) = self.dead(batch, offset) else { return Vec::new() };
        self.topology.route_dead_letter(&self.log.queue, &self.log.rules(), &death, &content)
    }

    /// Publishes a dead letter directly to targets that do not fit into the replicated outbox, retrying until each has
    /// accepted it or is deleted. A new leader may publish the dead letter again. The message is encoded once, so
    /// either all of `targets` or none must have subjects.
    async fn publish(&self, batch: &Bytes, offset: i64, targets: &[Arc<Queue>]) {
        let Some(first) = targets.first() else { return };
        let Some((batch, options)) = self.dead_letter(batch, offset, first.partition_group) else { return };
        let message = Message { batch, options, unconfirmed: true, allows_duplicate: true };
        let sent = targets.iter().map(async |target| {
            let publish = || self.gateway.publish_to(Permit::node(target.clone()), message.clone());
            while publish().await.is_err_and(|error| error != PublishError::NotFound) {
                sleep(BACKOFF.longest()).await;
            }
        });
        join_all(sent).await;
    }
}
