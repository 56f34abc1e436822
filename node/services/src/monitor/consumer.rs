//! A consumer as lists, findings, charts and metrics see it: one row for a Kafka group or a share group on a topic,
//! for the workers of a queue, or for another named cursor. Plain data, made here from what each service reports.
//! Unknown is never zero.

use std::fmt;

use model::controller::topology::{DEFAULT_VHOST, LogKind, Queue};
use model::controller::{Image, Topic};
use node_delivery::{CursorTotals, LogReports, NamedCursorReport, QueueStats};
use node_groups::{ConsumerGroup, PartitionLag};
use node_peer::rpc::tools::ChartTarget;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::lag::{Lag, lags_by_member};

/// How a consumer reads its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ConsumerKind {
    /// A Kafka consumer group.
    KafkaGroup,
    /// The consumers of a queue.
    Queue,
    /// A Redis consumer group: a named cursor on a Redis stream, without automatic redelivery.
    RedisGroup,
    /// A JetStream consumer: a named cursor with automatic redelivery.
    JetstreamConsumer,
    /// Any other named cursor.
    Cursor,
    /// A Kafka share group, which has a named cursor in each partition.
    ShareGroup,
}

/// The log that a consumer reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConsumedLog {
    /// The name of the stream or queue. For a plain topic, the name of the topic.
    pub name: String,
    /// `topic`, `queue`, `rabbitmq_stream`, `redis_stream`, `jetstream_stream` or `bucket`.
    pub kind: String,
    /// The virtual host of the stream or queue; `/` for a plain topic.
    pub vhost: String,
    /// The name of the topic.
    pub topic: String,
    /// The partition of a named cursor or of an open transaction; null for other consumers.
    pub partition: Option<i32>,
}

/// A consumer of one log. Unknown values are null.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ConsumerStatus {
    /// The name of the group, the queue or the cursor.
    pub name: String,
    /// How the consumer reads its log.
    pub kind: ConsumerKind,
    /// The log that the consumer reads; null for a Kafka group that reads no topic.
    pub log: Option<ConsumedLog>,
    /// The number of group members, queue consumers or cursor consumers. A cursor also counts disconnected consumers.
    pub members: Option<u64>,
    /// The number of messages not yet delivered. For a Kafka group, the number of records after its committed offsets.
    pub waiting: Option<u64>,
    /// The number of messages that are delivered and not yet acknowledged. Unknown for a Kafka consumer group.
    pub in_flight: Option<u64>,
    /// The total number of messages that a share group or named cursor has marked as dead; null for other consumers.
    pub dead: Option<u64>,
    /// The total number of messages that retention deleted before they were processed. For a Kafka group, the deleted
    /// records after its committed offsets. Null for a queue, whose messages retention never deletes.
    pub lost: Option<u64>,
    /// The age of the oldest message that is waiting or in flight, in seconds; 0 if there is none.
    pub lag_seconds: Option<f64>,
    /// Whether some messages could not be counted, so that `waiting` and `lag_seconds` may be too low or unknown.
    pub partial: bool,
    /// Whether the consumer is deleted when its client leaves, as for a watcher of a bucket. Ephemeral consumers cause
    /// no health findings or alerts.
    pub ephemeral: bool,
    /// When the pause of a JetStream consumer ends, in ms since 1970; null unless it is known to be paused.
    pub paused_until_ms: Option<i64>,
    #[serde(skip)]
    pub(super) details: Details,
}

/// What only findings and charts need.
#[derive(Clone, Debug, Default)]
pub(super) struct Details {
    /// The chart of the consumer's log. That of a queue shows its workers alone.
    pub(super) chart: Option<ChartTarget>,
    /// `None` for a named cursor, whose reads its log counts.
    pub(super) totals: Option<Totals>,
    /// The client id of a group's member that is slow, and furthest behind.
    pub(super) slowest: Option<String>,
    /// The age of a queue's oldest unacknowledged delivery.
    pub(super) held_ms: Option<u64>,
    /// The messages of a queue that are not due.
    pub(super) delayed: u64,
    /// The dead and the lost messages that health warns about.
    pub(super) recently_dead: u64,
    pub(super) recently_lost: u64,
}

/// Sums over a consumer's partitions, whose growth gives its rates.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub(super) partitions: usize,
    pub(super) written: i64,
    pub(super) consumed: i64,
}

