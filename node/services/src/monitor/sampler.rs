//! Feeds the history with the logs and consumers that this node leads. Reads counters in memory, here and on the
//! leaders of the groups' partitions, and a log only to count for a filter. Never goes through Raft, so sleeping
//! partitions stay asleep.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::GroupId;
use model::controller::internal::CONSUMER_OFFSETS;
use model::controller::topology::LogKind;
use node_cluster::Membership;
use node_delivery::ReportDepth;
use node_peer::rpc::charts::STEP_MS;
use node_peer::rpc::tools::{ChartTarget, Point};
use tokio::time::{Instant, sleep};

use super::Monitor;
use super::consumer::{ConsumerKind, ConsumerStatus, Totals};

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
    /// By the kind and the name of a consumer, and its topic.
    totals: BTreeMap<(ConsumerKind, String, String), Totals>,
    /// The number of queues, named cursors and committed offsets.
    positions: usize,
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

    /// The counters of a log that is newer than the last sample have started at zero.
    fn is_new(&self, log: GroupId) -> bool {
        self.before.next_log.is_some_and(|next| log >= next)
    }

    /// By how much a consumer's totals have grown. While they are unknown, those of the last sample are kept.
    fn growth(&mut self, consumer: &ConsumerStatus) -> Totals {
        let Some(log) = &consumer.log else { return Totals::default() };
        let key = (consumer.kind, consumer.name.clone(), log.topic.clone());
        let before = self.before.totals.get(&key).copied();
        let Some(now) = consumer.details.totals else {
            self.now.totals.extend(before.map(|before| (key, before)));
            return Totals::default();
        };
        self.now.totals.insert(key, now);

        let before = match consumer.details.chart {
            Some(ChartTarget::Queue(log)) if consumer.kind == ConsumerKind::Queue && self.is_new(log) => {
                Totals::default()
            }
            _ => before.filter(|before| before.partitions == now.partitions).unwrap_or(now),
        };
        Totals { written: now.written - before.written, consumed: now.consumed - before.consumed, ..now }
    }

    fn add_consumer(&mut self, consumer: &ConsumerStatus) {
        let growth = self.growth(consumer);
        let consumed = at_least_zero(growth.consumed);
        let waiting = consumer.lag().records + consumer.details.delayed;

        // The charts of logs have their writes already.
        let mut charts = vec![(ChartTarget::Cluster, 0)];
        charts.extend(consumer.details.chart.clone().map(|chart| (chart, 0)));
        if matches!(consumer.kind, ConsumerKind::KafkaGroup | ConsumerKind::ShareGroup) {
            charts.push((ChartTarget::Group(consumer.name.clone()), at_least_zero(growth.written)));
        }
        for (chart, written) in charts {
            if consumer.partial {
                self.add_gap(chart.clone());
            }
            self.add(chart, written, consumed, waiting);
        }
    }
}

impl Monitor {
    /// Samples for as long as the node runs. All nodes sample at the same times, so that a moving leader is counted
    /// once.
    pub async fn keep_history(self) {
        let _stopping = self.membership().wait_for(|membership| *membership == Membership::Member).await.is_err();
        let mut before = Counters { next_log: Some(self.image().next_group), ..Counters::default() };
        self.queues.delivery().reports().start_sampling();
        let mut sampled = Instant::now();
        loop {
            let steps = 1 + (before.ends.len() + before.positions) / COUNTERS_PER_STEP;
            let now_ms = self.clock.wall_ms();
            let slot = (now_ms + STEP_MS / 2).div_euclid(STEP_MS) + steps.min(STEPS_MAX) as i64;
            sleep(Duration::from_millis((slot * STEP_MS - now_ms).unsigned_abs())).await;

            let seconds = std::mem::replace(&mut sampled, Instant::now()).elapsed().as_secs_f32();
            let now = Counters::default();
            let mut sample = Sample { before, now, seconds, points: BTreeMap::new(), gaps: BTreeSet::new() };
            self.sample_logs(&mut sample);
            self.sample_leaderless(&mut sample);
            self.sample_consumers(&mut sample).await;

            self.forget_deleted_subjects();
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

    fn sample_logs(&self, sample: &mut Sample) {
        let image = self.image();
        sample.now.next_log = Some(image.next_group);
        for local in self.router.locals() {
            let used = local.raft().partition(|machine| machine.gaps.used(0, machine.high_watermark()));
            let Some(end) = used else { continue };
            let log = local.group();
            sample.now.ends.insert(log, end);
            let written = match sample.before.ends.get(&log) {
                Some(before) => end.saturating_sub(*before),
                None if sample.is_new(log) => end,
                None => 0,
            };
            if written > 0 && local.role().is_leader {
                sample.add(ChartTarget::of_topic(&image, local.placement().id), written, 0, 0);
                sample.add(ChartTarget::Cluster, written, 0, 0);
            }

            // Only its replicas know that a partition without a leader has named cursors.
            let has_cursors = local.raft().partition(|machine| machine.stream().consumer_count() > 0) == Some(true);
            if has_cursors && self.leader(log).node.is_none() {
                sample.add_gap(ChartTarget::of_topic(&image, local.placement().id));
            }
        }

        for (topic, records) in self.queues.delivery().reports().take_records_read() {
            sample.add(ChartTarget::Cluster, 0, records, 0);
            // The chart of a queue shows its workers alone.
            if image.queue_of_topic(topic).is_none_or(|queue| queue.kind() != LogKind::Queue) {
                sample.add(ChartTarget::of_topic(&image, topic), 0, records, 0);
            }
        }
    }

    async fn sample_consumers(&self, sample: &mut Sample) {
        let groups = self.groups.lags().record_lags_here().await;
        let logs = Box::pin(self.queues.delivery().reports().reports_here(ReportDepth::Counts)).await;
        for consumer in self.consumers_here(&groups, &logs) {
            sample.now.positions += consumer.details.totals.map_or(1, |totals| totals.partitions);
            if !consumer.ephemeral {
                sample.add_consumer(&consumer);
            }
        }
    }
}
