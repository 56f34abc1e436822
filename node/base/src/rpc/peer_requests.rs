//! The general requests (`PeerRequest`) and responses (`PeerResponse`) that nodes exchange outside of Raft, mostly
//! about the Raft groups that they run. Both are encoded by `storage::codec`. `requests.rs` pairs each request with its
//! response.
use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use model::controller::recovery::Installation;
use model::coordinator::Code;
use model::coordinator::share::{ShareChange, ShareSummary};
use model::named::{Named, Report};
use model::{GroupId, NodeId, TopicId};
use serde::{Deserialize, Serialize};
use storage::engine::DiskUsage;

use super::archive::{ArchiveRequest, ArchiverReport};
use super::backups::{BackupResponse, BackupStep, Frames};
use super::channels::{ChannelReport, ConsumerKey};
use super::clients::{ClientReport, ConnectionReport};
use super::cursors::{ActiveConsumer, CursorMessage, LedLog, ReachedBound, Selection, StringsState};
use super::digests::NodeDigests;
use super::limits::LimitUsage;
use super::migrations::MigrationTotals;
use super::queues::QueueStats;
use super::recovery::{RecoveryCall, RecoveryResponse};
use super::security::NodeSecurity;
use super::tools;
use super::transactions::{TransactionQuery, TransactionResponse};
use crate::platform::formats::{BASELINE, NAMED, NODE_STATE, V18, V19, V20};

const REQUEST_BYTES_MAX: usize = 64 << 10;
/// As much as a frame carries: the consumer groups of one node may have a million offsets.
const ANSWER_BYTES_MAX: usize = storage::codec::LIMIT_MAX;

/// Asked of a node that leads a group, or holds one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Hand the leadership of `group` to the voter on `to`, and answer when another replica leads.
    HandOver {
        /// A group that the receiver leads.
        group: GroupId,
        /// The new leader.
        to: NodeId,
    },
    /// The replication progress of a group that the receiver leads.
    Quorum(GroupId),
    /// How many bytes the log of each partition here has.
    Sizes,
    /// The bounds of these partitions, and the timestamp at each given offset.
    Places(Vec<(GroupId, i64)>),
    /// The consumer groups that the receiver coordinates.
    ConsumerGroups,
    /// Rebalance a consumer group that the receiver coordinates.
    Rebalance {
        group: String,
        /// Only check, and report the group's state.
        dry_run: bool,
    },
    /// The state of the queues that the receiver leads: all, or the one in this group.
    Queues(Option<GroupId>),
    /// The receiver's AMQP connections.
    Connections,
    /// Close one of the receiver's AMQP connections.
    CloseConnection {
        name: String,
        /// The reason that the client gets.
        why: String,
    },
    /// Answer when the controller's image here has this version.
    Image(u64),
    /// The version of the node and what it uses of its machine.
    State,
    /// The AMQP channels of the node: all, or those that consume from the queue of this group.
    Channels(Option<GroupId>),
    /// The consumer group of this id; answered by `ConsumerGroups` with one group or none.
    /// Asked from storage level 3 on.
    ConsumerGroup(String),
    Tools(tools::Request),
    /// The digests of the receiver's replicas of the controller and the coordinator shards, and its damaged replicas.
    Digests,
    /// The end of the log of a group that the receiver leads, once a quorum has confirmed that it does.
    LastIndex(GroupId),
    /// The topics on which the groups of a shard have committed offsets, once a quorum has confirmed its leader.
    CommittedTopics(GroupId),
    /// The bytes of settled messages in the log of a queue that the receiver leads.
    HistoryBytes(GroupId),
    /// Delete the settled messages below this offset from the log of a queue that the receiver leads.
    Trim(GroupId, i64),
    /// The names of the receiver's AMQP connections that have published.
    Publishers,
    /// What closing the cluster further needs to know of the receiver.
    Security,
    /// The named cursors of the logs that the receiver leads.
    NamedCursors(Named<Selection>),
    /// Up to `count` messages from the offset `from` on, of a named cursor whose log the receiver leads.
    CursorMessages {
        log: GroupId,
        name: String,
        from: i64,
        count: usize,
    },
    /// The key that fills the look-ahead of an ordered queue that the receiver leads.
    HotKey(GroupId),
    /// The queues and named cursors that the receiver leads, and whose work a bound stops.
    ReachedBounds,
    /// The receiver's blocked reads, and the consumers of its named cursors and Kafka groups: of all logs, or of one.
    ActiveConsumers(Option<GroupId>),
    /// The receiver's client connections, of all protocols.
    Clients,
    /// Like `CloseConnection`, for any protocol; answered by `Closed`.
    CloseClient {
        name: String,
        why: String,
    },
    /// The state of the log of Redis' strings, which the receiver leads in this group.
    Strings(GroupId),
    Transactions(Named<TransactionQuery>),
    /// A share group that the receiver coordinates, after the change if there is one.
    ShareGroup(String, Named<Option<ShareChange>>),
    Archiver(Named<ArchiveRequest>),
    /// A step of the backup with this id. `Frames` answers a read.
    Backup(u64, Named<BackupStep>),
    /// The live and the reclaimable bytes of the receiver's store.
    DiskContents,
    /// The retained bytes of the receiver's logs that a disk quota applies to; answered by `Sizes`.
    TenantSizes,
    /// The nearly reached limits of the metadata, of the receiver, and of the logs that it leads.
    NearLimits,
    /// The partitions of each migration that the receiver leads.
    Migrations,
    /// The members for which the receiver has recently rejected a second process.
    Duplicates,
    Recovery(Named<RecoveryCall>),
    /// The bytes written per second to each partition that the receiver leads; answered by `Sizes`.
    Traffic,
}

