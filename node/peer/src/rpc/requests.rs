//! The requests that modules send to nodes with `Base::call_node`. [`crate::call`] explains a declaration. Each request
//! has one handler, which `node_server` registers. "The receiver" is the node that serves the request.
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use model::assign::TopicPartition;
use model::controller::recovery::{Installation, NodeSurvey};
use model::coordinator::share::{ShareChange, ShareSummary};
use model::coordinator::transaction::TransactionCode;
use model::coordinator::{Code, Offset};
use model::partition::OffsetGaps;
use model::{GroupId, NodeId, TopicId};

use super::archive::ArchiverReport;
use super::backups::{Indexes, NodeCut};
use super::clients::{ClientReport, ConnectionReport};
use super::cursors::{ActiveConsumer, CursorMessage, LedLog, ReachedBound, Selection, StringsState};
use super::digests::NodeDigests;
use super::limits::LimitUsage;
use super::migrations::MigrationTotals;
use super::mirrors::{MirrorError, MirrorStatus, MirrorStep, STEP_BYTES_MAX};
use super::queues::{GatewayState, QueueStats, ReplyOutcome, SeekTo};
use super::recovery::{RecoveryStep, StepReport};
use super::reports::{self, NodeState, OffsetLookup, Rebalanced};
use super::security::NodeSecurity;
use super::shortages::MemoryShortage;
use super::subjects::{Interest, MemberLogin, Taken};
use super::tools::{self, ChartTarget, DeadLetterRoute, LogState, QueueCursorView, Scanned, Series, Span};
use super::transactions::{
    AddressedMarker, Consent, PartitionTransactions, ShardTransactions, TransactionFilter, Verification,
};
pub use crate::call::Request;
use crate::call::encoding::payloads;
use crate::call::{Lane, declare_requests};

