//! A throttled copy shows its progress, delays compaction, and changes nothing if it is cancelled.
use std::time::Duration;

use model::config::THROTTLED_RATE;
use model::controller::{NewTopic, OperationState};
use model::{GroupId, NodeId, PartitionIndex};
use node::Node;
use node::access::Caller;
use node::cluster::{PartitionRef, SettingsChange, random_topic_id};
use node::handles::NodeHandles;
use tokio::time::sleep;
use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;

use crate::cluster::operations::{join_fourth, nodes_of, operating};
use crate::cluster::v1::V1;
use crate::cluster::world::{World, append_batch, eventually, ready, topic_as};

const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Writes 6 MB, so that a copy has much left to do after its first requests.
async fn write_all_keys(brokers: &[&NodeHandles], partition: PartitionRef) {
    for key in 0..12_u8 {
        let value = vec![key; 500_000];
        let mut batch = BatchBuilder::new(Compression::None);
        batch.push(1_000, Some(&[key][..]), Some(value.as_slice()));
        append_batch(brokers, partition, batch.build().unwrap()).await;
    }
}

async fn throttle(handles: &NodeHandles, bytes_per_second: u64) {
    let set = [(THROTTLED_RATE.to_owned(), bytes_per_second.to_string())].into();
    let change = SettingsChange { set, ..SettingsChange::default() };
    handles.cluster.settings().change(&Caller::owner(), change).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_waits_for_a_copy_and_a_cancellation_keeps_the_preferred_leader() {
    let world = World::new(4, 3);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let mut config = world.config(id);
        config.storage.retention_check = CHECK_INTERVAL;
        nodes.push(world.start_with(config).await.unwrap());
    }
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    for handles in &brokers {
        ready(handles).await;
    }
    let handles = brokers[0];
    let _fourth = join_fourth(&world, &nodes).await;

    let configs = [("cleanup.policy", "compact"), ("segment.bytes", "65536")];
    let configs = configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let assignments = [(0, [1, 2, 3].map(NodeId).to_vec())].into();
    let new = NewTopic { assignments, configs, ..NewTopic::named("table", random_topic_id()) };
    let partition = PartitionRef { topic: new.id, index: PartitionIndex(0) };
    topic_as(&brokers, new).await;
    write_all_keys(&brokers, partition).await;

    // A request that the new replica rejects uses up the rate too, so the copy begins at a rate that allows a retry.
    let v1 = V1::of(&nodes[0]).await;
    throttle(handles, 300_000).await;
    let admin = operating(&handles.cluster);
    let id = admin.move_partition("table", PartitionIndex(0), [4, 2, 3].map(NodeId).to_vec()).await.unwrap();

    let shown = v1.until(&format!("/v1/operations/{id}"), |shown| shown["bytes_done"].as_u64() > Some(50_000)).await;
    throttle(handles, 1_000).await;
    assert!(shown["finished"] == 0 && shown["bytes_done"].as_u64() < shown["bytes"].as_u64(), "{shown}");

    for _ in 0..2 {
        write_all_keys(&brokers, partition).await;
    }
    let groups = handles.cluster.replicas().raft_groups();
    let raft = groups.iter().find(|raft| raft.id() == GroupId::FIRST_PARTITION).unwrap();
    let relocations = || raft.partition(|machine| machine.clean().moves).unwrap();
    sleep(10 * CHECK_INTERVAL).await;
    assert_eq!(relocations(), 0);

    admin.steer(id, OperationState::Cancelled).await.unwrap();
    eventually("the log is compacted", || relocations() > 0).await;
    eventually("the new replica is gone", || !handles.image().is_used(NodeId(4))).await;
    assert_eq!(nodes_of(handles, "table", 0), [1, 2, 3]);
}
