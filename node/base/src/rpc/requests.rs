//! The typed requests that modules send to other nodes with `Base::call_node`. Each type defines its response, its
//! timeout, and the variants of `PeerRequest` and `PeerResponse` that carry the request and the response. The meaning
//! of each request is documented on its variant.
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use model::assign::TopicPartition;
use model::controller::recovery::{Installation, NodeSurvey};
use model::coordinator::share::{ShareChange, ShareSummary};
use model::coordinator::transaction::TransactionCode;
use model::coordinator::{Code, Offset};
use model::named::{Named, Report};
use model::{GroupId, NodeId, TopicId};

use super::archive::{ArchiveRequest, ArchiverReport};
use super::backups::{BackupResponse, BackupStep, Indexes, NodeCut};
use super::clients::{ClientReport, ConnectionReport};
use super::cursors::{ActiveConsumer, CursorMessage, LedLog, ReachedBound, Selection, StringsState};
use super::digests::NodeDigests;
use super::limits::LimitUsage;
use super::migrations::MigrationTotals;
use super::peer_requests::{self, NodeState, OffsetLookup, PeerRequest, PeerResponse, Rebalanced};
use super::queues::{QueueStats, SeekTo};
use super::recovery::{RecoveryCall, RecoveryResponse, RecoveryStep, StepReport};
use super::security::NodeSecurity;
use super::tools::{self, ChartTarget, DeadLetterRoute, LogState, QueueCursorView, Response, Scanned, Series, Span};
use super::transactions::{
    AddressedMarker, Consent, PartitionTransactions, ShardTransactions, TransactionFilter, TransactionQuery,
    TransactionResponse, Verification,
};

pub trait Request: Debug + Send {
    type Response: Send;

    const EFFECT: Effect;
    /// How long the sender waits for the response.
    const WITHIN: Duration;

    fn request(self) -> PeerRequest;

    /// `None` for the response to another request.
    fn response(answer: PeerResponse) -> Option<Self::Response>;
}

/// Whether a request whose response is lost may have changed something.
pub enum Effect {
    Reads,
    Changes,
}

macro_rules! requests {
    ($($name:ident { $($field:ident: $type:ty),* } -> $response:ty, $effect:ident within $millis:literal ms {
        $request:expr;
        $answer:pat => $value:expr
    })*) => {$(
        #[derive(Clone, Debug)]
        pub struct $name {
            $(pub $field: $type),*
        }

        impl Request for $name {
            type Response = $response;

            const EFFECT: Effect = Effect::$effect;
            const WITHIN: Duration = Duration::from_millis($millis);

            fn request(self) -> PeerRequest {
                let Self { $($field),* } = self;
                $request
            }

            fn response(answer: PeerResponse) -> Option<$response> {
                match answer {
                    $answer => Some($value),
                    _ => None,
                }
            }
        }
    )*};
}

// The cluster.
requests! {
    HandOver { group: GroupId, to: NodeId } -> (), Changes within 5_000 ms {
        PeerRequest::HandOver { group, to };
        PeerResponse::HandedOver => ()
    }
    Quorum { group: GroupId } -> peer_requests::Quorum, Reads within 5_000 ms {
        PeerRequest::Quorum(group);
        PeerResponse::Quorum(quorum) => quorum
    }
    Sizes {} -> Vec<(GroupId, u64)>, Reads within 2_000 ms {
        PeerRequest::Sizes;
        PeerResponse::Sizes(sizes) => sizes
    }
    Traffic {} -> Vec<(GroupId, u64)>, Reads within 2_000 ms {
        PeerRequest::Traffic;
        PeerResponse::Sizes(rates) => rates
    }
    TenantSizes {} -> Vec<(GroupId, u64)>, Reads within 2_000 ms {
        PeerRequest::TenantSizes;
        PeerResponse::Sizes(sizes) => sizes
    }
    AwaitImage { version: u64 } -> (), Reads within 500 ms {
        PeerRequest::Image(version);
        PeerResponse::Image => ()
    }
    State {} -> NodeState, Reads within 2_000 ms {
        PeerRequest::State;
        PeerResponse::State(state) => state
    }
    DiskContents {} -> peer_requests::DiskContents, Reads within 2_000 ms {
        PeerRequest::DiskContents;
        PeerResponse::DiskContents(report) => report.0
    }
    Digests {} -> NodeDigests, Reads within 2_000 ms {
        PeerRequest::Digests;
        PeerResponse::Digests(report) => report.0
    }
    LastIndex { group: GroupId } -> u64, Reads within 2_000 ms {
        PeerRequest::LastIndex(group);
        PeerResponse::LastIndex(index) => index
    }
    Connections {} -> Vec<ConnectionReport>, Reads within 2_000 ms {
        PeerRequest::Connections;
        PeerResponse::Connections(connections) => connections
    }
    Publishers {} -> Vec<String>, Reads within 2_000 ms {
        PeerRequest::Publishers;
        PeerResponse::Publishers(names) => names
    }
    Security {} -> NodeSecurity, Reads within 2_000 ms {
        PeerRequest::Security;
        PeerResponse::Security(report) => report.0
    }
    CloseConnection { name: String, why: String } -> bool, Changes within 2_000 ms {
        PeerRequest::CloseConnection { name, why };
        PeerResponse::Closed(existed) => existed
    }
    Clients {} -> Vec<ClientReport>, Reads within 2_000 ms {
        PeerRequest::Clients;
        PeerResponse::Clients(clients) => clients.0
    }
    CloseClient { name: String, why: String } -> bool, Changes within 2_000 ms {
        PeerRequest::CloseClient { name, why };
        PeerResponse::Closed(existed) => existed
    }
    History { subject: ChartTarget, span: Span } -> Series, Reads within 3_000 ms {
        PeerRequest::Tools(tools::Request::History(subject, span));
        PeerResponse::Tools(Response::History(series)) => series
    }
}

