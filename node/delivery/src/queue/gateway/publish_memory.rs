//! Charges the routed copies of messages to their queues, in `Share::Publishes` (ADR 083).
//!
//! A copy waits until it fits into its queue's part of the share, and copies for one queue take turns. A queue is
//! *offline* while this node knows no leader for it. Its copies cannot drain then, so even the first one must fit into
//! its part, and a protocol should not read the messages that would have to wait ([`QueueGateway::holds_up`]).
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use model::controller::topology::Queue;
use node_base::memory::Charge;
use tokio::time::{Instant, sleep, timeout};

use super::{LEADER_TIMEOUT, Link, QueueGateway};
use crate::types::{Message, PublishError};

/// What a copy costs beside its batch, in the gateway and in the leader's append.
const COPY_BYTES: usize = 512;
/// How often a waiting copy checks whether its queue is offline.
const OFFLINE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl QueueGateway {
    /// Like [`Self::reserve`], but does not wait.
    pub fn try_reserve(&self, queue: &Arc<Queue>, message: &Message) -> Option<Charge> {
        let link = self.link(queue);
        let _turn = link.turn.try_lock().ok()?;
        let bytes = message.batch.len() + COPY_BYTES;
        if link.account.held() == 0 && self.is_offline_without_room(&link, bytes) {
            return None;
        }
        link.account.try_take(bytes)
    }

    /// Waits for memory for the copy of `message` in `queue`. If the publisher gets confirms, the wait for an offline
    /// queue fails `LEADER_TIMEOUT` after the message was `received`. The caller must poll the future or drop it.
    pub fn reserve(
        &self,
        queue: Arc<Queue>,
        message: &Message,
        received: Instant,
    ) -> BoxFuture<'static, Result<Charge, PublishError>> {
        let gateway = self.clone();
        let link = self.link(&queue);
        let bytes = message.batch.len() + COPY_BYTES;
        let expires = !message.unconfirmed;
        Box::pin(async move {
            let mut taken = std::pin::pin!(async {
                let _turn = link.turn.lock().await;
                while gateway.is_offline_without_room(&link, bytes) {
                    sleep(OFFLINE_CHECK_INTERVAL).await;
                }
                link.account.take(bytes).await
            });
            loop {
                let offline_wait = gateway.is_offline(&queue).then(|| gateway.0.offline_waits.clone());
                if offline_wait.is_some() && expires && received.elapsed() >= LEADER_TIMEOUT {
                    let reason = "the queue has no leader, and this node's publish buffer for the queue is full";
                    return Err(PublishError::Unavailable(reason.to_owned()));
                }
                if let Ok(charge) = timeout(OFFLINE_CHECK_INTERVAL, &mut taken).await {
                    return Ok(charge);
                }
            }
        })
    }

    /// Whether any copy waits for the memory of an offline queue. Cheap enough for every publish.
    pub fn has_offline_waits(&self) -> bool {
        Arc::strong_count(&self.0.offline_waits) > 1
    }

    /// Whether a message of `bytes` should stay unread, because `queue` is offline and cannot buffer it. Unless the
    /// publisher `has_room` to read ahead, the message would take memory that is kept for clients that make progress.
    pub fn holds_up(&self, queue: &Arc<Queue>, bytes: usize, has_room: bool) -> bool {
        if !self.is_offline(queue) {
            return false;
        }
        let link = self.link(queue);
        !has_room || link.account.room() < bytes + COPY_BYTES || link.turn.try_lock().is_err()
    }

    fn is_offline_without_room(&self, link: &Link, bytes: usize) -> bool {
        link.account.room() < bytes && self.is_offline(link.queue())
    }

    fn is_offline(&self, queue: &Queue) -> bool {
        self.0.context.router.leader(queue.partition_group).node.is_none()
    }
}
