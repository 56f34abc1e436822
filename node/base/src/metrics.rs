//! Every metric of one node, typed, in one registry per node object.
//! Owns names, units and label bounds: a topic label takes at most `TOPICS_LABELLED_MAX` values, then `other`.
//! Never global, never read for a decision.
mod archive;
mod automation;
mod channels;
mod compaction;
mod consumers;
mod cursors;
mod health;
mod labels;
mod memory;
mod migrations;
mod open_transactions;
mod queues;
mod subjects;
mod transaction_ends;
mod users;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::{Family, MetricConstructor};
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};
use wire::kafka::BatchHeader;

pub use self::automation::{AutomationGuardLabel, AutomationTaskLabel};
pub use self::channels::Channels;
pub use self::compaction::Compaction;
pub use self::consumers::{ConsumerLabel, ConsumerRow, Consumers};
pub use self::cursors::{CursorLabel, CursorRow, Cursors};
pub use self::health::{CertificateLabel, DiskQuotaLabel, FindingLabel, Health, LimitLabel, NodeLabel};
pub use self::memory::{MemoryHolderLabel, MemoryShareLabel};
pub use self::migrations::MigrationLabel;
pub use self::open_transactions::{LongTransactionLabel, OpenTransactions, TransactionRow};
pub use self::queues::{QueueRow, Queues};
pub use self::subjects::Subjects;
pub use self::transaction_ends::TransactionEnds;
pub use self::users::UserCounters;

/// Topics that get a label of their own; a scrape stays small whatever clients create.
pub const TOPICS_LABELLED_MAX: usize = labels::LABELLED_MAX;

/// Label: one API of one protocol.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct ApiLabel {
    /// The listener's name, such as `kafka`.
    pub protocol: &'static str,
    /// The API's name, from the dispatch table, never from a client.
    pub api: Cow<'static, str>,
}

/// Label: one topic, or `other`.
#[derive(Clone, Debug, Hash, PartialEq, Eq, PartialOrd, Ord, EncodeLabelSet)]
pub struct TopicLabel {
    pub topic: String,
}

/// Label: one Raft group of this node.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct GroupLabel {
    pub group: u32,
}

/// Label: two replicas of one Raft group.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct DifferenceLabel {
    pub group: u32,
    /// Two node ids, such as `1,3`.
    pub nodes: String,
}

/// Label: one consumer group.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct ConsumerGroupLabel {
    pub group: String,
}

/// Label: one topic that a consumer group reads.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct GroupTopicLabel {
    pub group: String,
    pub topic: String,
}

/// Label: one partition that a consumer group reads.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct LagLabel {
    pub group: String,
    pub topic: String,
    pub partition: i32,
}

/// Label: one listener.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct ListenerLabel {
    /// `kafka`, `admin` or `peer`.
    pub listener: &'static str,
}

/// Label: how a Fetch uses sessions (KIP-227).
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct FetchLabel {
    /// `sessionless`, `full` (asks for a session) or `incremental` (continues one).
    pub kind: &'static str,
}

/// See [`FetchLabel`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchKind {
    /// Wants no session.
    Sessionless,
    /// Lists everything, wants a session.
    Full,
    /// Lists changes only.
    Incremental,
}

/// Makes the latency histogram of one API.
#[derive(Clone)]
pub struct Latency;

impl MetricConstructor<Histogram> for Latency {
    fn new_metric(&self) -> Histogram {
        latency()
    }
}

/// 100 us to 13 s.
fn latency() -> Histogram {
    Histogram::new(exponential_buckets(0.0001, 2.0, 18))
}