// The archiver.
requests! {
    ArchiverState {} -> ArchiverReport, Reads within 1_000 ms {
        PeerRequest::Archiver(Named(ArchiveRequest::State));
        PeerResponse::Archiver(report) => report.0
    }
    ProbeArchive { marks: bool } -> ArchiverReport, Changes within 7_000 ms {
        PeerRequest::Archiver(Named(ArchiveRequest::Probe { marks }));
        PeerResponse::Archiver(report) => report.0
    }
    BeginGeneration {} -> ArchiverReport, Changes within 2_000 ms {
        PeerRequest::Archiver(Named(ArchiveRequest::BeginGeneration));
        PeerResponse::Archiver(report) => report.0
    }
    BeginRound {} -> ArchiverReport, Changes within 2_000 ms {
        PeerRequest::Archiver(Named(ArchiveRequest::BeginRound));
        PeerResponse::Archiver(report) => report.0
    }
}

// Backups. A step leaves nothing behind that outlasts its backup, so a lost response leaves nothing in doubt.
requests! {
    PauseForBackup { id: u64, limit_ms: u64 } -> (), Reads within 2_500 ms {
        PeerRequest::Backup(id, Named(BackupStep::Pause { limit_ms }));
        PeerResponse::Backup(Report(BackupResponse::Done)) => ()
    }
    ResumeForBackup { id: u64 } -> NodeCut, Reads within 5_000 ms {
        PeerRequest::Backup(id, Named(BackupStep::Resume));
        PeerResponse::Backup(Report(BackupResponse::Cut(cut))) => cut
    }
    StandIn { id: u64, group: GroupId, wanted: Indexes } -> Indexes, Reads within 2_000 ms {
        PeerRequest::Backup(id, Named(BackupStep::StandIn { group, wanted }));
        PeerResponse::Backup(Report(BackupResponse::Indexes(indexes))) => indexes
    }
    ReadCut { id: u64, group: GroupId, from: u64 } -> Option<Bytes>, Reads within 60_000 ms {
        PeerRequest::Backup(id, Named(BackupStep::Read { group, from }));
        PeerResponse::Frames(frames) => frames.map(|frames| frames.0)
    }
    ReleaseCuts { id: u64, groups: Vec<GroupId> } -> (), Reads within 2_000 ms {
        PeerRequest::Backup(id, Named(BackupStep::Release(groups)));
        PeerResponse::Backup(Report(BackupResponse::Done)) => ()
    }
    EndBackup { id: u64 } -> (), Reads within 2_000 ms {
        PeerRequest::Backup(id, Named(BackupStep::End));
        PeerResponse::Backup(Report(BackupResponse::Done)) => ()
    }
}

