//! The requests of the operator's tools, and their responses.
use bytes::Bytes;
use model::assign::TopicPartition;
use model::coordinator::Offset;
use model::named::Report;
use model::{GroupId, NodeId, PartitionIndex, TopicId};
use node_base::message::view::{LastDeath, RecordField, RecordView};

use crate::format20::messages::{ToolsRequest as Request, ToolsResponse as Response};
use crate::golden_tests::{check, pin, variants};
use crate::rpc::backups::Frames;
use crate::rpc::channels::ConsumerKey;
use crate::rpc::queues::{PeekState, Peeked, SeekTo};
use crate::rpc::tools::*;

const LOG: GroupId = GroupId(1024);
const TOPIC: TopicId = TopicId([7; 16]);

#[test]
fn requests() {
    check("16/tools-requests", |golden| {
        let filter = RecordFilter { key: "k".into(), header: "h=1".into(), value: "v".into() };
        let topic_partition = TopicPartition { topic: TOPIC, partition: PartitionIndex(2) };
        let offset = Offset {
            offset: 300,
            leader_epoch: -1,
            metadata: "m".into(),
            retention_ms: None,
            committed_ms: 0,
            name: "t".into(),
        };
        variants!(golden, Request {
            Logs: Request::Logs(vec![LOG], SeekTo::End);
            Scan: Request::Scan(Scan { log: LOG, from: SeekTo::Offset(5), filter, count: 50, in_detail: true });
            Append: Request::Append(LOG, vec![1, 255]);
            Cursor: Request::Cursor { queue: LOG, from: 5, count: 20 };
            DeadLetterRoutes: Request::DeadLetterRoutes;
            ResetGroup: Request::ResetGroup("readers".into(), vec![(topic_partition, offset)]);
            DeleteGroup: Request::DeleteGroup("readers".into());
            History: Request::History(ChartTarget::Cluster, Span::Hour), Request::History(ChartTarget::Cluster, Span::Day);
            Value: Request::Value { log: LOG, offset: 5, from: 3, count: 20 };
            LabelledScan: Request::LabelledScan(Scan {
                log: LOG, from: SeekTo::Start, filter: RecordFilter::default(), count: 1, in_detail: false,
            });
            RawScan: Request::RawScan(Scan {
                log: LOG, from: SeekTo::Start, filter: RecordFilter::default(), count: 1, in_detail: false,
            });
        });
        variants!(golden, ChartTarget as Subject {
            Cluster: ChartTarget::Cluster;
            Group: ChartTarget::Group("readers".into());
            Queue: ChartTarget::Queue(LOG);
            Topic: ChartTarget::Topic(TOPIC);
        });
    });
}

#[test]
fn responses() {
    check("16/tools-responses", |golden| {
        let replicas = vec![ReplicaState { node: NodeId(2), votes: true, lag: Some(3) }];
        let log = LogState {
            log: LOG,
            start: 1,
            end: 9,
            offset: 4,
            bytes: 300,
            term: 5,
            committed: 7,
            asleep: true,
            replicas,
            gaps: Default::default(),
        };
        let record = RecordView {
            partition: 1,
            offset: 2,
            timestamp_ms: 1_700_000_000_000,
            key: None,
            value: Some("v".into()),
            value_bytes: 300,
            headers: vec![RecordField { name: "h".into(), value: "1".into() }],
            amqp: vec![RecordField { name: "exchange".into(), value: "x".into() }],
            death: Some(LastDeath { queue: "q".into(), reason: "expired".into() }),
        };
        let label = |transaction| LabelledRecord { view: record.clone(), transaction };
        let labelled = [None, Some(Uncommitted::Open), Some(Uncommitted::Aborted)].map(label).to_vec();
        let raw = RawRecord {
            details: Report(RawDetails { labelled: labelled[0].clone(), key_schema: vec![], value_schema: vec![] }),
            key: RawField { start: Frames(Bytes::new()), is_match: true },
            value: RawField { start: Frames(Bytes::from_static(&[1, 255])), is_match: false },
        };
        let holder = ConsumerKey { gateway: NodeId(2), number: 3 };
        let peeked =
            Peeked { offset: 2, state: PeekState::Unacked, failures: 1, not_before: None, expires_at: None, part: 0 };
        let states = StateCounts { ready: 1, unacked: 2, delayed: 3, dead: 4, settled: 5 };
        let point = Point { written: 0.5, consumed: 1.0, waiting: 2.0 };
        let cursor = QueueCursorView {
            start: 1,
            strip: vec![Stretch { from: 2, end: 17, states }],
            messages: vec![MessageView { peeked, holder: Some(holder), record: None }],
            held: vec![(holder, 4)],
        };
        variants!(golden, Response {
            Logs: Response::Logs(vec![log]);
            Scanned: Response::Scanned(Scanned { records: vec![record], start: 1, next: 3, end: 9 });
            Appended: Response::Appended(300);
            Cursor: Response::Cursor(cursor);
            DeadLetterRoutes: Response::DeadLetterRoutes(vec![DeadLetterRoute { source: LOG, target: GroupId(1025) }]);
            Done: Response::Done;
            History: Response::History(Series { first: 300, points: vec![point], is_partial: true });
            Value: Response::Value(Some(vec![1, 255]));
            LabelledScan: Response::LabelledScan(Report(Scanned { records: labelled, start: 1, next: 3, end: 9 }));
            RawScan: Response::RawScan(Scanned { records: vec![raw], start: 1, next: 3, end: 9 });
        });
    });
}

#[test]
fn schema_headers() {
    check("20/schema-headers", |golden| {
        let labelled = LabelledRecord { view: RecordView::default(), transaction: Some(Uncommitted::Open) };
        let details = RawDetails { labelled, key_schema: vec![0, 7], value_schema: vec![1, 255] };
        pin(golden, "RawDetails", &Report(details));
    });
}
