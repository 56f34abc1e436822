//! Publishing and consuming for this node's clients, wherever the queue's leader is. Each queue gets one link on first
//! use, which tracks deliveries until their settlement is committed.
mod holder;
mod link;
mod state;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, TryFutureExt};
use model::GroupId;
use model::controller::topology::Queue;
use model::stream::{Position, WantedId};
use parking_lot::Mutex;
use tokio::time::timeout;

pub use self::link::Subscription;
pub(crate) use self::link::{BACKOFF, Link};
use crate::access::{Permit, Read, Write};
use crate::delivery::context::DeliveryContext;
use crate::delivery::types::{ConsumeError, ConsumerSpec, Delivered, Events, Message, PublishError};
use crate::rpc::queues::{QueueCounts, Request, Response};

/// How long a publish with a confirm waits for a leader, and any publish for the leader's response.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long other client requests wait for the leader.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a change of the image may take to reach a live node.
pub(crate) const METADATA_TIMEOUT: Duration = Duration::from_millis(500);

/// A partition and a queue that comes to live in it have a link each.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LinkKey {
    group: GroupId,
    is_partition: bool,
}

/// The result of a get.
#[derive(Debug)]
pub struct GetResult {
    pub delivered: Delivered,
    /// Messages that are still ready.
    pub remaining: u64,
    /// Settles the message; dropping it requeues the message.
    pub subscription: Subscription,
}

/// Publishes to queues and consumes from them for this node's clients. Cheap to clone.
#[derive(Clone)]
pub struct QueueGateway(Arc<Inner>);

struct Inner {
    context: DeliveryContext,
    links: Mutex<BTreeMap<LinkKey, Arc<Link>>>,
}

impl QueueGateway {
    pub(crate) fn new(context: DeliveryContext) -> Self {
        Self(Arc::new(Inner { context, links: Mutex::default() }))
    }

