//! A queue's limits while its dead letters or its commits are stuck, on one real node in paused time.
use model::PartitionIndex;
use model::controller::Command;
use model::controller::topology::{
    AppliesTo, Arguments, DEFAULT_VHOST, Overflow, Policy, Queue, QueueSpec, TopologyChange, TopologyCommand,
};
use model::cursor::ackset::Verdict;
use node_cluster::PartitionRef;
use node_cluster::access::{Caller, Permit};
use node_cluster::log::{AppendRequest, AppendResult};
use node_queues::{ConsumerSpec, QueueEvent};
use storage::engine::sim::SimDisk;
use tokio::sync::mpsc;
use tokio::time::timeout;
use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;

use super::tests::{WAIT_TIMEOUT, serving, settle};
use super::*;

/// The number of dead messages that a queue's leader handles in one round.
const ROUND: i64 = 256;

fn limited_to(length: i64, overflow: Overflow) -> Arguments {
    Arguments { max_length: Some(length), overflow, ..Arguments::default() }
}

async fn declare(node: &Node, name: &str, arguments: Arguments) -> Arc<Queue> {
    let spec = QueueSpec { durable: true, arguments, ..QueueSpec::default() };
    let topology = node.handles().queues.topology();
    let queue = topology.declare_queue(&Caller::owner(), DEFAULT_VHOST, name, spec).await.unwrap();
    settle().await;
    queue
}

/// Enqueues one batch at once, as a Kafka producer's request does.
fn produce(node: &Node, queue: &Queue, records: i64) -> BoxFuture<'static, Result<AppendResult, node_cluster::Error>> {
    let mut batch = BatchBuilder::new(Compression::None);
    for _ in 0..records {
        batch.push(node.handles().clock().wall_ms(), None, Some(b"job"));
    }
    let partition = PartitionRef { topic: queue.topic, index: PartitionIndex(0) };
    let batches = vec![batch.build().unwrap()];
    node.handles().log.append(AppendRequest { partition, batches, begin: None, timeout: WAIT_TIMEOUT })
}

/// Sets a policy under which the first failure makes a message of `orders` dead.
async fn allow_no_failure(node: &Node) {
    let definition = Arguments { delivery_limit: Some(0), ..Arguments::default() };
    let policy =
        Policy { pattern: "^orders$".to_owned(), applies_to: AppliesTo::All, priority: 0, definition, declared: None };
    let change = TopologyChange::SetPolicy { name: "limit".to_owned(), policy };
    let command = Command::Topology(Box::new(TopologyCommand { vhost: DEFAULT_VHOST.to_owned(), change }));
    node.handles().cluster.metadata().control(Permit::node(command)).await.unwrap();
}

/// Produces one message more than a round handles, and requeues each as failed.
async fn fail_more_than_a_round(node: &Node, queue: &Arc<Queue>) {
    let (events, mut received) = mpsc::channel(16);
    let spec = ConsumerSpec { credit: 1_000, ..ConsumerSpec::default() };
    let gateway = node.handles().queues.delivery().queues();
    let subscription = gateway.consume(&Permit::node(queue.clone()), spec, events).await.unwrap();

    let mut offsets = Vec::new();
    for records in [ROUND, 1] {
        let last = produce(node, queue, records).await.unwrap().base_offset + records - 1;
        while offsets.last() != Some(&last) {
            let event = timeout(WAIT_TIMEOUT, received.recv()).await.unwrap();
            let Some(QueueEvent::Delivered(deliveries)) = event else { panic!("the consumer has ended") };
            offsets.extend(deliveries.iter().map(|delivery| delivery.offset));
        }
    }
    for offset in offsets {
        subscription.settle(offset, Verdict::Release { counted: true, delay_ms: None });
    }
    settle().await;
}

#[derive(Debug, PartialEq, Eq)]
struct Contents {
    ready: i64,
    dead: i64,
    /// The records that the log has ever stored.
    records: i64,
}

async fn contents(node: &Node, queue: &Arc<Queue>) -> Contents {
    sleep(WAIT_TIMEOUT).await;
    let counts = node.handles().queues.delivery().queues().counts(queue).await.unwrap();
    let local = node.handles().router.local(queue.partition_group).unwrap();
    let records = local.raft().partition(|log| log.next_offset()).unwrap();
    Contents { ready: counts.ready.cast_signed(), dead: counts.dead_pending.cast_signed(), records }
}

#[tokio::test(start_paused = true)]
async fn messages_return_from_a_deleted_target_once_and_each_round_is_committed() {
    let node = serving(SimDisk::new(1)).await;
    let graves = declare(&node, "graves", limited_to(1, Overflow::RejectPublish)).await;
    produce(&node, &graves, 1).await.unwrap();

    allow_no_failure(&node).await;
    let arguments = Arguments {
        dead_letter_exchange: Some(String::new()),
        dead_letter_routing_key: Some("graves".to_owned()),
        ..limited_to(ROUND, Overflow::RejectPublishDlx)
    };
    let orders = declare(&node, "orders", arguments).await;
    fail_more_than_a_round(&node, &orders).await;
    assert_eq!(contents(&node, &orders).await, Contents { ready: 0, dead: ROUND + 1, records: ROUND + 1 });

    // The first round fills the queue, and a new leader would not repeat that round. The last message is retried, and
    // the full queue stores no dead copy of it.
    node.handles().queues.topology().delete_queue(&Caller::owner(), DEFAULT_VHOST, "graves").await.unwrap();
    assert_eq!(contents(&node, &orders).await, Contents { ready: ROUND, dead: 1, records: 2 * ROUND + 1 });

    node.handles().queues.delivery().queues().purge(&Permit::node(orders.clone())).await.unwrap();
    assert_eq!(contents(&node, &orders).await, Contents { ready: 1, dead: 0, records: 2 * ROUND + 2 });
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_batch_behind_a_round_that_cannot_commit_is_rejected() {
    let disk = SimDisk::new(1);
    let node = serving(disk.clone()).await;
    let orders = declare(&node, "orders", limited_to(10, Overflow::RejectPublish)).await;

    disk.set_sync_min(Duration::from_secs(8));
    let submitted = produce(&node, &orders, 1);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(produce(&node, &orders, 1).await.err(), Some(node_cluster::Error::Busy));

    disk.set_sync_min(Duration::ZERO);
    submitted.await.unwrap();
    assert_eq!(contents(&node, &orders).await, Contents { ready: 1, dead: 0, records: 1 });
    node.stop().await;
}
