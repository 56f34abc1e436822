//! Every limit of the replicated model, each with its reason. They are part of what replicated data means:
//! changing one that apply reads changes the result of old entries, so it needs a new command version.
//! A limit on something that accumulates also needs an entry in `capacity`, which reports it before it is reached.

/// Longest topic name, bytes. Kafka's rule: name + "-" + partition must fit a 255-byte file name.
pub const TOPIC_NAME_BYTES_MAX: usize = 249;
/// Topics in one cluster. The image is cloned (by pointers) for each change, about 1 ms at this size.
pub const TOPICS_MAX: usize = 20_000;
/// Deleted topics that the controller remembers, so that a retried creation does not bring a topic back. Covers the ten
/// seconds during which a command is retried.
pub const DELETED_TOPICS_KEPT: usize = 256;
/// Changes of partitions that an image remembers. A reader that is further behind walks all partitions once.
pub const JOURNAL_ENTRIES_KEPT: usize = 4_096;
/// Debug builds check every topic, queue and binding after each command while there are at most so many.
pub const CHECKED_IN_FULL_MAX: usize = 64;
/// Exchanges of one virtual host. An exchange or a binding takes about 300 bytes on every node.
pub const EXCHANGES_MAX: usize = 10_000;
/// See [`EXCHANGES_MAX`].
pub const BINDINGS_MAX: usize = 100_000;
/// Bytes of the arguments of one queue, exchange or binding, for the same reason.
pub const ARGUMENT_BYTES_MAX: usize = 16 * 1024;
/// Partitions of one topic: one controller entry must describe them all.
pub const PARTITIONS_PER_TOPIC_MAX: i32 = 10_000;
/// Replicas on one node; `limits.partitions_max` is what an operator allows.
/// A sleeping replica costs about 140 KB of memory: 2.8 GB.
pub const REPLICAS_PER_NODE_MAX: usize = 20_000;
/// Topics that one auto-creation entry may make, so that a Metadata request with 10,000 names stays cheap.
pub const AUTO_CREATED_PER_ENTRY_MAX: usize = 64;
/// Partitions of a topic created without a count, if `num.partitions` is not set. A new cluster sets it to 1.
pub const DEFAULT_PARTITIONS: i32 = 4;
/// Default replicas of a partition, if there are so many nodes.
pub const DEFAULT_REPLICATION: usize = 3;
/// Coordinator shards, unless the cluster is told otherwise before the first consumer group: enough to spread groups
/// over a few nodes, few enough for their heartbeats to cost nothing.
pub const SHARDS: i32 = 8;
/// Default limit on the groups of one shard.
pub const GROUPS_PER_SHARD: u32 = 50_000;
/// Default limit on the committed offsets of one shard. Each takes up to 100 bytes in memory and in the snapshot.
pub const OFFSETS_PER_SHARD: u32 = 1_000_000;
/// A committed offset counts once more for so many bytes of its topic's name and of its metadata.
pub const BYTES_PER_OFFSET: usize = 64;
/// Bytes of the protocols and subscriptions of one group's members, typically 200 for each. The leader of a classic
/// group gets them all in one response. The same limit applies separately to the leader's assignments.
pub const GROUP_METADATA_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Bytes of a group id, member id or instance id. Kafka limits only `group.instance.id`, to 249. A consumer-protocol
/// group stores a member's id once for each of its partitions.
pub const GROUP_ID_BYTES_MAX: usize = 1_024;
/// Topics that one share group reads. Apply reads this, so it never changes.
pub const SHARE_GROUP_TOPICS_MAX: usize = 4_096;
/// Transactional ids of one shard, each of up to [`GROUP_ID_BYTES_MAX`] bytes. Flink takes one per checkpoint.
pub const TRANSACTIONAL_IDS_PER_SHARD: usize = 50_000;
/// Partitions and groups of one transaction. Each gets a marker.
pub const TRANSACTION_PARTICIPANTS_MAX: usize = 10_000;
/// Producers whose latest marker the shard of a group remembers, with up to 128 bytes each. Apply reads this, so it
/// never changes.
pub const ENDED_PRODUCERS_PER_SHARD: usize = 10_000;
/// Bytes of a shard above which no group is created. The default limits on offsets and groups stay below it with names
/// of 30 bytes. A shard is one snapshot, see [`SNAPSHOT_BYTES_MAX`].
pub const SHARD_BYTES_MAX: usize = 96 * 1024 * 1024;
/// Bytes of a shard above which existing groups stop growing too.
pub const SHARD_BYTES_LAST: usize = 112 * 1024 * 1024;
/// Bytes of the cluster's metadata above which clients add nothing: 100,000 bindings, or a million partitions. They are
/// in memory on every node, and one snapshot, see [`SNAPSHOT_BYTES_MAX`].
pub const IMAGE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Bytes of metadata above which reassignments, operations and changes of retention are rejected too. The margin over
/// [`IMAGE_BYTES_MAX`] leaves room to repair a full cluster.
pub const IMAGE_BYTES_LAST: usize = 96 * 1024 * 1024;
/// Migrations from other brokers that exist at the same time.
pub const MIGRATIONS_MAX: usize = 16;
/// Bytes of the notes of one migration: about 1.6 KB for each of 10,000 partitions.
pub const MIGRATION_NOTES_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Entries in the table of quotas. Each change copies the table.
pub const QUOTAS_MAX: usize = 10_000;
/// Users of a cluster, and the bytes of one. They come on top of [`IMAGE_BYTES_LAST`], so that a full cluster can still
/// change who may connect.
pub const USERS_MAX: usize = 1_000;
pub const USER_BYTES_MAX: usize = 2_048;
/// An OAuth token, which can list many groups. Every port reads this much from a client that has not logged in.
pub const TOKEN_BYTES_MAX: usize = 16 << 10;
/// The subject or the key id of a token. The longest subject of a Kubernetes service account fits.
pub const TOKEN_NAME_BYTES_MAX: usize = 512;
/// The key set or the discovery document of an issuer.
pub const KEY_SET_BYTES_MAX: usize = 1 << 20;
/// The signing keys of one issuer. A token without a key id is checked against each of them.
pub const ISSUER_KEYS_MAX: usize = 100;
/// ACLs of a cluster, and likewise its grants; and the bytes of all together. They come on top too.
pub const RULES_MAX: usize = 10_000;
pub const RULES_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Bytes of a grant's regular expression: some dozens of names.
pub const EXPRESSION_BYTES_MAX: usize = 1_024;
/// Nodes of one cluster.
pub const NODES_MAX: usize = 1_000;
/// Removed nodes whose data directories are remembered and rejected. A change of the image copies only a pointer to
/// them.
pub const RETIRED_NODES_KEPT: usize = 1_000;
/// Listeners one node may register.
pub const LISTENERS_PER_NODE_MAX: usize = 16;
/// Bytes of a host name (RFC 1035), rack, listener or cluster name that enters the image.
pub const NAME_BYTES_MAX: usize = 255;
/// Bytes of one config value: the image is held in memory on every node.
pub const CONFIG_VALUE_BYTES_MAX: usize = 16 * 1024;
/// Keys that the cluster, or one node, may set: clients choose the names of broker keys.
/// Well above what the tables have.
pub const CONFIG_KEYS_MAX: usize = 256;
/// Groups and subscriptions to client metrics that have configs: their configs stay until a client deletes them.
pub const CONFIGURED_NAMES_MAX: usize = 10_000;
/// Changed config keys that are remembered, for operators who ask what happened.
pub const CONFIG_CHANGES_KEPT: usize = 256;
/// Characters that are remembered of the values of such a key.
pub const CONFIG_CHANGE_CHARS: usize = 256;
/// Ids handed out at once when a node asks for producer ids. Kafka's block size.
pub const PRODUCER_ID_BLOCK: i64 = 1_000;
/// Most ids one command may take: the space of i64 must outlive any loop that asks for blocks.
pub const PRODUCER_ID_BLOCK_MAX: i64 = 1_000_000;

