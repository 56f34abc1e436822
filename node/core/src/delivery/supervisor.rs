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
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use super::components::{LogComponents, LogRegistry};
use super::consumer::advisories::AdvisoryListener;
use super::context::{DeliveryContext, Work};
use super::dead_letters::send_cursor_dead_letters;
use super::proposer::Proposer;
use super::queue::leader::Leader;
use super::{CURSOR, MISSING_QUEUE_TIMEOUT, Offers, QueueGateway, ServedLog, StreamGateway, Topology};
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

/// Drops the links when the supervisor ends. Links and their gateway refer to each other, which would keep the store
/// open.
struct Links(QueueGateway);

impl Drop for Links {
    fn drop(&mut self) {
        self.0.drop_links();
    }
}

/// Starts and stops the loops of this node's served logs.
pub(crate) struct Supervisor {
    topology: Arc<dyn Topology>,
    tasks: JoinSet<()>,
    leaders: BTreeMap<GroupId, (Arc<LogComponents>, AbortHandle)>,
    /// Open cursors of topics that have no queue, and since when.
    orphaned: BTreeMap<GroupId, Instant>,
    /// The partitions that gateways have asked for, as long as their replica is here.
    asked: BTreeSet<GroupId>,
    /// The replicas that work on their index of subjects at a time.
    indexing: Arc<Semaphore>,
    /// Declared after `tasks`, so that the tasks are aborted before the links are dropped.
    links: Links,
    context: DeliveryContext,
    streams: StreamGateway,
    registry: LogRegistry,
    advisories: AdvisoryListener,
    offers: watch::Sender<Offers>,
}