/// The response to the [`PeerRequest`] of the same name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PeerResponse {
    /// Another replica leads.
    HandedOver,
    /// As the leader sees it.
    Quorum(Quorum),
    /// In order of the groups.
    Sizes(Vec<(GroupId, u64)>),
    /// In the order asked; `None` where the node does not lead or does not know the end yet.
    Places(Vec<Option<OffsetLookup>>),
    /// By group id.
    ConsumerGroups(Vec<ConsumerGroup>),
    /// The group's state, or its rejection.
    Rebalance(Result<Rebalanced, Code>),
    /// In order of the groups.
    Queues(Vec<(GroupId, QueueStats)>),
    /// Oldest first.
    Connections(Vec<ConnectionReport>),
    /// Whether the connection existed.
    Closed(bool),
    /// The image has reached the version.
    Image,
    State(NodeState),
    Channels(Channels),
    Tools(tools::Response),
    Digests(Report<NodeDigests>),
    LastIndex(u64),
    CommittedTopics(Vec<TopicId>),
    HistoryBytes(u64),
    /// By how many offsets the log start has moved.
    Trimmed(u64),
    Publishers(Vec<String>),
    Security(Report<NodeSecurity>),
    NamedCursors(Report<Vec<LedLog>>),
    /// `None` if there is no such cursor.
    CursorMessages(Report<Option<Vec<CursorMessage>>>),
    HotKey(Report<Option<tools::HotKey>>),
    ReachedBounds(Report<Vec<ReachedBound>>),
    ActiveConsumers(Vec<ActiveConsumer>),
    Clients(Report<Vec<ClientReport>>),
    Strings(Report<StringsState>),
    Transactions(Report<TransactionResponse>),
    /// The group, or its rejection.
    ShareGroup(Report<Result<ShareSummary, Code>>),
    Archiver(Report<ArchiverReport>),
    Backup(Report<BackupResponse>),
    /// `None` if the group's topic was deleted.
    Frames(Option<Frames>),
    DiskContents(Report<DiskContents>),
    NearLimits(Report<Vec<LimitUsage>>),
    Migrations(Report<MigrationTotals>),
    /// The peer address of each second process.
    Duplicates(Report<BTreeMap<NodeId, String>>),
    Recovery(Report<RecoveryResponse>),
    /// The recovered metadata, as the bytes of the controller's snapshot.
    Installation(Named<Installation>, Frames),
}

/// The version and resource usage of a node. A value is null if the operating system does not provide it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct NodeState {
    /// The version of Flotilla.
    pub version: String,
    /// Time since the node started.
    pub uptime_ms: u64,
    /// Size of the store in the data directory.
    pub disk_used_bytes: Option<u64>,
    /// Free space on the disk that contains the data directory.
    pub disk_free_bytes: Option<u64>,
    /// The node rejects writes when free disk space falls below this value.
    pub disk_free_bytes_min: u64,
    /// Resident memory of the process.
    pub memory_bytes: Option<u64>,
    /// Memory of the machine or container.
    pub memory_total_bytes: Option<u64>,
    /// Open files, sockets included.
    pub files_open: Option<u64>,
    /// The limit of open files.
    pub files_max: u64,
    /// The reason why the node is not ready, as reported by `/readyz`; null if the node is ready.
    pub not_ready: Option<String>,
}