/// Moves of one operation: one controller entry must describe them all; what is left over is planned anew.
pub const OPERATION_MOVES_MAX: usize = 10_000;
/// Large moves that all manual operations together run at a time, so that their copies leave room for clients. The
/// automatic operation has the same limit for itself, so that neither kind can starve the other.
pub const MOVES_AT_ONCE: usize = 8;
/// Small moves that run beside those, likewise for each kind. A move takes about a second however little it copies, so
/// a node receives thousands of nearly empty replicas within minutes.
pub const SMALL_MOVES_AT_ONCE: usize = 64;
/// The most that a small move copies. A new replica that lacks this much already counts as caught up.
pub const SMALL_MOVE_BYTES_MAX: u64 = 1 << 20;
/// Large automatic copies that one node receives at a time. More would compete with its commits for the disk.
pub const AUTOMATIC_COPIES_PER_NODE: usize = 2;
/// The rate at which one node sends automatic copies, unless a limit is configured. The node adds about twice the rate
/// of the writes to the partitions that it is copying.
pub const AUTOMATIC_COPY_BYTES_PER_SECOND: u64 = 50 << 20;
/// How long no automatic repair, or no automatic rebalance, starts after an operator has cancelled one.
pub const CANCEL_HOLD_MS: i64 = 3_600_000;
/// How long a partition keeps a preferred leader that it got because of its traffic.
pub const TRAFFIC_HOLD_MS: i64 = 3_600_000;
/// The used share of a disk beyond which an automatic rebalance does not fill it.
pub const REBALANCE_DISK_PERCENT_MAX: u8 = 80;
/// The used share of a disk at which a repair stops. The rest is left to clients, because a disk that reaches its
/// reserve blocks the publishers of all nodes.
pub const REPAIR_DISK_PERCENT_MAX: u8 = 85;
/// The used share of a disk above which new partitions prefer other nodes, and missing replicas are not added.
pub const PLACEMENT_DISK_PERCENT_MAX: u8 = 85;
/// How long an operation waits for a silent target node. Longer than a restart or a reboot, after which a copy
/// continues where it stopped.
pub const TARGET_TIMEOUT_MINUTES: u64 = 5;
/// Operations that have not ended: each is looked at several times a second.
pub const OPERATIONS_OPEN_MAX: usize = 64;
/// Ended operations that operators can still look up.
pub const OPERATIONS_KEPT: usize = 64;
/// Moves that an ended operation keeps: those of all kept operations together are no more than one running operation
/// may have.
pub const OPERATION_MOVES_KEPT: usize = 150;