    /// Sends a message to one queue, without the checks of `Queues::admit`. Messages are queued in the order of the
    /// calls, and done when a majority has them. Dropping the future takes nothing back.
    pub fn publish_to(
        &self,
        queue: Permit<Write, Arc<Queue>>,
        message: Message,
    ) -> BoxFuture<'static, Result<(), PublishError>> {
        Box::pin(self.publish(queue.into_inner(), message, None).map_ok(drop))
    }

    /// The position is known if `id` is set.
    pub(crate) fn publish(
        &self,
        queue: Arc<Queue>,
        message: Message,
        id: Option<WantedId>,
    ) -> impl Future<Output = Result<Option<Position>, PublishError>> + use<> {
        let outcome = self.link(&queue).publish(message, id);
        let context = self.0.context.clone();
        async move {
            let gone = || PublishError::Unavailable("this node is stopping".to_owned());
            match outcome?.await.unwrap_or_else(|_| Err(gone())) {
                // A publish that failed because its queue was deleted reports the deletion.
                Err(PublishError::Unavailable(_)) if context.is_deleted_within(&queue, METADATA_TIMEOUT).await => {
                    Err(PublishError::NotFound)
                }
                published => published,
            }
        }
    }

    /// Waits for publishes whose publisher has gone, so that they keep their share of the budget until they are done.
    pub fn finish_publishes(&self, publishes: impl Future<Output = ()> + Send + 'static) {
        self.0.context.work("orphaned publishes", publishes);
    }

    /// Starts a consumer that receives through `events`. Dropping the subscription requeues its unsettled messages.
    pub async fn consume(
        &self,
        queue: &Permit<Read, Arc<Queue>>,
        spec: ConsumerSpec,
        events: Events,
    ) -> Result<Subscription, ConsumeError> {
        require_cursor(queue)?;
        let link = self.link(queue);
        let answered = async {
            link.verdicts_committed().await;
            let (subscription, joined) = link.join(&spec, events)?;
            joined.await.map_err(|_dropped| ConsumeError::NotFound)??;
            Ok(subscription)
        };
        timeout(REQUEST_TIMEOUT, answered).await.unwrap_or_else(|_elapsed| Err(timeout_error()))
    }

    /// One message, if one is ready.
    pub async fn get(&self, queue: &Permit<Read, Arc<Queue>>) -> Result<Option<GetResult>, ConsumeError> {
        require_cursor(queue)?;
        let link = self.link(queue);
        let answered = async {
            link.verdicts_committed().await;
            let (subscription, got) = link.get()?;
            let got = got.await.map_err(|_dropped| ConsumeError::NotFound)??;
            Ok(got.map(|(delivered, remaining)| GetResult { delivered, remaining, subscription }))
        };
        timeout(REQUEST_TIMEOUT, answered).await.unwrap_or_else(|_elapsed| Err(timeout_error()))
    }

    /// Drops the ready messages and returns their number.
    pub async fn purge(&self, queue: &Permit<Read, Arc<Queue>>) -> Result<u64, ConsumeError> {
        match self.ask_queue(queue, Request::Purge, &[]).await?.0 {
            Response::Purged(count) => Ok(count),
            other => Err(ConsumeError::unexpected(&other)),
        }
    }

    /// Messages in the queue by state.
    pub async fn counts(&self, queue: &Arc<Queue>) -> Result<QueueCounts, ConsumeError> {
        self.ask_counts(queue, &[]).await
    }

    /// Renews the queue for a declaration. If the queue is being deleted, waits for that and returns `NotFound`.
    pub(crate) async fn renew_queue(&self, queue: &Arc<Queue>) -> Result<QueueCounts, ConsumeError> {
        self.ask_counts(queue, &[Bytes::from_static(b"renew")]).await
    }

    async fn ask_counts(&self, queue: &Arc<Queue>, parts: &[Bytes]) -> Result<QueueCounts, ConsumeError> {
        match self.ask_queue(queue, Request::Count, parts).await?.0 {
            Response::Counted(counts) => Ok(counts),
            other => Err(ConsumeError::unexpected(&other)),
        }
    }

    /// Asks the leader until it answers. The answer includes what this node's consumers did before the call.
    pub(crate) async fn ask_queue(
        &self,
        queue: &Arc<Queue>,
        request: Request,
        parts: &[Bytes],
    ) -> Result<(Response, Vec<Bytes>), ConsumeError> {
        if !matches!(request, Request::Count) {
            require_cursor(queue)?;
        }

        let answered = async {
            if let Some(link) = self.linked(queue.partition_group) {
                link.verdicts_committed().await;
                link.consumers_reported().await;
            }

            let mut pauses = BACKOFF;
            loop {
                if self.0.context.is_deleted(queue) {
                    return Err(ConsumeError::NotFound);
                }
                if let Some(leader) = self.0.context.router.leader(queue.partition_group).node
                    && let Ok((response, parts)) = self
                        .0
                        .context
                        .send_request(leader, queue.partition_group, request.clone(), parts.to_vec())
                        .await
                    && response != Response::NotHere
                {
                    return Ok((response, parts));
                }
                tokio::time::sleep(pauses.take()).await;
            }
        };
        timeout(REQUEST_TIMEOUT, answered).await.unwrap_or_else(|_elapsed| Err(timeout_error()))
    }

    /// Waits briefly for the image to show the queue as deleted: the leader may learn of a deletion before this node
    /// does.
    pub async fn is_deleted_within(&self, queue: &Queue, within: Duration) -> bool {
        self.0.context.is_deleted_within(queue, within).await
    }

    fn link(&self, queue: &Arc<Queue>) -> Arc<Link> {
        let mut links = self.0.links.lock();
        let key = LinkKey { group: queue.partition_group, is_partition: queue.is_partition() };
        let link = links.entry(key).or_insert_with(|| {
            let link = Link::new(self.0.context.clone(), queue.clone(), self.0.context.session());
            self.0.context.work("queue link", link.clone().run());
            link
        });
        link.clone()
    }

    pub(crate) fn linked(&self, group: GroupId) -> Option<Arc<Link>> {
        self.0.links.lock().get(&LinkKey { group, is_partition: false }).cloned()
    }

    /// The groups of all logs to which this node has a link.
    pub(crate) fn linked_groups(&self) -> Vec<GroupId> {
        self.0.links.lock().keys().map(|key| key.group).collect()
    }

    /// Ends this node's links to the log of `group`, if their queue or topic is deleted.
    pub(crate) fn end_links(&self, group: GroupId) {
        for is_partition in [false, true] {
            let key = LinkKey { group, is_partition };
            let link = self.0.links.lock().get(&key).cloned();
            if let Some(link) = link.filter(|link| self.0.context.is_deleted(link.queue())) {
                self.0.links.lock().remove(&key);
                link.end("the queue was deleted");
            }
        }
    }

    /// Drops all links when the node stops.
    pub(crate) fn drop_links(&self) {
        let links = std::mem::take(&mut *self.0.links.lock());
        drop(links);
    }
}

/// Refuses a stream, for whatever needs the cursor of a queue.
pub fn require_cursor(queue: &Queue) -> Result<(), ConsumeError> {
    if queue.is_stream() { Err(ConsumeError::Stream) } else { Ok(()) }
}

pub(crate) fn timeout_error() -> ConsumeError {
    ConsumeError::Unavailable("the queue has no leader, or its leader did not respond in time".to_owned())
}
