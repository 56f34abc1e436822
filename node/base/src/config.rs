//! The validated configuration of one server.
//! Owns the meaning and the defaults of every setting; loading from file, environment and flags fills this struct.
//! Never reads anything itself.
mod archive;
pub mod compare;
pub mod error;
mod initial_credentials;
pub mod kafka_extra;
pub mod keys;
pub mod load;
pub mod log_filter;
pub mod oauth;
pub mod resources;
mod secret;
mod security;
pub mod settings;
pub mod text;
pub mod units;
pub mod users;

pub use archive::{ArchiveConfig, ArchivePlace};
pub use initial_credentials::InitialCredentials;
pub use kafka_extra::ExtraListener;
pub use oauth::Issuer;
pub use secret::Secret;
pub use security::{Security, UserFrom};

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use units::HostPort;

/// A node's startup configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's id, 1 and up, unique in the cluster for ever.
    pub node_id: u32,
    /// If set, the node does not start in, bootstrap or join a cluster with another id.
    pub cluster_id: Option<String>,
    /// The data directory; it belongs to one node id.
    pub data: PathBuf,
    /// Where clients, peers and operators connect.
    pub listeners: Listeners,
    /// Peer addresses (`host:port`) asked to find the cluster.
    pub seeds: Vec<String>,
    /// How many founders form a new cluster. 1 without seeds: a cluster of one.
    /// 1 with seeds: only join an existing one.
    pub bootstrap_expect: u32,
    /// The failure domain of this node, reported to clients.
    pub rack: Option<String>,
    /// Memory and size bounds.
    pub limits: Limits,
    /// Engine settings.
    pub storage: Storage,
    /// Raft timers.
    pub raft: Raft,
    /// Allow a public bind although clients are not authenticated.
    pub insecure: bool,
    /// Topics made by a client's first use.
    pub auto_create: AutoCreate,
    /// Host names that the HTTP listener accepts besides localhost and the node's own names.
    pub admin_hosts: Vec<String>,
}

/// The listeners of a node.
#[derive(Clone, Debug)]
pub struct Listeners {
    /// Kafka clients.
    pub kafka: Listener,
    /// Other nodes.
    pub peer: Listener,
    /// HTTP: admin API, metrics, health.
    pub admin: Listener,
    /// AMQP clients.
    pub amqp: Amqp,
}

/// The AMQP listener and its users.
#[derive(Clone, Debug, Default)]
pub struct Amqp {
    /// Where to listen, if at all; port 0 takes a free port.
    pub bind: Option<SocketAddr>,
    /// The `host:port` to advertise instead of the bound address.
    pub advertise: Option<String>,
    pub users: users::Users,
}

/// What a node can be started with besides its [`Config`]. Unlike that, this gains fields: fill it from its default.
#[derive(Clone, Debug, Default)]
pub struct Extras {
    pub security: Security,
    pub redis: Redis,
    pub nats: Nats,
    /// The Kafka listeners beside [`Listeners::kafka`].
    pub kafka_extra: Vec<ExtraListener>,
    /// Leaders redirect a Kafka consumer to a follower in its rack (KIP-392).
    pub fetch_from_followers: bool,
    pub archive: ArchiveConfig,
    /// Every object of the archive is read once in this time. `None` means `keep`, and zero disables scrubbing.
    pub archive_scrub_interval: Option<Duration>,
    pub on_failure: OnFailure,
    pub buffers: resources::BufferScale,
    /// The issuers of OAuth tokens, by name.
    pub oauth: BTreeMap<String, Issuer>,
    /// If the data directory is marked as unusable, ask the other nodes whether that was a mistake.
    pub recheck: bool,
    /// Start without waiting for calls from an earlier cluster, because the program knows that none has this address.
    pub skips_listening: bool,
}

impl Extras {
    /// The listeners for Redis and NATS that are set, by the names under which a node registers them.
    pub fn listeners(&self) -> BTreeMap<&'static str, Listener> {
        let Self { redis, nats, .. } = self;
        let all = [("redis", redis.bind, &redis.advertise), ("nats", nats.bind, &nats.advertise)];
        let set = |(name, bind, advertise): (_, Option<_>, &Option<String>)| {
            Some((name, Listener { bind: bind?, advertise: advertise.clone() }))
        };
        all.into_iter().filter_map(set).collect()
    }

    /// Like [`Self::listeners`], with the extra Kafka listeners.
    pub fn all_listeners(&self) -> BTreeMap<String, Listener> {
        let others = self.listeners().into_iter().map(|(name, listener)| (name.to_owned(), listener));
        self.kafka_extra.iter().map(|extra| (extra.registered_name(), extra.listener.clone())).chain(others).collect()
    }
}

