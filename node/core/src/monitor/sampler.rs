//! Feeds the history with the logs, queues and consumer groups that this node leads. Reads only counters in memory,
//! here and on the leaders of the groups' partitions: never a disk, and never through Raft, so sleeping partitions stay
//! asleep.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::GroupId;
use model::controller::internal::CONSUMER_OFFSETS;
use tokio::time::{Instant, sleep};

use super::Monitor;
use super::history::STEP_MS;
use super::lag::Lag;
use crate::base::Membership;
use crate::groups::PartitionLag;
use crate::peer::tools::{ChartTarget, Point};

/// For every so many counters the sampler rests one step longer, which bounds its share of a core.
const COUNTERS_PER_STEP: usize = 5_000;
/// The longest rest, in steps.
const STEPS_MAX: usize = 30;

/// The counters of one sample. Rates follow from the next.
#[derive(Default)]
struct Counters {
    /// Logs from this one on do not exist yet, so their counters will start at zero.
    next_log: Option<GroupId>,
    ends: BTreeMap<GroupId, u64>,
    delivered: BTreeMap<GroupId, u64>,
    /// By group and topic.
    lags: BTreeMap<(String, String), TopicLag>,
}

/// Sums over the partitions that a group reads of one topic.
#[derive(Clone, Copy)]
struct TopicLag {
    partitions: usize,
    end: i64,
    lag: i64,
}

impl TopicLag {
    /// `None` unless the leaders of all partitions have answered.
    fn of(rows: &[PartitionLag]) -> Option<Self> {
        let mut sum = Self { partitions: rows.len(), end: 0, lag: 0 };
        for row in rows {
            sum.end += row.end?;
            sum.lag += row.lag?;
        }
        Some(sum)
    }
}

/// A count that a reset or a deletion has made negative counts as zero.
fn at_least_zero(count: i64) -> u64 {
    count.max(0).unsigned_abs()
}

struct Sample {
    before: Counters,
    now: Counters,
    seconds: f32,
    points: BTreeMap<ChartTarget, Point>,
    /// The subjects with a figure that is unknown.
    gaps: BTreeSet<ChartTarget>,
}

impl Sample {
    fn add(&mut self, subject: ChartTarget, written: u64, consumed: u64, waiting: u64) {
        if written > 0 || consumed > 0 || waiting > 0 {
            *self.points.entry(subject).or_default() += Point {
                written: written as f32 / self.seconds,
                consumed: consumed as f32 / self.seconds,
                waiting: waiting as f32,
            };
        }
    }

    /// A gap of any subject is also one of the cluster.
    fn add_gap(&mut self, subject: ChartTarget) {
        for subject in [subject, ChartTarget::Cluster] {
            self.points.entry(subject.clone()).or_default();
            self.gaps.insert(subject);
        }
    }

    fn growth(&self, before: &BTreeMap<GroupId, u64>, log: GroupId, now: u64) -> u64 {
        match before.get(&log) {
            Some(before) => now.saturating_sub(*before),
            None if self.before.next_log.is_some_and(|next| log >= next) => now,
            None => 0,
        }
    }
}

impl Monitor {
    /// Samples for as long as the node runs. All nodes sample at the same times, so that a moving leader is counted
    /// once.
    pub async fn keep_history(self) {
        let _stopping = self.membership().wait_for(|membership| *membership == Membership::Member).await.is_err();
        let mut before = Counters { next_log: Some(self.image().next_group), ..Counters::default() };
        let mut sampled = Instant::now();
        loop {
            let offsets: usize = before.lags.values().map(|lag| lag.partitions).sum();
            let steps = 1 + (before.ends.len() + before.delivered.len() + offsets) / COUNTERS_PER_STEP;
            let now_ms = self.clock.wall_ms();
            let slot = (now_ms + STEP_MS / 2).div_euclid(STEP_MS) + steps.min(STEPS_MAX) as i64;
            sleep(Duration::from_millis((slot * STEP_MS - now_ms).unsigned_abs())).await;

            let seconds = std::mem::replace(&mut sampled, Instant::now()).elapsed().as_secs_f32();
            let now = Counters::default();
            let mut sample = Sample { before, now, seconds, points: BTreeMap::new(), gaps: BTreeSet::new() };
            self.sample_logs(&mut sample);
            self.sample_leaderless(&mut sample);
            self.sample_groups(&mut sample).await;

            let mut history = self.history.lock();
            history.record(slot, &sample.points);
            sample.gaps.iter().for_each(|subject| history.record_gap(slot, subject));
            before = sample.now;
        }
    }

