//! A leader that cannot sync or commit limits its queued writes, and sends its producers elsewhere.
use std::time::Duration;

use node::Node;
use node::base::{Error, PartitionRef};
use node::log::AppendRequest;
use tokio::time::timeout;

use crate::cluster::world::{WAIT_TIMEOUT, World, append, batch, ready, request, topic};

const FOREVER: Duration = Duration::from_secs(3_600);

/// Returns a partition, its leader and its followers. The disk's queue of each node holds 16 MiB.
async fn start(world: &World) -> (PartitionRef, Node, Vec<Node>) {
    let mut nodes = Vec::new();
    for node in 1..=3 {
        let mut config = world.config(node);
        config.limits.append_bytes = 8 << 20;
        config.limits.peer_append_bytes = 8 << 20;
        nodes.push(world.start_with(config).await.unwrap());
    }
    let brokers: Vec<_> = nodes.iter().map(|node| node.rooms()).collect();
    for rooms in &brokers {
        ready(rooms).await;
    }

    let partition = topic(&brokers, "orders", 1, 3).await[0];
    append(&brokers, partition, "first").await;
    let group = brokers[0].image().topic_by_id(partition.topic).unwrap().partitions[0].group;
    let position = brokers.iter().position(|rooms| rooms.leader(group).node == Some(rooms.node_id())).unwrap();
    let leader = nodes.remove(position);
    (partition, leader, nodes)
}

fn patient_request(partition: PartitionRef, value: &str) -> AppendRequest {
    AppendRequest { timeout: WAIT_TIMEOUT, ..request(partition, vec![batch(&[value])]) }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_hung_disk_stops_at_the_limit_of_its_queue_and_redirects_the_producer() {
    let world = World::new(3, 3);
    let (partition, leader, followers) = start(&world).await;
    world.disks[&leader.rooms().node_id().0].set_sync_min(FOREVER);

    let value = "x".repeat(512 << 10);
    let mut accepted_bytes = 0;
    let error = loop {
        match leader.rooms().log.append(patient_request(partition, &value)).await {
            Ok(_) => accepted_bytes += value.len(),
            Err(error) => break error,
        }
        assert!(accepted_bytes <= 17 << 20, "the disk's queue has no limit");
    };
    assert!(matches!(error, Error::NotLeader { .. }), "{error}");
    append(&[followers[0].rooms(), followers[1].rooms()], partition, "last").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proposed_append_is_answered_when_the_quorum_does_not_return() {
    let world = World::new(3, 3);
    let (partition, leader, followers) = start(&world).await;
    for follower in &followers {
        world.disks[&follower.rooms().node_id().0].set_sync_min(FOREVER);
    }

    let mut appending = leader.rooms().log.append(patient_request(partition, "undecided"));
    assert!(timeout(Duration::from_millis(200), &mut appending).await.is_err());
    for follower in followers {
        follower.kill().await;
    }
    assert!(matches!(appending.await, Err(Error::NotLeader { .. })));
}
