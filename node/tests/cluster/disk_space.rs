//! Plans that do not fit on a disk are rejected, and copies wait for space instead of filling the disk.
use model::controller::OperationState;
use model::{NodeId, PartitionIndex};
use node::Node;
use node::cluster::{OperationError, Rebalancing};
use node::handles::NodeHandles;
use node::monitor::Finding;

use crate::cluster::operations::{finished, join_fourth, move_unchecked, nodes_of, operating};
use crate::cluster::world::{World, append, eventually, read_all, topic};

/// Less than the default reserve of 320 MiB.
const FREE_BYTES: u64 = 300 << 20;

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_that_does_not_fit_is_rejected_with_the_figures() {
    let world = World::new(4, 3);
    let nodes = world.found().await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    topic(&brokers, "t", 4, 3).await;
    // The disk is as large as the others, and would get an equal share.
    world.disks[&4].set_capacity(FREE_BYTES);
    world.disks[&4].set_reclaimable(world.disks[&1].free_bytes(), false);
    let _fourth = join_fourth(&world, &nodes).await;

    let admin = operating(&brokers[0].cluster);
    let rejections = [
        admin.move_partition("t", PartitionIndex(0), [1, 2, 4].map(NodeId).to_vec()).await.unwrap_err(),
        admin.decommission(NodeId(3), false).await.unwrap_err(),
        admin.rebalance(Rebalancing::Replicas).await.unwrap_err(),
    ];
    for rejection in rejections {
        let text = rejection.to_string();
        assert!(matches!(rejection, OperationError::NoSpace(_)), "{text}");
        assert!(text.contains("the disk of node 4 needs") && text.contains("a reserve of 320.0 MiB"), "{text}");
    }
    assert!(brokers[0].image().operations.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_waits_for_space_can_be_cancelled_and_continues_when_space_is_freed() {
    let world = World::new(4, 3);
    let nodes = world.found().await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    let partition = topic(&brokers, "t", 1, 3).await[0];
    append(&brokers, partition, "before").await;
    world.disks[&4].set_capacity(FREE_BYTES);
    let fourth = join_fourth(&world, &nodes).await;
    let handles = brokers[0];
    let group = handles.image().topic("t").unwrap().partitions[0].group;
    let waits = |id: u64| handles.image().operations[&id].note == "waiting because node 4 has too little disk space";

    let id = move_unchecked(handles).await;
    eventually("the note names the disk", || waits(id)).await;
    eventually("node 1 knows", || handles.disk_spaces().get(&NodeId(4)).is_some_and(|disk| disk.is_waiting)).await;
    let health = handles.monitor.health().await;
    assert!(health.iter().any(|finding| matches!(finding, Finding::CopyWaiting { node: 4, .. })), "{health:?}");
    assert!(world.disks[&4].durable_last(group).is_none());
    append(&brokers, partition, "meanwhile").await;

    // The node starts with its full disk, and follows the controller.
    fourth.kill().await;
    let fourth = join_fourth(&world, &nodes).await;
    operating(&handles.cluster).steer(id, OperationState::Cancelled).await.unwrap();
    eventually("the move is reverted", || !handles.image().is_used(NodeId(4))).await;
    eventually("the replica is dropped", || {
        fourth.handles().cluster.replicas().raft_groups().iter().all(|raft| raft.id() != group)
    })
    .await;

    let id = move_unchecked(handles).await;
    eventually("the next move waits too", || waits(id)).await;
    world.disks[&4].free();
    finished(handles, id).await;
    assert_eq!(nodes_of(handles, "t", 0)[2], 4);
    assert_eq!(read_all(&brokers, partition).await.len(), 2);
}
