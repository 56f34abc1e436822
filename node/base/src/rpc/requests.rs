//! The typed requests that modules send to other nodes with `Base::ask`. Each type defines its response, its timeout,
//! and the variants of `Question` and `Answered` that carry the request and the response. The meaning of each request
//! is documented on its variant.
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

use super::archive::{ArchiveQuestion, ArchiverReport};
use super::backups::{BackupAnswer, BackupStep, Indexes, NodeCut};
use super::clients::{ClientReport, ConnectionReport};
use super::cursors::{ActiveConsumer, CursorMessage, LedLog, ReachedBound, Selection, StringsState};
use super::digests::NodeDigests;
use super::limits::LimitUsage;
use super::migrations::MigrationTotals;
use super::questions::{self, Answered, NodeState, OffsetLookup, Question, Rebalanced};
use super::queues::{QueueStats, SeekTo};
use super::recovery::{RecoveryAnswer, RecoveryQuestion, RecoveryStep, StepReport};
use super::security::NodeSecurity;
use super::tools::{self, ChartTarget, DeadLetterRoute, LogState, QueueCursorView, Response, Scanned, Series, Span};
use super::transactions::{
    AddressedMarker, Consent, PartitionTransactions, ShardTransactions, TransactionAnswer, TransactionFilter,
    TransactionQuestion, Verification,
};

pub trait Request: Debug + Send {
    type Response: Send;

    const EFFECT: Effect;
    /// How long the sender waits for the response.
    const WITHIN: Duration;

    fn question(self) -> Question;

    /// `None` for the answer to another question.
    fn response(answer: Answered) -> Option<Self::Response>;
}

/// Whether a request whose response is lost may have changed something.
pub enum Effect {
    Reads,
    Changes,
}

