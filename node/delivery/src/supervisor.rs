//! Starts and stops the delivery loops of this node's replicas, and owns all tasks of the delivery module.
//!
//! A partition that only plain Kafka clients use needs no such loops. A replica is *served* if it belongs to a queue or
//! a stream, has named cursors, or has received a gateway's request. For each served replica, the supervisor creates a
//! `ServedLog` (`served_log.rs`), builds and registers the components (`components.rs`), and runs their loops in one
//! task. The supervisor also cleans up after deleted queues.
//!
//! A change to one queue or replica is handled immediately. A periodic scan of all replicas catches the remaining
//! changes, samples message rates, and restarts failed loops.
//!
//! The loops run on followers too, and react to leader changes themselves, so a failover restarts no task.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join5;
use model::GroupId;
use model::command::{Payload, Tag};
use model::controller::topology::{Arguments, Queue};
use model::cursor::{Batch, CursorCommand};
use node_base::router::LocalPartition;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use crate::components::{LogComponents, LogRegistry};
use crate::consumer::advisories::AdvisoryListener;
use crate::context::{DeliveryContext, Work};
use crate::dead_letters::send_cursor_dead_letters;
use crate::proposer::Proposer;
use crate::queue::leader::Leader;
use crate::{CURSOR, MISSING_QUEUE_TIMEOUT, Offers, QueueGateway, ServedLog, StreamGateway, Topology};

/// The shortest interval of the periodic scan.
const SCAN_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// After a change that may affect all queues, the next scan starts early. Scanning thousands of queues is slow, so the
/// delay between scans is still this multiple of the last scan's duration, up to `RESCAN_DELAY_MAX`.
const RESCAN_DELAY_FACTOR: u32 = 20;
const RESCAN_DELAY_MAX: Duration = Duration::from_millis(500);
/// The interval of the periodic scan as a multiple of the last scan's duration, up to `SCAN_INTERVAL_MAX`.
const SCAN_INTERVAL_FACTOR: u32 = 500;
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The maximum number of replicas that build their subject index concurrently. Each holds a few MiB of its log in
/// memory, and spends part of its time waiting for the disk.
const INDEXING_MAX: usize = 2;

/// Drops the gateway's links to queue leaders when the supervisor ends. The links and the `QueueGateway` form a
/// reference cycle, which would otherwise keep the node's storage open.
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
    /// The components and the task of each served log, whether this node leads or follows the log.
    leaders: BTreeMap<GroupId, (Arc<LogComponents>, AbortHandle)>,
    /// The logs that have a queue cursor but no queue in the metadata image, each with the time at which this was first
    /// noticed.
    orphaned: BTreeMap<GroupId, Instant>,
    /// The plain topic partitions that are served on demand. A partition stays in the set while this node has its
    /// replica.
    asked: BTreeSet<GroupId>,
    /// Limits the number of replicas that build their subject index concurrently.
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

    /// Spawns submitted tasks, and keeps the served logs in step with metadata and replicas, until the node stops.
    pub(crate) async fn run(mut self, submitted: &mut mpsc::UnboundedReceiver<Work>) {
        let mut image = self.context.image_watch();
        let mut locals = self.context.router.changes();
        let mut version = image.borrow_and_update().version;
        let mut scan_at = Instant::now();
        let mut earliest_scan = Instant::now();
        loop {
            tokio::select! {
                biased;
                Some(work) = submitted.recv() => match work {
                    Work::Run(work) => drop(self.tasks.spawn(work)),
                    Work::Serve(group) => {
                        self.asked.insert(group);
                        self.reconcile(group);
                    }
                },
                Some(_ended) = self.tasks.join_next() => {}
                changed = image.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let new = image.borrow_and_update().clone();
                    match new.changed_since(version) {
                        Some(changed) => changed.into_keys().for_each(|group| self.reconcile(group)),
                        None => scan_at = scan_at.min(earliest_scan),
                    }
                    version = new.version;
                }
                changed = locals.recv() => match changed {
                    Ok(group) => self.reconcile(group),
                    Err(_lagged) => scan_at = scan_at.min(earliest_scan),
                },
                () = tokio::time::sleep_until(scan_at) => {
                    let began = Instant::now();
                    self.reconcile_all();
                    let now = Instant::now();
                    let took = began.elapsed();
                    earliest_scan = now + (took * RESCAN_DELAY_FACTOR).min(RESCAN_DELAY_MAX);
                    scan_at = now + (took * SCAN_INTERVAL_FACTOR).clamp(SCAN_INTERVAL_MIN, SCAN_INTERVAL_MAX);
                }
            }
        }
    }

    /// Reconciles every Raft group for which this node has a replica, running loops or a gateway link. Also samples
    /// message rates, and wakes the dead-letter loops that have work, which a new leader relies on.
    fn reconcile_all(&mut self) {
        let mut groups: BTreeSet<GroupId> = self.context.router.locals().iter().map(|local| local.group()).collect();
        groups.extend(self.leaders.keys().chain(&self.asked));
        groups.extend(self.links.0.linked_groups());
        groups.into_iter().for_each(|group| self.reconcile(group));
        for (components, _) in self.leaders.values() {
            components.log.sample_rates();
            if !components.log.dead_letter_cursors().is_empty() {
                components.log.has_dead_letters.notify_one();
            }
        }
    }

    /// Returns the definition of the replica's queue or stream, or a placeholder for a plain partition that needs
    /// delivery loops. Returns `None` if the replica need not be served.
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

    /// Starts, updates, restarts or stops the loops of `group`, so that they run exactly while this node has a replica
    /// that must be served.
    fn reconcile(&mut self, group: GroupId) {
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

        // The queue arguments for message TTL, overflow and dead-lettering do not apply to a stream.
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
        // If a loop panics, the whole task ends. The next scan notices the finished task and starts a new one.
        let leader = Leader::new(self.links.0.clone(), self.topology.clone(), log, components.clone()).run(commands);

        let running = components.clone();
        let topology = self.topology.clone();
        let offers = self.offers.clone();
        let permits = self.indexing.clone();
        let leading = async move {
            let LogComponents { log, index, stream, news, consumers, share_groups, maintenance, .. } = &*running;
            let named = join5(
                Proposer::new(log.clone(), news.clone(), consumers.clone(), share_groups.clone()).run(),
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
                () = news.run() => {}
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
            components.news.reset();
            self.registry.remove(group);
        }
    }

    /// Closes the queue cursor of a topic whose queue has been deleted, because an open cursor would block retention.
    /// Only the leader does so, and only after `MISSING_QUEUE_TIMEOUT`. A later scan retries a failed proposal.
    fn close_cursor(&mut self, local: &Arc<LocalPartition>) {
        let open = local.raft().partition(|machine| machine.cursor(CURSOR).is_some()) == Some(true);
        if !open || !local.raft().knows_end() {
            self.orphaned.remove(&local.group());
            return;
        }
        // The queue may be so new that this node's metadata image does not contain it yet.
        if self.orphaned.entry(local.group()).or_insert_with(Instant::now).elapsed() < MISSING_QUEUE_TIMEOUT {
            return;
        }
        let close = Batch(vec![CursorCommand::Close { cursor: CURSOR }]);
        let payload =
            Payload::command(Tag::CursorBatch, self.context.clock().wall_ms(), storage::codec::encode(&close));
        let raft = local.raft().clone();
        let context = self.context.clone();
        self.context.work("cursor closing", async move {
            if context.is_confirmed_without_queue(raft.id()).await && raft.wake().await.is_ok() {
                let _told_again = raft.propose(vec![payload]).await;
            }
        });
    }
}
