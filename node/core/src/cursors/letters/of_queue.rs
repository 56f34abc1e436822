//! The dead letters of a queue: routed through its dead-letter exchange, with their death in `x-death`.
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use model::controller::topology::Queue;
use model::cursor::ackset::{AckSet, CursorId};
use model::limits::DEAD_TARGETS_MAX;
use tokio::time::sleep;

use super::{BACKOFF, Outbox};
use crate::access::Permit;
use crate::base::message::{Content, Death};
use crate::cursors::{CURSOR, Cursors, Handle, Message, PublishError, PublishOptions, Topology};

pub(in crate::cursors) struct OfQueue<'a> {
    pub(in crate::cursors) cursors: &'a Cursors,
    pub(in crate::cursors) handle: &'a Handle,
    pub(in crate::cursors) topology: &'a dyn Topology,
    /// This round has brought the image up to date.
    pub(in crate::cursors) is_current: bool,
}

impl Outbox for OfQueue<'_> {
    fn number(&self) -> u32 {
        CURSOR
    }

    fn set<R>(&self, read: impl FnOnce(&AckSet) -> R) -> Option<R> {
        self.handle.cursor(read)
    }

    async fn targets(&mut self, batch: &Bytes, offset: i64) -> Option<Vec<CursorId>> {
        let mut targets = self.route(batch, offset);
        // A stale image may lack a binding that the message needs, so nothing is dropped before it is up to date.
        if targets.is_empty() && !self.is_current {
            self.is_current = self.topology.refresh().await;
            targets = self.is_current.then(|| self.route(batch, offset))?;
        }

        let further = targets.split_off(targets.len().min(DEAD_TARGETS_MAX));
        if !further.is_empty() {
            self.publish(batch, offset, &further).await;
        }
        Some(targets.iter().map(|target| CursorId { group: target.partition_group, queue: CURSOR }).collect())
    }

    fn letter(&self, batch: &Bytes, offset: i64) -> Option<(Bytes, PublishOptions)> {
        let (content, death) = self.dead(batch, offset)?;
        let rules = self.handle.rules();
        let exchange = rules.dead_letter_exchange.as_deref().unwrap_or_default();
        let letter = content.dead(&death, exchange, rules.dead_letter_routing_key.as_deref());
        let options = PublishOptions { priority: content.properties.read().priority, ..PublishOptions::default() };
        Some((letter.to_batch(death.at_ms).ok()?, options))
    }
}

impl OfQueue<'_> {
    fn dead(&self, batch: &Bytes, offset: i64) -> Option<(Content, Death<'_>)> {
        let queue = &self.handle.queue.name;
        let reason = self.set(|set| set.exception(offset).dead)??.reason;
        Some((
            Content::from_batch(batch, offset, queue)?,
            Death { queue, reason, at_ms: self.cursors.clock().wall_ms() },
        ))
    }

    fn route(&self, batch: &Bytes, offset: i64) -> Vec<Arc<Queue>> {
        let Some((content, death)) = self.dead(batch, offset) else { return Vec::new() };
        self.topology.route_letter(&self.handle.queue, &self.handle.rules(), &death, &content)
    }

    /// Publishes a dead letter to the targets that the outbox has no room for. A new leader may do so again.
    async fn publish(&self, batch: &Bytes, offset: i64, targets: &[Arc<Queue>]) {
        let Some((batch, options)) = self.letter(batch, offset) else { return };
        let message = Message { batch, options, unconfirmed: true };
        let sent = targets.iter().map(async |target| {
            let publish = || self.cursors.publish_to(Permit::node(target.clone()), message.clone());
            while publish().await.is_err_and(|error| error != PublishError::NotFound) {
                sleep(BACKOFF.longest()).await;
            }
        });
        join_all(sent).await;
    }
}