/// Batches in one entry: small batches that waited together. The count is a u16 in the header.
pub const BATCHES_PER_ENTRY_MAX: usize = 1_024;
/// Bytes of one entry, header included. Above Kafka's largest sensible message; below u32 lengths.
pub const ENTRY_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Bytes of the state of a controller, a shard or a checkpoint: it is one value in the store and one frame between
/// nodes. The log behind a larger one is not purged, since nobody could read it back.
pub const SNAPSHOT_BYTES_MAX: usize = ENTRY_BYTES_MAX;
/// Bytes of one encoded command of the controller or a shard: the entry that holds it, and the frame that carries that,
/// have room for more.
pub const COMMAND_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Payload bytes between two points of a partition's sparse index: at most this much is read in vain by a fetch.
pub const SPARSE_BYTES: u64 = 256 * 1024;
/// Rows of the sparse index and of the dead table dropped by one apply once the log start has passed them.
/// Bounds the write of one apply; each apply makes at most a few such rows, so the rest goes soon.
pub const FORGET_PER_APPLY_MAX: usize = 2 * BATCHES_PER_ENTRY_MAX;
/// Deadlines that one command ends, so that no apply stalls.
pub const EXPIRED_PER_APPLY_MAX: usize = FORGET_PER_APPLY_MAX;

/// Bytes of entries between two checkpoints of a partition, at most: what a DeleteRecords in between leaves on disk.
pub const SEGMENT_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Fewest bytes between two checkpoints, whatever `segment.bytes` says: each costs a few hundred bytes and a sync.
pub const SEGMENT_BYTES_MIN: u64 = 4 * 1024;
/// Time between two checkpoints at least, ms, for the same reason.
pub const SEGMENT_MS_MIN: i64 = 1_000;
/// The entries between two checkpoints are at least this many times the size of a checkpoint.
pub const CHECKPOINT_SHARE: u64 = 10;
/// A long log spaces its checkpoints so that about this many exist.
pub const CHECKPOINTS_KEPT: u64 = 256;

