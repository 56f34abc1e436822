//! The tasks that a replica needs only at times: the delivery loops of its log (ADR 038), and the reassignment of the
//! partition's replicas.
//!
//! A replica is *served*, and has delivery loops, if it belongs to a queue or a stream, has cursors, or has received a
//! gateway's request. After each `Event`, the actor compares the running tasks with the current metadata image, so the
//! order of the events does not matter. A partition that only plain Kafka clients use is not served.
//!
//! Invariants: the actor never waits for these tasks. They are aborted when the actor ends, even if it fails. A task
//! that fails is restarted alone, so the partition keeps accepting appends.
use std::sync::Arc;
use std::time::Duration;

use model::controller::topology::Queue;
use node_delivery::LogRegistration;
use ractor::ActorRef;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Message, Partition, State};

const DELIVERY_RESTART_DELAY: Duration = Duration::from_secs(1);
/// The delay between two reassignment tasks. It is short, because the next reassignment may already be waiting.
const REASSIGNMENT_DELAY: Duration = Duration::from_millis(100);

/// A reason to check which tasks must run.
pub enum Event {
    /// The metadata image may describe the partition, its queue or the queue's policy differently.
    MetadataChanged,
    /// The log has got its first cursor, or lost its last one.
    HasCursors(bool),
    /// A gateway's request has found no delivery loops. The gateway retries.
    DeliveryRequested,
    DeliveryEnded,
    ReassignmentEnded,
}

/// Dropping this value aborts all tasks. Each `JoinSet` holds one task.
#[derive(Default)]
pub(super) struct OwnedTasks {
    has_cursors: bool,
    /// Whether the replica stays served, even as a plain partition without cursors.
    is_requested: bool,
    /// The task comes first, so that the loops are aborted before the log is closed.
    delivery: Option<(JoinSet<()>, LogRegistration)>,
    reassignment: Option<JoinSet<()>>,
}

impl Partition {
    pub(super) fn supervise(&self, myself: &ActorRef<Message>, event: Event, state: &mut State) {
        let tasks = &mut state.tasks;
        match event {
            Event::MetadataChanged => {}
            Event::HasCursors(has_cursors) => {
                // The loops may still have to respond to the command that deleted the last cursor.
                tasks.is_requested |= tasks.delivery.as_ref().is_some_and(|(_, log)| log.has_received_commands());
                tasks.has_cursors = has_cursors;
            }
            Event::DeliveryRequested => tasks.is_requested = true,
            Event::DeliveryEnded => tasks.delivery = None,
            Event::ReassignmentEnded => tasks.reassignment = None,
        }
        self.follow_delivery(myself, state);
        self.follow_reassignment(myself, state);
    }

    /// Returns the definition of the replica's queue or stream, or a placeholder for a plain partition that needs
    /// delivery loops. Returns `None` if the replica need not be served.
    fn served_as(&self, state: &State) -> Option<Arc<Queue>> {
        let image = self.context.image.borrow();
        let placement = state.local.placement();
        if let Some(queue) = image.queue_of_topic(placement.id) {
            return Some(queue.clone());
        }
        let topic = image.topic_by_id(placement.id).filter(|_| state.tasks.is_requested || state.tasks.has_cursors)?;
        Queue::of_partition(topic, placement.index).map(Arc::new)
    }

    /// Starts, updates, replaces or stops the delivery loops.
    fn follow_delivery(&self, myself: &ActorRef<Message>, state: &mut State) {
        let queue = self.served_as(state);
        // A request to the plain partition, such as the check before a takeover, must not outlast the queue.
        state.tasks.is_requested &= queue.as_ref().is_none_or(|queue| queue.is_partition());
        if state.tasks.delivery.as_ref().zip(queue.as_ref()).is_some_and(|((_, log), queue)| log.update(queue)) {
            return;
        }

        state.tasks.delivery = None;
        let Some(queue) = queue else { return self.inbox.release_held() };
        let queues = &self.handles.queues;
        let (log, loops) = queues.delivery().build_loops(Arc::new(queues.clone()), state.local.clone(), queue);
        let task = self.start_task(myself, "queue leader", loops, DELIVERY_RESTART_DELAY, Event::DeliveryEnded);
        state.tasks.delivery = Some((task, log));
    }

    /// Starts the reassignment if this replica leads a partition whose replicas are changing. The task ends by itself,
    /// because its last step may be the transfer of this replica's leadership.
    pub(super) fn follow_reassignment(&self, myself: &ActorRef<Message>, state: &mut State) {
        let reassignments = self.handles.cluster.reassignments();
        if state.tasks.reassignment.is_none() && reassignments.led_change(&state.local).is_some() {
            let work = reassignments.drive_change(state.local.clone());
            let task = self.start_task(myself, "replica change", work, REASSIGNMENT_DELAY, Event::ReassignmentEnded);
            state.tasks.reassignment = Some(task);
        }
    }

    /// Runs `work`. When it has returned or panicked, the actor gets the event `ended` after `restart_delay`.
    fn start_task(
        &self,
        myself: &ActorRef<Message>,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
        restart_delay: Duration,
        ended: Event,
    ) -> JoinSet<()> {
        let work = self.context.tasks.restartable(name, work);
        let actor = myself.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let _logged = work.await;
            sleep(restart_delay).await;
            let _stopping = actor.cast(Message::Supervise(ended));
        });
        task
    }
}
