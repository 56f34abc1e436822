//! The services that all delivery components of a node share: access to logs and to the cluster, the queue of the
//! gateway's tasks, and the transport for requests between gateways and leaders.
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use model::controller::Image;
use model::controller::topology::Queue;
use model::cursor::ackset::AckSet;
use model::{GroupId, NodeId};
use node_base::router::LocalPartition;
use node_base::tasks::Task;
use node_cluster::forwarding::unless_replaced;
use node_cluster::log::Log;
use node_cluster::{Base, Cluster, PeerCallError};
use node_peer::rpc::log_requests::LogRequest;
use node_peer::rpc::streams::CallError;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::key_order::budget::KeyBudget;
use crate::push_memory::PushMemory;
use crate::queue::now::Now;
use crate::records::RecordFetcher;

/// The number that identifies a queue's own, unnamed cursor among the cursors of its log.
pub(crate) const CURSOR: u32 = 0;
/// How long a request to a replaced leader stays pending. This exceeds the silence after which a connection is closed.
const ABANDONED_TIMEOUT: Duration = Duration::from_secs(10);

/// The leader's response to one attempt of a request with the output `T`, or the reason why there is no response.
pub(crate) type Attempt<T> = Result<Result<T, CallError>, PeerCallError>;

/// The services of this node that every delivery component uses. Cheap to clone.
#[derive(Clone)]
pub(crate) struct DeliveryContext(Arc<Inner>);

struct Inner {
    log: Log,
    cluster: Cluster,
    session: u64,
    records: RecordFetcher,
    key_budget: KeyBudget,
    push_memory: PushMemory,
    work: mpsc::UnboundedSender<Task>,
}

impl Deref for DeliveryContext {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.0.log
    }
}

impl DeliveryContext {
    /// Returns the context, and the receiver of the tasks that `work` submits.
    pub(crate) fn new(log: Log, cluster: Cluster) -> (Self, mpsc::UnboundedReceiver<Task>) {
        let (work, receiver) = mpsc::unbounded_channel();
        let session = rand::random();
        let records = RecordFetcher::new(log.clone());
        let push_memory = PushMemory::new(log.memory.clone());
        let inner = Inner { log, cluster, session, records, key_budget: KeyBudget::default(), push_memory, work };
        (Self(Arc::new(inner)), receiver)
    }

    pub(crate) fn node_logs(&self) -> &Log {
        &self.0.log
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.0.cluster
    }

    /// Returns the random number that distinguishes this run of the node's process from earlier runs.
    pub(crate) fn session(&self) -> u64 {
        self.0.session
    }

    pub(crate) fn records(&self) -> &RecordFetcher {
        &self.0.records
    }

    pub(crate) fn key_budget(&self) -> &KeyBudget {
        &self.0.key_budget
    }

    pub(crate) fn push_memory(&self) -> &PushMemory {
        &self.0.push_memory
    }

    /// Runs `work` as a task of this node's gateway (`gateway_tasks.rs`), which is aborted when the node stops.
    ///
    /// A panic stops the node instead of restarting the task. If a gateway's link to a queue restarted, the link would
    /// reuse its publish sequence numbers, and the leader would mistake new messages for duplicates.
    pub(crate) fn work(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        let _stopping = self.0.work.send(self.tasks.finite(name, work));
    }

    /// Asks the actor of a plain topic partition to start its delivery loops, and does not wait for them.
    pub(crate) fn start_serving(&self, group: GroupId) {
        if let Some(local) = self.router.local(group) {
            local.inbox().request_delivery();
        }
    }

    /// Sends `request` to the leader of its log, which may be this node. The request is queued before this returns. Its
    /// outcome is unknown if another node takes over before `leader` responds.
    pub(crate) fn send_to_leader<R: LogRequest>(
        &self,
        leader: NodeId,
        request: R,
    ) -> BoxFuture<'static, Attempt<R::Output>> {
        let group = request.group();
        let mut sent = self.peers.start_request(leader, request);
        let context = self.clone();
        Box::pin(async move {
            if let Some(response) = unless_replaced(&context.router, group, leader, &mut sent).await {
                return response;
            }

            // A silent connection is closed only while a request is pending. If it stayed open, TCP could deliver this
            // request minutes later, when the node may lead again.
            if leader != context.node_id() {
                context.work("abandoned request", async move {
                    let _too_late = timeout(ABANDONED_TIMEOUT, sent).await;
                });
            }
            Err(PeerCallError::OutcomeUnknown(leader))
        })
    }

    /// Returns whether this node's metadata image lacks the queue, or has another queue in its place.
    pub(crate) fn is_deleted(&self, queue: &Queue) -> bool {
        is_deleted(&self.image.borrow(), queue)
    }

    /// Returns whether the metadata image shows the queue as deleted before `within` has elapsed. The wait is needed
    /// because the queue's leader may learn of a deletion before this node does.
    pub(crate) async fn is_deleted_within(&self, queue: &Queue, within: Duration) -> bool {
        timeout(within, self.deleted(queue)).await.unwrap_or(false)
    }

    /// Waits until the metadata image shows the queue as deleted. Returns `false` if the node stops first.
    pub(crate) async fn deleted(&self, queue: &Queue) -> bool {
        let mut image = self.image.clone();
        image.wait_for(|image| is_deleted(image, queue)).await.is_ok()
    }

    /// Returns whether the controller confirms that the log of `group` has no queue. Waiting alone proves nothing,
    /// because this node may have stopped receiving metadata.
    pub(crate) async fn is_confirmed_without_queue(&self, group: GroupId) -> bool {
        let Some(image) = self.confirmed_image().await else { return false };
        image.partition_of_group(group).is_none_or(|(topic, _)| image.queue_of_topic(topic.id).is_none())
    }

    /// Returns whether, by local knowledge, the replica is an up-to-date leader with a live quorum.
    ///
    /// The Raft role alone is not enough: after a stall, a replica may still consider itself the leader although the
    /// heartbeats of other nodes already name its successor.
    pub(crate) fn is_leader_of(&self, local: &LocalPartition) -> bool {
        local.raft().knows_end()
            && self.router.leads_on(local)
            && self.leader(local.group()).node == Some(self.node_id())
    }

    pub(crate) fn queue_now(&self) -> Now {
        let steady = i64::try_from(self.clock().monotonic().as_millis()).unwrap_or(i64::MAX);
        Now { wall: self.clock().wall_ms(), steady }
    }

    /// Applies `read` to a queue's cursor in the local replica, which may be stale. Meant for reports to operators.
    /// Returns `None` if this node has no replica, or the log has no queue cursor.
    pub(crate) fn read_cursor<R>(&self, group: GroupId, read: impl FnOnce(&AckSet) -> R) -> Option<R> {
        let local = self.router.local(group)?;
        local.raft().partition(|machine| machine.cursor(CURSOR).map(read)).flatten()
    }
}

fn is_deleted(image: &Image, queue: &Queue) -> bool {
    if queue.is_partition() {
        return image.topic_by_id(queue.topic).is_none();
    }
    // A topic can outlive its queue and then become a stream. The Raft group stays the same in that case, so the kind
    // must be compared too.
    let known = image.queue_of_topic(queue.topic);
    known.is_none_or(|known| known.partition_group != queue.partition_group || known.is_stream() != queue.is_stream())
}
