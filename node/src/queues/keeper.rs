//! Runs a leader loop for each queue with a replica on this node, and cleans up after deleted queues. Owns all tasks of
//! queues. A change of one queue or replica is handled at once; a periodic scan measures rates and restarts failed
//! loops.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use model::GroupId;
use model::command::{Payload, Tag};
use model::controller::topology::Queue;
use model::cursor::{Batch, CursorCommand};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

use super::leader::{CURSOR, Handle, Leader};
use super::{Queues, STRAY};
use crate::access::Permit;
use crate::router::LocalPartition;

/// The shortest interval of the periodic scan.
const SCAN: Duration = Duration::from_secs(2);
/// A scan of thousands of queues is slow, so the next one waits `*_REST` times as long as it took, up to `*_MAX`.
/// `GATHER_*` applies after a change that may concern all queues, `SCAN_*` otherwise.
const GATHER_REST: u32 = 20;
const GATHER_MAX: Duration = Duration::from_millis(500);
const SCAN_REST: u32 = 500;
const SCAN_MAX: Duration = Duration::from_secs(10);

/// Drops the links when the keeper ends. Links and `Queues` refer to each other, which would keep the store open.
struct Links<'a>(&'a Queues);

impl Drop for Links<'_> {
    fn drop(&mut self) {
        let links = std::mem::take(&mut *self.0.0.links.lock());
        drop(links);
    }
}

#[derive(Default)]
struct Kept {
    tasks: JoinSet<()>,
    leaders: BTreeMap<GroupId, (Arc<Handle>, AbortHandle)>,
    /// Open cursors of topics that have no queue, and since when.
    stray: BTreeMap<GroupId, Instant>,
}

impl Queues {
    /// Runs until the node stops.
    pub async fn keep_queues(self) {
        let begun = self.0.begun.lock().take();
        let Some(mut begun) = begun else { return };
        let _links = Links(&self);
        let mut image = self.image_watch();
        let mut locals = self.router.changes();
        let mut kept = Kept::default();
        let mut version = image.borrow_and_update().version;
        let mut scan_at = Instant::now();
        let mut rested_at = Instant::now();
        loop {
            tokio::select! {
                biased;
                Some(work) = begun.recv() => drop(kept.tasks.spawn(work)),
                Some(_ended) = kept.tasks.join_next() => {}
                changed = image.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let new = image.borrow_and_update().clone();
                    match new.changed_since(version) {
                        Some(changed) => changed.into_keys().for_each(|group| self.match_queue(group, &mut kept)),
                        None => scan_at = scan_at.min(rested_at),
                    }
                    version = new.version;
                }
                changed = locals.recv() => match changed {
                    Ok(group) => self.match_queue(group, &mut kept),
                    Err(_lagged) => scan_at = scan_at.min(rested_at),
                },
                () = tokio::time::sleep_until(scan_at) => {
                    let began = Instant::now();
                    self.match_queues(&mut kept);
                    let now = Instant::now();
                    let took = began.elapsed();
                    rested_at = now + (took * GATHER_REST).min(GATHER_MAX);
                    scan_at = now + (took * SCAN_REST).clamp(SCAN, SCAN_MAX);
                }
            }
        }
    }

    /// Looks at every replica, leader's loop and link of this node.
    fn match_queues(&self, kept: &mut Kept) {
        let mut groups: BTreeSet<GroupId> = self.router.locals().iter().map(|local| local.group()).collect();
        groups.extend(kept.leaders.keys());
        groups.extend(self.0.links.lock().keys());
        groups.into_iter().for_each(|group| self.match_queue(group, kept));
        kept.leaders.values().for_each(|(handle, _)| handle.measure());
    }

    /// Runs a leader's loop for `group` exactly if it has a queue and a replica on this node.
    fn match_queue(&self, group: GroupId, kept: &mut Kept) {
        self.end_link(group);
        let Some(local) = self.router.local(group).filter(|local| local.shard().is_none()) else {
            kept.stray.remove(&group);
            return self.end_leader(group, kept);
        };
        let Some(queue) = self.image().queue_of_topic(local.placement().id).cloned() else {
            self.close_cursor(&local, &mut kept.stray);
            return self.end_leader(group, kept);
        };
        kept.stray.remove(&group);
        let rules = self.rules(&queue).arguments;
        if let Some((handle, task)) = kept.leaders.get(&group)
            && handle.queue == queue
            && Arc::ptr_eq(&handle.local, &local)
            && !task.is_finished()
        {
            return handle.follow(rules);
        }
        self.end_leader(group, kept);
        let (handle, commands) = Handle::new(queue, rules, local);
        // The next scan finds a loop that has panicked, and replaces it.
        let leading = self.tasks.restartable("queue leader", Leader::new(self.clone(), handle.clone()).run(commands));
        let task = kept.tasks.spawn(leading.map(drop));
        self.0.leaders.lock().insert(group, handle.clone());
        kept.leaders.insert(group, (handle, task));
    }

    fn end_leader(&self, group: GroupId, kept: &mut Kept) {
        if let Some((_, task)) = kept.leaders.remove(&group) {
            task.abort();
            self.0.leaders.lock().remove(&group);
        }
    }

    /// Ends this node's link to the queue of `group`, if the queue is deleted.
    fn end_link(&self, group: GroupId) {
        if let Some(link) = self.linked(group).filter(|link| self.is_over(link.queue())) {
            self.0.links.lock().remove(&group);
            link.end("the queue was deleted");
        }
    }

    /// Closes the cursor of a topic that outlives its queue; an open cursor would keep records from being deleted.
    fn close_cursor(&self, local: &Arc<LocalPartition>, stray: &mut BTreeMap<GroupId, Instant>) {
        let open = local.raft().partition(|machine| machine.cursor(CURSOR).is_some()) == Some(true);
        if !open || !local.raft().knows_end() {
            stray.remove(&local.group());
            return;
        }
        // An image that is older than the queue does not know it yet.
        if stray.entry(local.group()).or_insert_with(Instant::now).elapsed() < STRAY {
            return;
        }
        let close = Batch(vec![CursorCommand::Close { cursor: CURSOR }]);
        let payload = Payload::command(Tag::CursorBatch, self.clock().wall_ms(), storage::codec::encode(&close));
        let raft = local.raft().clone();
        self.0.work("cursor closing", async move {
            if raft.wake().await.is_ok() {
                let _told_again = raft.propose(vec![payload]).await;
            }
        });
    }

    /// Deletes an auto-delete or expired queue, retrying until it is gone.
    pub(super) fn end_queue(&self, queue: Arc<Queue>) {
        let queues = self.clone();
        self.0.work("queue deletion", async move {
            while !queues.is_over(&queue) {
                match queues.delete_this_queue(&Permit::node(queue.clone())).await {
                    Ok(()) => return,
                    Err(error) => {
                        tracing::debug!(queue = queue.name, ?error, "a queue that is over is not deleted yet")
                    }
                }
                sleep(SCAN).await;
            }
        });
    }
}
