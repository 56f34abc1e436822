//! An example of each declared request and of its response. An example fills its maps and lists, because an encoding
//! can fail on their keys or items.
use std::fmt::Debug;

use bytes::Bytes;
use model::assign::TopicPartition;
use model::controller::recovery::{ForcedReplica, NodeSurvey, RecoveryRecord, StoredReplica};
use model::coordinator::share::{ShareChange, ShareState, ShareSummary};
use model::coordinator::transaction::{Marker, Participants, TransactionCode};
use model::coordinator::{Code, Offset};
use model::limits::GROUP_ID_BYTES_MAX;
use model::named::Report;
use model::partition::OffsetGaps;
use model::transaction::{End, Outcome, ProducerEpoch};
use model::{GroupId, NodeId, PartitionIndex, ReplicaId, TopicId};
use node_base::message::view::{LastDeath, RecordField, RecordView};
use raft::backup::{LogEnd, Progress};

use super::queues::stats;
use super::reports::{self as sample, GROUP};
use super::{Golden, check};
use crate::rpc::backups::{Frames, GROUPS_PER_REQUEST, Indexes, NodeCut, ReplicaCut};
use crate::rpc::channels::ConsumerKey;
use crate::rpc::cursors::{ActiveConsumer, StringsState};
use crate::rpc::log_requests::queues::Publish;
use crate::rpc::queues::{PeekState, Peeked, SeekTo};
use crate::rpc::recovery::{REPLICAS_PER_REQUEST, RecoveryStep, ResolvedTransaction, StepReport};
use crate::rpc::reports::{self, GroupState, OffsetLookup, Rebalanced};
use crate::rpc::requests::*;
use crate::rpc::shortages::MemoryShortage;
use crate::rpc::transactions::{
    AddressedMarker, Consent, ITEMS_PER_REQUEST, PartitionTransactions, ShardTransactions, TransactionFilter,
    TransactionKey, TransactionPartition, TransactionReport, Verification,
};
use crate::rpc::{request_names, tools};

const NODE: NodeId = NodeId(2);
const REPLICA: ReplicaId = ReplicaId::new(NODE, 1);
const TOPIC: TopicId = TopicId([7; 16]);
const PARTITION: TopicPartition = TopicPartition { topic: TOPIC, partition: PartitionIndex(1) };
/// Not UTF-8.
const BINARY: &[u8] = &[0, 1, 255];

pub(crate) trait Sample: Clone + Debug + PartialEq + Sync {}

impl<T: Clone + Debug + PartialEq + Sync> Sample for T {}

/// What a test does with each example.
pub(crate) trait ExampleCheck {
    fn check<R: Request + Sample>(&mut self, request: R, response: R::Response)
    where
        R::Response: Sample;
}

pub(crate) fn each_example(test: &mut impl ExampleCheck) {
    nodes(test);
    backups(test);
    logs(test);
    groups(test);
    transactions(test);
    queues(test);
    recovery(test);
    super::queues::examples(test);
    super::streams::examples(test);
}

