//! The gateway's side of queues: publishes and consumes for this node's clients, whichever node leads the queue.
//!
//! Each queue gets one link on first use, which lasts until the queue is deleted or the node stops. The link tracks
//! deliveries until their settlement is committed, and resends requests after a failover, so consumers stay subscribed
//! when the leader changes. `link.rs` sends the requests, and `state.rs` and `holder.rs` keep the link's state.
//! `publish_memory.rs` keeps one queue from taking the memory of the others.
mod holder;
mod link;
mod publish_memory;
mod state;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, TryFutureExt};
use model::GroupId;
use model::controller::topology::Queue;
use model::stream::{Position, WantedId};
use node_base::memory::Charge;
use node_cluster::PeerCallError;
use node_cluster::access::{Permit, Read, Write};
use node_peer::rpc::log_requests::queues::{CountQueue, PurgeQueue};
use node_peer::rpc::log_requests::{LogRequest, OUTCOME_UNKNOWN, Repeat};
use node_peer::rpc::queues::QueueCounts;
use node_peer::rpc::streams::CallError;
use parking_lot::Mutex;
use tokio::time::timeout;

pub use self::link::Subscription;
pub(crate) use self::link::{BACKOFF, Link};
use crate::consumer_memory::ConsumerMemory;
use crate::context::DeliveryContext;
use crate::types::{ConsumeError, ConsumerAccounts, ConsumerSpec, Delivered, Events, Message, PublishError};

/// How long a publish with a confirm waits for a leader, and how long a small publish waits for the leader's response.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client's request other than a publish waits for the queue's leader.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a change of the metadata image may take to reach a live node.
pub(crate) const METADATA_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of messages that one link has in flight.
pub(crate) const WINDOW_MESSAGES: usize = 4_096;
/// The maximum bytes that one link has in flight. The last request may exceed this limit with a single large message.
pub(crate) const WINDOW_BYTES: usize = 4 << 20;

/// Returns how long a publish request waits for its response while `bytes` are in flight. They get time to cross a link
/// of 1 Mbit/s to the leader and again to a follower. They would otherwise time out and be resent without end.
fn publish_timeout(bytes: usize) -> Duration {
    const ORDINARY_BYTES: usize = 1 << 20;
    const BYTES_PER_SECOND: usize = 64 << 10;
    LEADER_TIMEOUT + Duration::from_secs((bytes.saturating_sub(ORDINARY_BYTES) / BYTES_PER_SECOND) as u64)
}

/// Identifies a link. A log can be addressed both as a topic partition and as a queue, and has a separate link for
/// each.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LinkKey {
    group: GroupId,
    is_partition: bool,
}

/// The message that a `basic.get` has received.
#[derive(Debug)]
pub struct GetResult {
    pub delivered: Delivered,
    /// The number of messages that are still ready in the queue.
    pub remaining: u64,
    /// The handle through which the caller settles the message. Dropping it earlier requeues the message.
    pub subscription: Subscription,
}

/// Publishes to queues and consumes from them for this node's clients. Cheap to clone.
#[derive(Clone)]
pub struct QueueGateway(Arc<Inner>);

struct Inner {
    context: DeliveryContext,
    links: Mutex<BTreeMap<LinkKey, Arc<Link>>>,
    /// Each publish that waits for the memory of an offline queue holds a clone.
    offline_waits: Arc<()>,
}

impl QueueGateway {
    pub(crate) fn new(context: DeliveryContext) -> Self {
        Self(Arc::new(Inner { context, links: Mutex::default(), offline_waits: Arc::default() }))
    }

