//! Automatic repairs and rebalances, and placement by traffic and by free disk space.
use std::time::Duration;

use model::config::{REBALANCE_AFTER, REPAIR_AFTER};
use model::controller::{NewTopic, OperationKind, OperationState};
use model::{NodeId, PartitionIndex};
use node::Node;
use node::access::Caller;
use node::cluster::{PartitionRef, Rebalancing, SettingsChange, random_topic_id};
use node::handles::NodeHandles;
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::SmallRng;
use tokio::time::{Instant, sleep};

use crate::cluster::operations::{finished, join_fourth, nodes_of, operating};
use crate::cluster::world::{WAIT_TIMEOUT, World, append, eventually, read_all, topic, topic_as};

/// Sets the cluster config `delay` to one second.
async fn shorten(handles: &NodeHandles, delay: &str) {
    let change = SettingsChange { set: [(delay.to_owned(), "1000".to_owned())].into(), ..SettingsChange::default() };
    handles.cluster.settings().change(&Caller::owner(), change).await.unwrap();
}

/// Waits until the cluster has started and finished an operation of this kind.
async fn await_automatic(handles: &NodeHandles, kind: OperationKind) {
    let find = || handles.image().operations.values().find(|operation| operation.kind == kind).map(|found| found.id);
    eventually("the cluster starts the operation", || find().is_some()).await;
    finished(handles, find().unwrap()).await;
}