impl Supervisor {
    pub(crate) fn new(
        topology: Arc<dyn Topology>,
        queues: QueueGateway,
        streams: StreamGateway,
        registry: LogRegistry,
        advisories: AdvisoryListener,
        offers: watch::Sender<Offers>,
    ) -> Self {
        Self {
            topology,
            tasks: JoinSet::new(),
            leaders: BTreeMap::new(),
            orphaned: BTreeMap::new(),
            asked: BTreeSet::new(),
            indexing: Arc::new(Semaphore::new(INDEXING_MAX)),
            links: Links(queues),
            context: streams.context().clone(),
            streams,
            registry,
            advisories,
            offers,
        }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self, begun: &mut mpsc::UnboundedReceiver<Work>) {
        let mut image = self.context.image_watch();
        let mut locals = self.context.router.changes();
        let mut version = image.borrow_and_update().version;
        let mut scan_at = Instant::now();
        let mut rested_at = Instant::now();
        loop {
            tokio::select! {
                biased;
                Some(work) = begun.recv() => match work {
                    Work::Run(work) => drop(self.tasks.spawn(work)),
                    Work::Serve(group) => {
                        self.asked.insert(group);
                        self.match_queue(group);
                    }
                },
                Some(_ended) = self.tasks.join_next() => {}
                changed = image.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let new = image.borrow_and_update().clone();
                    match new.changed_since(version) {
                        Some(changed) => changed.into_keys().for_each(|group| self.match_queue(group)),
                        None => scan_at = scan_at.min(rested_at),
                    }
                    version = new.version;
                }
                changed = locals.recv() => match changed {
                    Ok(group) => self.match_queue(group),
                    Err(_lagged) => scan_at = scan_at.min(rested_at),
                },
                () = tokio::time::sleep_until(scan_at) => {
                    let began = Instant::now();
                    self.match_queues();
                    let now = Instant::now();
                    let took = began.elapsed();
                    rested_at = now + (took * GATHER_REST).min(GATHER_MAX);
                    scan_at = now + (took * SCAN_REST).clamp(SCAN, SCAN_MAX);
                }
            }
        }
    }

    /// Looks at every replica, leader's loop and link of this node.
    fn match_queues(&mut self) {
        let mut groups: BTreeSet<GroupId> = self.context.router.locals().iter().map(|local| local.group()).collect();
        groups.extend(self.leaders.keys().chain(&self.asked));
        groups.extend(self.links.0.linked_groups());
        groups.into_iter().for_each(|group| self.match_queue(group));
        for (components, _) in self.leaders.values() {
            components.log.sample_rates();
            if !components.log.dead_letter_cursors().is_empty() {
                components.log.has_dead_letters.notify_one();
            }
        }
    }

    /// The queue that a replica is served as, if it is served.
    fn served_as(&self, local: &LocalPartition) -> Option<Arc<Queue>> {
        let image = self.context.image();
        let placement = local.placement();
        if let Some(queue) = image.queue_of_topic(placement.id) {
            return Some(queue.clone());
        }
        let has_cursors = || local.raft().partition(|machine| machine.stream().cursor_count() > 0) == Some(true);
        let topic = image.topic_by_id(placement.id).filter(|_| self.asked.contains(&local.group()) || has_cursors())?;
        Queue::of_partition(topic, placement.index).map(Arc::new)
    }

    /// Runs the loops for `group` exactly if it has a replica on this node that is served.
    fn match_queue(&mut self, group: GroupId) {
        self.links.0.end_links(group);
        let Some(local) = self.context.router.local(group).filter(|local| local.shard().is_none()) else {
            self.orphaned.remove(&group);
            self.asked.remove(&group);
            return self.end_leader(group);
        };
        let queue = self.served_as(&local);
        if queue.as_ref().is_none_or(|queue| queue.is_stream()) {
            self.close_cursor(&local);
        } else {
            self.orphaned.remove(&group);
        }
        let Some(queue) = queue else { return self.end_leader(group) };

        // A stream has none of the rules by which a queue's messages expire, overflow or die.
        let rules = if queue.is_stream() { Arguments::default() } else { self.topology.arguments(&queue) };
        if let Some((components, task)) = self.leaders.get(&group)
            && components.log.queue == queue
            && Arc::ptr_eq(&components.log.local, &local)
            && !task.is_finished()
        {
            components.maintenance.wake_if_needed();
            return components.log.set_rules(rules);
        }
        self.end_leader(group);
        self.start_leader(group, queue, rules, local);
    }

    /// Builds the components of a log, and runs all their loops in one task.
    fn start_leader(&mut self, group: GroupId, queue: Arc<Queue>, rules: Arguments, local: Arc<LocalPartition>) {
        let (log, commands) = ServedLog::new(self.context.clone(), queue, rules, local);
        let components = Arc::new(LogComponents::new(log.clone(), self.streams.clone(), self.advisories.clone()));
        // The next scan finds a loop that has panicked, and replaces it.
        let leader = Leader::new(self.links.0.clone(), self.topology.clone(), log, components.clone()).run(commands);

        let running = components.clone();
        let topology = self.topology.clone();
        let offers = self.offers.clone();
        let permits = self.indexing.clone();
        let leading = async move {
            let LogComponents { log, index, stream, consumers, share_groups, maintenance, .. } = &*running;
            let named = join5(
                Proposer::new(log.clone(), consumers.clone(), share_groups.clone()).run(),
                send_cursor_dead_letters(log),
                maintenance.run(&offers),
                consumers.activity().notify_followers(),
                stream.run_expiry(topology),
            );
            let indexing = index.run_indexer(permits);
            tokio::select! {
                biased;
                () = leader => {}
                _never = named => {}
                () = indexing => {}
            }
        };
        let task = self.tasks.spawn(self.context.tasks.restartable("queue leader", leading).map(drop));
        self.registry.insert(group, components.clone());
        self.leaders.insert(group, (components, task));
    }

    fn end_leader(&mut self, group: GroupId) {
        if let Some((components, task)) = self.leaders.remove(&group) {
            task.abort();
            components.log.end();
            self.registry.remove(group);
        }
    }

    /// Closes the cursor of a topic that outlives its queue; an open cursor would keep records from being deleted.
    fn close_cursor(&mut self, local: &Arc<LocalPartition>) {
        let open = local.raft().partition(|machine| machine.cursor(CURSOR).is_some()) == Some(true);
        if !open || !local.raft().knows_end() {
            self.orphaned.remove(&local.group());
            return;
        }
        // An image that is older than the queue does not know it yet.
        if self.orphaned.entry(local.group()).or_insert_with(Instant::now).elapsed() < MISSING_QUEUE_TIMEOUT {
            return;
        }
        let close = Batch(vec![CursorCommand::Close { cursor: CURSOR }]);
        let payload =
            Payload::command(Tag::CursorBatch, self.context.clock().wall_ms(), storage::codec::encode(&close));
        let raft = local.raft().clone();
        self.context.work("cursor closing", async move {
            if raft.wake().await.is_ok() {
                let _told_again = raft.propose(vec![payload]).await;
            }
        });
    }
}
