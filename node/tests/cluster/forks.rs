//! Two of three nodes are put back to old copies of their disks, and serve before the newer node returns.
use model::GroupId;
use node::Node;
use node::handles::NodeHandles;
use storage::engine::sim::SimDisk;

use crate::cluster::world::{World, append, eventually, read_all, ready, topic};

async fn stop(nodes: Vec<Node>) {
    futures::future::join_all(nodes.into_iter().map(Node::stop)).await;
}

fn handles(nodes: &[Node]) -> Vec<&NodeHandles> {
    nodes.iter().map(Node::handles).collect()
}

fn log(disk: &SimDisk, group: GroupId) -> Vec<Option<(u64, bytes::Bytes)>> {
    let (last, _) = disk.durable_last(group).expect("a log");
    (0..=last).map(|index| disk.durable(group, index)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forked_majority_is_named_on_both_sides_and_the_newer_directory_keeps_its_logs() {
    let world = World::new(3, 3);
    let nodes = world.found().await;
    let partition = topic(&handles(&nodes), "t", 1, 3).await[0];
    let group = nodes[0].handles().image().topic("t").unwrap().partitions[0].group;
    stop(nodes).await;
    world.disks.values().for_each(SimDisk::backup);

    let nodes = world.found().await;
    append(&handles(&nodes), partition, "newer").await;
    eventually("all have the record", || world.disks[&3].durable_last(group) >= world.disks[&1].durable_last(group))
        .await;
    stop(nodes).await;
    let reached = [1, 2].map(|node| (node, world.disks[&node].synced()));
    let kept = || [GroupId::CONTROLLER, group].map(|group| log(&world.disks[&3], group));
    let before = kept();

    // The copies write until their sync positions no longer give them away.
    assert!(world.disks[&1].restore() && world.disks[&2].restore());
    let older = [world.start(1).await, world.start(2).await];
    while reached.iter().any(|(node, reached)| world.disks[node].synced() <= *reached) {
        append(&handles(&older), partition, "forked").await;
    }

    for _restart in 0..2 {
        let newer = world.start(3).await;
        eventually("the newer node names both", || newer.handles().cluster.health().forks().len() == 2).await;
        let reason = newer.handles().cluster.health().readiness().reason;
        assert!(reason.contains("forked: node 1 runs on an old copy") && reason.contains("node 2 runs"), "{reason}");
        eventually("the others name it", || {
            older.iter().all(|node| node.handles().cluster.health().forks().len() == 1)
        })
        .await;

        append(&handles(&older), partition, "the majority goes on").await;
        newer.stop().await;
        assert_eq!(kept(), before);
    }

    world.disks[&3].wipe();
    let refilled = world.start(3).await;
    ready(refilled.handles()).await;
    eventually("the fork is gone", || older.iter().all(|node| node.handles().cluster.health().forks().is_empty()))
        .await;
    assert_eq!(read_all(&handles(&older), partition).await[0].1, "forked");
}
