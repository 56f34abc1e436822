//! Publishing and consuming for this node's clients, wherever the queue's leader is. Each queue gets one link on first
//! use, which tracks deliveries until their settlement is committed.
mod holder;
mod link;
mod state;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use model::GroupId;
use model::controller::Image;
use model::controller::topology::Queue;
use tokio::time::timeout;

pub(super) use self::link::Link;
pub use self::link::Subscription;
use super::Queues;
use super::types::{ConsumeError, ConsumerSpec, Delivered, Events, Message, PublishError};
use crate::access::{Permit, Read, Write};
use crate::peer::queues::{QueueCounts, Request, Response};

/// How long a publish with a confirm waits for a leader, and any publish for the leader's response.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);
/// How long other client requests wait for the leader.
const ANSWER: Duration = Duration::from_secs(10);
/// How long a change of the image may take to reach a live node.
const NEWS: Duration = Duration::from_millis(500);

/// The result of a get.
#[derive(Debug)]
pub struct Got {
    pub delivered: Delivered,
    /// Messages that are still ready.
    pub remaining: u64,
    /// Settles the message; dropping it requeues the message.
    pub subscription: Subscription,
}

impl Queues {
    /// Sends a message to one queue, without the checks of [`Queues::admit`]. Messages are queued in the order of the
    /// calls, and done when a majority has them. Dropping the future takes nothing back.
    pub fn publish_to(
        &self,
        queue: Permit<Write, Arc<Queue>>,
        message: Message,
    ) -> BoxFuture<'static, Result<(), PublishError>> {
        let outcome = self.link(&queue).publish(message);
        let queues = self.clone();
        Box::pin(async move {
            let gone = || PublishError::Unavailable("this node is stopping".to_owned());
            match outcome?.await.unwrap_or_else(|_| Err(gone())) {
                // A publish that failed because its queue was deleted reports the deletion.
                Err(PublishError::Unavailable(_)) if queues.is_deleted_within(&queue, NEWS).await => {
                    Err(PublishError::NotFound)
                }
                published => published,
            }
        })
    }

    /// Starts a consumer that receives through `events`. Dropping the subscription requeues its unsettled messages.
    pub async fn consume(
        &self,
        queue: &Permit<Read, Arc<Queue>>,
        spec: ConsumerSpec,
        events: Events,
    ) -> Result<Subscription, ConsumeError> {
        let link = self.link(queue);
        let answered = async {
            link.verdicts_committed().await;
            let (subscription, joined) = link.join(&spec, events)?;
            joined.await.map_err(|_dropped| ConsumeError::NotFound)??;
            Ok(subscription)
        };
        timeout(ANSWER, answered).await.unwrap_or_else(|_elapsed| Err(late()))
    }

    /// One message, if one is ready.
    pub async fn get(&self, queue: &Permit<Read, Arc<Queue>>) -> Result<Option<Got>, ConsumeError> {
        let link = self.link(queue);
        let answered = async {
            link.verdicts_committed().await;
            let (subscription, got) = link.get()?;
            let got = got.await.map_err(|_dropped| ConsumeError::NotFound)??;
            Ok(got.map(|(delivered, remaining)| Got { delivered, remaining, subscription }))
        };
        timeout(ANSWER, answered).await.unwrap_or_else(|_elapsed| Err(late()))
    }

    /// Drops the ready messages and returns their number.
    pub async fn purge(&self, queue: &Permit<Read, Arc<Queue>>) -> Result<u64, ConsumeError> {
        match self.ask_queue(queue, Request::Purge).await?.0 {
            Response::Purged(count) => Ok(count),
            other => Err(ConsumeError::unexpected(&other)),
        }
    }

    /// Messages in the queue by state.
    pub async fn counts(&self, queue: &Arc<Queue>) -> Result<QueueCounts, ConsumeError> {
        match self.ask_queue(queue, Request::Count).await?.0 {
            Response::Counted(counts) => Ok(counts),
            other => Err(ConsumeError::unexpected(&other)),
        }
    }

    /// Asks the leader until it answers. The answer includes what this node's consumers did before the call.
    pub(super) async fn ask_queue(
        &self,
        queue: &Arc<Queue>,
        request: Request,
    ) -> Result<(Response, Vec<Bytes>), ConsumeError> {
        let answered = async {
            if let Some(link) = self.linked(queue.partition_group) {
                link.verdicts_committed().await;
                link.consumers_reported().await;
            }

            let mut pauses = link::PAUSES;
            loop {
                if self.is_over(queue) {
                    return Err(ConsumeError::NotFound);
                }
                if let Some(leader) = self.router.leader(queue.partition_group).node
                    && let Ok((response, parts)) =
                        self.send_request(leader, queue.partition_group, request.clone(), Vec::new()).await
                    && response != Response::NotHere
                {
                    return Ok((response, parts));
                }
                tokio::time::sleep(pauses.take()).await;
            }
        };
        timeout(ANSWER, answered).await.unwrap_or_else(|_elapsed| Err(late()))
    }

    /// Whether the queue does not exist any more, as far as this node knows.
    pub(super) fn is_over(&self, queue: &Queue) -> bool {
        is_deleted(&self.image.borrow(), queue)
    }

    /// Waits briefly for the image to show the queue as deleted: the leader may learn of a deletion before this node
    /// does.
    pub async fn is_deleted_within(&self, queue: &Queue, within: Duration) -> bool {
        let mut image = self.image.clone();
        matches!(timeout(within, image.wait_for(|image| is_deleted(image, queue))).await, Ok(Ok(_)))
    }

    fn link(&self, queue: &Arc<Queue>) -> Arc<Link> {
        let queues = &self.0;
        let mut links = queues.links.lock();
        let link = links.entry(queue.partition_group).or_insert_with(|| {
            let link = Link::new(self.clone(), queue.clone(), queues.session());
            queues.work("queue link", link.clone().run());
            link
        });
        link.clone()
    }

    pub(super) fn linked(&self, group: GroupId) -> Option<Arc<Link>> {
        self.0.links.lock().get(&group).cloned()
    }
}

fn is_deleted(image: &Image, queue: &Queue) -> bool {
    image.queue_of_topic(queue.topic).is_none_or(|known| known.partition_group != queue.partition_group)
}

fn late() -> ConsumeError {
    ConsumeError::Unavailable("it has no leader, or its leader is too slow".to_owned())
}
