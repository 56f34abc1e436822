//! What the broker promises its callers: order, offsets, epochs, wake-ups, isolation of failures.
use std::time::Duration;

use crate::cluster::world::{
    WAIT_TIMEOUT, World, append, batch, eventually, read_all, read_request, ready, request, topic,
};
use futures::future::join_all;
use model::controller::Outcome;
use node::access::Permit;
use node::cluster::Error;
use node::log::{DeleteRecordsError, OffsetSpec};
use tokio::time::{Instant, timeout};

#[tokio::test(flavor = "multi_thread")]
async fn appends_keep_the_callers_order() {
    let world = World::new(1, 1);
    let node = world.start(1).await;
    ready(node.handles()).await;
    let partition = topic(&[node.handles()], "ordered", 1, 1).await[0];
    append(&[node.handles()], partition, "first").await;
    let values: Vec<String> = (0..500).map(|value| value.to_string()).collect();
    let appended =
        values.iter().map(|value| node.handles().log.append(request(partition, vec![batch(&[value, "more"])])));
    let offsets: Vec<i64> =
        join_all(appended.collect::<Vec<_>>()).await.into_iter().map(|a| a.unwrap().base_offset).collect();
    assert_eq!(offsets, (0..500).map(|place| 1 + 2 * place).collect::<Vec<_>>());
    let read = read_all(&[node.handles()], partition).await;
    assert_eq!(read.len(), 1001);
    assert!(read.iter().zip(0..).all(|((offset, _), expected)| *offset == expected));
    assert_eq!(read[1].1, "0");
    assert_eq!(read[999].1, "499");
    let shared = node.handles().metrics().encode();
    assert!(shared.contains("flotilla_batches_per_entry_count"));
    assert!(shared.contains("flotilla_produced_records_total{topic=\"ordered\"} 1001"), "{shared}");
    assert!(shared.contains("flotilla_fetched_batches_total{topic=\"ordered\"} 501"), "{shared}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_times_and_epochs() {
    let world = World::new(1, 1);
    let node = world.start(1).await;
    let handles = node.handles();
    ready(handles).await;
    let partition = topic(&[handles], "timed", 1, 1).await[0];
    for _ in 0..3 {
        handles.log.append(request(partition, vec![batch(&["a", "b", "c"])])).await.unwrap();
    }
    let isolation = node::log::Isolation::Uncommitted;
    let at = async |position| handles.log.list_offset(partition, position, None, isolation).await.unwrap().offset;
    assert_eq!(at(OffsetSpec::Earliest).await, 0);
    assert_eq!(at(OffsetSpec::Latest).await, 9);
    assert_eq!(at(OffsetSpec::Timestamp(1_001)).await, 1);
    assert_eq!(at(OffsetSpec::Timestamp(1_003)).await, -1);
    assert_eq!(at(OffsetSpec::MaxTimestamp).await, 2);
    let epoch = handles.log.read(read_request(partition, 0)).await.unwrap().leader.epoch;
    assert_eq!(handles.log.epoch_end(partition, epoch, None).await.unwrap(), (epoch, 9));
    assert_eq!(handles.log.epoch_end(partition, epoch + 5, None).await.unwrap(), (-1, -1));
    let with_epoch = |epoch| node::log::ReadRequest { leader_epoch: Some(epoch), ..read_request(partition, 0) };
    assert!(matches!(handles.log.read(with_epoch(epoch - 1)).await, Err(Error::FencedEpoch { .. })));
    assert!(matches!(handles.log.read(with_epoch(epoch + 1)).await, Err(Error::UnknownEpoch)));
    assert!(handles.log.read(with_epoch(epoch)).await.is_ok());
    assert!(matches!(handles.log.read(read_request(partition, 10)).await, Err(Error::OffsetOutOfRange { .. })));
    assert!(handles.log.read(read_request(partition, 9)).await.unwrap().batches.is_empty());
    let middle = handles.log.read(read_request(partition, 4)).await.unwrap();
    assert_eq!(middle.batches[0].base_offset, 3, "the whole batch that holds the offset");
    let little = node::log::ReadRequest { max_bytes: 1, ..read_request(partition, 0) };
    assert_eq!(handles.log.read(little).await.unwrap().batches.len(), 1);
    assert_eq!(handles.log.delete_records(Permit::node(partition), 4).await.unwrap(), 4);
    assert_eq!(at(OffsetSpec::Earliest).await, 4);
    assert!(matches!(
        handles.log.read(read_request(partition, 3)).await,
        Err(Error::OffsetOutOfRange { log_start: 4, .. })
    ));
    assert!(matches!(
        handles.log.delete_records(Permit::node(partition), 99).await,
        Err(DeleteRecordsError::Log(Error::OffsetOutOfRange { .. }))
    ));
    assert_eq!(handles.log.delete_records(Permit::node(partition), -1).await.unwrap(), 9);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_are_woken_and_unknown_partitions_rejected() {
    let world = World::new(1, 1);
    let node = world.start(1).await;
    let handles = node.handles().clone();
    ready(&handles).await;
    let partition = topic(&[&handles], "news", 1, 1).await[0];
    append(&[&handles], partition, "zero").await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    let mut wake = handles.log.wake(&[partition]);
    assert!(timeout(Duration::from_millis(300), wake.changed()).await.is_err(), "no news, no wake-up");
    let started = Instant::now();
    let brokers = [&handles];
    let (_, woken) = tokio::join!(append(&brokers, partition, "one"), timeout(WAIT_TIMEOUT, wake.changed()));
    assert!(woken.is_ok() && started.elapsed() < Duration::from_secs(5));
    let unknown = node::cluster::PartitionRef { index: model::PartitionIndex(7), ..partition };
    assert_eq!(handles.log.append(request(unknown, vec![batch(&["x"])])).await, Err(Error::UnknownPartition));
    assert!(matches!(handles.log.read(read_request(unknown, 0)).await, Err(Error::UnknownPartition)));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_is_replaced_and_nothing_acknowledged_is_lost() {
    let world = World::new(3, 3);
    let mut nodes = world.found().await;
    let partition = {
        let brokers: Vec<_> = nodes.iter().map(|node| node.handles()).collect();
        let partition = topic(&brokers, "safe", 1, 3).await[0];
        for value in 0..50 {
            append(&brokers, partition, &value.to_string()).await;
        }
        partition
    };
    let leader = {
        let handles = nodes[0].handles();
        let image = handles.image();
        let group = image.topic_by_id(partition.topic).unwrap().partitions[0].group;
        handles.leader(group).node.unwrap()
    };
    let place = nodes.iter().position(|node| node.handles().node_id() == leader).unwrap();
    let killed = Instant::now();
    nodes.remove(place).kill().await;
    let brokers: Vec<_> = nodes.iter().map(|node| node.handles()).collect();
    append(&brokers, partition, "after").await;
    let gap = killed.elapsed();
    let read = read_all(&brokers, partition).await;
    let values: Vec<_> = read.iter().map(|(_, value)| value.as_str()).collect();
    for value in 0..50 {
        assert!(values.contains(&value.to_string().as_str()), "{value} is lost");
    }
    assert_eq!(values.last(), Some(&"after"));
    println!("appends stopped for {gap:?}");
    let back = world.start(leader.0).await;
    ready(back.handles()).await;
    back.stop().await;
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_partitions_panic_restarts_that_partition_only() {
    let world = World::new(1, 1);
    let node = world.start(1).await;
    let handles = node.handles();
    ready(handles).await;
    let partitions = topic(&[handles], "shaken", 2, 1).await;
    for partition in &partitions {
        append(&[handles], *partition, "before").await;
    }
    let group = |place: usize| handles.image().topic_by_id(partitions[0].topic).unwrap().partitions[place].group;
    let other_term = handles.leader(group(1)).epoch;
    node.panic(group(0)).await;
    eventually("the actor has been restarted", || {
        handles.metrics().encode().contains("flotilla_actor_restarts_total 1")
    })
    .await;
    assert_eq!(append(&[handles], partitions[0], "after").await.base_offset, 1);
    assert_eq!(append(&[handles], partitions[1], "after").await.base_offset, 1);
    assert_eq!(handles.leader(group(1)).epoch, other_term, "the other partition did not notice");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_go_and_come_again() {
    let world = World::new(3, 3);
    let nodes = world.found().await;
    let brokers: Vec<_> = nodes.iter().map(|node| node.handles()).collect();
    let first = topic(&brokers, "again", 2, 3).await;
    append(&brokers, first[0], "old").await;
    let delete =
        model::controller::DeleteTopics { topics: vec![model::controller::TopicRef::Name("again".to_owned())] };
    let reply = brokers[1]
        .cluster
        .metadata()
        .control(Permit::node(model::controller::Command::DeleteTopics(delete)))
        .await
        .unwrap();
    assert!(matches!(reply.outcome, Outcome::Deleted(results) if results[0].is_ok()));
    for handles in &brokers {
        eventually("its replicas are gone", || handles.cluster.replicas().groups().len() == 1).await;
    }
    assert!(matches!(
        brokers[0].log.append(request(first[0], vec![batch(&["x"])])).await,
        Err(Error::UnknownPartition)
    ));
    let second = topic(&brokers, "again", 2, 3).await;
    assert_eq!(append(&brokers, second[0], "new").await.base_offset, 0);
    let ids: Vec<_> =
        join_all(brokers.iter().map(|handles| async { Permit::node(handles.cluster.clone()).producer_id().await }))
            .await;
    let mut ids: Vec<i64> = ids.into_iter().map(|id| id.unwrap().0).collect();
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 3, "producer ids are unique in the cluster");
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_disk_stops_the_node_with_words() {
    let world = World::new(1, 1);
    let mut node = world.start(1).await;
    let handles = node.handles().clone();
    ready(&handles).await;
    let partition = topic(&[&handles], "doomed", 1, 1).await[0];
    append(&[&handles], partition, "kept").await;
    world.disks[&1].fail_next_sync();
    let refused = handles.log.append(request(partition, vec![batch(&["lost"])])).await;
    assert!(refused.is_err(), "an append without a disk was acknowledged: {refused:?}");
    let why = timeout(WAIT_TIMEOUT, node.failed()).await.unwrap().to_string();
    assert!(why.contains("storage failed"), "{why}");
    node.stop().await;
}
