//! Compaction of the logs led here. In compacted topics it drops superseded records; in other topics it drops the
//! expired or trimmed records around those that a cursor still needs, or a stream's removed records; in all, aborted
//! records and markers. One pass at a time, dirtiest log first, at a bounded rate. A pass may stop anywhere. It moves
//! more bytes than it frees only if the configs demand it, or the new keys or aborted transactions are too many, or a
//! disk quota is nearly reached (`relief`). While a new replica copies the log, a pass starts only for space, or
//! because the aborted transactions are too many (`copies`).
mod copies;
mod expiry;
mod keys;
mod pass;
mod pressure;
mod relief;
mod selection;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use model::GroupId;
use model::compaction::{self, Rules, Work};
use model::controller::{Image, Topic};
use node_base::router::LocalPartition;
use tokio::time::sleep;

use self::copies::Copies;
use self::expiry::Expiry;
use self::pass::{Outcome, Pass, close_segment};
use self::pressure::Pressure;
use self::relief::Relief;
use self::selection::Task;
use super::Log;
use super::share_pins::{self, SharePins};

/// A log that was not worth a pass is tried again after growing by this fraction of the bytes that a pass must free.
const GROWTH_PART: f64 = 0.25;
/// How often logs are looked at, unless `storage.retention_check` is shorter: Kafka's `log.cleaner.backoff.ms`.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// Segments that are closed at the same time.
const CLOSED_AT_ONCE: usize = 8;

/// A candidate for a pass.
struct Job {
    local: Arc<LocalPartition>,
    task: Task,
    work: Work,
    /// Total bytes ever appended.
    log_bytes: u64,
    /// Whether writes could fail without the pass, which therefore does not wait for a copy.
    is_urgent: bool,
}

/// Whether this node may compact a partition. A pass would take the records that a restore has yet to bring for dropped
/// ones.
fn may_compact(local: &LocalPartition) -> bool {
    let raft = local.raft();
    raft.knows_end()
        && local.role().leads
        && raft.partition(|machine| machine.stream().status.is_loading()) == Some(false)
}

/// Asks the coordinators only if one of the jobs could delete records that a share group pins.
async fn share_pins_for(log: &Log, jobs: &[Job]) -> SharePins {
    let image = log.image();
    if jobs.iter().any(|job| matches!(job.task, Task::Needed) && share_pins::needs_coordinators(&image, &job.local)) {
        return Box::pin(SharePins::ask(&log.router, &log.peers, &image)).await;
    }
    SharePins::default()
}

fn check_interval(log: &Log) -> Duration {
    log.config.storage.retention_check.min(CHECK_INTERVAL)
}

/// Closes the segments that are too old for `max.compaction.lag.ms`. An idle log has no write that would close them.
async fn close_old_segments(log: &Log) {
    let now_ms = log.clock.wall_ms();
    let mut locals = log.router.locals();
    locals.retain(|local| may_compact(local) && has_old_segment(log, local, now_ms));

    let closings = futures::stream::iter(locals);
    closings.for_each_concurrent(CLOSED_AT_ONCE, |local| async move { close_segment(log, &local).await }).await;
}

/// The compaction rules of a partition whose topic has a `max.compaction.lag.ms`. The default never elapses.
fn rules_with_lag(log: &Log, local: &LocalPartition, now_ms: i64) -> Option<Rules> {
    log.compaction_of(local).filter(|rules| rules.segment_ms_max() <= now_ms)
}

fn has_old_segment(log: &Log, local: &LocalPartition, now_ms: i64) -> bool {
    let Some(rules) = rules_with_lag(log, local, now_ms) else { return false };
    let opened_by_ms = now_ms - rules.segment_ms_max();
    local.raft().space().and_then(|space| space.open_since_ms).is_some_and(|since_ms| since_ms <= opened_by_ms)
}

impl Log {
    /// Runs the passes that are due. Never returns.
    pub async fn compact(self) {
        // Logs that were not worth a pass, with the `log_bytes` at which to try again.
        let mut later: BTreeMap<GroupId, u64> = BTreeMap::new();
        let mut relief = Relief::default();
        let mut expiry = Expiry::default();
        let mut copies = Copies::default();
        loop {
            sleep(check_interval(&self)).await;
            Box::pin(close_old_segments(&self)).await;
            let trims = std::mem::take(&mut *self.0.unfinished_trims.lock());
            Box::pin(relief.run(&self, &trims)).await;

            later.retain(|group, _| !trims.contains_key(group));
            let locals = self.router.locals().into_iter();
            let mut jobs: Vec<Job> = locals.filter_map(|local| self.job(local, &trims)).collect();
            let metrics = &self.metrics.compaction;
            let compacted = jobs.iter().filter(|job| matches!(job.task, Task::Newest(_)));
            metrics.show(compacted.map(|job| (job.work.dirty_bytes, job.work.dirty_ratio())));
            later.retain(|group, _| jobs.iter().any(|job| job.local.group() == *group));
            jobs.retain(|job| {
                let worth = later.get(&job.local.group()).is_none_or(|bytes| job.log_bytes >= *bytes);
                job.task.is_due(&job.work) && (worth || job.work.overdue)
            });
            jobs.sort_by(|a, b| b.work.dirty_ratio().total_cmp(&a.work.dirty_ratio()));
            let pins = share_pins_for(&self, &jobs).await;
            copies.forget_ended(&self.image());
            for job in jobs {
                if !job.is_urgent && copies.delay_pass(&self, &job.local) {
                    continue;
                }
                if matches!(job.task, Task::Needed) && !pins.are_in_place(&self.image(), &job.local) {
                    continue;
                }
                let growth = job.work.bytes() as f64 * job.task.freed_share_min() * GROWTH_PART;
                let (group, next) = (job.local.group(), job.log_bytes + growth as u64);
                match self.pass(job, None).await {
                    Outcome::NotWorth => drop(later.insert(group, next)),
                    _ => {
                        later.remove(&group);
                        relief.forget(group);
                    }
                }
            }
            Box::pin(expiry.run(&self, &mut copies)).await;
        }
    }