impl ConsumerKind {
    /// The name of the kind in JSON and in labels of metrics.
    pub fn key(self) -> &'static str {
        match self {
            Self::KafkaGroup => "kafka_group",
            Self::Queue => "queue",
            Self::RedisGroup => "redis_group",
            Self::JetstreamConsumer => "jetstream_consumer",
            Self::Cursor => "cursor",
            Self::ShareGroup => "share_group",
        }
    }

    /// Whether the consumer's dead messages are counted.
    pub fn counts_dead(self) -> bool {
        !matches!(self, Self::KafkaGroup | Self::Queue)
    }
}

/// The name of the kind in a sentence.
impl fmt::Display for ConsumerKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::KafkaGroup => "Kafka group",
            Self::Queue => "queue",
            Self::RedisGroup => "Redis group",
            Self::JetstreamConsumer => "JetStream consumer",
            Self::Cursor => "cursor",
            Self::ShareGroup => "share group",
        })
    }
}

impl ConsumedLog {
    pub(super) fn of(image: &Image, topic: &Topic, partition: Option<i32>) -> Self {
        let queue = image.queue_of_topic(topic.id);
        Self {
            name: queue.map_or(&topic.name, |queue| &queue.name).clone(),
            kind: image.kind_of(topic).key().to_owned(),
            vhost: queue.map_or(DEFAULT_VHOST, |queue| queue.vhost.as_str()).to_owned(),
            topic: topic.name.clone(),
            partition,
        }
    }
}

/// The name of the log. Only a topic has several partitions, so only there the partition is named.
impl fmt::Display for ConsumedLog {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.partition {
            Some(partition) if self.kind == LogKind::Topic.key() => write!(out, "{}-{partition}", self.name),
            _ => out.write_str(&self.name),
        }
    }
}

impl ConsumerStatus {
    /// The messages that are waiting or in flight, and the age of the oldest.
    pub fn lag(&self) -> Lag {
        Lag {
            ms: (self.lag_seconds.unwrap_or(0.0) * 1_000.0).round() as u64,
            records: self.waiting.unwrap_or(0) + self.in_flight.unwrap_or(0),
            partial: self.partial || self.lag_seconds.is_none(),
        }
    }

    /// A row whose figures are all unknown.
    fn unknown(name: &str, kind: ConsumerKind) -> Self {
        Self {
            name: name.to_owned(),
            kind,
            log: None,
            members: None,
            waiting: None,
            in_flight: None,
            dead: None,
            lost: None,
            lag_seconds: None,
            partial: true,
            ephemeral: false,
            paused_until_ms: None,
            details: Details::default(),
        }
    }

    fn reading(mut self, image: &Image, topic: &Topic, partition: Option<i32>) -> Self {
        self.log = Some(ConsumedLog::of(image, topic, partition));
        if image.kind_of(topic) != LogKind::Queue || self.kind == ConsumerKind::Queue {
            self.details.chart = Some(ChartTarget::of_topic(image, topic.id));
        }
        self
    }

    /// A row for each topic that the group reads, or one without a log.
    pub(super) fn of_group(image: &Image, group: &ConsumerGroup, logs: &LogReports) -> Vec<Self> {
        let slowest = lags_by_member(group).into_iter().filter(|(_, lag)| lag.is_slow()).max_by_key(|(_, lag)| *lag);
        let kind = if group.is_share() { ConsumerKind::ShareGroup } else { ConsumerKind::KafkaGroup };
        let row = |partitions: &[PartitionLag]| {
            let lag = Lag::of(partitions);
            let slowest = slowest.map(|(member, _)| member.client_id.clone());
            Self {
                members: Some(group.members.len() as u64),
                waiting: at_least(lag.records, lag.partial),
                lag_seconds: at_least(lag.ms, lag.partial).map(|ms| ms as f64 / 1_000.0),
                partial: lag.partial,
                details: Details { totals: Totals::of(partitions), slowest, ..Details::default() },
                ..Self::unknown(&group.group, kind)
            }
        };

        let mut rows = Vec::new();
        for partitions in group.partitions.chunk_by(|one, other| one.topic == other.topic) {
            if let Some(topic) = image.topic(&partitions[0].topic) {
                let mut status = row(partitions).reading(image, topic, None);
                if kind == ConsumerKind::KafkaGroup {
                    status.lost = expired_unread(topic, partitions, logs);
                    status.details.recently_lost = status.lost.unwrap_or(0);
                }
                rows.push(status);
            }
        }
        if rows.is_empty() {
            rows.push(row(&[]));
        }
        rows
    }