/// The typed metrics of one node; share it as `Arc<Metrics>`.
pub struct Metrics {
    registry: Registry,
    /// The topics that have their own label. Each `TopicTraffic` of a topic shares the topic's `Arc`.
    topics_labelled: Mutex<BTreeMap<String, Arc<()>>>,
    /// Requests and their seconds, by API.
    pub requests: Family<ApiLabel, Histogram, Latency>,
    /// Errors answered, by API.
    pub request_errors: Family<ApiLabel, Counter>,
    /// Open connections by listener.
    pub connections: Family<ListenerLabel, Gauge>,
    /// Connections closed at once, over the bound, by listener.
    pub connections_refused: Family<ListenerLabel, Counter>,
    /// Connections closed for invalid input, by listener.
    pub connections_failed: Family<ListenerLabel, Counter>,
    /// Produced and fetched bytes and records.
    pub traffic: Traffic,
    pub sessions: Sessions,
    /// Durability: commits, fsyncs, group commit.
    pub storage: Storage,
    /// Consensus: terms, leaders, elections.
    pub raft: Raft,
    /// Compacted topics.
    pub compaction: Compaction,
    /// Consumer groups that are coordinated here, and named cursors that are led here.
    pub lags: Lags,
    /// Queues that are led here.
    pub queues: Queues,
    pub health: Health,
}

/// Bytes and records through the node, by topic; bytes by user; messages by subject and by channel; and transactions.
#[derive(Default)]
pub struct Traffic {
    /// Bytes of committed batches appended through this node.
    pub produced_bytes: Family<TopicLabel, Counter>,
    /// Records of committed batches appended through this node.
    pub produced_records: Family<TopicLabel, Counter>,
    /// Bytes of batches read from this node.
    pub fetched_bytes: Family<TopicLabel, Counter>,
    /// Batches read from this node.
    pub fetched_batches: Family<TopicLabel, Counter>,
    pub follower_fetched_bytes: Counter,
    pub cross_rack_fetched_bytes: Counter,
    pub subjects: Subjects,
    pub channels: Channels,
    pub transactions: TransactionEnds,
    pub users: users::Users,
}

/// Fetch sessions (KIP-227). Clones are the same metrics.
#[derive(Clone, Default)]
pub struct Sessions {
    kept: Gauge,
    partitions: Gauge,
    evictions: Counter,
    fetches: Family<FetchLabel, Counter>,
}

impl Sessions {
    /// Sets the number of sessions and of their partitions.
    pub fn show(&self, sessions: usize, partitions: usize) {
        self.kept.set(i64::try_from(sessions).unwrap_or(i64::MAX));
        self.partitions.set(i64::try_from(partitions).unwrap_or(i64::MAX));
    }

    /// Counts evicted sessions.
    pub fn evicted(&self, sessions: usize) {
        self.evictions.inc_by(sessions as u64);
    }

    /// A Fetch was accepted.
    pub fn accepted(&self, kind: FetchKind) {
        let kind = match kind {
            FetchKind::Sessionless => "sessionless",
            FetchKind::Full => "full",
            FetchKind::Incremental => "incremental",
        };
        self.fetches.get_or_create(&FetchLabel { kind }).inc();
    }

    fn register(&self, registry: &mut Registry) {
        registry.register("fetch_sessions", "Cached Kafka fetch sessions", self.kept.clone());
        registry.register(
            "fetch_session_partitions",
            "Partitions in all cached Kafka fetch sessions",
            self.partitions.clone(),
        );
        registry.register(
            "fetch_sessions_evicted",
            "Kafka fetch sessions evicted to make room for new sessions",
            self.evictions.clone(),
        );
        registry.register("fetches", "Kafka fetch requests, by how they use fetch sessions", self.fetches.clone());
    }
}

/// The counters of one topic, looked up once.
#[derive(Clone, Default)]
pub struct TopicTraffic {
    /// See [`Traffic::produced_bytes`].
    pub produced_bytes: Counter,
    /// See [`Traffic::produced_records`].
    pub produced_records: Counter,
    /// See [`Traffic::fetched_bytes`].
    pub fetched_bytes: Counter,
    /// See [`Traffic::fetched_batches`].
    pub fetched_batches: Counter,
    /// Keeps the topic's label in use.
    _label: Option<Arc<()>>,
}

