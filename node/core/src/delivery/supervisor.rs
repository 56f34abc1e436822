//! Runs the loops of each replica here that has a queue or a stream, named cursors, or a gateway that asks for it, and
//! cleans up after deleted queues. Owns all tasks of this room. A change of one queue or replica is handled at once; a
//! periodic scan measures rates and restarts failed loops.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join5;
use model::GroupId;
use model::command::{Payload, Tag};
use model::controller::topology::{Arguments, Queue};
use model::cursor::{Batch, CursorCommand};
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use super::queue::gateway::LinkKey;
use super::queue::leader::Leader;
use super::{CURSOR, Cursors, Handle, STRAY, Topology, Work};
use crate::router::LocalPartition;

/// The shortest interval of the periodic scan.
const SCAN: Duration = Duration::from_secs(2);
/// A scan of thousands of queues is slow, so the next one waits `*_REST` times as long as it took, up to `*_MAX`.
/// `GATHER_*` applies after a change that may concern all queues, `SCAN_*` otherwise.
const GATHER_REST: u32 = 20;
const GATHER_MAX: Duration = Duration::from_millis(500);
const SCAN_REST: u32 = 500;
const SCAN_MAX: Duration = Duration::from_secs(10);
/// Each replica that indexes holds a few MiB of its log, and waits for the disk in between.
const INDEXING_MAX: usize = 2;

/// Drops the links when the keeper ends. Links and `Cursors` refer to each other, which would keep the store open.
struct Links<'a>(&'a Cursors);

impl Drop for Links<'_> {
    fn drop(&mut self) {
        let links = std::mem::take(&mut *self.0.0.links.lock());
        drop(links);
    }
}

struct Kept {
    topology: Arc<dyn Topology>,
    tasks: JoinSet<()>,
    leaders: BTreeMap<GroupId, (Arc<Handle>, AbortHandle)>,
    /// Open cursors of topics that have no queue, and since when.
    stray: BTreeMap<GroupId, Instant>,
    /// The partitions that gateways have asked for, as long as their replica is here.
    asked: BTreeSet<GroupId>,
    /// The replicas that work on their index of subjects at a time.
    indexing: Arc<Semaphore>,
}

impl Cursors {
    /// Runs until the node stops.
    pub(crate) async fn keep(self, topology: Arc<dyn Topology>) {
        let begun = self.0.begun.lock().take();
        let Some(mut begun) = begun else { return };
        let _links = Links(&self);
        let mut image = self.image_watch();
        let mut locals = self.router.changes();
        let mut kept = Kept {
            topology,
            tasks: JoinSet::new(),
            leaders: BTreeMap::new(),
            stray: BTreeMap::new(),
            asked: BTreeSet::new(),
            indexing: Arc::new(Semaphore::new(INDEXING_MAX)),
        };
        let mut version = image.borrow_and_update().version;
        let mut scan_at = Instant::now();
        let mut rested_at = Instant::now();
        loop {
            tokio::select! {
                biased;
                Some(work) = begun.recv() => match work {
                    Work::Run(work) => drop(kept.tasks.spawn(work)),
                    Work::Serve(group) => {
                        kept.asked.insert(group);
                        self.match_queue(group, &mut kept);
                    }
                },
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
        groups.extend(kept.leaders.keys().chain(&kept.asked));
        groups.extend(self.0.links.lock().keys().map(|key| key.group));
        groups.into_iter().for_each(|group| self.match_queue(group, kept));
        for (handle, _) in kept.leaders.values() {
            handle.measure();
            if !handle.with_letters().is_empty() {
                handle.of_named.has_letters.notify_one();
            }
        }
    }

    /// The queue that a replica is served as, if it is served.
    fn served_as(&self, local: &LocalPartition, kept: &Kept) -> Option<Arc<Queue>> {
        let image = self.image();
        let placement = local.placement();
        if let Some(queue) = image.queue_of_topic(placement.id) {
            return Some(queue.clone());
        }
        let has_cursors = || local.raft().partition(|machine| machine.stream().cursor_count() > 0) == Some(true);
        let topic = image.topic_by_id(placement.id).filter(|_| kept.asked.contains(&local.group()) || has_cursors())?;
        Queue::of_partition(topic, placement.index).map(Arc::new)
    }

    /// Runs the loops for `group` exactly if it has a replica on this node that is served.
    fn match_queue(&self, group: GroupId, kept: &mut Kept) {
        self.end_links(group);
        let Some(local) = self.router.local(group).filter(|local| local.shard().is_none()) else {
            kept.stray.remove(&group);
            kept.asked.remove(&group);
            return self.end_leader(group, kept);
        };
        let queue = self.served_as(&local, kept);
        if queue.as_ref().is_none_or(|queue| queue.is_stream()) {
            self.close_cursor(&local, &mut kept.stray);
        } else {
            kept.stray.remove(&group);
        }
        let Some(queue) = queue else { return self.end_leader(group, kept) };

        // A stream has none of the rules by which a queue's messages expire, overflow or die.
        let rules = if queue.is_stream() { Arguments::default() } else { kept.topology.arguments(&queue) };
        if let Some((handle, task)) = kept.leaders.get(&group)
            && handle.queue == queue
            && Arc::ptr_eq(&handle.local, &local)
            && !task.is_finished()
        {
            if handle.is_open()
                && (self.newer_rules(handle).is_some() || self.needs_entry(handle) || handle.may_lag_by_markers())
            {
                handle.of_named.needs_maintenance.notify_one();
            }
            return handle.follow(rules);
        }
        self.end_leader(group, kept);
        let (handle, commands) = Handle::new(queue, rules, local);
        // The next scan finds a loop that has panicked, and replaces it.
        let leader = Leader::new(self.clone(), kept.topology.clone(), handle.clone()).run(commands);
        let named = join5(
            self.clone().take_turns(handle.clone()),
            self.clone().send_named_letters(handle.clone()),
            self.clone().maintain(handle.clone()),
            self.clone().share_seen(handle.clone()),
            self.clone().keep_deadlines(handle.clone(), kept.topology.clone()),
        );
        let indexing = self.clone().keep_index(handle.clone(), kept.indexing.clone());
        let leading = async move {
            tokio::select! {
                biased;
                () = leader => {}
                _never = named => {}
                () = indexing => {}
            }
        };
        let task = kept.tasks.spawn(self.tasks.restartable("queue leader", leading).map(drop));
        self.0.leaders.lock().insert(group, handle.clone());
        kept.leaders.insert(group, (handle, task));
    }

    fn end_leader(&self, group: GroupId, kept: &mut Kept) {
        if let Some((handle, task)) = kept.leaders.remove(&group) {
            task.abort();
            handle.end();
            self.0.leaders.lock().remove(&group);
        }
    }

    /// Ends this node's links to the log of `group`, if their queue or topic is deleted.
    fn end_links(&self, group: GroupId) {
        for is_partition in [false, true] {
            let key = LinkKey { group, is_partition };
            let link = self.0.links.lock().get(&key).cloned();
            if let Some(link) = link.filter(|link| self.is_over(link.queue())) {
                self.0.links.lock().remove(&key);
                link.end("the queue was deleted");
            }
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
        self.work("cursor closing", async move {
            if raft.wake().await.is_ok() {
                let _told_again = raft.propose(vec![payload]).await;
            }
        });
    }
}
