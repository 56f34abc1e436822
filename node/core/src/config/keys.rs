//! The one table of settings: name, help, how to set and show it. File, environment, flags, `--print-config` and "did
//! you mean" read it. Invariant: every field of `Settings` that can be set has exactly one row.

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

/// Settings for tests. They are never suggested, and are printed only if they are set.
pub(super) const HIDDEN: [&str; 1] = ["storage.size_divisor"];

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
    "node_id" node.node_id: "Id of this node. It must be at least 1 and unique in the cluster.";
    "cluster_id" node.cluster_id: "If set, the node joins only the cluster with this id.";
    "cluster.secret" node.raft.secret:
        "Shared secret that authenticates the nodes to each other and encrypts their connections. The value is never \
         printed.";
    "cluster.secret_file" secret_file: "File that contains the value of cluster.secret.";
    "cluster.secret_accepted" node.raft.secret_accepted:
        "Second secret to accept from other nodes while you rotate the secret. Set it to `none` to accept nodes that \
         have no secret. The value is never printed.";
    "cluster.three_replicas_for_two" node.raft.three_replicas_for_two:
        "Create topics with three replicas when a replication factor of 2 is requested. If the cluster config \
         three.replicas.for.two.enable is set, it overrides this setting.";
    "cluster.disconnect_clients_on_failure" on_failure.disconnect_clients:
        "While this node is out of service, close the client connections that depend on a replicated log, and reject \
         new Kafka and AMQP connections, so that clients move to another node.";
    "data" node.data: "Data directory, which contains all of this node's data.";
    "rack" node.rack: "Rack or availability zone of this node. The replicas of a partition are spread across racks.";
    "seeds" node.seeds: "Peer addresses (host:port) that this node uses to discover the cluster.";
    "bootstrap_expect" node.bootstrap_expect:
        "Number of initial nodes that bootstrap a new cluster. With 1, the node runs alone, or joins the cluster of \
         its seeds.";
    "insecure" node.insecure: "Allow listening on public addresses without client authentication.";
    "secure" security.is_secure:
        "Require TLS and authentication on this node, and allow listening on public addresses. A new cluster also \
         creates a CA and starts with authorization enabled.";
    "listeners.kafka" node.listeners.kafka.bind: "Listen address for Kafka clients.";
    "listeners.kafka_extra" kafka_extra.bind:
        "Additional listen addresses for Kafka clients on other networks, each as name://address. Every node must use \
         the same names.";
    "listeners.peer" node.listeners.peer.bind: "Listen address for connections from other nodes.";
    "listeners.admin" node.listeners.admin.bind:
        "Listen address for HTTP: the web console, the admin API (/v1), /api, /metrics, /varz, /jsz, /livez and \
         /readyz.";
    "listeners.amqp" node.listeners.amqp.bind:
        "Listen address for RabbitMQ (AMQP 0-9-1) clients. An empty value disables the listener.";
    "listeners.redis" redis.bind: "Listen address for Redis clients. An empty value disables the listener.";
    "listeners.nats" nats.bind: "Listen address for NATS clients. An empty value disables the listener.";
    "advertise.kafka" node.listeners.kafka.advertise:
        "Address (host:port) advertised to Kafka clients. Set it behind NAT or a mapped port, as in Docker. If empty, \
         the listener's own address and port are advertised. If the listener is bound to all interfaces, this node \
         advertises the local IP address of the client's connection, and nodes on other machines advertise this node's \
         peer host.";
    "advertise.kafka_extra" kafka_extra.advertise:
        "Addresses advertised to the clients of the additional Kafka listeners, each as name://host:port. For a \
         listener without an entry, the address is chosen as for an empty advertise.kafka.";
    "advertise.peer" node.listeners.peer.advertise:
        "Address (host:port) advertised to other nodes. If empty, listeners.peer is used.";
    "advertise.amqp" node.listeners.amqp.advertise:
        "AMQP address (host:port) shown to operators. If empty, listeners.amqp is used.";
    "advertise.redis" redis.advertise:
        "Address (host:port) advertised to Redis Cluster clients. If empty, it is derived from listeners.redis, as \
         described for advertise.kafka.";
    "advertise.nats" nats.advertise:
        "Address (host:port) advertised to NATS clients. If empty, it is derived from listeners.nats, as described for \
         advertise.kafka.";
    "advertise.admin" node.listeners.admin.advertise:
        "HTTP address (host:port) shown to operators. If empty, listeners.admin is used.";
    "admin.hosts" node.admin_hosts:
        "Host names that proxies and browsers may use to reach the HTTP listener. If empty, a listener on a loopback \
         address accepts localhost, and any other listener accepts all names.";
    "admin.token" security.token:
        "Static token with all permissions on the HTTP listener, for automation. The value is never printed.";
    "admin.token_file" token_file: "File that contains the value of admin.token.";
    "tls.certificate" security.certificate:
        "PEM file with this node's certificate chain, reloaded every 10 seconds. If empty, the cluster's CA signs a \
         certificate for the node.";
    "tls.key" security.key: "PEM file with the private key of tls.certificate.";
    "tls.names" security.names:
        "Additional host names and IP addresses for the certificate that the cluster's CA signs.";
    "tls.client_ca" security.client_ca:
        "PEM file with the CA that signs client certificates for mutual TLS (mTLS). If empty, clients cannot \
         authenticate with certificates.";
    "tls.user_from" security.user_from: "Part of a client certificate that contains the user name: cn, san or subject.";
    "tls.handshake_timeout" security.handshake_timeout:
        "Timeout for a client's TLS handshake. The HTTP listener waits at most 30 seconds.";
    "login.lifetime" security.login_lifetime:
        "Time after which a Kafka client must authenticate again. 0s disables reauthentication.";
    "metrics.public" security.has_public_metrics:
        "Serve /metrics without TLS or authentication, even if the cluster requires them.";
    "amqp.users" node.listeners.amqp.users:
        "Users for AMQP and /api while the cluster does not require authentication, each as name:password. If empty, \
         guest:guest is accepted from this machine. The value is never printed.";
    "redis.flush" redis.may_flush:
        "Allow FLUSHALL and FLUSHDB to delete all Redis streams and strings. Intended for tests.";
    "nats.payload_bytes_max" nats.payload_bytes_max as ByteSize: "Maximum message size for NATS clients, up to 16 MiB.";
    "nats.public_monitoring" security.has_public_nats_monitoring:
        "Serve /varz and /jsz without TLS or authentication, even if the cluster requires them. Intended for KEDA.";
    "auto_create.enabled" node.auto_create.enabled: "Create a missing topic automatically when a client requests it.";
    "limits.memory_bytes" resources.memory:
        "Memory from which the node derives the default sizes of its caches and buffers. It is not a hard limit. If \
         empty or 0, the machine's RAM or the container's memory limit is used, whichever is lower.";
    "limits.connections_max" node.limits.connections_max:
        "Maximum number of concurrent client connections across all protocols. The effective limit is lower if the \
         process may not open enough files.";
    "limits.partitions_max" node.limits.partitions_max:
        "Maximum number of partition replicas per node, up to 20,000. The value on the controller's leader applies to \
         all nodes.";
    "limits.cursors_max" node.limits.cursors_max:
        "Maximum number of named cursors, such as Redis consumer groups and JetStream consumers, in the replicas of \
         one node. The value on a partition's leader applies.";
    "limits.request_bytes_max" node.limits.request_bytes_max as ByteSize: "Maximum size of a request.";
    "limits.request_memory_bytes" node.limits.request_memory_bytes as ByteSize:
        "Memory for requests in progress, per protocol. A connection can use up to an eighth of the free part to read \
         ahead. Requests larger than half of this value are processed one at a time and can exceed the limit.";
    "limits.fetch_bytes_max" node.limits.fetch_bytes_max as ByteSize: "Maximum size of a Kafka fetch response.";
    "limits.fetch_sessions_max" node.limits.fetch_sessions_max: "Maximum number of cached Kafka fetch sessions.";
    "limits.fetch_session_partitions_max" node.limits.fetch_session_partitions_max:
        "Maximum total number of partitions in all fetch sessions.";
    "limits.shard_groups_max" node.limits.shard_groups_max:
        "Maximum number of consumer groups per coordinator shard. The value on the shard's leader applies.";
    "limits.shard_offsets_max" node.limits.shard_offsets_max:
        "Maximum number of committed offsets per coordinator shard. Every 64 bytes of name and metadata count as one \
         additional offset. The value on the shard's leader applies.";
    "limits.append_bytes" node.limits.append_bytes as ByteSize: "Memory for writes that are waiting to be committed.";
    "limits.peer_append_bytes" node.limits.peer_append_bytes as ByteSize:
        "Memory for log entries from other nodes that are waiting for an fsync.";
    "limits.tail_cache_bytes" node.limits.tail_cache_bytes as ByteSize:
        "Memory for the cache of the newest log entries.";
    "storage.memtable_bytes" node.storage.memtable_bytes as ByteSize:
        "Size of one RocksDB memtable under heavy write load. There can be up to four memtables. Each node uses a \
         random 75 to 100% of this size, so that nodes flush at different times.";
    "storage.block_cache_bytes" node.storage.block_cache_bytes as ByteSize: "Memory for the RocksDB block cache.";
    "storage.read_threads" resources.engine.read_threads: "Number of threads that read from the disk.";
    "storage.background_jobs" resources.engine.background_jobs:
        "Maximum number of concurrent RocksDB flushes and compactions.";
    "storage.flush_bytes_per_second" resources.engine.flush_bytes_per_second as ByteSize:
        "Maximum rate at which RocksDB flushes and compactions write. 0 means no limit.";
    "storage.size_divisor" resources.engine.size_divisor:
        "Divides the sizes of storage files and memtables. Intended for tests.";
    "storage.disk_free_bytes_min" node.storage.disk_free_bytes_min as ByteSize:
        "The node rejects writes when free disk space falls below this value.";
    "storage.compaction_bytes_per_second" node.storage.compaction_bytes_per_second as ByteSize:
        "Maximum rate at which log compaction reads and writes. 0 means no limit.";
    "storage.compaction_memory" node.storage.compaction_memory as ByteSize:
        "Memory for the keys of one compaction pass. 32 MiB is enough for about 700,000 keys.";
    "storage.old_reads_pause" node.storage.old_reads_pause:
        "Throttles consumers of old records while producers are writing. After each read from disk, the consumer \
         pauses for up to this multiple of the read's duration, and at most 10 ms. 0 disables the pauses.";
    "storage.retention_check" node.storage.retention_check: "Interval between retention checks.";
    "raft.node_heartbeat" node.raft.node_heartbeat: "Interval between the heartbeats that nodes send to each other.";
    "raft.node_dead_after" node.raft.node_dead_after: "Time without a heartbeat after which a node is considered down.";
    "raft.replica_lag_max" node.raft.replica_lag_max:
        "A replica that lags behind its leader for this long leaves the in-sync replicas (ISR), and its partition \
         counts as under-replicated.";
    "raft.quiesce_after" node.raft.quiesce_after:
        "Time after which an idle partition stops sending heartbeats. With 0s, the heartbeats never stop.";
    "raft.catch_up_bytes_per_second" node.raft.catch_up_bytes_per_second as ByteSize:
        "Maximum total rate of replication to new replicas that are still catching up and do not vote yet. It must \
         exceed the rate at which clients write to the moving partitions. 0 means no limit.";
    "raft.leader_balance_check" node.raft.leader_balance_check:
        "Interval at which partition leadership is moved back to the preferred leaders. 0s disables this.";
    "archive.to" archive.to:
        "Archive location for continuous backup: a directory (set on one node), or s3://bucket/prefix (set on all \
         nodes). If empty, this node does not write to the archive.";
    "archive.endpoint" archive.endpoint: "URL of the S3 server. If empty, AWS is used.";
    "archive.region" archive.region: "Region of the S3 bucket.";
    "archive.credentials_file" archive.credentials_file:
        "File that contains the S3 access key, in the format of ~/.aws/credentials. The file is read again for each \
         request.";
    "archive.role" archive.role: "Get S3 credentials from the cloud role of the machine or pod.";
    "archive.ca" archive.ca: "PEM file with the CA of the S3 server.";
    "archive.key_file" archive.key_file:
        "File that contains the archive's encryption key, at least 32 bytes long. Store a copy outside the cluster. \
         You cannot restore without the key.";
    "archive.plain" archive.plain:
        "Allow an unencrypted archive in S3 (without archive.key_file) even if the cluster has users or a CA.";
    "archive.bytes_per_second" archive.bytes_per_second as ByteSize:
        "Maximum rate of writes to and reads from the archive location. A new full backup or a verification uses half \
         of it, so it must exceed twice the rate at which clients write. 0 means no limit.";
    "archive.scrub_interval" archive_scrub_interval:
        "Time in which the archiver downloads every object of the archive once to detect damage. If empty, the \
         archive's retention time (--keep) is used. 0s disables scrubbing.";
    "log.format" log_format: "Log format: human or json.";
    "log.level" log_level: "Log filter, such as `info` or `info,raft=debug`. RUST_LOG overrides this setting.";
    "runtime.workers" workers: "Number of worker threads.";
}

/// The key of that name.
pub fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

/// The key a person most likely meant, if one is near enough.
pub fn nearest(name: &str) -> Option<&'static str> {
    let last = |text: &str| text.rsplit('.').next().unwrap_or_default().to_owned();
    let best = KEYS.iter().filter(|key| !HIDDEN.contains(&key.name)).map(|key| {
        let whole = strsim::levenshtein(name, key.name);
        let moved = if last(name) == last(key.name) { 1 } else { usize::MAX };
        (whole.min(moved), key.name)
    });
    best.min().filter(|(steps, _)| *steps <= 1 + name.len() / 4).map(|(_, name)| name)
}