/// How the used disk space of a node divides into live and deleted data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DiskContents {
    /// Used disk space that is not reclaimable, including indexes and the write-ahead log.
    pub live_bytes: u64,
    /// Used disk space that holds deleted data. Recent deletions may not be counted yet.
    pub reclaimable_bytes: u64,
}

impl From<DiskUsage> for DiskContents {
    fn from(usage: DiskUsage) -> Self {
        Self { live_bytes: usage.used.saturating_sub(usage.reclaimable), reclaimable_bytes: usage.reclaimable }
    }
}

/// The channels of one node, or of several.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channels {
    /// Connections without a channel are left out.
    pub by_connection: Vec<(ConnectionReport, Vec<ChannelReport>)>,
    /// The active consumer of each queue with `x-single-active-consumer`, as the queue's leader tells.
    pub single_active: BTreeMap<GroupId, ConsumerKey>,
}

/// The result of triggering a rebalance of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Rebalanced {
    /// The group before the request.
    pub before: GroupState,
    /// The group after the request, which its members may not have noticed yet. In a dry run it equals `before`.
    pub after: GroupState,
}

/// The state of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = GroupStanding)]
pub struct GroupState {
    /// The state of the group, as Kafka names it.
    pub state: String,
    /// The generation of a classic group, or the epoch of a consumer-protocol group.
    pub generation: i32,
    /// The number of members.
    pub members: usize,
}

/// An offset in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetLookup {
    /// Offset of the first record.
    pub log_start: i64,
    /// Offset after the last committed record.
    pub end: i64,
    /// Timestamp of the first record from the offset on, ms since 1970; none at the end.
    pub timestamp_ms: Option<i64>,
}

/// A consumer group, as its coordinator sees it. Also a row of `/v1/groups`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ConsumerGroup {
    /// The id of the group.
    pub group: String,
    /// `classic`, `consumer` or `share`.
    pub protocol: String,
    /// The state of the group, as Kafka names it.
    pub state: String,
    /// The node that coordinates the group.
    #[schema(value_type = u32)]
    pub coordinator: NodeId,
    /// The members, ordered by id.
    pub members: Vec<GroupMember>,
    /// The number of unread records, summed over the partitions whose lag is known.
    pub lag: i64,
    /// The partitions that are assigned or have a committed offset. For a share group, all partitions of its topics.
    pub partitions: Vec<PartitionLag>,
}

impl ConsumerGroup {
    pub fn is_share(&self) -> bool {
        self.protocol == "share"
    }
}

/// One member of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GroupMember {
    /// The id of the member.
    pub id: String,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The member's `client.id`.
    pub client_id: String,
    /// The host that the member connects from.
    pub host: String,
    /// The number of partitions assigned to the member.
    pub partitions: usize,
}

/// How far a group is behind in one partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PartitionLag {
    /// The name of the topic.
    pub topic: String,
    /// The number of the partition.
    pub partition: i32,
    /// The committed offset, which is the next one to read. Null if the group has committed none. For a share
    /// group, the offset of its oldest unfinished record.
    pub committed: Option<i64>,
    /// The offset after the last record. Null if the partition's leader does not respond.
    pub end: Option<i64>,
    /// The number of records between the committed offset and the end. The count starts at the log start instead if
    /// that is higher, or if no offset is committed. The lag is 0 if only transaction markers and less than 4 MiB of
    /// aborted records remain. For a share group, the lag is the number of unread and pending records.
    pub lag: Option<i64>,
    /// The age of the next record to read, in seconds. It is 0 if the group has read everything.
    pub lag_seconds: Option<f64>,
    /// The recent growth of the lag, in records per second.
    pub growth_per_second: Option<f64>,
    /// The id of the member that the partition is assigned to; null in a share group.
    pub owner: Option<String>,
    /// The host that the owner connects from.
    pub host: Option<String>,
}

