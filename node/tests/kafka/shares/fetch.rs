//! What a ShareFetch acquires: where a group starts, how much a response holds, and which records are visible.
use std::collections::BTreeSet;
use std::time::Duration;

use node::access::{Caller, Principal, Rate};
use tokio::time::Instant;
use wire::kafka::batch::read_batches;
use wire::kafka::messages::create_partitions::CreatePartitionsTopic;
use wire::kafka::messages::{CreatePartitionsRequest, ShareFetchRequest, ShareFetchResponse};
use wire::kafka::{ErrorCode, Uuid};

use super::clients::{ACCEPT, Delivery, EARLIEST, Member, NAME, OK, Queue, acquired, delivered, partitions};
use crate::kafka::fetch::TOPIC;
use crate::kafka::quotas::alter;
use crate::kafka::removed::Stream;
use crate::kafka::transactions::clients::{GROUP, Producer, TV2, committed, error};
use crate::support::node::coordinated;

#[tokio::test]
async fn a_group_starts_where_the_log_ends_at_its_first_fetch() {
    let mut queue = Queue::start(1, &[]).await;
    let mut ann = queue.join("ann").await;
    queue.write(0, 3).await;
    assert!(ann.poll().await.is_empty());
    queue.reaches(3, 0).await;

    let request = ShareFetchRequest { max_wait_ms: 60_000, ..ann.request() };
    ann.client.send(2, &request).await;
    queue.write(0, 2).await;
    let (_, response) = ann.client.receive::<ShareFetchResponse>(2).await;
    assert_eq!(acquired(&response), delivered(3..5, 1));
    let batch = read_batches(partitions(&response)[0].records.clone().unwrap()).next().unwrap().unwrap();
    assert_eq!((batch.header().base_offset, batch.header().last_offset_delta), (3, 1));
}

#[tokio::test]
async fn the_reset_is_read_at_the_first_fetch() {
    let mut queue = Queue::start(1, &[]).await;
    queue.write(0, 3).await;
    let mut ann = queue.join("ann").await;
    queue.configure(&[EARLIEST]).await;
    assert_eq!(ann.take().await, delivered(0..3, 1));
}

#[tokio::test]
async fn a_partition_that_is_added_to_a_known_topic_starts_at_zero() {
    let mut queue = Queue::start(1, &[]).await;
    let mut ann = queue.join("ann").await;
    assert!(ann.poll().await.is_empty());

    let topics = vec![CreatePartitionsTopic { name: NAME, count: 2, assignments: None, ..Default::default() }];
    let request = CreatePartitionsRequest { topics, timeout_ms: 10_000, ..Default::default() };
    assert_eq!(error(queue.admin.call(3, &request).await.results[0].error_code), OK);
    queue.node.led(TOPIC).await;
    queue.write(1, 2).await;

    let mut bob = queue.join("bob").await;
    bob.partitions = vec![1];
    assert_eq!(bob.take().await, delivered(0..2, 1));
}

#[tokio::test]
async fn a_response_ends_with_a_batch_unless_the_limit_is_exact() {
    let mut queue = Queue::start(1, &[EARLIEST]).await;
    for _ in 0..4 {
        queue.write(0, 3).await;
    }
    let mut ann = queue.join("ann").await;
    assert!(acquired(&ann.fetch_with(|request| request.max_records = 0).await).is_empty());
    assert_eq!(acquired(&ann.fetch_with(|request| request.max_records = 2).await), delivered(0..3, 1));
    assert_eq!(acquired(&ann.fetch_with(|request| request.max_bytes = 1).await), delivered(3..6, 1));

    let exactly_four = |request: &mut ShareFetchRequest| {
        request.max_records = 4;
        request.share_acquire_mode = 1;
    };
    assert_eq!(acquired(&ann.fetch_with(exactly_four).await), delivered(6..10, 1));
    assert_eq!(ann.poll().await, delivered(10..12, 1));
}