// Logs.
requests! {
    Places { offsets: Vec<(GroupId, i64)> } -> Vec<Option<OffsetLookup>>, Reads within 2_000 ms {
        PeerRequest::Places(offsets);
        PeerResponse::Places(places) => places
    }
    Logs { logs: Vec<GroupId>, position: SeekTo } -> Vec<LogState>, Reads within 3_000 ms {
        PeerRequest::Tools(tools::Request::Logs(logs, position));
        PeerResponse::Tools(Response::Logs(states)) => states
    }
    LabelledScan { scan: tools::Scan } -> Scanned<tools::LabelledRecord>, Reads within 3_000 ms {
        PeerRequest::Tools(tools::Request::LabelledScan(scan));
        PeerResponse::Tools(Response::LabelledScan(scanned)) => scanned.0
    }
    RawScan { scan: tools::Scan } -> Scanned<tools::RawRecord>, Reads within 5_000 ms {
        PeerRequest::Tools(tools::Request::RawScan(scan));
        PeerResponse::Tools(Response::RawScan(scanned)) => scanned
    }
    Value { log: GroupId, offset: i64, from: usize, count: usize } -> Option<Vec<u8>>, Reads within 3_000 ms {
        PeerRequest::Tools(tools::Request::Value { log, offset, from, count });
        PeerResponse::Tools(Response::Value(part)) => part
    }
    Append { log: GroupId, batch: Vec<u8> } -> i64, Changes within 15_000 ms {
        PeerRequest::Tools(tools::Request::Append(log, batch));
        PeerResponse::Tools(Response::Appended(offset)) => offset
    }
}

// Consumer groups.
requests! {
    ConsumerGroups {} -> Vec<peer_requests::ConsumerGroup>, Reads within 4_000 ms {
        PeerRequest::ConsumerGroups;
        PeerResponse::ConsumerGroups(groups) => groups
    }
    ConsumerGroup { group: String } -> Option<peer_requests::ConsumerGroup>, Reads within 4_000 ms {
        PeerRequest::ConsumerGroup(group);
        PeerResponse::ConsumerGroups(groups) => groups.into_iter().next()
    }
    CommittedTopics { shard: GroupId } -> Vec<TopicId>, Reads within 3_000 ms {
        PeerRequest::CommittedTopics(shard);
        PeerResponse::CommittedTopics(topics) => topics
    }
    Rebalance { group: String, dry_run: bool } -> Result<Rebalanced, Code>, Changes within 5_000 ms {
        PeerRequest::Rebalance { group, dry_run };
        PeerResponse::Rebalance(result) => result
    }
    ShareGroup { group: String, change: Option<ShareChange> } -> Result<ShareSummary, Code>, Changes within 5_000 ms {
        PeerRequest::ShareGroup(group, Named(change));
        PeerResponse::ShareGroup(summary) => summary.0
    }
    ResetGroup { group: String, offsets: Vec<(TopicPartition, Offset)> } -> (), Changes within 15_000 ms {
        PeerRequest::Tools(tools::Request::ResetGroup(group, offsets));
        PeerResponse::Tools(Response::Done) => ()
    }
    DeleteGroup { group: String } -> (), Changes within 15_000 ms {
        PeerRequest::Tools(tools::Request::DeleteGroup(group));
        PeerResponse::Tools(Response::Done) => ()
    }
}

// Transactions.
requests! {
    Verify { verification: Verification } -> Result<u64, TransactionCode>, Changes within 5_000 ms {
        PeerRequest::Transactions(Named(TransactionQuery::Verify(verification)));
        PeerResponse::Transactions(Report(TransactionResponse::Verify(number))) => number
    }
    AnnounceConsent { consent: Consent } -> (), Changes within 1_000 ms {
        PeerRequest::Transactions(Named(TransactionQuery::Announce(consent)));
        PeerResponse::Transactions(Report(TransactionResponse::Announce)) => ()
    }
    WriteMarkers { markers: Vec<AddressedMarker> } -> Vec<bool>, Changes within 6_000 ms {
        PeerRequest::Transactions(Named(TransactionQuery::WriteMarkers(markers)));
        PeerResponse::Transactions(Report(TransactionResponse::WriteMarkers(done))) => done
    }
    ListTransactions { shard: i32, filter: TransactionFilter } -> ShardTransactions, Reads within 3_000 ms {
        PeerRequest::Transactions(Named(TransactionQuery::List { shard, filter }));
        PeerResponse::Transactions(Report(TransactionResponse::List(listed))) => listed
    }
    AbortTransaction { id: String, number: u64 } -> Result<(), TransactionCode>, Changes within 5_000 ms {
        PeerRequest::Transactions(Named(TransactionQuery::Abort { id, number }));
        PeerResponse::Transactions(Report(TransactionResponse::Abort(result))) => result
    }
    OpenTransactions { only: Option<GroupId> } -> Vec<PartitionTransactions>, Reads within 2_000 ms {
        PeerRequest::Transactions(Named(TransactionQuery::Open(only)));
        PeerResponse::Transactions(Report(TransactionResponse::Open(open))) => open
    }
}