/// Batches of one producer that a retry is compared with. Kafka's NUM_BATCHES_TO_RETAIN: clients keep at
/// most 5 requests in flight when idempotent.
pub const PRODUCER_BATCHES_KEPT: usize = 5;
/// `producer.id.expiration.ms`, default of Kafka: sequences of a producer silent for a day are forgotten.
pub const PRODUCER_EXPIRATION_MS: i64 = 24 * 60 * 60 * 1000;
/// Forgetting a producer is harmless once it has stopped retrying. By default, Java's producer retries for two minutes,
/// and librdkafka for five.
pub const PRODUCER_RETRY_MS: i64 = 15 * 60 * 1_000;
/// Producers remembered per partition, about 200 bytes each; the one silent for longest makes room.
pub const PRODUCERS_PER_PARTITION_MAX: usize = 10_000;
/// Expired producers dropped by one apply, so that no single apply stalls.
pub const PRODUCER_EXPIRE_PER_APPLY_MAX: usize = 64;
/// Open transactions of one partition. Their producers are never forgotten, so half of the places stay for others.
pub const OPEN_TRANSACTIONS_MAX: usize = PRODUCERS_PER_PARTITION_MAX / 2;
/// Bytes of a producer's transaction in a checkpoint, at most.
pub const TRANSACTION_ROW_BYTES: usize = 72;
/// Aborted transactions of one partition, about 100 bytes each, from which its leader begins no transaction. From half
/// as many on, a relocation drops their records. Replicas differ in their number, so apply never reads this limit.
pub const ABORTED_TRANSACTIONS_MAX: usize = 250_000;

/// Bytes of the per-message state of a log's queue, stream and named cursors together: ten for each time. Beyond it no
/// state is added, but messages can still be acknowledged. A checkpoint holds it all, at most 1.5 times as large.
pub const CURSOR_BYTES_MAX: usize = 80 * 1024 * 1024;
/// Bytes of a cursor from which its leader appends no message with a time or a priority. The rest is for draining.
/// Apply reads this limit for a producer's batch.
pub const CURSOR_BYTES_PUBLISHED: usize = 72 * 1024 * 1024;
/// Bytes of a cursor from which its leader notes no more failures and retry times. The rest is for dead letters, which
/// free memory as they leave.
pub const CURSOR_BYTES_FAILED: usize = 78 * 1024 * 1024;
/// The most that one message adds to a cursor's state: a chunk and two blocks, or a dead letter.
pub const CURSOR_MESSAGE_BYTES: usize = 448;
/// Cursors without a name on one log: that of its queue.
pub const CURSORS_PER_LOG_MAX: usize = 1;
/// Named cursors of one log: each is a source in the inboxes of its dead letters' targets.
pub const NAMED_CURSORS_MAX: usize = 1_024;
/// Bytes of the name of a cursor or of its consumer.
pub const CURSOR_NAME_BYTES_MAX: usize = 1_024;
/// Bytes of one named cursor, about 200,000 pending messages, and of all that a log has.
pub const NAMED_CURSOR_BYTES_MAX: usize = 16 * 1024 * 1024;
pub const NAMED_CURSORS_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The pages of 128 offsets in which a log's ledger marks the waiting messages of filtered cursors. When the pages are
/// full, newer messages get their marks later, so no client is affected.
pub const MARK_PAGES_SHARED: usize = 16_384;
/// The pages that a cursor may have even if other cursors fill the shared ones.
pub const MARK_PAGES_RESERVED: usize = 16;
/// Bounds the work of applying one command that marks messages.
pub const MARKS_PER_COMMAND_MAX: usize = 8_192;
/// How long health warns after a consumer's last dead or lost message.
pub const LOSS_WARNING_MS: i64 = 60 * 60 * 1_000;
/// Pending messages that share a row. An acknowledgement of one rewrites the row, at about five bytes a message.
pub const OWNED_RUN_MAX: usize = 128;
/// Readers of one log, and their part of those bytes: about 20,000 watchers. The rest is left to the named cursors.
pub const READERS_MAX: usize = 32 * 1024;
pub const READERS_BYTES_MAX: usize = NAMED_CURSORS_BYTES_MAX / 4 * 3;
/// Bytes that takes leave free, so that a new consumer can claim a full cursor's messages, and dead letters can leave.
pub const CURSOR_BYTES_SPARE: usize = 256 * 1024;
/// Bytes of a stream's runs of ids, removed offsets and deduplication keys: about a million ids that writers choose.
pub const STREAM_BYTES_MAX: usize = CURSOR_BYTES_MAX - NAMED_CURSORS_BYTES_MAX;
/// Bytes of that state which new keys leave free, so that a full stream's keys can be replaced and removed.
pub const STREAM_BYTES_SPARE: usize = 4 * 1024 * 1024;
/// Bytes of that state up to which a stream notes the size of each new record, for about three million records. The
/// rest holds the deduplication keys and the expected keys, so that sizes never make a stream reject a record.
pub const STREAM_BYTES_SIZED: usize = STREAM_BYTES_MAX / 2;
/// Bytes of the records of Redis' strings. They lie on disk; the index of their keys counts as the stream's state.
pub const STRINGS_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Bytes of one string's key, and of its value. Together they fit a page of records.
pub const STRING_KEY_BYTES_MAX: usize = 1_024;
pub const STRING_VALUE_BYTES_MAX: usize = 512 * 1024;
/// From this share of their bound on, Redis' strings are a finding.
pub const STRINGS_PERCENT_WARNED: u8 = 90;
/// The newest records whose keys a stream without an index knows, if their writers expect something of those keys.
pub const KEYS_EXPECTED_MAX: usize = 64 * 1024;
/// Bytes of a key that is a subject: a line of NATS' protocol.
pub const SUBJECT_BYTES_MAX: usize = 4_096;
/// Words of a subject.
pub const SUBJECT_WORDS_MAX: usize = 64;
/// Records of one publish that carry per-message metadata: as many as fit into an entry of usual batches.
pub const CURSOR_FACTS_MAX: usize = 64 * 1024;
/// Messages that one settlement releases or sends to dead letters, so that no apply stalls.
/// Accepting has no bound: it is cheap.
pub const CURSOR_SETTLE_MAX: usize = 64 * 1024;
/// Offsets that one step of a trim spans if it looks into the named cursors, so that no apply stalls.
pub const TRIM_STEP_OFFSETS_MAX: i64 = 16 * 1024;