macro_rules! requests {
    ($($name:ident { $($field:ident: $type:ty),* } -> $response:ty, $effect:ident within $millis:literal ms {
        $question:expr;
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

            fn question(self) -> Question {
                let Self { $($field),* } = self;
                $question
            }

            fn response(answer: Answered) -> Option<$response> {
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
        Question::HandOver { group, to };
        Answered::HandedOver => ()
    }
    Quorum { group: GroupId } -> questions::Quorum, Reads within 5_000 ms {
        Question::Quorum(group);
        Answered::Quorum(quorum) => quorum
    }
    Sizes {} -> Vec<(GroupId, u64)>, Reads within 2_000 ms {
        Question::Sizes;
        Answered::Sizes(sizes) => sizes
    }
    TenantSizes {} -> Vec<(GroupId, u64)>, Reads within 2_000 ms {
        Question::TenantSizes;
        Answered::Sizes(sizes) => sizes
    }
    AwaitImage { version: u64 } -> (), Reads within 500 ms {
        Question::Image(version);
        Answered::Image => ()
    }
    State {} -> NodeState, Reads within 2_000 ms {
        Question::State;
        Answered::State(state) => state
    }
    DiskContents {} -> questions::DiskContents, Reads within 2_000 ms {
        Question::DiskContents;
        Answered::DiskContents(report) => report.0
    }
    Digests {} -> NodeDigests, Reads within 2_000 ms {
        Question::Digests;
        Answered::Digests(report) => report.0
    }
    LastIndex { group: GroupId } -> u64, Reads within 2_000 ms {
        Question::LastIndex(group);
        Answered::LastIndex(index) => index
    }
    Connections {} -> Vec<ConnectionReport>, Reads within 2_000 ms {
        Question::Connections;
        Answered::Connections(connections) => connections
    }
    Publishers {} -> Vec<String>, Reads within 2_000 ms {
        Question::Publishers;
        Answered::Publishers(names) => names
    }
    Security {} -> NodeSecurity, Reads within 2_000 ms {
        Question::Security;
        Answered::Security(report) => report.0
    }
    CloseConnection { name: String, why: String } -> bool, Changes within 2_000 ms {
        Question::CloseConnection { name, why };
        Answered::Closed(existed) => existed
    }
    Clients {} -> Vec<ClientReport>, Reads within 2_000 ms {
        Question::Clients;
        Answered::Clients(clients) => clients.0
    }
    CloseClient { name: String, why: String } -> bool, Changes within 2_000 ms {
        Question::CloseClient { name, why };
        Answered::Closed(existed) => existed
    }
    History { subject: ChartTarget, span: Span } -> Series, Reads within 3_000 ms {
        Question::Tools(tools::Request::History(subject, span));
        Answered::Tools(Response::History(series)) => series
    }
}

// The archiver.
requests! {
    ArchiverState {} -> ArchiverReport, Reads within 1_000 ms {
        Question::Archiver(Named(ArchiveQuestion::State));
        Answered::Archiver(report) => report.0
    }
    ProbeArchive { marks: bool } -> ArchiverReport, Changes within 7_000 ms {
        Question::Archiver(Named(ArchiveQuestion::Probe { marks }));
        Answered::Archiver(report) => report.0
    }
    BeginGeneration {} -> ArchiverReport, Changes within 2_000 ms {
        Question::Archiver(Named(ArchiveQuestion::BeginGeneration));
        Answered::Archiver(report) => report.0
    }
    BeginRound {} -> ArchiverReport, Changes within 2_000 ms {
        Question::Archiver(Named(ArchiveQuestion::BeginRound));
        Answered::Archiver(report) => report.0
    }
}

// Backups. A step leaves nothing behind that outlasts its backup, so a lost response leaves nothing in doubt.
requests! {
    PauseForBackup { id: u64, limit_ms: u64 } -> (), Reads within 2_500 ms {
        Question::Backup(id, Named(BackupStep::Pause { limit_ms }));
        Answered::Backup(Report(BackupAnswer::Done)) => ()
    }
    ResumeForBackup { id: u64 } -> NodeCut, Reads within 5_000 ms {
        Question::Backup(id, Named(BackupStep::Resume));
        Answered::Backup(Report(BackupAnswer::Cut(cut))) => cut
    }
    StandIn { id: u64, group: GroupId, wanted: Indexes } -> Indexes, Reads within 2_000 ms {
        Question::Backup(id, Named(BackupStep::StandIn { group, wanted }));
        Answered::Backup(Report(BackupAnswer::Indexes(indexes))) => indexes
    }
    ReadCut { id: u64, group: GroupId, from: u64 } -> Option<Bytes>, Reads within 60_000 ms {
        Question::Backup(id, Named(BackupStep::Read { group, from }));
        Answered::Frames(frames) => frames.map(|frames| frames.0)
    }
    ReleaseCuts { id: u64, groups: Vec<GroupId> } -> (), Reads within 2_000 ms {
        Question::Backup(id, Named(BackupStep::Release(groups)));
        Answered::Backup(Report(BackupAnswer::Done)) => ()
    }
    EndBackup { id: u64 } -> (), Reads within 2_000 ms {
        Question::Backup(id, Named(BackupStep::End));
        Answered::Backup(Report(BackupAnswer::Done)) => ()
    }
}

// Logs.
requests! {
    Places { offsets: Vec<(GroupId, i64)> } -> Vec<Option<OffsetLookup>>, Reads within 2_000 ms {
        Question::Places(offsets);
        Answered::Places(places) => places
    }
    Logs { logs: Vec<GroupId>, position: SeekTo } -> Vec<LogState>, Reads within 3_000 ms {
        Question::Tools(tools::Request::Logs(logs, position));
        Answered::Tools(Response::Logs(states)) => states
    }
    LabelledScan { scan: tools::Scan } -> Scanned<tools::LabelledRecord>, Reads within 3_000 ms {
        Question::Tools(tools::Request::LabelledScan(scan));
        Answered::Tools(Response::LabelledScan(scanned)) => scanned.0
    }
    RawScan { scan: tools::Scan } -> Scanned<tools::RawRecord>, Reads within 5_000 ms {
        Question::Tools(tools::Request::RawScan(scan));
        Answered::Tools(Response::RawScan(scanned)) => scanned
    }
    Value { log: GroupId, offset: i64, from: usize, count: usize } -> Option<Vec<u8>>, Reads within 3_000 ms {
        Question::Tools(tools::Request::Value { log, offset, from, count });
        Answered::Tools(Response::Value(part)) => part
    }
    Append { log: GroupId, batch: Vec<u8> } -> i64, Changes within 15_000 ms {
        Question::Tools(tools::Request::Append(log, batch));
        Answered::Tools(Response::Appended(offset)) => offset
    }
}

// Consumer groups.
requests! {
    ConsumerGroups {} -> Vec<questions::ConsumerGroup>, Reads within 4_000 ms {
        Question::ConsumerGroups;
        Answered::ConsumerGroups(groups) => groups
    }
    ConsumerGroup { group: String } -> Option<questions::ConsumerGroup>, Reads within 4_000 ms {
        Question::ConsumerGroup(group);
        Answered::ConsumerGroups(groups) => groups.into_iter().next()
    }
    CommittedTopics { shard: GroupId } -> Vec<TopicId>, Reads within 3_000 ms {
        Question::CommittedTopics(shard);
        Answered::CommittedTopics(topics) => topics
    }
    Rebalance { group: String, dry_run: bool } -> Result<Rebalanced, Code>, Changes within 5_000 ms {
        Question::Rebalance { group, dry_run };
        Answered::Rebalance(result) => result
    }
    ShareGroup { group: String, change: Option<ShareChange> } -> Result<ShareSummary, Code>, Changes within 5_000 ms {
        Question::ShareGroup(group, Named(change));
        Answered::ShareGroup(summary) => summary.0
    }
    ResetGroup { group: String, offsets: Vec<(TopicPartition, Offset)> } -> (), Changes within 15_000 ms {
        Question::Tools(tools::Request::ResetGroup(group, offsets));
        Answered::Tools(Response::Done) => ()
    }
    DeleteGroup { group: String } -> (), Changes within 15_000 ms {
        Question::Tools(tools::Request::DeleteGroup(group));
        Answered::Tools(Response::Done) => ()
    }
}

// Transactions.
requests! {
    Verify { verification: Verification } -> Result<u64, TransactionCode>, Changes within 5_000 ms {
        Question::Transactions(Named(TransactionQuestion::Verify(verification)));
        Answered::Transactions(Report(TransactionAnswer::Verify(number))) => number
    }
    AnnounceConsent { consent: Consent } -> (), Changes within 1_000 ms {
        Question::Transactions(Named(TransactionQuestion::Announce(consent)));
        Answered::Transactions(Report(TransactionAnswer::Announce)) => ()
    }
    WriteMarkers { markers: Vec<AddressedMarker> } -> Vec<bool>, Changes within 6_000 ms {
        Question::Transactions(Named(TransactionQuestion::WriteMarkers(markers)));
        Answered::Transactions(Report(TransactionAnswer::WriteMarkers(done))) => done
    }
    ListTransactions { shard: i32, filter: TransactionFilter } -> ShardTransactions, Reads within 3_000 ms {
        Question::Transactions(Named(TransactionQuestion::List { shard, filter }));
        Answered::Transactions(Report(TransactionAnswer::List(listed))) => listed
    }
    AbortTransaction { id: String, number: u64 } -> Result<(), TransactionCode>, Changes within 5_000 ms {
        Question::Transactions(Named(TransactionQuestion::Abort { id, number }));
        Answered::Transactions(Report(TransactionAnswer::Abort(result))) => result
    }
    OpenTransactions { only: Option<GroupId> } -> Vec<PartitionTransactions>, Reads within 2_000 ms {
        Question::Transactions(Named(TransactionQuestion::Open(only)));
        Answered::Transactions(Report(TransactionAnswer::Open(open))) => open
    }
}

// Queues.
requests! {
    Queues { only: Option<GroupId> } -> Vec<(GroupId, QueueStats)>, Reads within 2_000 ms {
        Question::Queues(only);
        Answered::Queues(queues) => queues
    }
    Channels { queue: Option<GroupId> } -> questions::Channels, Reads within 2_000 ms {
        Question::Channels(queue);
        Answered::Channels(channels) => channels
    }
    ActiveConsumers { log: Option<GroupId> } -> Vec<ActiveConsumer>, Reads within 2_000 ms {
        Question::ActiveConsumers(log);
        Answered::ActiveConsumers(active) => active
    }
    Cursor { queue: GroupId, from: i64, count: usize } -> QueueCursorView, Reads within 3_000 ms {
        Question::Tools(tools::Request::Cursor { queue, from, count });
        Answered::Tools(Response::Cursor(view)) => view
    }
    HistoryBytes { queue: GroupId } -> u64, Reads within 2_000 ms {
        Question::HistoryBytes(queue);
        Answered::HistoryBytes(bytes) => bytes
    }
    HotKey { queue: GroupId } -> Option<tools::HotKey>, Reads within 2_000 ms {
        Question::HotKey(queue);
        Answered::HotKey(hot) => hot.0
    }
    NearLimits {} -> Vec<LimitUsage>, Reads within 2_000 ms {
        Question::NearLimits;
        Answered::NearLimits(near) => near.0
    }
    Migrations {} -> MigrationTotals, Reads within 2_000 ms {
        Question::Migrations;
        Answered::Migrations(totals) => totals.0
    }
    Duplicates {} -> BTreeMap<NodeId, String>, Reads within 2_000 ms {
        Question::Duplicates;
        Answered::Duplicates(duplicates) => duplicates.0
    }
    ReachedBounds {} -> Vec<ReachedBound>, Reads within 2_000 ms {
        Question::ReachedBounds;
        Answered::ReachedBounds(reached) => reached.0
    }
    Strings { log: GroupId } -> StringsState, Reads within 2_000 ms {
        Question::Strings(log);
        Answered::Strings(state) => state.0
    }
    Trim { queue: GroupId, before: i64 } -> u64, Changes within 6_000 ms {
        Question::Trim(queue, before);
        Answered::Trimmed(offsets) => offsets
    }
    DeadLetterRoutes {} -> Vec<DeadLetterRoute>, Reads within 3_000 ms {
        Question::Tools(tools::Request::DeadLetterRoutes);
        Answered::Tools(Response::DeadLetterRoutes(routes)) => routes
    }
}

// Named cursors.
requests! {
    NamedCursors { of: Selection } -> Vec<LedLog>, Reads within 4_000 ms {
        Question::NamedCursors(Named(of));
        Answered::NamedCursors(logs) => logs.0
    }
    CursorMessages {
        log: GroupId, name: String, from: i64, count: usize
    } -> Option<Vec<CursorMessage>>, Reads within 3_000 ms {
        Question::CursorMessages { log, name, from, count };
        Answered::CursorMessages(messages) => messages.0
    }
}

// Recovery from a lost majority. A survey and a step take longer the more replicas a node has.
requests! {
    RecoverySurvey {} -> NodeSurvey, Reads within 60_000 ms {
        Question::Recovery(Named(RecoveryQuestion::Survey));
        Answered::Recovery(Report(RecoveryAnswer::Survey(survey))) => survey
    }
    StoredMetadata {} -> Bytes, Reads within 60_000 ms {
        Question::Recovery(Named(RecoveryQuestion::Metadata));
        Answered::Frames(Some(metadata)) => metadata.0
    }
    RecoveredMetadata { token: u64 } -> (Installation, Bytes), Reads within 60_000 ms {
        Question::Recovery(Named(RecoveryQuestion::Installation { token }));
        Answered::Installation(installation, metadata) => (installation.0, metadata.0)
    }
    RecoveredEnds {} -> BTreeMap<GroupId, i64>, Reads within 5_000 ms {
        Question::Recovery(Named(RecoveryQuestion::Ends));
        Answered::Recovery(Report(RecoveryAnswer::Ends(ends))) => ends
    }
    TakeRecoveryStep { token: u64, step: RecoveryStep } -> StepReport, Changes within 120_000 ms {
        Question::Recovery(Named(RecoveryQuestion::Step { token, step }));
        Answered::Recovery(Report(RecoveryAnswer::Step(report))) => report
    }
}