#[tokio::test]
async fn a_fetch_of_no_bytes_acknowledges_and_waits_but_gets_no_records() {
    let mut queue = Queue::start(1, &[EARLIEST]).await;
    queue.write(0, 1).await;
    let mut ann = queue.join("ann").await;
    assert_eq!(ann.take().await, [(0, 1)]);
    queue.write(0, 1).await;

    let request = ShareFetchRequest { max_bytes: 0, max_wait_ms: 300, ..ann.request_with(0..1, ACCEPT) };
    let began = Instant::now();
    assert!(acquired(&ann.send(&request).await).is_empty());
    assert!(began.elapsed() >= Duration::from_millis(300));
    queue.reaches(1, 1).await;
    assert_eq!(ann.take().await, [(1, 1)]);
}

#[tokio::test]
async fn the_limits_hold_over_all_partitions_and_each_gets_its_turn() {
    let limits: [fn(&mut ShareFetchRequest); 2] = [|request| request.max_records = 1, |request| request.max_bytes = 1];
    let mut queue = Queue::start(3, &[EARLIEST]).await;
    for partition in [0, 1, 2].repeat(6) {
        queue.write(partition, 1).await;
    }
    let mut ann = queue.join("ann").await;
    ann.partitions = vec![0, 1, 2];

    for limit in limits {
        let mut served = BTreeSet::new();
        for _ in 0..3 {
            let response = ann.fetch_with(limit).await;
            assert_eq!(acquired(&response).len(), 1);
            let with_records = partitions(&response).into_iter().filter(|of| !of.acquired_records.is_empty());
            served.extend(with_records.map(|of| of.partition_index));
        }
        assert_eq!(served.len(), 3);
    }
    assert_eq!(ann.poll().await.len(), 12);
}

#[tokio::test]
async fn a_partition_hands_out_no_more_than_its_locks() {
    let mut queue = Queue::start(1, &[EARLIEST, ("share.partition.max.record.locks", "100")]).await;
    queue.write(0, 100).await;
    queue.write(0, 1).await;
    let mut ann = queue.join("ann").await;
    assert_eq!(ann.take().await, delivered(0..100, 1));
    assert!(ann.poll().await.is_empty());

    let request = ShareFetchRequest { max_wait_ms: 60_000, ..ann.request_with(1..100, ACCEPT) };
    assert_eq!(acquired(&ann.send(&request).await), [(100, 1)], "one stuck record stops nothing");
}

#[tokio::test]
async fn what_does_not_exist_fails_alone() {
    let mut queue = Queue::start(1, &[EARLIEST]).await;
    queue.write(0, 1).await;
    let mut ann = queue.join("ann").await;
    ann.partitions = vec![0, 7];
    let response = ann.fetch_with(|_| {}).await;
    let seen: BTreeSet<_> =
        partitions(&response).iter().map(|of| (of.partition_index, of.error_code, of.acquired_records.len())).collect();
    assert_eq!(seen, BTreeSet::from([(0, 0, 1), (7, ErrorCode::UnknownTopicOrPartition.code(), 0)]));

    for topic in [Uuid::ONE, Uuid::ZERO] {
        ann.topic = topic;
        ann.epoch = 0;
        let response = ann.fetch_with(|request| request.max_wait_ms = 60_000).await;
        assert_eq!(error(partitions(&response)[0].error_code), ErrorCode::UnknownTopicId);
    }
}

async fn all_there_is(member: &mut Member) -> Vec<Delivery> {
    let mut all = Vec::new();
    loop {
        let taken = acquired(&member.fetch_with(|request| request.max_wait_ms = 300).await);
        if taken.is_empty() {
            return all;
        }
        all.extend(taken);
    }
}

/// Writes an aborted record at 0, its marker at 1, and an open record at 2. Returns what a member gets before the
/// commit, and after it.
async fn around_a_commit(configs: &[(&str, &str)]) -> [Vec<Delivery>; 2] {
    let mut queue = Queue::start(1, configs).await;
    let mut ann = queue.join("ann").await;
    let nodes = std::slice::from_ref(&queue.node);
    let mut producer = Producer::start(nodes, "tx", TV2).await;
    producer.write(nodes, 0, "aborted").await;
    assert_eq!(producer.abort().await, OK);
    producer.write(nodes, 0, "open").await;

    let before = all_there_is(&mut ann).await;
    assert_eq!(producer.commit().await, OK);
    assert_eq!(committed(nodes, 0).await, ["open"]);
    [before, all_there_is(&mut ann).await]
}