declare_requests! {
    // Nodes and Raft groups.

    /// Transfers the leadership of `group` to the voter on `to`, and responds when another replica leads.
    HandOver { group: GroupId, to: NodeId } -> (), Changes within 5_000 ms;
    /// The replication progress of a group that the receiver leads.
    Quorum { group: GroupId } -> reports::Quorum, Reads within 5_000 ms;
    /// The end of the log of a group that the receiver leads, once a quorum has confirmed the leader.
    LastIndex { group: GroupId } -> u64, Reads within 2_000 ms;
    /// The digests of the receiver's replicas of the controller and the coordinator shards, and its damaged replicas.
    Digests {} -> NodeDigests, Reads within 2_000 ms;
    /// Responds when the receiver's metadata image has this version.
    AwaitImage { version: u64 } -> (), Reads within 500 ms;
    /// The bytes of each log on the receiver, in the order of the groups.
    Sizes {} -> Vec<(GroupId, u64)> as Binary, Reads within 2_000 ms;
    /// The retained bytes of the receiver's logs that a disk quota applies to.
    TenantSizes {} -> Vec<(GroupId, u64)> as Binary, Reads within 2_000 ms;
    /// The bytes written per second to each partition that the receiver leads.
    Traffic {} -> Vec<(GroupId, u64)> as Binary, Reads within 2_000 ms;
    /// The receiver's version, and what it uses of its machine.
    State {} -> NodeState, Reads within 2_000 ms;
    DiskContents {} -> reports::DiskContents, Reads within 2_000 ms;
    /// What must be known about the receiver before the cluster's security is tightened.
    Security {} -> NodeSecurity, Reads within 2_000 ms;
    /// The members for which the receiver has recently rejected a second process, with that process's peer address.
    Duplicates {} -> BTreeMap<NodeId, String>, Reads within 2_000 ms;
    /// The nearly reached limits of the metadata, of the receiver, and of the logs that it leads.
    NearLimits {} -> Vec<LimitUsage>, Reads within 2_000 ms;
    /// The shares of the receiver's memory budget that are short.
    MemoryShortages {} -> Vec<MemoryShortage>, Reads within 2_000 ms {
        const SINCE: u16 = 21;
    };
    /// The partitions of each migration that the receiver leads.
    Migrations {} -> MigrationTotals, Reads within 2_000 ms;
    /// The receiver's share of a chart.
    History { subject: ChartTarget, span: Span } -> Series as Binary, Reads within 3_000 ms;

    // Client connections.

    /// The receiver's AMQP connections, oldest first.
    Connections {} -> Vec<ConnectionReport>, Reads within 2_000 ms;
    /// The receiver's connections of all protocols.
    Clients {} -> Vec<ClientReport>, Reads within 2_000 ms;
    /// The names of the receiver's AMQP connections that have published.
    Publishers {} -> Vec<String>, Reads within 2_000 ms;
    /// Closes an AMQP connection, whose client gets the reason `why`. Responds whether the connection existed.
    CloseConnection { name: String, why: String } -> bool, Changes within 2_000 ms;
    /// Like `CloseConnection`, for any protocol.
    CloseClient { name: String, why: String } -> bool, Changes within 2_000 ms;

    // The archiver.

    ArchiverState {} -> ArchiverReport, Reads within 1_000 ms;
    /// Tries the receiver's archive location. The marker must be there, unless the receiver `marks` the location.
    ProbeArchive { marks: bool } -> ArchiverReport, Changes within 7_000 ms;
    /// Begins a round as soon as the running one ends.
    BeginRound {} -> ArchiverReport, Changes within 2_000 ms;
    /// Begins a round, and then a new generation.
    BeginGeneration {} -> ArchiverReport, Changes within 2_000 ms;

    // The steps of the backup `id`, which the methods of `node_archive::backup::Backups` describe. A step leaves
    // nothing behind that outlasts its backup, so a lost response leaves nothing in doubt.

    PauseForBackup { id: u64, limit_ms: u64 } -> (), Reads within 2_500 ms;
    ResumeForBackup { id: u64 } -> NodeCut, Reads within 5_000 ms;
    StandIn { id: u64, group: GroupId, wanted: Indexes } -> Indexes, Reads within 2_000 ms;
    /// The response is `None` if the group's topic was deleted.
    ReadCut { id: u64, group: GroupId, from: u64 } -> Option<Bytes> as Raw, Reads within 60_000 ms {
        const LANE: Lane = Lane::Snapshot;
    };
    ReleaseCuts { id: u64, groups: Vec<GroupId> } -> (), Reads within 2_000 ms;
    EndBackup { id: u64 } -> (), Reads within 2_000 ms;

    // Logs that the receiver leads.

    /// The bounds of these partitions and the timestamp at each offset, in the same order. An item is `None` if the
    /// receiver does not lead the partition, or does not know its end yet.
    Places { offsets: Vec<(GroupId, i64)> } as Binary -> Vec<Option<OffsetLookup>> as Binary, Reads within 2_000 ms;
    /// The state of these logs, with the offset of `position` in each.
    Logs { logs: Vec<GroupId>, position: SeekTo } -> Vec<LogState> as Binary, Reads within 3_000 ms;
    /// The offset gaps of those of these logs that the receiver holds.
    LogGaps { logs: Vec<GroupId> } as Binary -> Vec<(GroupId, OffsetGaps)> as Binary, Reads within 2_000 ms {
        const SINCE: u16 = 21;
    };
    /// One step of a search, which says which records are not committed.
    LabelledScan { scan: tools::Scan } -> Scanned<tools::LabelledRecord>, Reads within 3_000 ms;
    /// Like `LabelledScan`, with the bytes of keys and values. Binary data passes the filter.
    RawScan { scan: tools::Scan } -> Scanned<tools::RawRecord> as Binary, Reads within 5_000 ms;
    /// Up to `count` bytes of a record's value, from byte `from` on; `None` if there is no such record.
    Value { log: GroupId, offset: i64, from: usize, count: usize } -> Option<Vec<u8>> as Binary, Reads within 3_000 ms;
    /// Appends one record batch, and responds with its offset.
    Append { log: GroupId, batch: Vec<u8> } as Binary -> i64, Changes within 15_000 ms;
    /// One step of a migration (ADR 057). Responds with the state of the log after the step.
    MirrorPartition { log: GroupId, step: MirrorStep } as Binary
        -> Result<MirrorStatus, MirrorError>, Changes within 20_000 ms {
        const LANE: Lane = Lane::Queue;
        const BYTES_MAX: usize = STEP_BYTES_MAX + size_of::<u64>();

        fn group(&self) -> GroupId {
            self.log
        }
    };

    // Consumer groups that the receiver coordinates.

    /// All groups, in the order of their ids.
    ConsumerGroups {} -> Vec<reports::ConsumerGroup> as Binary, Reads within 4_000 ms;
    ConsumerGroup { group: String } -> Option<reports::ConsumerGroup> as Binary, Reads within 4_000 ms;
    /// The topics on which the groups of a shard have committed offsets, once a quorum has confirmed the leader.
    CommittedTopics { shard: GroupId } -> Vec<TopicId>, Reads within 3_000 ms;
    /// Rebalances a group. A dry run only checks the request, and reports the group's state.
    Rebalance { group: String, dry_run: bool } -> Result<Rebalanced, Code>, Changes within 5_000 ms;
    /// A share group, after the change if there is one.
    ShareGroup { group: String, change: Option<ShareChange> } -> Result<ShareSummary, Code>, Changes within 5_000 ms;
    /// Commits offsets for a group without members.
    ResetGroup { group: String, offsets: Vec<(TopicPartition, Offset)> } as Binary -> (), Changes within 15_000 ms;
    DeleteGroup { group: String } -> (), Changes within 15_000 ms;

    // Kafka transactions.

    /// A participant asks the coordinator whether it may take a producer's write, and gets the transaction's number.
    Verify { verification: Verification } -> Result<u64, TransactionCode>, Changes within 5_000 ms;
    /// The coordinator tells the leader of a participant that it may take a producer's write.
    AnnounceConsent { consent: Consent } -> (), Changes within 1_000 ms;
    /// Applies markers to partitions and shards. Responds for each whether it is applied, or its topic is deleted.
    WriteMarkers { markers: Vec<AddressedMarker> } -> Vec<bool>, Changes within 6_000 ms;
    /// The transactional ids of a shard that the receiver leads, once a quorum has confirmed the leader.
    ListTransactions { shard: i32, filter: TransactionFilter } -> ShardTransactions, Reads within 3_000 ms;
    /// Aborts a transaction that the receiver coordinates, if it is open.
    AbortTransaction { id: String, number: u64 } -> Result<(), TransactionCode>, Changes within 5_000 ms;
    /// The open transactions of the partitions that the receiver leads: of all, or of one.
    OpenTransactions { only: Option<GroupId> } -> Vec<PartitionTransactions>, Reads within 2_000 ms;

    // Queues and named cursors.

    /// The state of the queues that the receiver leads, in the order of their groups: of all, or of one.
    Queues { only: Option<GroupId> } -> Vec<(GroupId, QueueStats)> as Binary, Reads within 2_000 ms;
    /// The receiver's AMQP channels: all, or those that consume from one queue.
    Channels { queue: Option<GroupId> } -> reports::Channels as Binary, Reads within 2_000 ms;
    /// The receiver's blocked reads, and the consumers of its named cursors and Kafka groups: of all logs, or of one.
    ActiveConsumers { log: Option<GroupId> } -> Vec<ActiveConsumer> as Binary, Reads within 2_000 ms;
    /// A queue's cursor, with up to `count` unsettled messages from the offset `from` on.
    Cursor { queue: GroupId, from: i64, count: usize } -> QueueCursorView, Reads within 3_000 ms;
    /// The bytes of the settled messages in a queue's log.
    HistoryBytes { queue: GroupId } -> u64, Reads within 2_000 ms;
    /// Deletes a queue's settled messages below `before`. Responds with the number of offsets that the start has moved.
    Trim { queue: GroupId, before: i64 } -> u64, Changes within 6_000 ms;
    /// The key that fills the look-ahead window of an ordered queue.
    HotKey { queue: GroupId } -> Option<tools::HotKey>, Reads within 2_000 ms;
    /// The queues and named cursors that the receiver leads, and whose work a bound stops.
    ReachedBounds {} -> Vec<ReachedBound>, Reads within 2_000 ms;
    /// The sources of the dead letters in the queues that the receiver leads.
    DeadLetterRoutes {} -> Vec<DeadLetterRoute>, Reads within 3_000 ms;
    /// The state of the log that holds Redis strings.
    Strings { log: GroupId } -> StringsState, Reads within 2_000 ms;
    /// The named cursors of the logs that the receiver leads.
    NamedCursors { of: Selection } -> Vec<LedLog>, Reads within 4_000 ms;
    /// Up to `count` messages of a named cursor, from the offset `from` on; `None` if there is no such cursor.
    CursorMessages { log: GroupId, name: String, from: i64, count: usize }
        -> Option<Vec<CursorMessage>>, Reads within 3_000 ms;

    // The receiver's clients. The senders use `Peers::start_request`, because the order of these requests matters.

    /// From a queue's leader: asks the receiver to send `SyncConsumers` if it has consumers of the queue.
    ReportConsumers { log: GroupId } as Binary -> GatewayState as Binary, Reads {
        const LANE: Lane = Lane::Queue;

        fn group(&self) -> GroupId {
            self.log
        }
    };
    /// Delivers a direct reply-to response to the mailbox that has this secret. Without a batch, only checks that the
    /// mailbox exists.
    DirectReply { secret: u128, #[serde(skip)] batch: Option<Bytes> } as WithPayload
        -> ReplyOutcome as Binary, Changes {
        const LANE: Lane = Lane::Queue;
    };
    /// A batch of the sender's interests, and of messages for the receiver's subscribers.
    ForwardSubjects {
        /// `counts` has all interests of the sender. Otherwise it has the changes since the previous batch.
        is_whole: bool,
        /// How often the sender has each interest; 0 for one that has ended.
        counts: Vec<(Interest, u32)>,
        /// By the index of an interest in `counts`, all of the sender's members of that queue group.
        logins: BTreeMap<usize, BTreeSet<MemberLogin>>,
        /// For each message, the lengths of its fields: the virtual host, the subject that it is sent to, the queue
        /// groups in which it needs a member of the receiver (separated by spaces), its own subject, its reply subject,
        /// its headers and its payload. A message of a Redis channel has the channel in place of the headers, the
        /// payload, and `subjects::SHARDED` in place of the groups if the channel is sharded.
        messages: Vec<[u32; 7]>,
        /// By the index of a message, the stream that its subscribers must be allowed to read.
        streams: BTreeMap<usize, String>,
        /// The fields of all messages.
        #[serde(skip)]
        bytes: Bytes,
    } as WithPayload -> Taken as Binary, Changes {
        const LANE: Lane = Lane::Subjects;
        /// Has room for all interests of one node.
        const BYTES_MAX: usize = 96 << 20;
    };

    // Recovery from a lost majority. A survey and a step take longer the more replicas a node has.

    /// The receiver's replicas, and the nodes that it hears.
    RecoverySurvey {} -> NodeSurvey, Reads within 60_000 ms {
        const LANE: Lane = Lane::Snapshot;
    };
    /// The metadata at the end of the receiver's controller log.
    StoredMetadata {} -> Bytes as Raw, Reads within 60_000 ms {
        const LANE: Lane = Lane::Snapshot;
    };
    /// The recovered metadata of a run that the receiver coordinates, as the bytes of the controller's snapshot. The
    /// survivors fetch the metadata, because it does not fit into a request.
    RecoveredMetadata { token: u64 } -> (Installation, Bytes) as Raw, Reads within 60_000 ms {
        const LANE: Lane = Lane::Snapshot;
    };
    /// The recovered end offsets of the forced partitions that the receiver leads.
    RecoveredEnds {} -> BTreeMap<GroupId, i64>, Reads within 5_000 ms;
    /// Carries out a step of the run that has this token.
    TakeRecoveryStep { token: u64, step: RecoveryStep } -> StepReport, Changes within 120_000 ms;
}

payloads! {
    DirectReply.batch: Option<Bytes>;
    ForwardSubjects.bytes: Bytes;
}
