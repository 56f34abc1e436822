//! The one table of settings: name, help, how to set and show it. File, environment, flags, `--print-config` and "did
//! you mean" read it. Invariant: every field of `Settings` has exactly one row.

use super::settings::Settings;
use super::units::{ByteSize, Raw, Setting};

/// One setting.
pub struct Key {
    /// Dotted path, as in the file: `listeners.kafka`.
    pub name: &'static str,
    /// One line for people.
    pub help: &'static str,
    /// Sets it; the error says what is expected.
    pub set: fn(&mut Settings, &Raw) -> Result<(), String>,
    /// Its value as a TOML literal.
    pub show: fn(&Settings) -> String,
}

/// What the name of every environment variable of a setting starts with: `FLOTILLA__LISTENERS__KAFKA`.
pub const PREFIX: &str = "FLOTILLA__";

macro_rules! keys {
    ($($name:literal $field:ident $(. $more:ident)* $(as $unit:ident)? : $help:literal;)+) => {
        /// Every setting, in the order of `--print-config`.
        pub const KEYS: &[Key] = &[$(Key {
            name: $name,
            help: $help,
            set: |settings, raw| {
                settings.$field$(.$more)* = keys!(@read raw $($unit)?)?;
                Ok(())
            },
            show: |settings| keys!(@show settings.$field$(.$more)*, $($unit)?),
        }),+];
    };
    (@read $raw:ident) => { Setting::read($raw) };
    (@read $raw:ident $unit:ident) => { <$unit as Setting>::read($raw).map(Into::into) };
    (@show $value:expr,) => { Setting::show(&$value) };
    (@show $value:expr, $unit:ident) => { Setting::show(&$unit::from($value)) };
}