/// The members of a Raft group, as its leader sees them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Quorum {
    /// The node that leads the group.
    #[schema(value_type = u32)]
    pub leader: NodeId,
    /// The leader's Raft term.
    pub term: u64,
    /// The index of the last entry that is known to be stored on a majority of replicas.
    pub committed: u64,
    /// The voters and then the learners, each ordered by node.
    pub members: Vec<Member>,
}

/// One replica of a Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Member {
    /// The node of the replica.
    #[schema(value_type = u32)]
    pub node: NodeId,
    /// Whether the replica is a voter.
    pub votes: bool,
    /// The index of the last entry that the replica is known to hold.
    pub matched: Option<u64>,
    /// Milliseconds since the replica last responded to the leader; 0 for the leader itself.
    pub heard_ms_ago: Option<u64>,
    /// Whether the replica holds the leader's whole log.
    pub is_caught_up: bool,
}

impl PeerRequest {
    /// The first peer format that has this request. An older node would end the connection on it.
    pub fn since(&self) -> u16 {
        match self {
            Self::HandOver { .. }
            | Self::Quorum(_)
            | Self::Sizes
            | Self::Places(_)
            | Self::ConsumerGroups
            | Self::Rebalance { .. }
            | Self::Queues(_)
            | Self::Connections
            | Self::CloseConnection { .. }
            | Self::Image(_) => BASELINE,
            Self::State | Self::Channels(_) | Self::ConsumerGroup(_) => NODE_STATE,
            Self::CommittedTopics(_) | Self::HistoryBytes(_) | Self::Trim(..) | Self::HotKey(_) => NAMED,
            Self::Digests | Self::LastIndex(_) | Self::Publishers | Self::Security => NAMED,
            Self::NamedCursors(_) | Self::CursorMessages { .. } => NAMED,
            Self::ReachedBounds | Self::ActiveConsumers(_) => V18,
            Self::Clients | Self::CloseClient { .. } => V18,
            Self::Strings(_) => V18,
            Self::Transactions(Named(peer_request)) => match peer_request {
                TransactionQuery::Verify(_)
                | TransactionQuery::WriteMarkers(_)
                | TransactionQuery::List { .. }
                | TransactionQuery::Abort { .. }
                | TransactionQuery::Open(_) => V18,
                TransactionQuery::Announce(_) => V19,
            },
            Self::ShareGroup(..) => V18,
            Self::Archiver(Named(peer_request)) => match peer_request {
                ArchiveRequest::State | ArchiveRequest::Probe { .. } | ArchiveRequest::BeginRound => V18,
                ArchiveRequest::BeginGeneration => V19,
            },
            Self::Backup(..) => V18,
            Self::DiskContents | Self::TenantSizes | Self::NearLimits | Self::Migrations => V19,
            Self::Duplicates | Self::Traffic => V20,
            Self::Recovery(_) => V20,
            Self::Tools(request) => match request {
                tools::Request::Logs(..)
                | tools::Request::Scan(_)
                | tools::Request::Append(..)
                | tools::Request::Cursor { .. }
                | tools::Request::DeadLetterRoutes
                | tools::Request::ResetGroup(..)
                | tools::Request::DeleteGroup(_)
                | tools::Request::History(..) => NODE_STATE,
                tools::Request::Value { .. } => NAMED,
                tools::Request::LabelledScan(_) => V18,
                tools::Request::RawScan(_) => V19,
            },
        }
    }

    /// Such a response travels with the snapshots, so that no heartbeat or vote waits behind it.
    pub fn has_large_answer(&self) -> bool {
        match self {
            Self::Backup(_, Named(step)) => matches!(step, BackupStep::Read { .. }),
            Self::Recovery(Named(asked)) => !matches!(asked, RecoveryCall::Ends | RecoveryCall::Step { .. }),
            _ => false,
        }
    }

    pub fn encode(&self) -> Bytes {
        storage::codec::encode(self)
    }

    /// # Errors
    /// `InvalidData`.
    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        super::decode(bytes, REQUEST_BYTES_MAX)
    }
}

impl PeerResponse {
    pub fn encode(&self) -> Bytes {
        storage::codec::encode(self)
    }

    /// # Errors
    /// `InvalidData`.
    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        super::decode(bytes, ANSWER_BYTES_MAX)
    }
}