fn nodes(test: &mut impl ExampleCheck) {
    test.check(HandOver { group: GROUP, to: NODE }, ());
    test.check(Quorum { group: GROUP }, sample::quorum());
    test.check(LastIndex { group: GROUP }, 300);
    test.check(Digests {}, sample::digests());
    test.check(AwaitImage { version: 300 }, ());
    test.check(Sizes {}, vec![(GROUP, 1 << 40)]);
    test.check(TenantSizes {}, vec![(GROUP, 1 << 30)]);
    test.check(Traffic {}, vec![(GROUP, 1 << 20)]);
    test.check(State {}, sample::node_state());
    test.check(DiskContents {}, reports::DiskContents { live_bytes: 1 << 40, reclaimable_bytes: 300 });
    test.check(Security {}, sample::security());
    test.check(Duplicates {}, [(NODE, "n9:9740".to_owned())].into());
    test.check(NearLimits {}, vec![sample::limit_usage()]);
    test.check(Migrations {}, [("old".to_owned(), sample::led_mirrors())].into());

    let shortage = MemoryShortage {
        share: "responses".to_owned(),
        used_bytes: 300,
        capacity_bytes: 1 << 26,
        message: "stalled".to_owned(),
        advice: "Close the connection.".to_owned(),
    };
    test.check(MemoryShortages {}, vec![shortage]);

    let points = vec![tools::Point { written: 0.1, consumed: 1.0, waiting: f32::INFINITY }];
    let history = History { subject: tools::ChartTarget::Topic(TOPIC), span: tools::Span::Day };
    test.check(history, tools::Series { first: 300, points, is_partial: true });

    let name = "a:1 -> b:2".to_owned();
    test.check(Connections {}, vec![sample::connection()]);
    test.check(Clients {}, vec![sample::client(5)]);
    test.check(Publishers {}, vec![name.clone()]);
    test.check(CloseConnection { name: name.clone(), why: "bye".to_owned() }, true);
    test.check(CloseClient { name, why: "bye".to_owned() }, false);
}

fn backups(test: &mut impl ExampleCheck) {
    test.check(ArchiverState {}, sample::repairing_archiver());
    test.check(ProbeArchive { marks: true }, sample::archiver());
    test.check(BeginRound {}, Default::default());
    test.check(BeginGeneration {}, Default::default());

    let id = u64::MAX;
    let progress = Progress { replica: REPLICA, term: 3, applied: 300, leads: Some(vec![[REPLICA].into()]) };
    let log_end = Some(LogEnd { term: 3, indexes: 5..=301 });
    let replica = ReplicaCut { progress, indexes: 5..=300, bytes: 7, log_end, digest: Some(u64::MAX) };
    let names = [(GROUP, "orders-0".to_owned())].into();
    let cut = NodeCut { names, replicas: [(GROUP, replica)].into(), ..NodeCut::default() };

    test.check(PauseForBackup { id, limit_ms: 500 }, ());
    test.check(ResumeForBackup { id }, cut);
    test.check(StandIn { id, group: GROUP, wanted: Indexes { first: 5, last: 300 } }, Indexes { first: 6, last: 301 });
    for frames in [Some(Bytes::from_static(BINARY)), Some(Bytes::new()), None] {
        test.check(ReadCut { id, group: GROUP, from: 300 }, frames);
    }
    test.check(ReleaseCuts { id, groups: vec![GROUP] }, ());
    test.check(EndBackup { id }, ());
}

fn record() -> RecordView {
    RecordView {
        offset: 2,
        value: Some("v".to_owned()),
        headers: vec![RecordField { name: "h".to_owned(), value: "1".to_owned() }],
        death: Some(LastDeath { queue: "q".to_owned(), reason: "expired".to_owned() }),
        ..RecordView::default()
    }
}

