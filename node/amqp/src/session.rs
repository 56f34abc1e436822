//! What the channels of one connection share: user, quotas, output, exclusive queues, and streams taken for queues.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::TopicId;
use model::controller::security::Resource;
use model::controller::topology::{Owner, Queue};
use node_base::message::envelope::FrameLimit;
use node_base::message::is_marked;
use node_cluster::access::{Action, Caller, Forbidden, Guarded, Permit, Throttle};
use node_delivery::Acknowledgers;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::output::Output;
use super::{AmqpHandles, Shared};

/// How long closing waits for each exclusive queue's deletion, which then continues in the background.
const QUEUES_GONE: Duration = Duration::from_secs(5);

pub struct Session {
    pub shared: Arc<Shared>,
    pub output: Arc<Output>,
    pub caller: Arc<Caller>,
    pub throttle: Throttle,
    pub acknowledgers: Acknowledgers,
    pub vhost: Arc<str>,
    /// The client has the capability `consumer_cancel_notify`.
    pub cancels_notified: bool,
    /// The client is Flotilla's library. It wants the bit `requeue` set in the nack of a message whose only queue is
    /// full, reads properties of any length, and counts attempts by `x-delivery-count` in every queue.
    pub is_library: bool,
    /// The client closes its connection at a frame above `frame_max`.
    enforces_frame_max: bool,
    /// The owner that marks this connection's exclusive queues.
    pub owner: Owner,
    exclusive: Mutex<BTreeMap<TopicId, Arc<Queue>>>,
    /// The streams that the client has declared as ordinary queues.
    taken_for_queues: Mutex<BTreeSet<TopicId>>,
}

impl Session {
    pub fn new(
        shared: Arc<Shared>,
        output: Arc<Output>,
        caller: Caller,
        vhost: String,
        cancels_notified: bool,
        is_library: bool,
        enforces_frame_max: bool,
    ) -> Self {
        let owner = shared.handles.queues.topology().owner(shared.next_connection());
        let throttle = shared.handles.access.throttle_of(&caller);
        Self {
            shared,
            output,
            caller: Arc::new(caller),
            throttle,
            acknowledgers: Acknowledgers::default(),
            vhost: vhost.into(),
            cancels_notified,
            is_library,
            enforces_frame_max,
            owner,
            exclusive: Mutex::default(),
            taken_for_queues: Mutex::default(),
        }
    }

    pub fn handles(&self) -> &AmqpHandles {
        &self.shared.handles
    }

    /// The limit for the properties of a message of `batch`.
    pub fn frame_limit(&self, batch: &[u8]) -> FrameLimit {
        if self.is_library {
            return FrameLimit::NONE;
        }
        let exempts_published = !self.enforces_frame_max && is_marked(batch);
        FrameLimit { bytes_max: self.output.frame_bytes_max(), exempts_published }
    }

    pub fn authorize<A: Action, T: Guarded>(&self, action: A, guarded: T) -> Result<Permit<A, T>, Forbidden> {
        self.handles().access.authorize(&self.caller, action, guarded)
    }

    /// Records in the audit log that the client has deleted something.
    pub fn note_deletion(&self, deleted: Resource<'_>) {
        self.handles().access.note_change(&self.caller, format_args!("delete {deleted}"));
    }

    /// This queue ends with the connection.
    pub fn own(&self, queue: &Arc<Queue>) {
        self.exclusive.lock().insert(queue.topic, queue.clone());
    }

    pub fn note_taken_for_queue(&self, stream: &Queue) {
        let mut taken = self.taken_for_queues.lock();
        // Deleted streams are dropped whenever the set has doubled, which bounds it.
        if taken.insert(stream.topic) && taken.len().is_power_of_two() {
            let image = self.handles().image();
            taken.retain(|topic| image.topic_by_id(*topic).is_some());
        }
    }

    pub fn takes_for_queue(&self, stream: &Queue) -> bool {
        self.taken_for_queues.lock().contains(&stream.topic)
    }

    /// Waits during a disk alarm. A publisher without confirms would not notice rejections, so it is blocked, as in
    /// RabbitMQ.
    pub async fn disks_have_room(&self) {
        let mut low = self.shared.disks_low.clone();
        let _stopping = low.wait_for(|low| !low).await;
    }

    /// Deletes the exclusive queues, as far as that is possible now.
    pub async fn end(&self) {
        let queues: Vec<_> = self.exclusive.lock().values().cloned().collect();
        for queue in queues {
            if let Ok(Ok(())) = timeout(QUEUES_GONE, self.handles().queues.deletion().delete_exclusive(&queue)).await {
                self.exclusive.lock().remove(&queue.topic);
            }
        }
    }
}

/// Hands the remaining exclusive queues to the listener's clean-up: after a failed write [`Session::end`] does not run.
impl Drop for Session {
    fn drop(&mut self) {
        for queue in std::mem::take(&mut *self.exclusive.lock()).into_values() {
            self.shared.left_over.send(queue).ok();
        }
    }
}