/// Unacknowledged messages that a consumer may always hold.
pub const CONSUMER_HELD_SHARE: usize = 20_000;

/// Unacknowledged messages of a queue from which no consumer gets more than its share. A gateway names all that it
/// holds to a new leader in one request of 16 MiB, with up to 23 bytes for a message.
pub const QUEUE_HELD_MAX: usize = 500_000;
/// Unsettled messages whose keys a cursor with order by key knows, at about 100 bytes each; and those of all cursors
/// that a node leads.
pub const KEY_WINDOW_MAX: usize = 64 * 1024;
pub const KEY_WINDOWS_MAX: usize = 16 * KEY_WINDOW_MAX;
/// The further places that the windows of a node have for delayed messages, so that those hold up no other key.
pub const KEY_EXEMPT_MAX: usize = 32 * KEY_WINDOW_MAX;
/// The messages that a window may have when the node's budget is spent, so that no cursor stops another.
pub const KEY_WINDOW_MIN: usize = 64;
/// The keys that a warning names of a full window. Each costs a read of the log.
pub const HOT_KEYS_MAX: usize = 8;
/// The keys that a window reads at a time.
pub const KEY_READ_MAX: usize = 1_024;
/// Elapsed delays that one apply clears, so that no apply stalls.
pub const CURSOR_WAKE_PER_APPLY_MAX: usize = 1_024;
/// Virtual hosts of a cluster.
pub const VHOSTS_MAX: usize = 1_000;
/// Policies of a virtual host. NServiceBus creates one for each queue. Each is compared with every queue.
pub const POLICIES_MAX: usize = 5_000;
/// The same limit for the commands of storage level 5 and below.
pub const LEVEL5_POLICIES_MAX: usize = 100;
/// Deduplication keys of one log, about 100 bytes each.
pub const RECENT_KEYS_MAX: usize = 64 * 1024;
/// Further slots, for the keys by which a log recognizes the resend of a message without an id.
pub const RESEND_KEYS_RESERVED: usize = 16 * 1024;
/// Target queues of one dead-lettered message: the state holds a dead letter for each.
pub const DEAD_TARGETS_MAX: usize = 1_000;
/// Dead-letter targets of a cursor, and dead-letter sources of a queue, about 100 bytes each.
pub const TARGETS_MAX: usize = 10_000;
/// See [`TARGETS_MAX`].
pub const SOURCES_MAX: usize = 10_000;
/// TTL, expiry and the other times of queues and messages, ms: ten years, as in RabbitMQ. Celery declares queues with a
/// TTL of four years, where messages wait for their time.
pub const QUEUE_MS_MAX: i64 = 10 * 365 * 24 * 60 * 60 * 1000;

