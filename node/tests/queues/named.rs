//! Streams and their named cursors through `Cursors`, and the answers that a leader gives without a commit.
use std::time::Duration;

use futures::future::join_all;
use model::controller::topology::Arguments;
use model::stream::{Id, LeaseVerdict, Leases, Receipt, Rules, StreamRejection, Terms, WantedId};
use node::access::{Caller, Permit};
use node::delivery::{
    ClaimRequest, ClaimTarget, CursorStart, NewEntry, StreamHandle, TakeRequest, TrimRequest, TrimStrategy,
};
use node::handles::NodeHandles;
use tokio::time::{sleep, timeout};

use crate::queues::{declare, leader_and_other};
use crate::support::node::{Node, start, start_three, until};

/// How long a test waits for an answer that must not come.
const SILENCE: Duration = Duration::from_millis(500);

pub async fn create(handles: &NodeHandles, key: &str) -> StreamHandle {
    until("a stream", || async {
        handles.queues.streams().create(&Caller::owner(), key).await.ok()?;
        handles.queues.streams().get(key).ok()?
    })
    .await
}

pub async fn append(handles: &NodeHandles, stream: &StreamHandle, subject: &str) {
    let writer = &Caller::owner();
    let entry =
        NewEntry { writer, key: Some(subject.as_bytes()), value: None, headers: &[], id: WantedId::Next, once: None };
    let appended =
        handles.queues.delivery().streams().append(&Permit::node(stream.clone()), &entry).expect("a queued record");
    appended.await.expect("a stored record");
}

#[tokio::test]
async fn cursors_that_one_entry_creates_count_by_their_own_filters() {
    let node = start().await;
    let consumers = node.handles().queues.delivery().consumers();
    let stream = create(node.handles(), "orders").await;
    for _ in 0..3 {
        append(node.handles(), &stream, "eu").await;
    }

    let subjects = ["eu", "us", "asia", "africa"];
    let openings = subjects.map(|subject| {
        let leases = Leases { subjects: vec![subject.to_owned()], pending_max: 10, ..Leases::default() };
        let rules = Rules { leases: Some(Box::new(leases)), ..Rules::default() };
        let cursor = Permit::node(stream.cursor(subject));
        async move { consumers.open_with(&cursor, CursorStart::Offset(0), rules, None).await.expect("a new cursor") }
    });
    join_all(openings).await;

    let mut views = Vec::new();
    for subject in subjects {
        views.push(consumers.describe_cursor(&Permit::node(stream.cursor(subject))).await.expect("a view"));
    }
    assert_eq!(views[2].generation, views[3].generation, "one entry creates both");
    assert_eq!(Vec::from_iter(views.iter().map(|view| view.unread)), [3, 0, 0, 0]);
}

