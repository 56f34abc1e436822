//! The delivery loops of one log, which the partition's actor starts and stops (ADR 038).
//!
//! `Delivery::build_loops` creates a `ServedLog` (`served_log.rs`), builds and registers the components
//! (`components.rs`), and joins their loops in one future. The loops run on followers too, and react to leader changes
//! themselves, so a failover restarts no task.
use std::sync::Arc;
use std::time::Duration;

use futures::future::join5;
use model::command::{Payload, Tag};
use model::controller::topology::Queue;
use model::cursor::{Batch, CursorCommand};
use node_base::router::LocalPartition;
use node_base::tasks::Task;
use tokio::time::{Instant, sleep};

use crate::components::{LogComponents, LogRegistry};
use crate::dead_letters::send_cursor_dead_letters;
use crate::proposer::Proposer;
use crate::queue::leader::Leader;
use crate::queue::leader::append::produced;
use crate::served_log::{CURSOR, ServedLog, commit};
use crate::{Delivery, Inner, MISSING_QUEUE_TIMEOUT, Topology};

/// The minimum interval between two checks for work that no command has signaled.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Lets requests find the components of a log. Dropping the registration closes the log, and makes the waiting requests
/// retry.
pub struct LogRegistration {
    components: Arc<LogComponents>,
    registry: LogRegistry,
}

impl LogRegistration {
    /// Passes the policies and limits of the current metadata image to the loops. Returns `false` if the loops were
    /// built for another definition than `queue`, and must be replaced.
    pub fn update(&self, queue: &Arc<Queue>) -> bool {
        let LogComponents { log, maintenance, .. } = &*self.components;
        if log.queue != *queue {
            return false;
        }
        maintenance.wake_if_needed();
        log.update_rules();
        true
    }

    /// Returns whether these loops have ever received a command for a stream or a named cursor.
    pub fn has_received_commands(&self) -> bool {
        self.components.log.proposals.queued_total() > 0
    }
}

impl Drop for LogRegistration {
    fn drop(&mut self) {
        self.components.log.end();
        self.components.news.reset();
        self.registry.remove(&self.components);
    }
}

impl Delivery {
    /// Builds and registers the components of a log, and returns their loops. The caller runs the loops until it drops
    /// the registration. They all end if one of them panics, or if the Raft group stops.
    #[doc(hidden)]
    pub fn build_loops(
        &self,
        topology: Arc<dyn Topology>,
        local: Arc<LocalPartition>,
        queue: Arc<Queue>,
    ) -> (LogRegistration, Task) {
        let Inner { context, registry, streams, advisories, .. } = &*self.0;
        let (log, commands) = ServedLog::new(context.clone(), queue, local);
        let components = Arc::new(LogComponents::new(log, streams.clone(), advisories.clone()));
        registry.insert(components.clone());
        let registration = LogRegistration { components: components.clone(), registry: registry.clone() };

        let delivery = self.clone();
        let loops = async move {
            let Inner { queues, offers, indexing, .. } = &*delivery.0;
            let LogComponents { log, index, stream, news, consumers, share_groups, maintenance, .. } = &*components;
            let leader = Leader::new(queues.clone(), topology.clone(), log.clone(), components.clone()).run(commands);
            let named = join5(
                Proposer::new(log.clone(), news.clone(), consumers.clone(), share_groups.clone()).run(),
                send_cursor_dead_letters(log),
                maintenance.run(offers),
                consumers.activity().notify_followers(),
                stream.run_expiry(topology),
            );
            tokio::select! {
                biased;
                () = leader => {}
                _never = named => {}
                () = news.run() => {}
                () = index.run_indexer(indexing) => {}
                () = check_after_changes(&components) => {}
                () = produced::admit(log) => {}
            }
        };
        (registration, Box::pin(loops))
    }
}

/// Wakes the maintenance loop and the dead-letter loop if applied entries have left them work, and closes a queue
/// cursor that has no queue. Otherwise an idle log needs no timer.
async fn check_after_changes(components: &LogComponents) {
    let LogComponents { log, maintenance, .. } = components;
    let mut news = log.local.news();
    let mut orphaned_since: Option<Instant> = None;
    loop {
        if !log.queue.is_stream() || log.cursor(|_| ()).is_none() {
            orphaned_since = None;
            let _the_log_has_the_sender = news.changed().await;
        } else if orphaned_since.get_or_insert_with(Instant::now).elapsed() >= MISSING_QUEUE_TIMEOUT {
            Box::pin(close_queue_cursor(log)).await;
        }

        sleep(CHECK_INTERVAL).await;
        maintenance.wake_if_needed();
        if !log.dead_letter_cursors().is_empty() {
            log.has_dead_letters.notify_one();
        }
    }
}

/// Closes the cursor of a deleted queue whose topic remains, because an open cursor would block retention. The leader
/// first asks the controller, because the queue may be so new that this node's metadata image lacks it. A stream that
/// has taken over the topic has no use for the cursor.
async fn close_queue_cursor(log: &ServedLog) {
    let raft = log.local.raft();
    if !raft.knows_end() {
        return;
    }

    let Some(image) = log.context.confirmed_image().await else { return };
    let has_queue = image.queue_of_topic(log.queue.topic).is_some_and(|queue| !queue.is_stream());
    if !has_queue {
        let close = storage::codec::encode(&Batch(vec![CursorCommand::Close { cursor: CURSOR }]));
        let _or_repeated = commit(raft, Payload::command(Tag::CursorBatch, log.wall_ms(), close)).await;
    }
}
