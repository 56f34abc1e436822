//! The redelivered flag after a planned change of a queue's leader.
use std::sync::Arc;

use model::controller::topology::{Arguments, Queue};
use model::cursor::ackset::Verdict;
use node::access::Caller;

use super::{Consumer, declare, leader_and_other, numbers, publish};
use crate::support::node::{Node, start, start_on, start_three, until};

/// Fills a queue with ten messages, of which a consumer has acknowledged the first and abandoned the next two.
async fn partly_delivered(node: &Node) -> Arc<Queue> {
    let queue = declare(node.handles(), "jobs", Arguments::default()).await;
    publish(node.handles(), &queue, numbers(0..10)).await;
    let mut consumer = Consumer::of(node.handles(), &queue, 3).await;
    let first = consumer.take(3).await.remove(0);
    consumer.subscription.retire();
    node.handles().queues.delivery().queues().counts(&queue).await.unwrap();
    consumer.subscription.settle_awaited(first.offset, Verdict::Accept).await.unwrap();
    queue
}

async fn redelivered(node: &Node, queue: &Arc<Queue>) -> Vec<i64> {
    let remaining = Consumer::of(node.handles(), queue, 10).await.take(9).await;
    remaining.iter().filter(|delivered| delivered.redelivered).map(|delivered| delivered.offset).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_delivered_messages_are_flagged_after_several_transfers() {
    let nodes = start_three().await;
    let queue = partly_delivered(&nodes[0]).await;
    for _ in 0..3 {
        let (leader, successor) = leader_and_other(&nodes, &queue).await;
        let admin = leader.handles().cluster.operated_by(&Caller::owner()).unwrap();
        let to = successor.handles().node_id();
        until("the transfer", async || admin.transfer_group(queue.partition_group, to).await.ok()).await;
        successor.handles().queues.delivery().queues().counts(&queue).await.unwrap();
    }
    assert_eq!(redelivered(&nodes[0], &queue).await, [1, 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_delivered_messages_are_flagged_after_a_restart_and_all_after_a_crash() {
    let node = start().await;
    let queue = partly_delivered(&node).await;
    let node = node.restart(|_| {}).await;
    assert_eq!(redelivered(&node, &queue).await, [1, 2]);

    node.running.kill().await;
    let node = start_on(node.disk, |_| {}).await;
    assert_eq!(redelivered(&node, &queue).await, Vec::from_iter(1..10));
}