/// Creates a topic whose partitions are all explicitly assigned to the nodes 1, 2 and 3, in this order.
async fn assigned_topic(brokers: &[&NodeHandles], name: &str, partitions: i32) -> Vec<PartitionRef> {
    let id = random_topic_id();
    let assignments = (0..partitions).map(|index| (index, [1, 2, 3].map(NodeId).to_vec())).collect();
    topic_as(brokers, NewTopic { assignments, ..NewTopic::named(name, id) }).await;
    (0..partitions).map(|index| PartitionRef { topic: id, index: PartitionIndex(index) }).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_replicas_of_a_lost_node_are_rebuilt() {
    let world = World::new(4, 3);
    let nodes = world.found().await;
    let fourth = join_fourth(&world, &nodes).await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    let handles = brokers[0];
    let partitions = topic(&brokers, "t", 4, 3).await;
    for partition in &partitions {
        append(&[brokers[0], brokers[1], brokers[2], fourth.handles()], *partition, "kept").await;
    }
    assert!(handles.image().is_used(NodeId(4)));

    shorten(handles, REPAIR_AFTER).await;
    fourth.kill().await;
    await_automatic(handles, OperationKind::Repair(NodeId(4))).await;

    assert!(handles.image().nodes.contains_key(&NodeId(4)), "a repair does not remove the node");
    for partition in partitions {
        let mut placed = nodes_of(handles, "t", partition.index.0);
        placed.sort_unstable();
        assert_eq!(placed, [1, 2, 3]);
        assert_eq!(read_all(&brokers, partition).await, [(0, "kept".to_owned())]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_stops_when_its_target_fills_up_and_follows_when_there_is_room() {
    let world = World::new(4, 3);
    let mut nodes = world.found().await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    let partition = assigned_topic(&brokers, "t", 1).await[0];
    // A new replica gets its first MiB at once, and may lack another MiB.
    let value = Alphanumeric.sample_string(&mut SmallRng::seed_from_u64(1), 900_000);
    for _ in 0..8 {
        append(&brokers, partition, &value).await;
    }
    let _fourth = join_fourth(&world, &nodes).await;
    let third = nodes.pop().unwrap();
    let handles = nodes[0].handles();
    let throttle = [("leader.replication.throttled.rate".to_owned(), "1000".to_owned())].into();
    let change = SettingsChange { set: throttle, ..SettingsChange::default() };
    handles.cluster.settings().change(&Caller::owner(), change).await.unwrap();
    shorten(handles, REPAIR_AFTER).await;
    third.kill().await;
    eventually("the copy starts", || handles.image().is_used(NodeId(4))).await;

    // The disk is 90% full, although it has much more free space than the reserve.
    let disk = &world.disks[&4];
    disk.set_reclaimable(disk.free_bytes() * 9, false);
    let has_failed = || handles.image().operations.values().any(|repair| repair.state == OperationState::Failed);
    eventually("the repair fails, and its copy is reverted", || has_failed() && !handles.image().is_used(NodeId(4)))
        .await;

    disk.set_reclaimable(0, false);
    eventually("the copy starts again", || handles.image().is_used(NodeId(4))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_automatic_rebalance_skips_assigned_and_moved_partitions() {
    let world = World::new(4, 3);
    let nodes = world.found().await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    let handles = brokers[0];
    assigned_topic(&brokers, "assigned", 1).await;
    topic(&brokers, "moved", 1, 3).await;
    topic(&brokers, "unpinned", 1, 3).await;

    let mut reversed = nodes_of(handles, "moved", 0);
    reversed.reverse();
    let to = reversed.iter().copied().map(NodeId).collect();
    let id = operating(&handles.cluster).move_partition("moved", PartitionIndex(0), to).await.unwrap();
    finished(handles, id).await;
    let pins = ["assigned", "moved"].map(|name| (name.to_owned(), PartitionIndex(0)));
    assert_eq!(handles.cluster.automation().pins(), pins);

    // The new node's share is two of the nine replicas, so only the pins keep it from getting a second one.
    shorten(handles, REBALANCE_AFTER).await;
    let _fourth = join_fourth(&world, &nodes).await;
    await_automatic(handles, OperationKind::AutomaticRebalance).await;

    assert!(nodes_of(handles, "unpinned", 0).contains(&4));
    assert_eq!(nodes_of(handles, "assigned", 0), [1, 2, 3]);
    assert_eq!(nodes_of(handles, "moved", 0), reversed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebalance_by_traffic_spreads_the_leaders_of_busy_partitions() {
    let world = World::new(3, 3);
    let nodes = world.found().await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    let handles = brokers[0];
    let partitions = assigned_topic(&brokers, "busy", 4).await;

    // Writes count only after a partition's first sample.
    eventually("all partitions are measured", || {
        let measured = brokers.iter().map(|broker| broker.cluster.planner().traffic().of_led_partitions().len());
        measured.sum::<usize>() == partitions.len()
    })
    .await;
    for partition in &partitions {
        append(&brokers, *partition, &"x".repeat(100_000)).await;
    }
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while handles.cluster.planner().fleet().await.pieces.iter().any(|piece| piece.well.len() < 3) {
        assert!(Instant::now() < deadline, "some replicas stay out of sync");
        sleep(Duration::from_millis(20)).await;
    }

    let id = operating(&handles.cluster).rebalance(Rebalancing::Traffic).await.unwrap().expect("leaders must move");
    finished(handles, id).await;

    let leaders: Vec<u32> = (0..4).map(|index| nodes_of(handles, "busy", index)[0]).collect();
    assert!((1..=3).all(|node| leaders.contains(&node)), "{leaders:?}");
    assert_eq!(handles.image().operations[&id].bytes, 0, "nothing is copied");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_topic_avoids_a_node_while_its_disk_is_nearly_full() {
    let world = World::new(4, 3);
    let nodes = world.found().await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    let handles = brokers[0];
    // The disk is 90% full, although it has much more free space than the reserve.
    world.disks[&4].set_capacity(1 << 30);
    world.disks[&4].set_reclaimable(9 << 30, false);
    let _fourth = join_fourth(&world, &nodes).await;

    topic(&brokers, "first", 4, 3).await;
    assert!(!handles.image().is_used(NodeId(4)));

    world.disks[&4].free();
    let has_space = |broker: &NodeHandles| {
        broker.disk_spaces().get(&NodeId(4)).and_then(|disk| disk.used_percent()).is_some_and(|percent| percent < 85)
    };
    eventually("the free space is reported", || brokers.iter().copied().all(has_space)).await;
    topic(&brokers, "second", 1, 3).await;
    assert!(nodes_of(handles, "second", 0).contains(&4));
}
