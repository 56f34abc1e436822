//! `max.compaction.lag.ms` erases a key from an idle log, whichever replica leads.
use std::time::Duration;

use model::controller::NewTopic;
use model::record::BatchKind;
use model::{NodeId, PartitionIndex};
use node::cluster::{PartitionRef, random_topic_id};
use node::handles::NodeHandles;
use tokio::time::sleep;
use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;

use crate::cluster::world::{World, append_batch, read_request, ready, topic_as};
use crate::support::node::until;

const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The offset and the kind of each batch. Empty if the node does not lead.
async fn batches(handles: &NodeHandles, partition: PartitionRef) -> Vec<(i64, BatchKind)> {
    let Ok(read) = handles.log.read(read_request(partition, 0)).await else { return Vec::new() };
    read.batches.iter().map(|batch| (batch.base_offset, batch.kind)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_erases_a_key_and_its_tombstone_and_then_leaves_the_log_alone() {
    let world = World::new(3, 3);
    // Node 1 leads first, and stops before its first check.
    let first = world.start(1).await;
    let mut others = Vec::new();
    for id in [2, 3] {
        let mut config = world.config(id);
        config.storage.retention_check = CHECK_INTERVAL;
        others.push(world.start_with(config).await.unwrap());
    }
    let all = [first.handles(), others[0].handles(), others[1].handles()];
    for handles in all {
        ready(handles).await;
    }

    let configs = [("cleanup.policy", "compact"), ("max.compaction.lag.ms", "500"), ("delete.retention.ms", "100")];
    let configs = configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let assignments = [(0, [1, 2, 3].map(NodeId).to_vec())].into();
    let new = NewTopic { assignments, configs, ..NewTopic::named("users", random_topic_id()) };
    let partition = PartitionRef { topic: new.id, index: PartitionIndex(0) };
    topic_as(&all, new).await;
    let mut offsets = Vec::new();
    for (key, value) in [("ann", Some("address")), ("bob", Some("address")), ("ann", None)] {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.push(1_000, Some(key.as_bytes()), value.map(str::as_bytes));
        offsets.push(append_batch(&all, partition, batch.build().unwrap()).await.base_offset);
    }
    first.stop().await;

    let erased = [(offsets[1], BatchKind::Data), (offsets[2], BatchKind::Marker)];
    let leader = until("only the other key is left", || async {
        for node in &others {
            if batches(node.handles(), partition).await == erased {
                return Some(node.handles());
            }
        }
        None
    })
    .await;

    let group = leader.image().topic_by_id(partition.topic).unwrap().partitions[0].group;
    let raft = leader.cluster.replicas().raft_groups().into_iter().find(|raft| raft.id() == group).unwrap();
    let moves = || raft.partition(|machine| machine.clean().moves).unwrap();
    let before = moves();
    sleep(10 * CHECK_INTERVAL).await;
    assert_eq!(moves(), before);
}
