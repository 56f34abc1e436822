//! Keeps a leader's loop for each queue that has a replica here, ends what is of queues that are no more, and runs what belongs to
//! queues for as long as the node lives: when this ends, all of it does.
//! A queue or replica that comes or goes is followed at once and alone; a look at all queues measures rates and restarts failed loops.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::GroupId;
use model::command::{Payload, Tag};
use model::controller::topology::Queue;
use model::cursor::{Batch, CursorCommand};
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::{Instant, sleep};

use super::Queues;
use super::leader::{CURSOR, Handle, Leader};
use crate::router::LocalPartition;

/// How often all is looked at without a change.
const LOOK: Duration = Duration::from_secs(2);
/// With thousands of queues a look takes long: so many times as long nobody looks again, after a change that may concern
/// all queues and without one, but never longer than this.
const GATHER_REST: u32 = 20;
const GATHER_MAX: Duration = Duration::from_millis(500);
const LOOK_REST: u32 = 500;
const LOOK_MAX: Duration = Duration::from_secs(10);

/// A queue that the image does not have for so long is no more: the image is not older than that.
pub(super) const STRAY: Duration = Duration::from_secs(10);

/// Lets go of the links when the keeper ends: each has the broker, which has them, and so the store would stay open.
struct Links<'a>(&'a Queues);

impl Drop for Links<'_> {
    fn drop(&mut self) {
        let links = std::mem::take(&mut *self.0.0.links());
        drop(links);
    }
}

/// What the keeper keeps.
#[derive(Default)]
struct Kept {
    tasks: JoinSet<()>,
    leaders: BTreeMap<GroupId, (Arc<Handle>, AbortHandle)>,
    /// Open cursors of topics that have no queue, and since when.
    stray: BTreeMap<GroupId, Instant>,
}

impl Queues {
    /// See the file header. For ever.
    pub async fn keep_queues(&self) {
        let begun = self.0.begun.lock().unwrap_or_else(std::sync::PoisonError::into_inner).take();
        let Some(mut begun) = begun else { return };
        let _links = Links(self);
        let (mut image, mut locals) = (self.image_watch(), self.router.changes());
        let mut kept = Kept::default();
        let mut version = image.borrow_and_update().version;
        let (mut look_at, mut rested_at) = (Instant::now(), Instant::now());
        loop {
            tokio::select! {
                biased;
                Some(work) = begun.recv() => drop(kept.tasks.spawn(work)),
                Some(ended) = kept.tasks.join_next() => note(ended),
                changed = image.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let new = image.borrow_and_update().clone();
                    match new.changed_since(version) {
                        Some(changed) => changed.into_keys().for_each(|group| self.match_queue(group, &mut kept)),
                        None => look_at = look_at.min(rested_at),
                    }
                    version = new.version;
                }
                changed = locals.recv() => match changed {
                    Ok(group) => self.match_queue(group, &mut kept),
                    Err(_lagged) => look_at = look_at.min(rested_at),
                },
                () = tokio::time::sleep_until(look_at) => {
                    let began = Instant::now();
                    self.match_queues(&mut kept);
                    let (now, took) = (Instant::now(), began.elapsed());
                    rested_at = now + (took * GATHER_REST).min(GATHER_MAX);
                    look_at = now + (took * LOOK_REST).clamp(LOOK, LOOK_MAX);
                }
            }
        }
    }

    /// Looks at every replica, leader's loop and link of this node.
    fn match_queues(&self, kept: &mut Kept) {
        let mut groups: BTreeSet<GroupId> = self.router.locals().iter().map(|local| local.group()).collect();
        groups.extend(kept.leaders.keys());
        groups.extend(self.0.links().keys());
        groups.into_iter().for_each(|group| self.match_queue(group, kept));
        kept.leaders.values().for_each(|(handle, _)| handle.measure());
    }

    /// Runs a leader's loop for `group` exactly if it has a queue and a replica on this node.
    fn match_queue(&self, group: GroupId, kept: &mut Kept) {
        self.end_link(group);
        let Some(local) = self.router.local(group).filter(|local| local.desk().is_none()) else {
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
        let (handle, visits) = Handle::new(queue, rules, local);
        let task = kept.tasks.spawn(Leader::new(self.clone(), handle.clone()).run(visits));
        self.0.leaders().insert(group, handle.clone());
        kept.leaders.insert(group, (handle, task));
    }

    fn end_leader(&self, group: GroupId, kept: &mut Kept) {
        if let Some((_, task)) = kept.leaders.remove(&group) {
            task.abort();
            self.0.leaders().remove(&group);
        }
    }

    /// Ends this node's link to the queue of `group`, if the queue is deleted.
    fn end_link(&self, group: GroupId) {
        if let Some(link) = self.linked(group).filter(|link| self.is_over(link.queue())) {
            self.0.links().remove(&group);
            link.end("the queue was deleted");
        }
    }

    /// A topic that outlives its queue remembers nothing of it: else it would keep its records for nobody.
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
        self.0.work(Box::pin(async move {
            if raft.wake().await.is_ok() {
                let _told_again = raft.propose(vec![payload]).await;
            }
        }));
    }

    /// Deletes a queue that is to end by its own rules.
    pub(super) fn end_queue(&self, queue: Arc<Queue>) {
        let queues = self.clone();
        self.0.work(Box::pin(async move {
            while !queues.is_over(&queue) {
                match queues.delete_this_queue(&queue).await {
                    Ok(()) => return,
                    Err(error) => {
                        tracing::debug!(queue = queue.name, ?error, "a queue that is over is not deleted yet")
                    }
                }
                sleep(LOOK).await;
            }
        }));
    }
}

/// A task ended; if it was a leader's loop that failed, the next look starts it anew.
fn note(ended: Result<(), JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(%error, "a task of a queue failed");
    }
}