#[tokio::test]
async fn open_and_aborted_records_are_delivered_by_default() {
    assert_eq!(around_a_commit(&[EARLIEST]).await, [vec![(0, 1), (2, 1)], vec![]]);
}

#[tokio::test]
async fn the_lag_has_open_records_and_no_marker_that_follows_the_last_fetch() {
    let mut queue = Queue::start(1, &[EARLIEST]).await;
    let mut ann = queue.join("ann").await;
    assert!(ann.poll().await.is_empty());
    let nodes = std::slice::from_ref(&queue.node);
    let mut producer = Producer::start(nodes, "tx", TV2).await;
    producer.write(nodes, 0, "open").await;
    queue.reaches(0, 1).await;

    assert_eq!(ann.take().await, [(0, 1)]);
    assert_eq!(ann.acknowledge(0..1, &[ACCEPT]).await, OK);
    assert_eq!(producer.commit().await, OK);
    queue.reaches(2, 0).await;
}

#[tokio::test]
async fn read_committed_delivers_only_what_is_committed() {
    let configs = [EARLIEST, ("share.isolation.level", "read_committed")];
    assert_eq!(around_a_commit(&configs).await, [vec![], vec![(2, 1)]]);
}

#[tokio::test]
async fn a_throttled_member_acknowledges_at_once_and_acquires_nothing() {
    let mut queue = Queue::start(1, &[EARLIEST]).await;
    queue.write(0, 1).await;
    let mut ann = queue.join("ann").await;
    alter(&mut queue.admin, "user consumer_byte_rate=1").await;
    assert_eq!(ann.take().await, delivered(0..1, 1));
    queue.write(0, 1).await;

    let request = ShareFetchRequest { max_wait_ms: 60_000, ..ann.request_with(0..1, ACCEPT) };
    let throttled = ann.client.call(2, &request).await;
    assert_eq!((acquired(&throttled), throttled.throttle_time_ms), (Vec::new(), 1_000));
    queue.reaches(1, 1).await;
    assert!(ann.poll().await.is_empty());

    alter(&mut queue.admin, "user consumer_byte_rate").await;
    assert_eq!(ann.take().await, delivered(1..2, 1), "waiting has used up no delivery");
}

#[tokio::test]
async fn a_waiting_member_that_falls_into_debt_gives_up_its_turn() {
    let mut queue = Queue::start(1, &[EARLIEST]).await;
    let mut ann = queue.join("ann").await;
    assert!(ann.poll().await.is_empty());
    let request = ShareFetchRequest { max_wait_ms: 60_000, ..ann.request() };
    ann.client.send(2, &request).await;

    alter(&mut queue.admin, "user consumer_byte_rate=1").await;
    let same_user = Caller::owner().as_principal(Principal::Anonymous);
    queue.node.handles().access.throttle_of(&same_user).spend(Rate::Consume, 1_000);
    queue.write(0, 1).await;
    let (_, throttled) = ann.client.receive::<ShareFetchResponse>(2).await;
    assert_eq!((acquired(&throttled), throttled.throttle_time_ms), (Vec::new(), 1_000));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_comes_without_the_records_that_its_stream_has_removed() {
    let stream = Stream::start(1).await;
    stream.delete([0, 2]);
    let topic = stream.node.led(TOPIC).await;
    let admin = coordinated(&stream.node, &GROUP).await;
    let mut queue = Queue { node: stream.node, topic, admin };
    queue.configure(&[EARLIEST]).await;

    let response = queue.join("ann").await.fetch_with(|request| request.max_wait_ms = 15_000).await;
    assert_eq!(acquired(&response), [(1, 1), (3, 1), (4, 1)]);
    let bytes = response.responses[0].partitions[0].records.clone().unwrap();
    let sent = read_batches(bytes).flat_map(|batch| batch.unwrap().records(1 << 20).unwrap());
    assert_eq!(Vec::from_iter(sent.map(|record| record.unwrap().offset)), [1, 3, 4]);
}