// Queues.
requests! {
    Queues { only: Option<GroupId> } -> Vec<(GroupId, QueueStats)>, Reads within 2_000 ms {
        PeerRequest::Queues(only);
        PeerResponse::Queues(queues) => queues
    }
    Channels { queue: Option<GroupId> } -> peer_requests::Channels, Reads within 2_000 ms {
        PeerRequest::Channels(queue);
        PeerResponse::Channels(channels) => channels
    }
    ActiveConsumers { log: Option<GroupId> } -> Vec<ActiveConsumer>, Reads within 2_000 ms {
        PeerRequest::ActiveConsumers(log);
        PeerResponse::ActiveConsumers(active) => active
    }
    Cursor { queue: GroupId, from: i64, count: usize } -> QueueCursorView, Reads within 3_000 ms {
        PeerRequest::Tools(tools::Request::Cursor { queue, from, count });
        PeerResponse::Tools(Response::Cursor(view)) => view
    }
    HistoryBytes { queue: GroupId } -> u64, Reads within 2_000 ms {
        PeerRequest::HistoryBytes(queue);
        PeerResponse::HistoryBytes(bytes) => bytes
    }
    HotKey { queue: GroupId } -> Option<tools::HotKey>, Reads within 2_000 ms {
        PeerRequest::HotKey(queue);
        PeerResponse::HotKey(hot) => hot.0
    }
    NearLimits {} -> Vec<LimitUsage>, Reads within 2_000 ms {
        PeerRequest::NearLimits;
        PeerResponse::NearLimits(near) => near.0
    }
    Migrations {} -> MigrationTotals, Reads within 2_000 ms {
        PeerRequest::Migrations;
        PeerResponse::Migrations(totals) => totals.0
    }
    Duplicates {} -> BTreeMap<NodeId, String>, Reads within 2_000 ms {
        PeerRequest::Duplicates;
        PeerResponse::Duplicates(duplicates) => duplicates.0
    }
    ReachedBounds {} -> Vec<ReachedBound>, Reads within 2_000 ms {
        PeerRequest::ReachedBounds;
        PeerResponse::ReachedBounds(reached) => reached.0
    }
    Strings { log: GroupId } -> StringsState, Reads within 2_000 ms {
        PeerRequest::Strings(log);
        PeerResponse::Strings(state) => state.0
    }
    Trim { queue: GroupId, before: i64 } -> u64, Changes within 6_000 ms {
        PeerRequest::Trim(queue, before);
        PeerResponse::Trimmed(offsets) => offsets
    }
    DeadLetterRoutes {} -> Vec<DeadLetterRoute>, Reads within 3_000 ms {
        PeerRequest::Tools(tools::Request::DeadLetterRoutes);
        PeerResponse::Tools(Response::DeadLetterRoutes(routes)) => routes
    }
}

// Named cursors.
requests! {
    NamedCursors { of: Selection } -> Vec<LedLog>, Reads within 4_000 ms {
        PeerRequest::NamedCursors(Named(of));
        PeerResponse::NamedCursors(logs) => logs.0
    }
    CursorMessages {
        log: GroupId, name: String, from: i64, count: usize
    } -> Option<Vec<CursorMessage>>, Reads within 3_000 ms {
        PeerRequest::CursorMessages { log, name, from, count };
        PeerResponse::CursorMessages(messages) => messages.0
    }
}

// Recovery from a lost majority. A survey and a step take longer the more replicas a node has.
requests! {
    RecoverySurvey {} -> NodeSurvey, Reads within 60_000 ms {
        PeerRequest::Recovery(Named(RecoveryCall::Survey));
        PeerResponse::Recovery(Report(RecoveryResponse::Survey(survey))) => survey
    }
    StoredMetadata {} -> Bytes, Reads within 60_000 ms {
        PeerRequest::Recovery(Named(RecoveryCall::Metadata));
        PeerResponse::Frames(Some(metadata)) => metadata.0
    }
    RecoveredMetadata { token: u64 } -> (Installation, Bytes), Reads within 60_000 ms {
        PeerRequest::Recovery(Named(RecoveryCall::Installation { token }));
        PeerResponse::Installation(installation, metadata) => (installation.0, metadata.0)
    }
    RecoveredEnds {} -> BTreeMap<GroupId, i64>, Reads within 5_000 ms {
        PeerRequest::Recovery(Named(RecoveryCall::Ends));
        PeerResponse::Recovery(Report(RecoveryResponse::Ends(ends))) => ends
    }
    TakeRecoveryStep { token: u64, step: RecoveryStep } -> StepReport, Changes within 120_000 ms {
        PeerRequest::Recovery(Named(RecoveryCall::Step { token, step }));
        PeerResponse::Recovery(Report(RecoveryResponse::Step(report))) => report
    }
}