    /// No node samples a queue or a coordinator shard without a leader. One that is newer than the last sample is still
    /// electing its first leader, and has no backlog.
    fn sample_leaderless(&self, sample: &mut Sample) {
        let image = self.image();
        let next_log = sample.before.next_log;
        let is_leaderless = |log| next_log.is_some_and(|next| log < next) && self.leader(log).node.is_none();

        for queue in image.topology.vhosts.values().flat_map(|vhost| vhost.queues.values()) {
            if is_leaderless(queue.partition_group) {
                sample.add_gap(ChartTarget::Queue(queue.partition_group));
            }
        }
        if let Some(shards) = image.topic(CONSUMER_OFFSETS)
            && shards.partitions.iter().any(|shard| is_leaderless(shard.group))
        {
            sample.add_gap(ChartTarget::Topic(shards.id));
        }
    }

    /// After a pause, a replica may take itself for the leader although heartbeats name its successor, which samples
    /// the same backlog.
    fn leads(&self, log: GroupId) -> bool {
        self.leader(log).node == Some(self.node_id())
    }

    fn sample_logs(&self, sample: &mut Sample) {
        let image = self.image();
        sample.now.next_log = Some(image.next_group);
        for local in self.router.locals() {
            let Some(end) = local.raft().partition(|machine| machine.high_watermark().unsigned_abs()) else { continue };
            let log = local.group();
            sample.now.ends.insert(log, end);
            let written = sample.growth(&sample.before.ends, log, end);
            if written > 0 && local.role().is_leader {
                sample.add(ChartTarget::of_topic(&image, local.placement().id), written, 0, 0);
                sample.add(ChartTarget::Cluster, written, 0, 0);
            }
        }

        for (queue, stats) in self.queues.cursors().queues_led_here(None) {
            let log = queue.partition_group;
            if !self.leads(log) || queue.is_stream() {
                continue;
            }
            sample.now.delivered.insert(log, stats.traffic.delivered);
            let consumed = sample.growth(&sample.before.delivered, log, stats.traffic.delivered);
            let waiting = stats.counts.ready + stats.counts.unacked + stats.counts.delayed;
            sample.add(ChartTarget::Queue(log), 0, consumed, waiting);
            sample.add(ChartTarget::Cluster, 0, consumed, waiting);
        }
    }

    async fn sample_groups(&self, sample: &mut Sample) {
        let image = self.image();
        for group in self.groups.record_lags_here().await {
            if !self.groups.shard(&group.group).is_some_and(|shard| self.leads(shard)) {
                continue;
            }
            for rows in group.partitions.chunk_by(|one, other| one.topic == other.topic) {
                let Some(topic) = image.topic(&rows[0].topic) else { continue };
                let key = (group.group.clone(), topic.name.clone());
                let before = sample.before.lags.get(&key).copied().filter(|before| before.partitions == rows.len());
                let Some(now) = TopicLag::of(rows) else {
                    // Only the lags that are known count. The rates go on from the last complete sample.
                    for subject in
                        [ChartTarget::Group(group.group.clone()), ChartTarget::Topic(topic.id), ChartTarget::Cluster]
                    {
                        sample.add(subject.clone(), 0, 0, Lag::of(rows).records);
                        sample.add_gap(subject);
                    }
                    sample.now.lags.extend(before.map(|before| (key, before)));
                    continue;
                };
                let before = before.unwrap_or(now);

                // The group has consumed the records that were written, less the growth of its lag.
                let written = at_least_zero(now.end - before.end);
                let consumed = at_least_zero((now.end - before.end) - (now.lag - before.lag));
                let lag = at_least_zero(now.lag);

                sample.add(ChartTarget::Group(group.group.clone()), written, consumed, lag);
                sample.add(ChartTarget::Topic(topic.id), 0, consumed, lag);
                sample.add(ChartTarget::Cluster, 0, consumed, lag);
                sample.now.lags.insert(key, now);
            }
        }
    }
}