impl TopicTraffic {
    /// Counts batches of which a client gets only `records`, and so only their share of the bytes.
    pub fn note_fetched(&self, batches: &[Bytes], records: usize) {
        let bytes: u64 = batches.iter().map(|batch| batch.len() as u64).sum();
        let headers = batches.iter().filter_map(|batch| BatchHeader::parse(batch).ok());
        let held: u64 = headers.map(|header| u64::from(header.record_count.unsigned_abs())).sum();
        self.fetched_batches.inc_by(batches.len() as u64);
        self.fetched_bytes.inc_by(bytes * records as u64 / held.max(1));
    }
}

/// The metrics of one API, looked up once.
pub struct ApiMetrics {
    seconds: Histogram,
    errors: Counter,
}

impl ApiMetrics {
    /// Counts a request that has ended.
    pub fn observe(&self, took: Duration, has_failed: bool) {
        self.seconds.observe(took.as_secs_f64());
        if has_failed {
            self.errors.inc();
        }
    }
}

/// The store's own counters, read at each scrape.
#[derive(Debug)]
struct Store(Arc<storage::Stats>);

impl Collector for Store {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        const US: f64 = 1e-6;
        let stats = &self.0;
        let mut histogram = |name, help, unit: Option<&Unit>, source: &storage::stats::Histogram, scale: f64| {
            let buckets: Vec<(f64, u64)> = source.buckets().map(|(bound, count)| (bound * scale, count)).collect();
            let (sum, count) = (source.sum() as f64 * scale, source.count());
            encoder
                .encode_descriptor(name, help, unit, MetricType::Histogram)?
                .encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
        };
        histogram("fsync", "Duration of writes with an fsync", Some(&Unit::Seconds), &stats.sync_us, US)?;
        histogram("write", "Duration of writes without an fsync", Some(&Unit::Seconds), &stats.write_us, US)?;
        histogram("group_commit_bytes", "Bytes per write to the store", None, &stats.batch_bytes, 1.0)?;
        histogram(
            "group_commit_submissions",
            "Storage requests combined per write",
            None,
            &stats.batch_submissions,
            1.0,
        )?;
        let mut counter = |name, help, value: &AtomicU64| {
            let counter = ConstCounter::new(value.load(Ordering::Relaxed));
            counter.encode(encoder.encode_descriptor(name, help, None, counter.metric_type())?)
        };
        counter("cold_entries", "Log entries read from the store", &stats.cold_entries)?;
        counter("aside_bytes", "Bytes of old log entries read at low priority", &stats.aside_bytes)?;
        counter("entry_bytes", "Bytes of log entries written, before compression", &stats.entry_bytes)?;
        counter("compression_saved_bytes", "Written bytes saved by compression", &stats.compression_saved_bytes)?;
        counter("tail_entries", "Log entries read from the tail cache", &stats.tail_entries)?;
        let age = ConstGauge::new(stats.running_write_age().as_secs_f64());
        let help = "Age of the running write to the store, including its fsync, or 0 if no write is running";
        age.encode(encoder.encode_descriptor("write_running", help, Some(&Unit::Seconds), age.metric_type())?)?;
        let cached = ConstGauge::new(stats.tail_bytes.load(Ordering::Relaxed) as i64);
        let descriptor = encoder.encode_descriptor(
            "tail_cache",
            "Size of the tail cache, which contains the newest log entries",
            Some(&Unit::Bytes),
            cached.metric_type(),
        )?;
        cached.encode(descriptor)
    }
}

/// What the disk does.
pub struct Storage {
    /// Seconds from proposal to commit on a leader.
    pub commit_seconds: Histogram,
    /// Bytes admitted and not yet committed.
    pub append_bytes_queued: Gauge,
    /// Bytes that may still be written to the device of the log.
    pub disk_free_bytes: Gauge,
    /// Bytes that the log and tables take.
    pub disk_used_bytes: Gauge,
    /// The used bytes that are not reclaimable.
    pub disk_live_bytes: Gauge,
    /// The used bytes that hold deleted data.
    pub disk_reclaimable_bytes: Gauge,
    /// Batches proposed in one entry.
    pub batches_per_entry: Histogram,
}

