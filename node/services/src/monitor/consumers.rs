//! The one view of consumers: those of the cluster for lists and findings, and this node's share for charts and
//! metrics. Only reads.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use model::GroupId;
use model::controller::Topic;
use model::controller::topology::{LogKind, Queue};
use node_base::metrics::{ConsumerLabel, ConsumerRow, GroupTopicLabel};
use node_cluster::access::Caller;
use node_delivery::{LogReports, NamedCursorReport, QueueStats};
use node_groups::{ConsumerGroup, CoordinatedGroups};

use super::Monitor;
use super::consumer::{ConsumerKind, ConsumerStatus};
use super::lag::SLOW_MS;

/// A queue, with its statistics if its leader answers.
type AskedQueue = (Arc<Queue>, Option<QueueStats>);

pub struct ConsumerList {
    /// The largest backlog first.
    pub rows: Vec<ConsumerStatus>,
    /// What may be missing or is unknown, and why; in ASCII.
    pub lacks: Vec<String>,
}

impl Monitor {
    /// The consumers that the caller may see, of one topic or of all.
    pub fn consumers<'a>(&'a self, caller: &'a Caller, only: Option<&'a Topic>) -> BoxFuture<'a, ConsumerList> {
        Box::pin(async move {
            let (groups, queues, logs) = tokio::join!(
                self.groups.gather_groups(),
                self.ask_queues(only),
                self.queues.delivery().reports().gather_reports(caller, only),
            );

            let mut rows = self.rows(groups.rows.iter(), &queues, &logs);
            if let Some(topic) = only {
                rows.retain(|row| row.log.as_ref().is_some_and(|log| log.topic == topic.name));
            }
            rows.sort_by_key(|row| Reverse(row.lag().records));

            let mut lacks: Vec<String> = groups.lacks.into_iter().chain(logs.lacks).collect();
            if let silent @ 1.. = queues.iter().filter(|(_, stats)| stats.is_none()).count() {
                lacks.push(format!("no leader responded for {silent} of the queues"));
            }
            ConsumerList { rows, lacks }
        })
    }

    /// Like [`Self::consumers`], but cheaper: only the figures about recent dead and lost messages are complete.
    pub(super) async fn consumers_for_losses(&self, caller: &Caller) -> Vec<ConsumerStatus> {
        let reports = self.queues.delivery().reports();
        let (groups, queues, logs) =
            tokio::join!(self.groups.gather_groups(), self.ask_queues(None), reports.gather_losses(caller));
        self.rows(groups.rows.iter(), &queues, &logs)
    }

    /// Updates the metrics of consumers from the groups that this node coordinates, and the logs that it leads.
    pub fn show_consumers(&self, groups: &[ConsumerGroup], logs: &LogReports) {
        let mut ephemeral = 0;
        let mut rows = BTreeMap::<ConsumerLabel, ConsumerRow>::new();
        for consumer in self.consumers_here(groups, logs) {
            if consumer.ephemeral {
                ephemeral += 1;
                continue;
            }
            let row = ConsumerRow {
                backlog: consumer.waiting.map(|_| consumer.lag().records),
                members: consumer.members,
                lag_seconds: consumer.lag_seconds,
            };
            let topic = consumer.log.map(|log| log.topic).unwrap_or_default();
            let label = ConsumerLabel { kind: consumer.kind.key(), consumer: consumer.name, topic };
            rows.entry(label).or_default().add(&row);
        }
        self.metrics().lags.consumers.show(rows, ephemeral, SLOW_MS as f64 / 1_000.0);
    }

    /// Updates the metric of the records that Kafka groups have lost. Only a log's leader can tell retention from a
    /// purge, so the leaders are asked, but only while a deletion has passed a committed offset.
    pub async fn show_group_losses(&self, coordinated: &CoordinatedGroups) {
        let mut consumers = Vec::new();
        if coordinated.has_overtaken {
            let logs = self.queues.delivery().reports().gather_losses(&Caller::owner()).await;
            consumers = self.rows(coordinated.groups.iter(), &[], &logs);
        }

        let metric = &self.metrics().lags.lost;
        metric.clear();
        for consumer in consumers.into_iter().filter(|consumer| consumer.kind == ConsumerKind::KafkaGroup) {
            let (Some(log), Some(lost @ 1..)) = (consumer.log, consumer.lost) else { continue };
            metric.get_or_create(&GroupTopicLabel { group: consumer.name, topic: log.topic }).set(lost.cast_signed());
        }
    }

    /// This node's share, so that each consumer counts once in the cluster.
    pub(super) fn consumers_here(&self, groups: &[ConsumerGroup], logs: &LogReports) -> Vec<ConsumerStatus> {
        let mut queues = Vec::new();
        for (queue, stats) in self.queues.delivery().reports().queues_led_here(None) {
            if queue.kind() == LogKind::Queue && self.leads(queue.partition_group) {
                queues.push((queue, Some(stats)));
            }
        }
        let groups = groups.iter().filter(|it| self.groups.shard(&it.group).is_some_and(|shard| self.leads(shard)));
        self.rows(groups, &queues, logs)
    }

    /// After a pause, a replica may take itself for the leader although heartbeats name its successor, which reports
    /// the same backlog.
    pub(super) fn leads(&self, log: GroupId) -> bool {
        self.leader(log).node == Some(self.node_id())
    }

    /// What a stream retains waits for nobody, so streams are left out.
    async fn ask_queues(&self, only: Option<&Topic>) -> Vec<AskedQueue> {
        let reports = self.queues.delivery().reports();
        if let Some(topic) = only {
            let queue = self.image().queue_of_topic(topic.id).filter(|queue| queue.kind() == LogKind::Queue).cloned();
            let Some(queue) = queue else { return Vec::new() };
            let stats = reports.queue_stats(&queue).await;
            return vec![(queue, stats)];
        }

        let all_stats = reports.stats_of_leaders().await;
        let image = self.image();
        let all = image.topology.vhosts.values().flat_map(|vhost| vhost.queues.values());
        let queues = all.filter(|queue| queue.kind() == LogKind::Queue);
        queues.map(|queue| (queue.clone(), all_stats.get(&queue.partition_group).copied())).collect()
    }

    fn rows<'a>(
        &self,
        groups: impl Iterator<Item = &'a ConsumerGroup>,
        queues: &[AskedQueue],
        logs: &LogReports,
    ) -> Vec<ConsumerStatus> {
        let image = self.image();
        let mut rows: Vec<ConsumerStatus> =
            groups.flat_map(|group| ConsumerStatus::of_group(&image, group, logs)).collect();
        for (queue, stats) in queues {
            let lag_seconds = logs.queue_lags.get(&queue.partition_group).copied();
            let Some(mut row) = ConsumerStatus::of_queue(&image, queue, *stats, lag_seconds) else { continue };
            row.details.recently_dead = logs.losses.get(&queue.partition_group).map_or(0, |losses| losses.discarded);
            rows.push(row);
        }

        let mut shares = BTreeMap::<(&str, &str), Vec<&NamedCursorReport>>::new();
        for cursor in &logs.cursors {
            if cursor.share {
                shares.entry((cursor.name.as_str(), cursor.topic.as_str())).or_default().push(cursor);
            } else {
                rows.extend(ConsumerStatus::of_cursor(&image, cursor));
            }
        }
        for row in rows.iter_mut().filter(|row| row.kind == ConsumerKind::ShareGroup) {
            let topic = row.log.as_ref().map_or("", |log| log.topic.as_str());
            let cursors = shares.get(&(row.name.as_str(), topic)).cloned().unwrap_or_default();
            row.add_share_cursors(&cursors);
        }
        rows
    }
}
