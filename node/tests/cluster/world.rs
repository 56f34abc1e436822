//! Nodes with simulated disks on loopback ports, and helpers that the cluster tests share.
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::support::free_address;
use bytes::Bytes;
use model::PartitionIndex;
use model::controller::{Command, CreateTopics, NewTopic, Outcome};
use node::access::Permit;
use node::cluster::{Error, PartitionRef, random_topic_id};
use node::config::{self, Amqp, AutoCreate, Config, Extras, Limits, Listener, Listeners, Raft, Storage};
use node::handles::NodeHandles;
use node::log::{AppendRequest, AppendResult, ReadRequest};
use node::platform::formats::Formats;
use node::platform::{Clock, EngineFactory, Platform, SystemClock, TcpNet};
use node::{Error as NodeError, Node};
use storage::Engine;
use storage::engine::sim::SimDisk;
use tokio::time::{Instant, sleep};
use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;

/// How long anything may take on a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

struct Disk(SimDisk);

impl EngineFactory for Disk {
    fn open(&self, _: &Path, _: &config::Storage) -> Result<Arc<dyn Engine>, storage::Error> {
        Ok(self.0.open())
    }
}

/// The machine's clocks, with the wall clock ahead by this many ms.
struct ShiftedClock(SystemClock, i64);

impl Clock for ShiftedClock {
    fn wall_ms(&self) -> i64 {
        self.0.wall_ms() + self.1
    }
    fn monotonic(&self) -> Duration {
        self.0.monotonic()
    }
    fn uptime(&self) -> Duration {
        self.0.uptime()
    }
}

/// Ports and disks, by node id.
pub struct World {
    peers: BTreeMap<u32, SocketAddr>,
    pub disks: BTreeMap<u32, SimDisk>,
    /// The formats of the nodes that run an older build.
    pub formats: BTreeMap<u32, Formats>,
    /// How far the wrong clocks are ahead.
    pub clocks_ahead_ms: BTreeMap<u32, i64>,
    pub expect: u32,
    pub seeds: Vec<u32>,
}

impl World {
    /// `nodes` machines. The first `expect` of them bootstrap the cluster and are the seeds of every node.
    pub fn new(nodes: u32, expect: u32) -> Self {
        let filter = tracing_subscriber::EnvFilter::try_from_default_env().unwrap_or_else(|_| "warn".into());
        let _only_once = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
        let peers = (1..=nodes).map(|node| (node, free_address())).collect();
        let disks = (1..=nodes).map(|node| (node, SimDisk::new(u64::from(node)))).collect();
        Self {
            peers,
            disks,
            formats: BTreeMap::new(),
            clocks_ahead_ms: BTreeMap::new(),
            expect,
            seeds: (1..=expect).collect(),
        }
    }

    /// Gives every node a new address.
    pub fn move_all(&mut self) {
        self.peers.values_mut().for_each(|address| *address = free_address());
    }

    pub fn config(&self, node: u32) -> Config {
        let free = Listener { bind: "127.0.0.1:0".parse().unwrap(), advertise: None };
        let peer = Listener { bind: self.peers[&node], advertise: None };
        let seeds = self.seeds.iter().filter(|_| self.peers.len() > 1);
        Config {
            node_id: node,
            cluster_id: None,
            data: "unused".into(),
            listeners: Listeners { kafka: free.clone(), admin: free, peer, amqp: Amqp::default() },
            seeds: seeds.map(|seed| self.peers[seed].to_string()).collect(),
            bootstrap_expect: self.expect,
            rack: None,
            limits: Limits::default(),
            // Test records have timestamps in 1970, and a busy machine can delay a node's heartbeats.
            storage: Storage { retention_check: Duration::from_secs(3600), ..Storage::default() },
            raft: Raft { node_dead_after: Duration::from_secs(2), ..Raft::default() },
            insecure: false,
            auto_create: AutoCreate::default(),
            admin_hosts: Vec::new(),
        }
    }

    pub async fn try_start(&self, node: u32) -> Result<Node, NodeError> {
        self.start_with(self.config(node)).await
    }

    pub async fn start_with(&self, config: Config) -> Result<Node, NodeError> {
        let extras = Extras { skips_listening: true, ..Extras::default() };
        self.start_on(&self.disks[&config.node_id], config, extras).await
    }

    pub async fn start_on(&self, disk: &SimDisk, config: Config, extras: Extras) -> Result<Node, NodeError> {
        let engine = Arc::new(Disk(disk.clone()));
        let ahead_ms = self.clocks_ahead_ms.get(&config.node_id).copied().unwrap_or(0);
        let (net, clock) = (Arc::new(TcpNet), Arc::new(ShiftedClock(SystemClock::new(), ahead_ms)));
        let formats = self.formats.get(&config.node_id).copied().unwrap_or(Formats::OURS);
        let platform = Platform { net, clock, engine, formats };
        Node::start_with(config, extras, platform).await
    }

    pub async fn start(&self, node: u32) -> Node {
        self.try_start(node).await.unwrap()
    }

