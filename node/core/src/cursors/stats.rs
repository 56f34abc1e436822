//! Gathers the statistics of queues from their leaders.
use std::collections::BTreeMap;
use std::sync::Arc;

use model::GroupId;
use model::controller::topology::Queue;

use super::Cursors;
use super::now::Now;
use super::types::QueueStats;
use crate::peer::channels::ConsumerKey;
use crate::peer::questions::Channels;
use crate::peer::requests;

impl Cursors {
    /// All queues of the cluster whose leader answers.
    pub async fn all_queue_stats(&self) -> BTreeMap<GroupId, QueueStats> {
        let (led, readers) = tokio::join!(self.ask_all(requests::Queues { only: None }), self.readers(None));
        let mut all: BTreeMap<GroupId, QueueStats> = led.into_iter().flatten().collect();
        for stream in readers {
            all.entry(stream).and_modify(|stats| stats.counts.consumers += 1);
        }
        all
    }

    /// One queue, if its leader answers.
    pub async fn queue_stats(&self, queue: &Queue) -> Option<QueueStats> {
        let group = queue.partition_group;
        let mut led = self.ask_leader(group, requests::Queues { only: Some(group) }).await.ok()?;
        let (_, mut stats) = led.pop()?;
        stats.counts.consumers += self.readers(Some(group)).await.len() as u64;
        Some(stats)
    }

    /// The stream of each reader, of all streams or only of that in group `of`. Only gateways know their readers.
    pub(crate) async fn readers(&self, of: Option<GroupId>) -> Vec<GroupId> {
        let streams = self.image().settings.sections.streams.clone();
        let is_wanted = |group: &GroupId| streams.contains_key(&group.0) && of.is_none_or(|of| of == *group);
        if of.map_or(streams.is_empty(), |of| !is_wanted(&of)) {
            return Vec::new();
        }

        let channels = self.channels(of).await.by_connection.into_iter().flat_map(|(_, channels)| channels);
        let consumers = channels.flat_map(|channel| channel.consumers.into_values());
        consumers.map(|consumer| consumer.queue).filter(is_wanted).collect()
    }

    pub(crate) fn stats_here(&self, only: Option<GroupId>) -> Vec<(GroupId, QueueStats)> {
        self.queues_led_here(only).into_iter().map(|(queue, stats)| (queue.partition_group, stats)).collect()
    }

    /// The queues that are led here: all, or that of one group. A leader without a majority knows only the last
    /// figures, so its queue is left out.
    pub fn queues_led_here(&self, of: Option<GroupId>) -> Vec<(Arc<Queue>, QueueStats)> {
        let leaders = self.0.leaders.lock();
        let wanted = of.map_or_else(|| leaders.range(..), |of| leaders.range(of..=of));
        let mut handles: Vec<_> = wanted.map(|(_, handle)| handle.clone()).collect();
        drop(leaders);

        handles.retain(|handle| !handle.queue.is_partition() && self.router.leads_on(&handle.local));
        let now = self.queue_now();
        handles.into_iter().filter_map(|handle| Some((handle.queue.clone(), handle.stats(now)?))).collect()
    }

    /// The channels of all nodes that answer: all, or those that consume from `queue`.
    pub async fn channels(&self, queue: Option<GroupId>) -> Channels {
        let mut all = Channels::default();
        for of_node in self.ask_all(requests::Channels { queue }).await {
            all.by_connection.extend(of_node.by_connection);
            all.single_active.extend(of_node.single_active);
        }
        all
    }

    pub(crate) fn channels_here(&self, queue: Option<GroupId>) -> Channels {
        Channels { by_connection: self.0.cluster.channels_here(queue), single_active: self.single_active_here(queue) }
    }

    /// The single active consumers of the queues that are led here: all queues, or only the one in group `of`.
    fn single_active_here(&self, of: Option<GroupId>) -> BTreeMap<GroupId, ConsumerKey> {
        let leaders = self.0.leaders.lock();
        let wanted = of.map_or_else(|| leaders.range(..), |of| leaders.range(of..=of));
        wanted.filter_map(|(group, handle)| Some((*group, handle.single_active()?))).collect()
    }

    pub(super) fn queue_now(&self) -> Now {
        let steady = i64::try_from(self.clock().monotonic().as_millis()).unwrap_or(i64::MAX);
        Now { wall: self.clock().wall_ms(), steady }
    }
}