#[tokio::test]
async fn a_take_that_gets_no_answer_is_given_back() {
    let node = start().await;
    let consumers = node.handles().queues.delivery().consumers();
    let stream = create(node.handles(), "jobs").await;
    append(node.handles(), &stream, "job").await;
    let cursor = Permit::node(stream.cursor("workers"));
    consumers.open(&cursor, CursorStart::Offset(0)).await.expect("a new cursor");

    let take = TakeRequest { consumer: "ann".to_owned(), count: 1 };
    let abandoned = consumers.handover();
    node.disk.set_fsync(SILENCE * 3, SILENCE * 3);
    let _unanswered = timeout(SILENCE, consumers.take(&cursor, take.clone(), &abandoned)).await;
    node.disk.set_fsync(Duration::ZERO, Duration::ZERO);
    drop(abandoned);

    let handover = consumers.handover();
    until("the message", || async {
        let page = consumers.take(&cursor, take.clone(), &handover).await.ok()?;
        (page.entries.len() == 1).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_group_replaces_a_reader_that_yields_its_name_and_is_spared_its_receipts() {
    let node = start().await;
    let consumers = node.handles().queues.delivery().consumers();
    let stream = create(node.handles(), "jobs").await;
    append(node.handles(), &stream, "job").await;
    let cursor = Permit::node(stream.cursor("workers"));
    let seen = Permit::node(stream.cursor("workers"));

    let protocol_config = r#"{"config": {"ack_policy": "none"}, "yields_name": true}"#.to_owned();
    let leases = Leases { expires_ms: Some(600_000), protocol_config, ..Leases::default() };
    let rules = Rules { leases: Some(Box::new(leases)), ..Rules::default() };
    consumers.open_with(&cursor, CursorStart::Offset(0), rules, None).await.expect("a reader");
    let reader = consumers.describe_cursor(&seen).await.expect("a view").generation;
    consumers.open_group(&cursor, CursorStart::Offset(0)).await.expect("a group");

    let receipts = [Receipt { offset: 0, deliveries: 1, verdict: LeaseVerdict::Accept }];
    assert_eq!(consumers.settle_generation(&cursor, reader, &receipts).await, Err(StreamRejection::NoCursor.into()));
}

/// Kills all nodes but the one with this id.
async fn leave_alone(nodes: Vec<Node>, id: i32) -> Node {
    let (mut kept, others): (Vec<Node>, Vec<Node>) = nodes.into_iter().partition(|node| node.id == id);
    join_all(others.into_iter().map(|node| node.running.kill())).await;
    kept.remove(0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_leader_with_a_majority_says_that_a_stream_has_nothing_to_trim_take_or_claim() {
    let nodes = start_three().await;
    let stream = create(nodes[0].handles(), "idle").await;
    let leader = leader_and_other(&nodes, stream.queue()).await.0;
    let handles = leader.handles().clone();
    let consumers = handles.queues.delivery().consumers();
    let streams = handles.queues.delivery().streams();
    let cursor = Permit::node(stream.cursor("workers"));
    consumers.open(&cursor, CursorStart::Offset(0)).await.expect("a new cursor");

    let log = Permit::node(stream);
    let trim = TrimRequest { keep: TrimStrategy::Newest(0), as_of: None, block: 1, limit: None };
    let take = TakeRequest { consumer: "ann".to_owned(), count: 1 };
    let of = ClaimTarget::Scan { from: Id::ZERO, count: 1, looks: 1 };
    let claim = ClaimRequest { consumer: "ann".to_owned(), of, terms: Terms::default() };
    let handover = consumers.handover();
    assert_eq!(streams.trim(&log, trim).await, Ok(0));
    assert!(consumers.take(&cursor, take.clone(), &handover).await.expect("a page").entries.is_empty());
    assert!(consumers.claim(&cursor, claim.clone(), &handover).await.expect("an answer").0.messages.is_empty());

    let id = leader.id;
    let _alone = leave_alone(nodes, id).await;
    let (trimmed, taken, claimed) = tokio::join!(
        timeout(SILENCE, streams.trim(&log, trim)),
        timeout(SILENCE, consumers.take(&cursor, take, &handover)),
        timeout(SILENCE, consumers.claim(&cursor, claim, &handover)),
    );
    assert!(trimmed.is_err() && taken.is_err() && claimed.is_err(), "{trimmed:?} {taken:?} {claimed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_leader_with_a_majority_calls_a_queue_empty() {
    let nodes = start_three().await;
    let queue = declare(nodes[0].handles(), "idle", Arguments::default()).await;
    let leader = leader_and_other(&nodes, &queue).await.0;
    let handles = leader.handles().clone();
    let queues = handles.queues.delivery().queues();
    let readable = Permit::node(queue.clone());
    assert!(queues.get(&readable).await.expect("an answer").is_none());
    assert_eq!(queues.counts(&queue).await.expect("counts").ready, 0);

    let id = leader.id;
    let _alone = leave_alone(nodes, id).await;
    let (got, counted) = tokio::join!(timeout(SILENCE, queues.get(&readable)), timeout(SILENCE, queues.counts(&queue)));
    assert!(got.is_err() && counted.is_err(), "{got:?} {counted:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_leader_knows_when_a_consumer_last_asked_in_vain() {
    let mut nodes = start_three().await;
    let stream = create(nodes[0].handles(), "polled").await;
    let (leader, other) = leader_and_other(&nodes, stream.queue()).await;
    let (leader, handles) = (leader.id, other.handles().clone());
    let consumers = handles.queues.delivery().consumers();
    let cursor = Permit::node(stream.cursor("workers"));
    consumers.open(&cursor, CursorStart::Offset(0)).await.expect("a new cursor");
    consumers.add_consumer(&cursor, "ann").await.expect("a new consumer");

    let described = Permit::node(stream.cursor("workers"));
    let added_ms = consumers.consumers_of(&described).await.expect("consumers")[0].seen_ms;
    for _ in 0..3 {
        let take = TakeRequest { consumer: "ann".to_owned(), count: 1 };
        consumers.take(&cursor, take, &consumers.handover()).await.expect("a page");
        sleep(Duration::from_millis(700)).await;
    }

    let place = nodes.iter().position(|node| node.id == leader).expect("the leader");
    nodes.remove(place).running.kill().await;
    assert!(consumers.consumers_of(&described).await.expect("consumers")[0].seen_ms > added_ms);
}