fn logs(test: &mut impl ExampleCheck) {
    let place = OffsetLookup { log_start: 5, end: 300, timestamp_ms: Some(1_700_000_000_000) };
    test.check(Places { offsets: vec![(GROUP, -1), (GroupId(1025), i64::MAX)] }, vec![None, Some(place)]);

    let replicas = vec![tools::ReplicaState { node: NODE, votes: true, lag: Some(3) }];
    let state = tools::LogState {
        log: GROUP,
        start: 1,
        end: 9,
        offset: 4,
        bytes: 300,
        term: 5,
        committed: 7,
        asleep: true,
        replicas,
        gaps: OffsetGaps::default(),
    };
    test.check(Logs { logs: vec![GROUP], position: SeekTo::TimeMs(300) }, vec![state]);

    let mut gaps = OffsetGaps::default();
    gaps.push(300, 70_000);
    test.check(LogGaps { logs: vec![GROUP] }, vec![(GROUP, gaps)]);

    let filter = tools::RecordFilter { key: "k".to_owned(), header: "h=1".to_owned(), value: "v".to_owned() };
    let scan = tools::Scan { log: GROUP, from: SeekTo::Start, filter, count: 50, in_detail: true };
    let labelled = tools::LabelledRecord { view: record(), transaction: Some(tools::Uncommitted::Open) };
    let scanned = tools::Scanned { records: vec![labelled], start: 1, next: 3, end: 9 };
    test.check(LabelledScan { scan: scan.clone() }, scanned.clone());

    let raw = scanned.map(|labelled| tools::RawRecord {
        details: Report(tools::RawDetails { labelled, key_schema: Vec::new(), value_schema: BINARY.to_vec() }),
        key: tools::RawField { start: Frames(Bytes::new()), is_match: true },
        value: tools::RawField { start: Frames(Bytes::from_static(BINARY)), is_match: false },
    });
    test.check(RawScan { scan }, raw);
    test.check(Value { log: GROUP, offset: 5, from: 3, count: 20 }, Some(BINARY.to_vec()));
    test.check(Append { log: GROUP, batch: BINARY.to_vec() }, 300);
}

fn groups(test: &mut impl ExampleCheck) {
    let group = || "readers".to_owned();
    test.check(ConsumerGroups {}, vec![sample::consumer_group()]);
    for found in [Some(sample::consumer_group()), None] {
        test.check(ConsumerGroup { group: group() }, found);
    }
    test.check(CommittedTopics { shard: GROUP }, vec![TOPIC]);

    let state_of = |generation| GroupState { state: "Stable".to_owned(), generation, members: 2 };
    for result in [Ok(Rebalanced { before: state_of(7), after: state_of(8) }), Err(Code::GroupIdNotFound)] {
        test.check(Rebalance { group: group(), dry_run: true }, result);
    }
    let share = ShareSummary { state: ShareState { index: 300, ..ShareState::default() }, members: 2 };
    test.check(ShareGroup { group: group(), change: Some(ShareChange::ForgetTopic(TOPIC)) }, Ok(share));

    let offset = Offset {
        offset: 300,
        leader_epoch: -1,
        metadata: "m".to_owned(),
        retention_ms: None,
        committed_ms: 0,
        name: "orders".to_owned(),
    };
    test.check(ResetGroup { group: group(), offsets: vec![(PARTITION, offset)] }, ());
    test.check(DeleteGroup { group: group() }, ());
}

fn transactions(test: &mut impl ExampleCheck) {
    let id = || "till".to_owned();
    let producer = ProducerEpoch { id: 7, epoch: 2 };
    let participants = Participants { partitions: [PARTITION].into(), groups: ["readers".to_owned()].into() };
    let verification = Verification { id: id(), producer, participants: participants.clone(), adds: true };
    test.check(Verify { verification }, Ok(300));
    test.check(AnnounceConsent { consent: Consent { id: id(), producer, number: 300, participants } }, ());

    let marker = Marker { producer, end: End { number: 300, outcome: Outcome::Commit, next_epoch: 3 } };
    let markers = vec![AddressedMarker { to: PARTITION, marker, coordinator_epoch: 5 }];
    test.check(WriteMarkers { markers }, vec![true]);
    test.check(AbortTransaction { id: id(), number: 300 }, Err(TransactionCode::InvalidTxnState));

    let key = TransactionKey { shard: 3, producer_id: 7, number: 300 };
    let report = TransactionReport {
        id: id(),
        state: "Ongoing".to_owned(),
        coordinator: NODE,
        producer_id: 7,
        producer_epoch: 2,
        timeout_ms: 60_000,
        started_ms: Some(1_700_000_000_000),
        age_ms: Some(300),
        partitions: vec![TransactionPartition { topic: "orders".to_owned(), partition: 1 }],
        groups: vec!["readers".to_owned()],
    };
    let listed = ShardTransactions { rows: vec![(key, report)], is_cut: true };
    test.check(ListTransactions { shard: 3, filter: TransactionFilter::Keys([key].into()) }, listed);

    let open = PartitionTransactions {
        log: GROUP,
        topic: "orders".to_owned(),
        partition: 1,
        last_stable_offset: 5,
        high_watermark: 9,
        open: 2,
        oldest: key,
        oldest_age_ms: 300,
    };
    test.check(OpenTransactions { only: Some(GROUP) }, vec![open]);
}