const _: () = assert!(BATCHES_PER_ENTRY_MAX <= u16::MAX as usize);
const _: () = assert!(ENTRY_BYTES_MAX <= u32::MAX as usize);
const _: () = assert!(FORGET_PER_APPLY_MAX >= 2 * BATCHES_PER_ENTRY_MAX);
const _: () = assert!(CURSOR_SETTLE_MAX * CURSOR_MESSAGE_BYTES < CURSOR_BYTES_MAX);
const _: () = assert!(CURSOR_BYTES_PUBLISHED < CURSOR_BYTES_FAILED && CURSOR_BYTES_FAILED < CURSOR_BYTES_MAX);
// The fullest checkpoint of a partition, with room for the start of 100,000 leader epochs.
const _: () = assert!(
    CURSOR_BYTES_MAX / 2 * 3 * CURSORS_PER_LOG_MAX
        + (RECENT_KEYS_MAX + RESEND_KEYS_RESERVED) * 32
        + PRODUCERS_PER_PARTITION_MAX * (48 + 19 * PRODUCER_BATCHES_KEPT + TRANSACTION_ROW_BYTES)
        + SOURCES_MAX * 32
        + (MARK_PAGES_SHARED + NAMED_CURSORS_MAX * MARK_PAGES_RESERVED) * 36
        + 100_000 * 20
        < SNAPSHOT_BYTES_MAX
);
const _: () = assert!(COMMAND_BYTES_MAX < ENTRY_BYTES_MAX);
const _: () = assert!(SHARD_BYTES_MAX < SHARD_BYTES_LAST && IMAGE_BYTES_MAX < IMAGE_BYTES_LAST);
const _: () = assert!(IMAGE_BYTES_LAST + 2 * USERS_MAX * USER_BYTES_MAX + RULES_BYTES_MAX < SNAPSHOT_BYTES_MAX);
const _: () = assert!(SHARD_BYTES_LAST + ENDED_PRODUCERS_PER_SHARD * 128 < SNAPSHOT_BYTES_MAX);
// A group with the largest allowed metadata and assignments leaves room for other groups.
const _: () = assert!(2 * GROUP_METADATA_BYTES_MAX < SHARD_BYTES_MAX);
// What is never rejected, and bounded by number: nodes with their listeners, removed nodes, deleted topics, changed
// config keys.
const _: () = assert!(
    IMAGE_BYTES_LAST
        + NODES_MAX * (LISTENERS_PER_NODE_MAX + 1) * 2 * (NAME_BYTES_MAX + 8)
        + RETIRED_NODES_KEPT * 32
        + DELETED_TOPICS_KEPT * (TOPIC_NAME_BYTES_MAX + 32)
        + CONFIG_CHANGES_KEPT * (GROUP_ID_BYTES_MAX + 2 * 4 * CONFIG_CHANGE_CHARS + 128)
        < SNAPSHOT_BYTES_MAX
);
const _: () = assert!(
    STREAM_BYTES_SIZED + (RECENT_KEYS_MAX + RESEND_KEYS_RESERVED + KEYS_EXPECTED_MAX) * 100 + STREAM_BYTES_SPARE
        < STREAM_BYTES_MAX
);
const _: () = assert!(CURSOR_FACTS_MAX <= CURSOR_SETTLE_MAX);
const _: () = assert!(OWNED_RUN_MAX <= u8::MAX as usize);
const _: () = assert!(DEAD_TARGETS_MAX <= TARGETS_MAX);
const _: () = assert!(KEY_WINDOW_MIN < KEY_READ_MAX && KEY_READ_MAX < KEY_WINDOW_MAX);
const _: () = assert!(SEGMENT_BYTES_MIN < SEGMENT_BYTES_MAX);
const _: () = assert!(AUTO_CREATED_PER_ENTRY_MAX < TOPICS_MAX);
const _: () = assert!(OPERATIONS_KEPT > 0 && OPERATIONS_KEPT * OPERATION_MOVES_KEPT <= OPERATION_MOVES_MAX);
const _: () = assert!(PRODUCER_ID_BLOCK <= PRODUCER_ID_BLOCK_MAX);
const _: () = assert!(PRODUCER_EXPIRE_PER_APPLY_MAX < PRODUCERS_PER_PARTITION_MAX);
