//! Gathers the statistics of queues from their leaders.
use std::collections::BTreeMap;
use std::sync::Arc;

use model::GroupId;
use model::controller::topology::Queue;
use model::cursor::ackset::Reason;
use node_peer::rpc::channels::ConsumerKey;
use node_peer::rpc::reports::Channels;
use node_peer::rpc::requests;
use tokio::time::Instant;

use super::DeliveryReports;
use crate::queue::now::Now;
use crate::served_log::ServedLog;
use crate::types::{Deaths, QueueCounts, QueueStats, QueueTraffic};

impl DeliveryReports {
    /// Returns the statistics of every queue and stream whose leader responds.
    ///
    /// A stream's consumer count includes consumers of every kind. An ordinary queue counts only the consumers that
    /// compete for its messages, because applications scale their workers by that number.
    pub async fn all_queue_stats(&self) -> BTreeMap<GroupId, QueueStats> {
        let (mut all, others) = tokio::join!(self.stats_of_leaders(), self.other_consumers(None));
        let streams = self.context.image().settings.sections.streams.clone();
        for log in others.into_iter().filter(|log| streams.contains_key(&log.0)) {
            all.entry(log).and_modify(|stats| stats.counts.consumers += 1);
        }
        all
    }

    /// Returns the statistics of all queues as their leaders report them. Unlike `all_queue_stats`, this does not add
    /// the consumers of streams.
    #[doc(hidden)]
    pub async fn stats_of_leaders(&self) -> BTreeMap<GroupId, QueueStats> {
        self.context.call_all(requests::Queues { only: None }).await.into_iter().flatten().collect()
    }

    /// Returns the statistics of one queue, counted as in `all_queue_stats`, or `None` if its leader is unavailable.
    pub async fn queue_stats(&self, queue: &Queue) -> Option<QueueStats> {
        if queue.is_stream() {
            return self.stats_with_all_consumers(queue).await;
        }
        let group = queue.partition_group;
        Some(self.context.call_leader(group, requests::Queues { only: Some(group) }).await.ok()?.pop()?.1)
    }

    /// Returns a queue's statistics, counting every consumer that deleting the queue would affect. Returns `None` if
    /// the leader is unavailable.
    pub async fn stats_with_all_consumers(&self, queue: &Queue) -> Option<QueueStats> {
        let group = queue.partition_group;
        let asked = self.context.call_leader(group, requests::Queues { only: Some(group) });
        let (led, others) = tokio::join!(asked, Box::pin(self.other_consumers(Some(group))));
        let (_, mut stats) = led.ok()?.pop()?;
        stats.counts.consumers += others.len() as u64;
        Some(stats)
    }

    /// Lists a stream's Raft group once for each of its AMQP subscriptions; `of` restricts the result to one stream.
    /// All nodes are queried, because only its gateway knows a subscription.
    pub(super) async fn stream_subscriptions(&self, of: Option<GroupId>) -> Vec<GroupId> {
        let streams = self.context.image().settings.sections.streams.clone();
        let is_wanted = |group: &GroupId| streams.contains_key(&group.0) && of.is_none_or(|of| of == *group);
        if of.map_or(streams.is_empty(), |of| !is_wanted(&of)) {
            return Vec::new();
        }

        let channels = self.channels(of).await.by_connection.into_iter().flat_map(|(_, channels)| channels);
        let consumers = channels.flat_map(|channel| channel.consumers.into_values());
        consumers.map(|consumer| consumer.queue).filter(is_wanted).collect()
    }

    #[doc(hidden)]
    pub fn stats_here(&self, only: Option<GroupId>) -> Vec<(GroupId, QueueStats)> {
        self.queues_led_here(only).into_iter().map(|(queue, stats)| (queue.partition_group, stats)).collect()
    }

    /// Returns the queues that this node leads, with their statistics; `of` restricts the result to one queue. A queue
    /// whose leader has lost its quorum is omitted, because its statistics may be stale.
    pub fn queues_led_here(&self, of: Option<GroupId>) -> Vec<(Arc<Queue>, QueueStats)> {
        let mut served = self.registry.list(of);
        served.retain(|it| !it.log.queue.is_partition() && self.context.router.leads_on(&it.log.local));
        let now = self.context.queue_now();
        served.into_iter().filter_map(|it| Some((it.log.queue.clone(), it.log.stats(now)?))).collect()
    }

    /// Updates the publish and delivery rates of each log that this node leads, if a sample is due.
    pub fn sample_rates(&self) {
        for it in self.registry.list(None).iter().filter(|it| it.log.is_open()) {
            if let Some(traffic) = traffic(&it.log) {
                it.log.queue_loop.meter().sample(Instant::now(), traffic);
            }
        }
    }

    /// Collects the AMQP channels of all nodes that respond. `queue` restricts the result to channels that consume from
    /// that queue.
    pub async fn channels(&self, queue: Option<GroupId>) -> Channels {
        let mut all = Channels::default();
        for of_node in self.context.call_all(requests::Channels { queue }).await {
            all.by_connection.extend(of_node.by_connection);
            all.single_active.extend(of_node.single_active);
        }
        all
    }

    #[doc(hidden)]
    pub fn channels_here(&self, queue: Option<GroupId>) -> Channels {
        Channels {
            by_connection: self.context.cluster().connections().channels_here(queue),
            single_active: self.single_active_here(queue),
        }
    }

    /// Returns the active consumer of each single-active-consumer queue that this node leads. `of` restricts the result
    /// to one queue.
    fn single_active_here(&self, of: Option<GroupId>) -> BTreeMap<GroupId, ConsumerKey> {
        self.registry.list(of).iter().filter_map(|it| Some((it.log.local.group(), single_active(&it.log)?))).collect()
    }
}

impl ServedLog {
    /// Returns the statistics of this queue or stream, or `None` unless this node leads it.
    pub(crate) fn stats(&self, now: Now) -> Option<QueueStats> {
        let stats = *self.queue_loop.stats();
        let (counts, dead) = if self.queue.is_stream() {
            let ready = self.local.raft().partition(|machine| machine.stream().view(machine.stable_extent()).length)?;
            (QueueCounts { ready, ..QueueCounts::default() }, Default::default())
        } else {
            self.stable_cursor(|cursor, last_stable| (stats.counts(cursor, last_stable, now), cursor.state().dead))?
        };
        let [rejected, expired, delivery_limit, maxlen] = dead;
        const { assert!(matches!(Reason::ALL, [Reason::Rejected, Reason::Expired, Reason::Failed, Reason::Overflow])) }
        let dead = Deaths { rejected, expired, delivery_limit, maxlen };
        let (publish_rate, deliver_rate) = self.queue_loop.meter().rates;
        let traffic = QueueTraffic { publish_rate, deliver_rate, ..traffic(self)? };
        self.is_open().then_some(QueueStats { counts, dead, traffic })
    }
}

fn single_active(log: &ServedLog) -> Option<ConsumerKey> {
    log.queue_loop.stats().single_active.filter(|_| log.is_open())
}

/// Returns a queue's traffic counters without rates. The high watermark serves as the publish count, because it
/// includes the publishes under earlier leaders.
fn traffic(log: &ServedLog) -> Option<QueueTraffic> {
    let published = log.local.raft().partition(|machine| machine.gaps.used(0, machine.high_watermark()))?;
    let stats = *log.queue_loop.stats();
    let delivered = stats.delivered;
    let redelivered = stats.redelivered;
    Some(QueueTraffic { published, delivered, redelivered, ..QueueTraffic::default() })
}