keys! {
    "node_id" node.node_id: "this node's id, 1 or more; never shared with another node of the cluster";
    "cluster_id" node.cluster_id: "if set, the node refuses to join a cluster with another id";
    "cluster.secret" node.raft.secret: "shared secret that authenticates the nodes to each other and encrypts their connections; never printed";
    "cluster.secret_file" secret_file: "file that holds cluster.secret";
    "cluster.secret_accepted" node.raft.secret_accepted: "a second secret that other nodes may have while the secret changes; none = nodes without one; never printed";
    "cluster.three_replicas_for_two" node.raft.three_replicas_for_two: "a topic that is created with two replicas gets three; the cluster's setting three.replicas.for.two.enable wins where it is set";
    "data" node.data: "folder for all of this node's data";
    "rack" node.rack: "rack or zone of this node; replicas are spread across racks";
    "seeds" node.seeds: "peer addresses (host:port) to find the cluster through";
    "bootstrap_expect" node.bootstrap_expect: "number of nodes that found a new cluster; 1 = run alone, or join the seeds' cluster";
    "insecure" node.insecure: "allow public addresses although clients are not authenticated";
    "secure" security.is_secure: "require TLS and logins on this node, and allow public addresses; a new cluster begins closed, with a CA";
    "listeners.kafka" node.listeners.kafka.bind: "address for Kafka clients";
    "listeners.kafka_extra" kafka_extra.bind: "more addresses for Kafka clients on other networks, each name://address; every node needs the same names";
    "listeners.peer" node.listeners.peer.bind: "address for the other nodes";
    "listeners.admin" node.listeners.admin.bind: "address for HTTP: the console, /v1, /api, /metrics, /varz, /jsz, /livez, /readyz";
    "listeners.amqp" node.listeners.amqp.bind: "address for AMQP 0-9-1 clients; empty = none";
    "listeners.redis" redis.bind: "address for clients of Redis Streams; empty = none";
    "listeners.nats" nats.bind: "address for NATS clients; empty = none";
    "advertise.kafka" node.listeners.kafka.advertise: "host:port advertised to clients; empty = the address that the client connected to";
    "advertise.kafka_extra" kafka_extra.advertise: "name://host:port advertised to the clients of each extra listener; without one, the address that the client connected to";
    "advertise.peer" node.listeners.peer.advertise: "host:port advertised to the other nodes; empty = listeners.peer";
    "advertise.amqp" node.listeners.amqp.advertise: "AMQP host:port shown to operators; empty = listeners.amqp";
    "advertise.redis" redis.advertise: "host:port advertised to Redis cluster clients; empty = the address that the client connected to";
    "advertise.nats" nats.advertise: "host:port advertised to NATS clients; empty = the address that the client connected to";
    "advertise.admin" node.listeners.admin.advertise: "HTTP host:port shown to operators; empty = listeners.admin";
    "admin.hosts" node.admin_hosts: "names by which proxies and browsers reach the HTTP listener; empty = localhost if it is on loopback, else any";
    "admin.token" security.token: "a fixed token with all rights on the HTTP listener, for automation; never printed";
    "admin.token_file" token_file: "file that holds admin.token";
    "tls.certificate" security.certificate: "PEM file with this node's certificate and its issuers, read again every 10 s; empty = the cluster's CA signs one";
    "tls.key" security.key: "PEM file with the private key of tls.certificate";
    "tls.names" security.names: "more host names and addresses for a certificate that the cluster's CA signs";
    "tls.client_ca" security.client_ca: "PEM file with the CA whose certificates log clients in; empty = none do";
    "tls.user_from" security.user_from: "the part of a client's certificate that names its user: cn, san or subject";
    "tls.handshake_timeout" security.handshake_timeout: "how long a client's TLS handshake may take; the HTTP listener waits 30 s at most";
    "login.lifetime" security.login_lifetime: "a Kafka client must log in again after this; 0s = never";
    "metrics.public" security.has_public_metrics: "serve /metrics without TLS and login, whatever the cluster requires";
    "amqp.users" node.listeners.amqp.users: "users of AMQP and /api until logins are required, each name:password; empty = guest:guest from this machine; never printed";
    "redis.flush" redis.may_flush: "let FLUSHALL and FLUSHDB delete all Redis streams and strings; for tests";
    "nats.payload_bytes_max" nats.payload_bytes_max as ByteSize: "largest message of a NATS client, at most 16MiB";
    "nats.public_monitoring" security.has_public_nats_monitoring: "serve /varz and /jsz without TLS and login, whatever the cluster requires; for KEDA";
    "auto_create.enabled" node.auto_create.enabled: "create an unknown topic when a client asks for it";
    "limits.connections_max" node.limits.connections_max: "client connections at once, all protocols together; fewer where the process may not open so many files";
    "limits.partitions_max" node.limits.partitions_max: "partition replicas on one node, at most 20,000; the value on the controller's leader applies to all nodes";
    "limits.cursors_max" node.limits.cursors_max: "named cursors, such as Redis groups and NATS consumers, in the replicas of one node; the value on a partition's leader applies";
    "limits.request_bytes_max" node.limits.request_bytes_max as ByteSize: "largest request";
    "limits.request_memory_bytes" node.limits.request_memory_bytes as ByteSize: "memory for requests in progress, per protocol; a connection reads ahead up to an eighth of what is free; a request longer than half of this is taken one at a time, beyond the limit";
    "limits.fetch_bytes_max" node.limits.fetch_bytes_max as ByteSize: "largest fetch response";
    "limits.fetch_sessions_max" node.limits.fetch_sessions_max: "fetch sessions kept for clients";
    "limits.fetch_session_partitions_max" node.limits.fetch_session_partitions_max: "partitions in all fetch sessions";
    "limits.shard_groups_max" node.limits.shard_groups_max: "consumer groups per coordinator shard; the value on the shard's leader applies";
    "limits.shard_offsets_max" node.limits.shard_offsets_max: "committed offsets per coordinator shard; the value on the shard's leader applies; each 64 bytes of name and metadata count as one more offset";
    "limits.append_bytes" node.limits.append_bytes as ByteSize: "memory for appends that await their commit";
    "limits.peer_append_bytes" node.limits.peer_append_bytes as ByteSize: "memory for entries from other nodes that await their fsync";
    "limits.tail_cache_bytes" node.limits.tail_cache_bytes as ByteSize: "memory for the newest log entries";
    "storage.memtable_bytes" node.storage.memtable_bytes as ByteSize: "one memtable while much is written; up to four exist; each node uses a random 75 to 100% of it, so that nodes flush at different moments";
    "storage.block_cache_bytes" node.storage.block_cache_bytes as ByteSize: "memory for RocksDB's block cache";
    "storage.disk_free_bytes_min" node.storage.disk_free_bytes_min as ByteSize: "appends are refused below this much free disk space";
    "storage.compaction_bytes_per_second" node.storage.compaction_bytes_per_second as ByteSize: "what compaction may read and write; 0 is no limit";
    "storage.compaction_memory" node.storage.compaction_memory as ByteSize: "memory for the keys of one compaction pass; the default holds about 700,000 keys";
    "storage.old_reads_pause" node.storage.old_reads_pause: "pauses of consumers that read old records beside producers, as a multiple of each read, at most 10 ms a pause; 0 = none";
    "storage.retention_check" node.storage.retention_check: "interval between retention checks";
    "raft.node_heartbeat" node.raft.node_heartbeat: "interval between heartbeats of nodes";
    "raft.node_dead_after" node.raft.node_dead_after: "a node that is silent for this long counts as dead";
    "raft.replica_lag_max" node.raft.replica_lag_max: "a replica that is behind its leader for this long leaves the ISR and counts as under-replicated";
    "raft.quiesce_after" node.raft.quiesce_after: "an idle partition stops its heartbeats after this; 0s = never";
    "raft.catch_up_bytes_per_second" node.raft.catch_up_bytes_per_second as ByteSize: "sent to new replicas before they vote, all together; must exceed what clients write to the moving partitions; 0 = no limit";
    "raft.leader_balance_check" node.raft.leader_balance_check: "how often leaderships go back to their preferred leaders; 0s = never";
    "archive.to" archive.to: "the archive's place: a folder, for one node, or s3://bucket/prefix, for all; empty = this node does not archive";
    "archive.endpoint" archive.endpoint: "URL of the S3 server; empty = AWS";
    "archive.region" archive.region: "region of the bucket";
    "archive.credentials_file" archive.credentials_file: "file with the access key for S3, in the form of ~/.aws/credentials, read again for each point";
    "archive.role" archive.role: "take the credentials for S3 from the cloud role of the machine or pod";
    "archive.ca" archive.ca: "PEM file with the CA of the S3 server";
    "archive.key_file" archive.key_file: "file with 32 bytes or more that encrypt the archive; keep a copy elsewhere, since nothing returns without it";
    "archive.plain" archive.plain: "let a cluster with users or a CA archive to S3 without archive.key_file";
    "archive.bytes_per_second" archive.bytes_per_second as ByteSize: "what the archiver may write to its place and read from it; a new generation or a check takes half, so it must exceed twice what clients write; 0 = no limit";
    "log.format" log_format: "human or json";
    "log.level" log_level: "filter such as info or info,raft=debug; RUST_LOG wins";
    "runtime.workers" workers: "worker threads";
}

/// The key of that name.
pub fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

/// The key a person most likely meant, if one is near enough.
pub fn nearest(name: &str) -> Option<&'static str> {
    let last = |text: &str| text.rsplit('.').next().unwrap_or_default().to_owned();
    let best = KEYS.iter().map(|key| {
        let whole = strsim::levenshtein(name, key.name);
        let moved = if last(name) == last(key.name) { 1 } else { usize::MAX };
        (whole.min(moved), key.name)
    });
    best.min().filter(|(steps, _)| *steps <= 1 + name.len() / 4).map(|(_, name)| name)
}