/// How far the consumer groups that are coordinated here, and the named cursors that are led here, are behind.
#[derive(Default)]
pub struct Lags {
    /// Records to read.
    pub records: Family<LagLabel, Gauge>,
    /// The age of the next record to read.
    pub seconds: Family<LagLabel, Gauge<f64, AtomicU64>>,
    pub lost: Family<GroupTopicLabel, Gauge>,
    pub members: Family<ConsumerGroupLabel, Gauge>,
    pub cursors: Cursors,
    /// All kinds of consumer, queues too.
    pub consumers: Consumers,
    /// What holds up the readers of committed records.
    pub transactions: OpenTransactions,
}

impl Lags {
    fn register(&self, registry: &mut Registry) {
        registry.register_collector(Box::new(self.cursors.clone()));
        registry.register_collector(Box::new(self.consumers.clone()));
        registry.register_collector(Box::new(self.transactions.clone()));
        let registry = registry.sub_registry_with_prefix("consumer_group");
        registry.register(
            "lag_records",
            "Consumer lag: records between the committed offset and the end of the partition",
            self.records.clone(),
        );
        let seconds = "Consumer lag: age of the oldest unconsumed record in seconds, or 0 if there is none";
        registry.register("lag_seconds", seconds, self.seconds.clone());
        registry.register(
            "lost_records",
            "Records after the committed offsets that retention has deleted; absent if there are none",
            self.lost.clone(),
        );
        registry.register("members", "Members of the consumer group", self.members.clone());
    }
}

/// What consensus does.
#[derive(Default)]
pub struct Raft {
    /// Raft term by group.
    pub term: Family<GroupLabel, Gauge>,
    /// Node id of the leader by group, 0 if none is known.
    pub leader: Family<GroupLabel, Gauge>,
    /// 1 where this node leads.
    pub is_leader: Family<GroupLabel, Gauge>,
    /// Changes of leadership seen.
    pub elections: Counter,
    /// Partitions led here with fewer replicas alive and in sync than placed.
    pub under_replicated: Gauge,
    /// Replicas of idle partitions here that sleep: no ticks, no heartbeats of their own.
    pub quiescent: Gauge,
    /// Quarantined replicas: their log differs from the leader's, or their data on disk is inconsistent.
    pub quarantined: Gauge,
    /// Replicas here whose state is too large for a snapshot.
    pub outgrown: Gauge,
    /// The index at which two replicas of the controller or of a shard were found to differ.
    pub differences: Family<DifferenceLabel, Gauge>,
    /// Pairs of such replicas that were compared.
    pub comparisons: Counter,
    /// Failed checks of `model::invariants` in this process.
    pub broken_invariants: Gauge,
    /// Partition actors restarted after a failure.
    pub actor_restarts: Counter,
    /// Version of the controller image applied here.
    pub image_version: Gauge,
}

impl Metrics {
    /// All metrics at zero, registered under `flotilla_`.
    pub fn new() -> Self {
        let mut metrics = Self {
            registry: Registry::with_prefix("flotilla"),
            topics_labelled: Mutex::default(),
            requests: Family::new_with_constructor(Latency),
            request_errors: Family::default(),
            connections: Family::default(),
            connections_refused: Family::default(),
            connections_failed: Family::default(),
            traffic: Traffic::default(),
            sessions: Sessions::default(),
            storage: Storage::new(),
            raft: Raft::default(),
            compaction: Compaction::default(),
            lags: Lags::default(),
            queues: Queues::default(),
            health: Health::default(),
        };
        metrics.register_requests();
        metrics.register_traffic();
        metrics.sessions.register(&mut metrics.registry);
        metrics.traffic.subjects.register(&mut metrics.registry);
        metrics.traffic.channels.register(&mut metrics.registry);
        metrics.traffic.transactions.register(&mut metrics.registry);
        metrics.traffic.users.register(&mut metrics.registry);
        metrics.compaction.register(&mut metrics.registry);
        metrics.lags.register(&mut metrics.registry);
        metrics.queues.register(&mut metrics.registry);
        metrics.health.register(&mut metrics.registry);
        metrics.register_storage();
        metrics.register_raft();
        metrics
    }