    /// Tells a share group's pending records from its waiting ones, by its cursors in the row's topic.
    pub(super) fn add_share_cursors(&mut self, cursors: &[&NamedCursorReport]) {
        let figures = || cursors.iter().filter_map(|cursor| cursor.figures);
        let in_flight = figures().map(|figures| figures.in_flight()).sum();
        self.partial |= figures().count() < cursors.len();
        self.waiting = self.waiting.map(|unfinished| unfinished.saturating_sub(in_flight));
        self.in_flight = at_least(in_flight, self.partial);
        self.dead = at_least(figures().map(|figures| figures.dead).sum(), self.partial);
        self.lost = at_least(figures().map(|figures| figures.lost).sum(), self.partial);
        for totals in figures().filter_map(|figures| figures.totals) {
            self.details.add_recent(totals);
        }
    }

    /// `None` if the queue has been deleted.
    pub(super) fn of_queue(
        image: &Image,
        queue: &Queue,
        stats: Option<QueueStats>,
        lag_seconds: Option<f64>,
    ) -> Option<Self> {
        let topic = image.topic_by_id(queue.topic)?;
        let mut row = Self::unknown(&queue.name, ConsumerKind::Queue).reading(image, topic, None);
        if let Some(QueueStats { counts, traffic, .. }) = stats {
            row.members = Some(counts.consumers);
            row.waiting = Some(counts.ready);
            row.in_flight = Some(counts.unacked);
            row.lag_seconds = if counts.ready + counts.unacked == 0 { Some(0.0) } else { lag_seconds };
            row.partial = false;
            row.details.totals = Some(Totals { partitions: 1, written: 0, consumed: traffic.delivered.cast_signed() });
            row.details.held_ms = counts.oldest_unacked_ms;
            row.details.delayed = counts.delayed;
        }
        Some(row)
    }

    /// `None` if the cursor's log has been deleted.
    pub(super) fn of_cursor(image: &Image, cursor: &NamedCursorReport) -> Option<Self> {
        let topic = image.topic(&cursor.topic)?;
        let kind = match image.kind_of(topic) {
            _ if cursor.leases => ConsumerKind::JetstreamConsumer,
            LogKind::RedisStream => ConsumerKind::RedisGroup,
            LogKind::Topic
            | LogKind::Queue
            | LogKind::RabbitStream
            | LogKind::JetStream
            | LogKind::Bucket
            | LogKind::RedisStrings => ConsumerKind::Cursor,
        };

        let mut row = Self::unknown(&cursor.name, kind).reading(image, topic, Some(cursor.partition));
        row.ephemeral = cursor.ephemeral;
        if let Some(figures) = cursor.figures {
            row.partial = figures.unfiltered > 0;
            row.members = Some(figures.consumers);
            row.waiting = at_least(figures.unread.saturating_sub(figures.unfiltered), row.partial);
            row.in_flight = Some(figures.in_flight());
            row.dead = Some(figures.dead);
            row.lost = Some(figures.lost);
            row.details.add_recent(figures.totals.unwrap_or_default());
            row.lag_seconds = figures.lag_seconds;
            row.paused_until_ms = figures.paused_until_ms;
        }
        Some(row)
    }
}

impl Details {
    fn add_recent(&mut self, totals: CursorTotals) {
        self.recently_dead += totals.recently_dead;
        self.recently_lost += totals.recently_lost;
    }
}

impl Totals {
    /// `None` unless the leaders of all partitions have answered.
    fn of(rows: &[PartitionLag]) -> Option<Self> {
        let mut sum = Self { partitions: rows.len(), written: 0, consumed: 0 };
        for row in rows {
            sum.written += row.end?;
            sum.consumed += row.end? - row.lag?;
        }
        Some(sum)
    }
}

/// Counts the records after a Kafka group's committed offsets that retention has deleted.
fn expired_unread(topic: &Topic, partitions: &[PartitionLag], logs: &LogReports) -> Option<u64> {
    let mut lost = 0;
    let mut is_partial = false;
    for row in partitions {
        let Some(committed) = row.committed.filter(|offset| *offset >= 0) else { continue };
        match topic.partitions.get(row.partition as usize).and_then(|placed| logs.losses.get(&placed.group)) {
            Some(losses) => lost += losses.gaps.used(committed.max(losses.expired.start), losses.expired.end),
            None => is_partial = true,
        }
    }
    at_least(lost, is_partial)
}

/// A lower bound of zero says nothing.
fn at_least(figure: u64, is_partial: bool) -> Option<u64> {
    Some(figure).filter(|figure| *figure > 0 || !is_partial)
}