    /// Publishes a message to one queue, without the checks of `Queues::admit`. Messages are queued in the order of the
    /// calls. The future resolves once the message is committed, and dropping the future does not cancel the publish.
    pub fn publish_to(
        &self,
        queue: Permit<Write, Arc<Queue>>,
        message: Message,
    ) -> BoxFuture<'static, Result<(), PublishError>> {
        self.publish_charged(queue, message, None)
    }

    /// Like [`Self::publish_to`], and keeps the `charge` from [`Self::reserve`] until the publish ends.
    pub fn publish_charged(
        &self,
        queue: Permit<Write, Arc<Queue>>,
        message: Message,
        charge: Option<Charge>,
    ) -> BoxFuture<'static, Result<(), PublishError>> {
        Box::pin(self.publish(queue.into_inner(), message, None, charge).map_ok(drop))
    }

    /// Queues a message on the link to `queue` before it returns. The future resolves once the message is committed,
    /// and yields the record's position if the caller has asked for a stream `id`.
    pub(crate) fn publish(
        &self,
        queue: Arc<Queue>,
        message: Message,
        id: Option<WantedId>,
        charge: Option<Charge>,
    ) -> impl Future<Output = Result<Option<Position>, PublishError>> + use<> {
        let outcome = self.link(&queue).publish(message, id, charge);
        let context = self.0.context.clone();
        async move {
            let gone = || PublishError::Unavailable("this node is stopping".to_owned());
            match outcome?.await.unwrap_or_else(|_| Err(gone())) {
                // The leader may learn of the queue's deletion before this node does. If the deletion is why the
                // publish failed, report that instead of an outage.
                Err(PublishError::Unavailable(_)) if context.is_deleted_within(&queue, METADATA_TIMEOUT).await => {
                    Err(PublishError::NotFound)
                }
                published => published,
            }
        }
    }

    /// Awaits the publishes of a disconnected client in the background, so that they count against the memory budget
    /// until they complete.
    pub fn finish_publishes(&self, publishes: impl Future<Output = ()> + Send + 'static) {
        self.0.context.work("orphaned publishes", publishes);
    }

    /// Starts a consumer (`basic.consume`) that receives its messages through `events`, and waits until the leader has
    /// admitted it. Dropping the subscription requeues the consumer's unsettled messages.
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

    /// Creates the memory of a consumer that reads the log of `queue` without its cursor.
    pub(crate) fn consumer_memory(&self, queue: &Arc<Queue>, accounts: ConsumerAccounts) -> Arc<ConsumerMemory> {
        self.link(queue).consumer_memory(accounts)
    }

    /// Fetches one message (`basic.get`). Returns `None` if no message is ready.
    pub async fn get(&self, queue: &Permit<Read, Arc<Queue>>) -> Result<Option<GetResult>, ConsumeError> {
        require_cursor(queue)?;
        let link = self.link(queue);
        let answered = async {
            // A client that has just requeued a message expects this get to find it.
            link.verdicts_committed().await;
            let (subscription, got) = link.get()?;
            let got = got.await.map_err(|_dropped| ConsumeError::NotFound)??;
            Ok(got.map(|(delivered, remaining)| GetResult { delivered, remaining, subscription }))
        };
        timeout(REQUEST_TIMEOUT, answered).await.unwrap_or_else(|_elapsed| Err(timeout_error()))
    }

    /// Discards the queue's ready messages (`queue.purge`), and returns their number.
    pub async fn purge(&self, queue: &Permit<Read, Arc<Queue>>) -> Result<u64, ConsumeError> {
        require_cursor(queue)?;
        self.ask_queue(queue, PurgeQueue { log: queue.partition_group }).await
    }

    /// Asks the leader how many of the queue's messages are in each state.
    pub async fn counts(&self, queue: &Arc<Queue>) -> Result<QueueCounts, ConsumeError> {
        self.ask_queue(queue, CountQueue { log: queue.partition_group, renews: false }).await
    }

    /// Tells the leader that a client has declared the queue again, which postpones its expiry, and returns the queue's
    /// counts. If the queue is already being deleted, waits for the deletion and returns `NotFound`.
    #[doc(hidden)]
    pub async fn renew_queue(&self, queue: &Arc<Queue>) -> Result<QueueCounts, ConsumeError> {
        self.ask_queue(queue, CountQueue { log: queue.partition_group, renews: true }).await
    }

    /// Sends `request` to the queue's leader, and retries for up to `REQUEST_TIMEOUT`. The response reflects the
    /// requeues, rejections and consumer changes that happened on this node before the call.
    #[doc(hidden)]
    pub async fn ask_queue<R: LogRequest>(&self, queue: &Arc<Queue>, request: R) -> Result<R::Output, ConsumeError> {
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
                if let Some(leader) = self.0.context.router.leader(queue.partition_group).node {
                    match self.0.context.send_to_leader(leader, request.clone()).await {
                        Ok(Ok(output)) => return Ok(output),
                        Ok(Err(CallError::Retry))
                        | Err(PeerCallError::OutcomeUnknown(_) | PeerCallError::Unexpected(_))
                            if matches!(R::REPEAT, Repeat::Never) =>
                        {
                            return Err(ConsumeError::Unavailable(OUTCOME_UNKNOWN.to_owned()));
                        }
                        Ok(Err(_)) | Err(_) => {}
                    }
                }
                tokio::time::sleep(pauses.take()).await;
            }
        };
        timeout(REQUEST_TIMEOUT, answered).await.unwrap_or_else(|_elapsed| Err(timeout_error()))
    }

    /// Returns whether this node's metadata image shows the queue as deleted, waiting up to `within` for that. The
    /// leader may learn of a deletion before this node does.
    pub async fn is_deleted_within(&self, queue: &Queue, within: Duration) -> bool {
        self.0.context.is_deleted_within(queue, within).await
    }

    /// Returns the link to `queue`, and starts it on first use.
    fn link(&self, queue: &Arc<Queue>) -> Arc<Link> {
        let mut links = self.0.links.lock();
        let key = LinkKey { group: queue.partition_group, is_partition: queue.is_partition() };
        let link = links.entry(key).or_insert_with(|| {
            let link = Link::new(self.0.context.clone(), queue.clone(), self.0.context.session());
            let gateway = self.clone();
            let running = link.clone();
            self.0.context.work("queue link", async move {
                // The queue may have left the metadata image before the link existed.
                gateway.end_links(key.group..=key.group);
                running.run().await;
            });
            link
        });
        link.clone()
    }

    /// Returns the link to the queue whose log is `group`, or `None` if this node has not used that queue.
    pub(crate) fn linked(&self, group: GroupId) -> Option<Arc<Link>> {
        self.0.links.lock().get(&LinkKey { group, is_partition: false }).cloned()
    }

    /// Ends this node's links to the logs of `groups`, if their queue or topic is deleted.
    pub(crate) fn end_links(&self, groups: RangeInclusive<GroupId>) {
        let (first, last) = groups.into_inner();
        let keys = LinkKey { group: first, is_partition: false }..=LinkKey { group: last, is_partition: true };
        let is_deleted = |link: &Link| self.0.context.is_deleted(link.queue());
        let deleted: Vec<_> = self.0.links.lock().extract_if(keys, |_, link| is_deleted(link)).collect();
        deleted.into_iter().for_each(|(_, link)| link.end("the queue was deleted"));
    }

    /// Takes the messages of the queue whose log is `group` away from this node's consumers, for a recovery.
    #[doc(hidden)]
    pub fn void_deliveries(&self, group: GroupId) {
        if let Some(link) = self.linked(group) {
            link.void_deliveries();
        }
    }

    /// Drops all links when the node stops.
    pub(crate) fn drop_links(&self) {
        let links = std::mem::take(&mut *self.0.links.lock());
        drop(links);
    }
}

/// Fails if `queue` is a stream. A stream lacks the queue cursor that operations such as get and purge need.
pub fn require_cursor(queue: &Queue) -> Result<(), ConsumeError> {
    if queue.is_stream() { Err(ConsumeError::Stream) } else { Ok(()) }
}

pub(crate) fn timeout_error() -> ConsumeError {
    ConsumeError::Unavailable("the queue has no leader, or its leader did not respond in time".to_owned())
}
