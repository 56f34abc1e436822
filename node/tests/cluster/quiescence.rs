//! Idle partitions become quiescent, wake for an append, and elect a new leader if theirs dies while they are
//! quiescent.
use std::time::Duration;

use node::Node;

use crate::cluster::world::{World, append, eventually, read_all, ready, topic};

/// The number of quiescent partitions on these nodes: (by the group reports, by the metric).
fn asleep(nodes: &[Node]) -> (usize, usize) {
    let of = |node: &Node| node.handles().cluster.replicas().groups().iter().filter(|group| group.asleep).count();
    let text = |node: &Node| node.handles().metrics().encode();
    let counted = |node: &Node| {
        let value = text(node).lines().find_map(|line| line.strip_prefix("flotilla_quiescent_groups ")?.parse().ok());
        value.unwrap_or(0)
    };
    (nodes.iter().map(of).sum(), nodes.iter().map(counted).sum())
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_partitions_sleep_wake_for_an_append_and_survive_their_leader() {
    let world = World::new(3, 3);
    let mut nodes = Vec::new();
    for node in 1..=3 {
        let mut config = world.config(node);
        config.raft.quiesce_after = Duration::from_millis(300);
        nodes.push(world.start_with(config).await.unwrap());
    }
    for node in &nodes {
        ready(node.handles()).await;
    }
    let brokers: Vec<_> = nodes.iter().map(|node| node.handles()).collect();
    let partitions = topic(&brokers, "idle", 6, 3).await;
    eventually("all replicas sleep", || asleep(&nodes) == (18, 18)).await;
    for (place, partition) in partitions.iter().enumerate() {
        append(&brokers, *partition, &format!("first of {place}")).await;
    }
    eventually("all sleep again", || asleep(&nodes) == (18, 18)).await;
    let gone = nodes.remove(0);
    gone.kill().await;
    let brokers: Vec<_> = nodes.iter().map(|node| node.handles()).collect();
    for (place, partition) in partitions.iter().enumerate() {
        append(&brokers, *partition, &format!("second of {place}")).await;
        let expected = ["first", "second"].map(|word| format!("{word} of {place}"));
        let values = read_all(&brokers, *partition).await;
        assert_eq!(values.into_iter().map(|(_, value)| value).collect::<Vec<_>>(), expected);
    }
    eventually("the two that are left sleep", || asleep(&nodes).0 == 12).await;
    nodes.push(world.start(1).await);
    ready(nodes[2].handles()).await;
    eventually("all three sleep", || asleep(&nodes).0 == 18).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_counts_all_its_sleeping_partitions() {
    let world = World::new(1, 1);
    let mut config = world.config(1);
    config.raft.quiesce_after = Duration::from_millis(300);
    let nodes = [world.start_with(config).await.unwrap()];
    ready(nodes[0].handles()).await;
    topic(&[nodes[0].handles()], "idle", 2, 1).await;
    eventually("both sleep", || asleep(&nodes) == (2, 2)).await;
}