impl From<Security> for Extras {
    fn from(security: Security) -> Self {
        Self { security, ..Self::default() }
    }
}

/// What a node does while it is out of service.
#[derive(Clone, Copy, Debug)]
pub struct OnFailure {
    /// Close the client connections that depend on a replicated log, and reject new Kafka and AMQP connections.
    pub disconnect_clients: bool,
}

impl Default for OnFailure {
    fn default() -> Self {
        Self { disconnect_clients: true }
    }
}

/// The Redis listener.
#[derive(Clone, Debug, Default)]
pub struct Redis {
    /// Where to listen, if at all; port 0 takes a free port.
    pub bind: Option<SocketAddr>,
    /// The `host:port` to advertise instead of the bound address.
    pub advertise: Option<String>,
    /// Clients may delete all streams with one command.
    pub may_flush: bool,
}

/// The NATS listener.
#[derive(Clone, Debug)]
pub struct Nats {
    /// Where to listen, if at all; port 0 takes a free port.
    pub bind: Option<SocketAddr>,
    /// The `host:port` to advertise instead of the bound address.
    pub advertise: Option<String>,
    /// The most bytes of a message's headers and payload.
    pub payload_bytes_max: usize,
}

impl Default for Nats {
    fn default() -> Self {
        Self { bind: None, advertise: None, payload_bytes_max: 1 << 20 }
    }
}

/// One listener.
#[derive(Clone, Debug)]
pub struct Listener {
    /// Where to listen; port 0 takes a free port.
    pub bind: SocketAddr,
    /// The `host:port` to advertise instead of the bound address.
    pub advertise: Option<String>,
}

/// The host names and addresses by which clients reach a listener, as far as its settings tell.
pub fn hosts_of(bind: Option<SocketAddr>, advertise: Option<&str>) -> impl Iterator<Item = String> + use<> {
    let bound = bind.map(|bind| bind.ip()).filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string());
    bound.into_iter().chain(advertise.and_then(|address| address.parse::<HostPort>().ok()).map(|at| at.host))
}

/// Bounds on memory and sizes; all in bytes unless the name says otherwise.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Sizes the share of the appends that are admitted but not yet committed. One log may hold three times as much.
    pub append_bytes: usize,
    /// The size of each of the shares for the entries, the forwarded requests and the snapshots of other nodes.
    pub peer_append_bytes: usize,
    /// The node-wide cache of recent log entries.
    pub tail_cache_bytes: usize,
    /// The size of the shares for the requests and for the responses of all protocols. At most three times
    /// `append_bytes`, so that producers wait and are not rejected.
    pub request_memory_bytes: usize,
    /// The longest request frame (`socket.request.max.bytes`).
    pub request_bytes_max: usize,
    /// The most bytes in one Fetch response.
    pub fetch_bytes_max: usize,
    /// Fetch sessions kept for clients (Kafka's `max.incremental.fetch.session.cache.slots`).
    pub fetch_sessions_max: usize,
    /// Partitions in all fetch sessions together, about 200 bytes each.
    pub fetch_session_partitions_max: usize,
    /// Consumer groups of one coordinator shard.
    pub shard_groups_max: u32,
    /// Committed offsets of one coordinator shard, about 150 bytes each.
    pub shard_offsets_max: u32,
    /// Client connections at a time, all protocols together.
    pub connections_max: usize,
    /// Partition replicas one node hosts at most. The controller's leader holds all nodes to its own value.
    pub partitions_max: usize,
    /// Named cursors in the replicas of this node, a few KiB each when idle.
    pub cursors_max: usize,
}

/// Engine settings.
#[derive(Clone, Debug)]
pub struct Storage {
    /// Bytes of one memtable.
    pub memtable_bytes: usize,
    /// Bytes of the block cache.
    pub block_cache_bytes: usize,
    /// Reject appends below this many free bytes on the disk.
    pub disk_free_bytes_min: u64,
    /// How often retention is checked (`log.retention.check.interval.ms`).
    pub retention_check: Duration,
    /// Bytes that compaction may read and write in a second; 0 is no limit (`log.cleaner.io.max.bytes.per.second`).
    pub compaction_bytes_per_second: u64,
    /// Bytes of memory for the keys of one pass (`log.cleaner.dedupe.buffer.size`).
    pub compaction_memory: usize,
    /// During writes, a reader of old records pauses up to this multiple of each read's duration; 0 disables pauses.
    pub old_reads_pause: u32,
}

