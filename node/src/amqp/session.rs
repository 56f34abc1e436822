//! What the channels of one connection share: who it is, where they write, and the queues that end with it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use model::TopicId;
use model::controller::topology::{Owner, Queue};
use tokio::time::timeout;

use super::outbox::Outbox;
use super::{Rooms, Shared};

/// How long the client waits for its exclusive queues to be gone; then they go behind its back.
const QUEUES_GONE: Duration = Duration::from_secs(5);

/// One connection.
pub struct Session {
    pub shared: Arc<Shared>,
    pub outbox: Arc<Outbox>,
    /// Whose login it was.
    pub user: String,
    pub vhost: String,
    /// The client wants to hear that a consumer was cancelled by us.
    pub cancels_notified: bool,
    /// What its exclusive queues are marked with.
    pub owner: Owner,
    exclusive: Mutex<BTreeMap<TopicId, Arc<Queue>>>,
}

impl Session {
    pub fn new(shared: Arc<Shared>, outbox: Arc<Outbox>, user: String, vhost: String, cancels_notified: bool) -> Self {
        let owner = shared.rooms.queues.owner(shared.next_connection());
        Self { shared, outbox, user, vhost, cancels_notified, owner, exclusive: Mutex::default() }
    }

    pub fn rooms(&self) -> &Rooms {
        &self.shared.rooms
    }

    fn exclusive(&self) -> MutexGuard<'_, BTreeMap<TopicId, Arc<Queue>>> {
        self.exclusive.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This queue ends with the connection.
    pub fn own(&self, queue: &Arc<Queue>) {
        self.exclusive().insert(queue.topic, queue.clone());
    }

    /// Waits while a disk is full, or nearly. Who does not ask for confirms would not hear that a message is refused; as with RabbitMQ it
    /// can send no more then.
    pub async fn disks_have_room(&self) {
        let mut low = self.shared.disks_low.clone();
        let _stopping = low.wait_for(|low| !low).await;
    }

    /// Deletes the exclusive queues, as far as that is possible now.
    pub async fn end(&self) {
        let queues: Vec<_> = self.exclusive().values().cloned().collect();
        for queue in queues {
            if let Ok(Ok(())) = timeout(QUEUES_GONE, self.rooms().queues.delete_this_queue(&queue)).await {
                self.exclusive().remove(&queue.topic);
            }
        }
    }
}

/// What is not deleted is left to who cleans up: a connection whose client takes nothing any more ends without [`Session::end`].
impl Drop for Session {
    fn drop(&mut self) {
        for queue in std::mem::take(&mut *self.exclusive()).into_values() {
            self.shared.left_over.send(queue).ok();
        }
    }
}