fn queues(test: &mut impl ExampleCheck) {
    test.check(Queues { only: Some(GROUP) }, vec![(GROUP, stats())]);
    test.check(Channels { queue: Some(GROUP) }, sample::channels());
    test.check(ActiveConsumers { log: None }, vec![ActiveConsumer { log: GROUP, id: u128::MAX }]);

    let holder = ConsumerKey { gateway: NODE, number: u64::MAX };
    let peeked =
        Peeked { offset: 2, state: PeekState::Unacked, failures: 1, not_before: None, expires_at: Some(9), part: 0 };
    let view = tools::QueueCursorView {
        start: 1,
        strip: vec![tools::Stretch { from: 2, end: 17, states: tools::StateCounts::default() }],
        messages: vec![tools::MessageView { peeked, holder: Some(holder), record: Some(record()) }],
        held: vec![(holder, 4)],
    };
    test.check(Cursor { queue: GROUP, from: 5, count: 20 }, view);

    test.check(HistoryBytes { queue: GROUP }, 1 << 40);
    test.check(Trim { queue: GROUP, before: i64::MAX }, 300);
    test.check(HotKey { queue: GROUP }, Some(tools::HotKey { key: "k".to_owned(), messages: 300 }));
    test.check(ReachedBounds {}, vec![sample::taken_name()]);
    test.check(DeadLetterRoutes {}, vec![tools::DeadLetterRoute { source: GROUP, target: GroupId(1025) }]);

    let strings = StringsState { keys: 300, bytes: 1 << 20, percent: 7, is_restoring: true, version: 2 };
    test.check(Strings { log: GROUP }, strings);
    test.check(NamedCursors { of: sample::selection() }, vec![sample::led_queue(), sample::led_stream()]);
    test.check(
        CursorMessages { log: GROUP, name: "billing".to_owned(), from: 300, count: 10 },
        Some(sample::messages()),
    );
}

fn recovery(test: &mut impl ExampleCheck) {
    let token = u64::MAX;
    let installation = sample::installation();
    let voters = vec![[REPLICA].into()];
    let stored = StoredReplica { id: REPLICA, term: 4, last: Some(installation.last), voters, is_quarantined: true };
    let record = RecoveryRecord { token: Some(token), forced: installation.forced.clone(), ..Default::default() };
    let survey =
        NodeSurvey { heard: [NODE].into(), replicas: [(GROUP, stored)].into(), record, ..NodeSurvey::default() };
    test.check(RecoverySurvey {}, survey);

    test.check(StoredMetadata {}, Bytes::from_static(BINARY));
    test.check(RecoveredMetadata { token }, (installation, Bytes::from_static(BINARY)));
    test.check(RecoveredEnds {}, [(GROUP, 300)].into());

    let step = RecoveryStep::Force(vec![ForcedReplica { group: GROUP, replica: REPLICA, term: 100_003 }]);
    let transactions = vec![ResolvedTransaction::aborted("audit".to_owned())];
    let report = StepReport { led: [GROUP].into(), transactions, ..StepReport::default() };
    test.check(TakeRecoveryStep { token, step }, report);
}