/// Replication, the timers between nodes, and their shared secret. The timers of a Raft group are constants
/// (docs/adr/003), since all nodes must agree on them.
#[derive(Clone, Debug)]
pub struct Raft {
    /// Authenticates and encrypts connections to the peer port, unless empty.
    pub secret: Secret,
    /// A second secret that other nodes may prove, unless empty. [`Secret::NONE`] accepts nodes without a secret.
    pub secret_accepted: Secret,
    /// The value of the cluster's setting `three.replicas.for.two.enable` while no command has set it.
    pub three_replicas_for_two: bool,
    /// Node-to-node heartbeat.
    pub node_heartbeat: Duration,
    /// A node without heartbeats for so long is dead.
    pub node_dead_after: Duration,
    /// A replica that was not at the end of its leader's log for so long is not in sync (`replica.lag.time.max.ms`).
    pub replica_lag_max: Duration,
    /// A partition that is idle for this long stops its Raft ticks and heartbeats. Zero: never.
    pub quiesce_after: Duration,
    /// How often leaderships are given back to their preferred leaders (`leader.imbalance.check.interval.seconds`).
    /// Zero: never.
    pub leader_balance_check: Duration,
    /// Bytes a second that this node sends to replicas that catch up before they vote, all together; 0: no limit.
    pub catch_up_bytes_per_second: u64,
}

/// Topics made by a client's first use. How many partitions they get is the cluster's `num.partitions`.
#[derive(Clone, Debug)]
pub struct AutoCreate {
    /// Whether a client's metadata request may create topics at all.
    pub enabled: bool,
}

impl Raft {
    /// The secrets that another node may prove, this node's own first. The empty one stands for having none.
    pub fn secrets(&self) -> Vec<Secret> {
        match self.secret_accepted.bytes() {
            b"" => vec![self.secret.clone()],
            word if word == Secret::NONE.as_bytes() => vec![self.secret.clone(), Secret::default()],
            _ => vec![self.secret.clone(), self.secret_accepted.clone()],
        }
    }

    /// Whether the peer port takes only callers that know a secret.
    pub fn is_locked(&self) -> bool {
        !self.secrets().iter().any(Secret::is_empty)
    }
}

impl Default for Limits {
    fn default() -> Self {
        const MIB: usize = 1 << 20;
        Self {
            append_bytes: 64 * MIB,
            peer_append_bytes: 64 * MIB,
            tail_cache_bytes: 64 * MIB,
            request_memory_bytes: 64 * MIB,
            request_bytes_max: 100 * MIB,
            fetch_bytes_max: 55 * MIB,
            fetch_sessions_max: 1_000,
            fetch_session_partitions_max: 100_000,
            shard_groups_max: model::limits::GROUPS_PER_SHARD,
            shard_offsets_max: model::limits::OFFSETS_PER_SHARD,
            connections_max: 10_000,
            partitions_max: 4_000,
            cursors_max: 50_000,
        }
    }
}

impl Default for Storage {
    fn default() -> Self {
        Self {
            memtable_bytes: 64 << 20,
            block_cache_bytes: 32 << 20,
            disk_free_bytes_min: 256 << 20,
            retention_check: Duration::from_secs(30),
            compaction_bytes_per_second: 32 << 20,
            compaction_memory: 32 << 20,
            old_reads_pause: 10,
        }
    }
}

impl Default for Raft {
    fn default() -> Self {
        Self {
            secret: Secret::default(),
            secret_accepted: Secret::default(),
            three_replicas_for_two: false,
            node_heartbeat: Duration::from_millis(100),
            node_dead_after: Duration::from_millis(500),
            replica_lag_max: Duration::from_secs(30),
            quiesce_after: Duration::from_secs(3),
            leader_balance_check: Duration::from_secs(300),
            catch_up_bytes_per_second: 0,
        }
    }
}

impl Default for AutoCreate {
    fn default() -> Self {
        Self { enabled: true }
    }
}