    /// As [`Metrics::new`], with the counters of the store behind it.
    pub fn with_store(stats: Arc<storage::Stats>) -> Self {
        let mut metrics = Self::new();
        metrics.registry.register_collector(Box::new(Store(stats)));
        metrics
    }

    /// The text of `/metrics` (OpenMetrics 1.0).
    pub fn encode(&self) -> String {
        self.release_topic_labels();
        let mut out = String::new();
        match text::encode(&mut out, &self.registry) {
            Ok(()) => out,
            Err(error) => format!("# {error}\n"),
        }
    }

    /// The bounded label of a topic.
    pub fn topic(&self, name: &str) -> TopicLabel {
        let shown = if self.topics_labelled.lock().contains_key(name) { name } else { labels::OTHERS };
        TopicLabel { topic: shown.to_owned() }
    }

    /// Removes the series of the topics that have no replica on this node, which frees their labels for new topics.
    fn release_topic_labels(&self) {
        let Traffic { produced_bytes, produced_records, fetched_bytes, fetched_batches, .. } = &self.traffic;
        self.topics_labelled.lock().retain(|topic, holders| {
            let is_used = Arc::strong_count(holders) > 1;
            if !is_used {
                let label = TopicLabel { topic: topic.clone() };
                for family in [produced_bytes, produced_records, fetched_bytes, fetched_batches] {
                    family.remove(&label);
                }
            }
            is_used
        });
    }

    /// The counters of a topic. They are reported for as long as the result or one of its clones exists.
    pub fn traffic_of(&self, topic: &str) -> TopicTraffic {
        self.release_topic_labels();
        let mut labelled = self.topics_labelled.lock();
        let fits = labelled.len() < labels::LABELLED_MAX || labelled.contains_key(topic);
        let held = (fits && topic != labels::OTHERS).then(|| labelled.entry(topic.to_owned()).or_default().clone());
        drop(labelled);

        let label = self.topic(topic);
        TopicTraffic {
            produced_bytes: self.traffic.produced_bytes.get_or_create_owned(&label),
            produced_records: self.traffic.produced_records.get_or_create_owned(&label),
            fetched_bytes: self.traffic.fetched_bytes.get_or_create_owned(&label),
            fetched_batches: self.traffic.fetched_batches.get_or_create_owned(&label),
            _label: held,
        }
    }

    pub fn api(&self, listener: ListenerLabel, api: &'static str) -> ApiMetrics {
        let label = ApiLabel { protocol: listener.listener, api: api.into() };
        ApiMetrics {
            seconds: self.requests.get_or_create_owned(&label),
            errors: self.request_errors.get_or_create_owned(&label),
        }
    }

    fn register_requests(&mut self) {
        let registry = &mut self.registry;
        registry.register_with_unit("request", "Request latency by API", Unit::Seconds, self.requests.clone());
        registry.register("request_errors", "Error responses by API", self.request_errors.clone());
        registry.register("connections", "Open connections by listener", self.connections.clone());
        registry.register(
            "connections_refused",
            "Connections rejected because the connection limit was reached or the node is out of service",
            self.connections_refused.clone(),
        );
        registry.register("connections_failed", "Connections closed by an error", self.connections_failed.clone());
    }

    fn register_traffic(&mut self) {
        let (registry, traffic) = (&mut self.registry, &self.traffic);
        registry.register_with_unit(
            "produced",
            "Bytes committed through this node",
            Unit::Bytes,
            traffic.produced_bytes.clone(),
        );
        registry.register("produced_records", "Records committed through this node", traffic.produced_records.clone());
        registry.register_with_unit("fetched", "Bytes read by clients", Unit::Bytes, traffic.fetched_bytes.clone());
        registry.register("fetched_batches", "Batches read from this node", traffic.fetched_batches.clone());
        registry.register_with_unit(
            "follower_fetched",
            "Bytes that Kafka consumers in this node's rack read from its followers",
            Unit::Bytes,
            traffic.follower_fetched_bytes.clone(),
        );
        registry.register_with_unit(
            "cross_rack_fetched",
            "Bytes read by Kafka consumers whose client.rack differs from this node's rack",
            Unit::Bytes,
            traffic.cross_rack_fetched_bytes.clone(),
        );
    }