/// The requests whose senders divide a list, with as many of the longest items as one request may have. Also a request
/// with the text that grows most in JSON.
pub(crate) fn each_longest_request(test: &mut impl ExampleCheck) {
    test.check(DeleteGroup { group: "\u{1}".repeat(63 << 10) }, ());
    test.check(ReleaseCuts { id: u64::MAX, groups: vec![GroupId(u32::MAX); GROUPS_PER_REQUEST] }, ());

    let forced = ForcedReplica { group: GroupId(u32::MAX), replica: ReplicaId(u64::MAX), term: u64::MAX };
    let step = RecoveryStep::Force(vec![forced; REPLICAS_PER_REQUEST]);
    test.check(TakeRecoveryStep { token: u64::MAX, step }, StepReport::default());

    let id = "\u{1}".repeat(GROUP_ID_BYTES_MAX);
    let producer = ProducerEpoch { id: i64::MAX, epoch: i16::MAX };
    let marker = Marker { producer, end: End { number: u64::MAX, outcome: Outcome::Commit, next_epoch: i16::MAX } };
    let numbers = || (0..i32::MAX).rev().take(ITEMS_PER_REQUEST);
    let partitions =
        || numbers().map(|index| TopicPartition { topic: TopicId([255; 16]), partition: PartitionIndex(index) });

    let participants = Participants { partitions: partitions().collect(), groups: [id.clone()].into() };
    let consent = Consent { id: id.clone(), producer, number: u64::MAX, participants: participants.clone() };
    test.check(AnnounceConsent { consent }, ());
    test.check(Verify { verification: Verification { id, producer, participants, adds: false } }, Ok(1));

    let markers = partitions().map(|to| AddressedMarker { to, marker, coordinator_epoch: i32::MAX });
    test.check(WriteMarkers { markers: markers.collect() }, Vec::new());

    let keys = numbers().map(|shard| TransactionKey { shard, producer_id: i64::MAX, number: u64::MAX });
    let filter = TransactionFilter::Keys(keys.collect());
    test.check(ListTransactions { shard: 0, filter }, ShardTransactions::default());
}

/// Checks that a request and its response are decoded to the values that were encoded.
struct RoundTrip;

impl ExampleCheck for RoundTrip {
    fn check<R: Request + Sample>(&mut self, request: R, response: R::Response)
    where
        R::Response: Sample,
    {
        assert_eq!(R::from_parts(request.clone().into_parts()).expect(R::NAME), request);
        assert_eq!(R::response_from_parts(R::response_into_parts(response.clone())).expect(R::NAME), response);
    }
}

/// Compares the encodings with the golden files.
struct Pinned<'a> {
    golden: &'a mut Golden,
    /// The name of each example so far.
    names: Vec<&'static str>,
}

impl ExampleCheck for Pinned<'_> {
    fn check<R: Request + Sample>(&mut self, request: R, response: R::Response)
    where
        R::Response: Sample,
    {
        self.names.push(R::NAME);
        let number = self.names.iter().filter(|name| **name == R::NAME).count();
        for (side, parts) in [("request", request.into_parts()), ("response", R::response_into_parts(response))] {
            for (index, part) in parts.iter().enumerate() {
                self.golden.bytes(&format!("{} {number}, {side}, part {index}", R::NAME), part);
            }
        }
    }
}

#[test]
fn each_request_and_its_response_survive_their_encodings() {
    each_example(&mut RoundTrip);
    each_longest_request(&mut RoundTrip);
}

#[test]
fn a_payload_is_not_copied() {
    let batches = super::queues::batches();
    let places = |batches: &[Bytes]| Vec::from_iter(batches.iter().map(|batch| batch.as_ptr()));
    let publish = Publish { log: GROUP, term: None, sequence: None, messages: Vec::new(), batches: batches.clone() };
    assert_eq!(places(&Publish::from_parts(publish.into_parts()).unwrap().batches), places(&batches));
}

#[test]
fn each_request_has_an_example_with_golden_bytes() {
    check("21/requests", |golden| {
        let mut pinned = Pinned { golden, names: Vec::new() };
        each_example(&mut pinned);

        let missing = Vec::from_iter(request_names().into_iter().filter(|name| !pinned.names.contains(name)));
        assert!(missing.is_empty(), "no example of {missing:?}");
    });
}