    /// Starts the founders and waits until all are ready.
    pub async fn found(&self) -> Vec<Node> {
        let mut nodes = Vec::new();
        for node in 1..=self.expect {
            nodes.push(self.start(node).await);
        }
        for node in &nodes {
            ready(node.handles()).await;
        }
        nodes
    }
}

/// Waits until `holds`.
pub async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let until = Instant::now() + WAIT_TIMEOUT;
    while !holds() {
        assert!(Instant::now() < until, "not in time: {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

pub async fn ready(handles: &NodeHandles) {
    let until = Instant::now() + WAIT_TIMEOUT;
    let lagging = || handles.cluster.health().first_lagging(model::GroupId::CONTROLLER);
    while !handles.cluster.health().readiness().ready || lagging().is_some() {
        let why = (handles.cluster.health().readiness().reason, lagging());
        assert!(Instant::now() < until, "node {} is not ready: {why:?}", handles.node_id());
        sleep(Duration::from_millis(20)).await;
    }
}

/// Creates a topic and waits until every given broker knows a leader of each partition.
pub async fn topic(brokers: &[&NodeHandles], name: &str, partitions: i32, replication: i16) -> Vec<PartitionRef> {
    topic_as(brokers, NewTopic { partitions, replication, ..NewTopic::named(name, random_topic_id()) }).await
}

/// Like [`topic`], from a full topic description.
pub async fn topic_as(brokers: &[&NodeHandles], new: NewTopic) -> Vec<PartitionRef> {
    let partitions = new.partitions;
    let create = CreateTopics { topics: vec![new], validate_only: false, auto: false };
    let reply = brokers[0].cluster.metadata().control(Permit::node(Command::CreateTopics(create))).await.unwrap();
    let Outcome::Created(created) = reply.outcome else { panic!("{reply:?}") };
    let topic = created[0].as_ref().unwrap().id;
    for handles in brokers {
        eventually("every partition has a leader", || {
            let image = handles.image();
            let Some(topic) = image.topic_by_id(topic) else { return false };
            topic.partitions.iter().all(|partition| handles.leader(partition.group).node.is_some())
        })
        .await;
    }
    (0..partitions).map(|index| PartitionRef { topic, index: PartitionIndex(index) }).collect()
}

/// One batch of records with these values.
pub fn batch(values: &[&str]) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for (place, value) in (0..).zip(values) {
        builder.push(1_000 + place, None, Some(value.as_bytes()));
    }
    builder.build().unwrap()
}

pub fn request(partition: PartitionRef, batches: Vec<Bytes>) -> AppendRequest {
    AppendRequest { partition, batches, begin: None, timeout: Duration::from_secs(5) }
}

/// Appends at whichever node leads, however often that changes.
pub async fn append(nodes: &[&NodeHandles], partition: PartitionRef, value: &str) -> AppendResult {
    append_batch(nodes, partition, batch(&[value])).await
}

/// Like [`append`], for a whole batch.
pub async fn append_batch(nodes: &[&NodeHandles], partition: PartitionRef, batch: Bytes) -> AppendResult {
    let until = Instant::now() + WAIT_TIMEOUT;
    loop {
        for handles in nodes {
            match handles.log.append(request(partition, vec![batch.clone()])).await {
                Ok(appended) => return appended,
                Err(Error::NotLeader { .. } | Error::Unavailable(_) | Error::UnknownPartition | Error::Timeout) => {}
                Err(error) => panic!("{error}"),
            }
        }
        assert!(Instant::now() < until, "no node takes an append");
        sleep(Duration::from_millis(20)).await;
    }
}

pub fn read_request(partition: PartitionRef, offset: i64) -> ReadRequest {
    ReadRequest {
        partition: Permit::node(partition),
        offset,
        max_bytes: 1 << 20,
        leader_epoch: None,
        at_least_one: true,
        isolation: node::log::Isolation::Uncommitted,
    }
}

/// Reads all values, with their offsets, from the current leader.
pub async fn read_all(nodes: &[&NodeHandles], partition: PartitionRef) -> Vec<(i64, String)> {
    let until = Instant::now() + WAIT_TIMEOUT;
    let mut rejections = Vec::new();
    loop {
        for handles in nodes {
            match read_from(handles, partition).await {
                Ok(values) => return values,
                Err(error) => rejections.push((handles.node_id(), error)),
            }
        }
        assert!(Instant::now() < until, "no node answers a read: {:?}", &rejections[rejections.len() - nodes.len()..]);
        sleep(Duration::from_millis(20)).await;
    }
}

async fn read_from(handles: &NodeHandles, partition: PartitionRef) -> Result<Vec<(i64, String)>, Error> {
    let mut values = Vec::new();
    let mut offset = 0;
    loop {
        let read = handles.log.read(read_request(partition, offset)).await?;
        for stored in &read.batches {
            let view = wire::kafka::Batch::take(&mut stored.bytes.clone()).unwrap();
            offset = stored.next_offset;
            if view.header().is_control() {
                continue;
            }
            for (place, record) in (0..).zip(view.records(1 << 20).unwrap()) {
                let value = record.unwrap().value.unwrap();
                values.push((stored.base_offset + place, String::from_utf8(value.to_vec()).unwrap()));
            }
        }
        if offset >= read.high_watermark {
            return Ok(values);
        }
    }
}