    fn register_storage(&mut self) {
        let (registry, storage) = (&mut self.registry, &self.storage);
        registry.register_with_unit("commit", "Raft commit latency", Unit::Seconds, storage.commit_seconds.clone());
        registry.register_with_unit(
            "append_queued",
            "Bytes of writes that are waiting to be committed",
            Unit::Bytes,
            storage.append_bytes_queued.clone(),
        );
        let (free, used) = (storage.disk_free_bytes.clone(), storage.disk_used_bytes.clone());
        registry.register_with_unit("disk_free", "Free disk space for the data directory", Unit::Bytes, free);
        registry.register_with_unit("disk_used", "Disk space used by logs and tables", Unit::Bytes, used);
        let live = storage.disk_live_bytes.clone();
        registry.register_with_unit("disk_live", "Used disk space that is not reclaimable", Unit::Bytes, live);
        registry.register_with_unit(
            "disk_reclaimable",
            "Used disk space that holds deleted data",
            Unit::Bytes,
            storage.disk_reclaimable_bytes.clone(),
        );
        registry.register(
            "batches_per_entry",
            "Record batches per proposed Raft entry",
            storage.batches_per_entry.clone(),
        );
    }

    fn register_raft(&mut self) {
        let (registry, raft) = (&mut self.registry, &self.raft);
        registry.register("raft_term", "Current term of each Raft group", raft.term.clone());
        registry.register("raft_leader", "Node id of each Raft group's leader, or 0 if unknown", raft.leader.clone());
        registry.register("raft_is_leader", "1 if this node leads the Raft group", raft.is_leader.clone());
        registry.register("raft_elections", "Leader changes seen by this node", raft.elections.clone());
        registry.register(
            "under_replicated_partitions",
            "Partitions led by this node that have a replica that is down or lagging",
            raft.under_replicated.clone(),
        );
        registry.register(
            "quiescent_groups",
            "Replicas of idle partitions that have paused their heartbeats",
            raft.quiescent.clone(),
        );
        registry.register(
            "quarantined_replicas",
            "Replicas on this node that are out of service. /readyz lists them with the cause and the fix",
            raft.quarantined.clone(),
        );
        registry.register(
            "outgrown_replicas",
            "Replicas on this node whose logs keep growing because their state is too large for a snapshot. The server \
             log names them",
            raft.outgrown.clone(),
        );
        registry.register(
            "replicas_differ_at_index",
            "The Raft index at which two replicas of the controller or of a coordinator shard were found to differ",
            raft.differences.clone(),
        );
        registry.register(
            "replica_comparisons",
            "Pairs of replicas of the controller or of a coordinator shard that this node has compared",
            raft.comparisons.clone(),
        );
        registry.register(
            "broken_invariants",
            "Internal checks that have failed since the node started. Each failure is a bug",
            raft.broken_invariants.clone(),
        );
        registry.register("actor_restarts", "Partition actors restarted after a failure", raft.actor_restarts.clone());
        registry.register("image_version", "Version of this node's cluster metadata", raft.image_version.clone());
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Storage {
    fn new() -> Self {
        Self {
            commit_seconds: latency(),
            append_bytes_queued: Gauge::default(),
            disk_free_bytes: Gauge::default(),
            disk_used_bytes: Gauge::default(),
            disk_live_bytes: Gauge::default(),
            disk_reclaimable_bytes: Gauge::default(),
            batches_per_entry: Histogram::new(exponential_buckets(1.0, 2.0, 11)),
        }
    }
}

#[cfg(test)]
mod tests;