    /// The job for a partition led here, if its topic is compacted, it has too many aborted transactions, a cursor
    /// holds back its retention or a trim, or it is a stream with much to free.
    fn job(&self, local: Arc<LocalPartition>, trims: &BTreeMap<GroupId, i64>) -> Option<Job> {
        let (raft, now_ms) = (local.raft(), self.clock.wall_ms());
        if !may_compact(&local) {
            return None;
        }
        let crowded =
            raft.partition(|machine| compaction::crowded(self.0.aborted_max.load(Ordering::Relaxed) / 2, machine))?;
        let is_urgent = crowded.is_some();
        let (task, work) = match (self.compaction_of(&local), crowded) {
            (Some(rules), Some(crowded)) if rules.lag_ms_min == 0 => (Task::Newest(rules), crowded),
            (Some(rules), crowded) => match raft.compactable(&rules, now_ms) {
                Some(work) => (Task::Newest(rules), Work { overdue: work.overdue || crowded.is_some(), ..work }),
                // `min.compaction.lag.ms` protects only committed records.
                None => (Task::Present, crowded?),
            },
            (None, Some(crowded)) => (Task::Present, crowded),
            (None, None) => {
                let node = Some(self.node_id());
                let rules = self.of_topic(&local, |image, topic| self.policies.retention(image, topic, node))?;
                match raft.held_back(&rules, now_ms, trims.get(&local.group()).copied()) {
                    Some(work) => (Task::Needed, work),
                    None => (Task::Present, raft.wasteful()?),
                }
            }
        };
        let log_bytes = raft.partition(|machine| machine.state().log_bytes)?;
        Some(Job { local, task, work, log_bytes, is_urgent })
    }

    /// The compaction rules of a partition's topic. A queue is never compacted by key, whatever its configs say: every
    /// message must be delivered. Nor is a stream, whose writers may give no keys.
    fn compaction_of(&self, local: &LocalPartition) -> Option<Rules> {
        let rules = |image: &Image, topic: &Topic| {
            let is_queue = image.queue_of_topic(topic.id).is_some();
            image.configs().compaction(topic, Some(self.node_id())).filter(|_| !is_queue)
        };
        let rules = self.of_topic(local, rules).flatten()?;

        // A record can wait for one check to close its segment, and for another one to start the pass.
        let waits_ms = 2 * check_interval(self).as_millis() as i64;
        Some(Rules { lag_ms_max: rules.lag_ms_max.saturating_sub(waits_ms).max(0), ..rules })
    }

    fn of_topic<R>(&self, local: &LocalPartition, read: impl FnOnce(&Image, &Topic) -> R) -> Option<R> {
        let (image, placement) = (self.image(), local.placement());
        let topic = image.topic_by_id(placement.id)?;
        Some(read(&image, topic))
    }

    async fn pass(&self, job: Job, pressure: Option<Pressure>) -> Outcome {
        let Job { local, task, work, .. } = job;
        tracing::debug!(group = local.group().0, end = work.end, dirty = work.dirty_bytes, "starting a compaction");
        let outcome = Pass::new(self, &local, task, work, pressure).run().await;
        report(self, &local, work.end, &outcome);
        outcome
    }
}

/// Logs and counts how a pass up to the offset `end` has ended.
fn report(log: &Log, local: &LocalPartition, end: i64, outcome: &Outcome) {
    let (group, metrics) = (local.group(), &log.metrics.compaction);
    match outcome {
        Outcome::Finished { moved, read } => {
            metrics.finished(*moved, read.saturating_sub(*moved), log.clock.wall_ms());
            tracing::info!(group = group.0, partition = local.name(), end, moved, read, "compacted");
        }
        Outcome::Abandoned(why) => {
            metrics.abandoned.inc();
            tracing::info!(group = group.0, partition = local.name(), %why, "a compaction was abandoned");
        }
        Outcome::NotWorth => {
            metrics.not_worth.inc();
            tracing::debug!(group = group.0, "skipped a compaction that would rewrite more bytes than it frees");
        }
    }
}
