//! A queue's TTL and length limits apply to the records of Kafka producers.
use std::time::Duration;

use model::PartitionIndex;
use node::cluster::PartitionRef;
use tokio::time::timeout;
use wire::amqp::Value;
use wire::amqp::method::{Method, queue};
use wire::compression::Compression;
use wire::kafka::ErrorCode;
use wire::kafka::batch::BatchBuilder;

use crate::amqp::frames::{Frames, listening, rules, short, start};
use crate::cluster::world::{append, batch, request};
use crate::kafka::fetch::TOPIC;
use crate::kafka::transactions::clients::{GROUP, Producer, TV2, error};
use crate::repeats::lossy::LossyCluster;
use crate::support::node::{Node, coordinated, produce, produced, until};

const OK: ErrorCode = ErrorCode::None;
const FULL: ErrorCode = ErrorCode::NotEnoughReplicas;
const DEAD: &str = "dead";
const HOUR_MS: i32 = 3_600_000;

/// Starts a node with the queue [`TOPIC`], whose dead letters go to the queue [`DEAD`].
async fn start_with_queue(arguments: &[(&str, Value)]) -> Node {
    let node = Box::pin(start()).await;
    let mut client = Frames::channel(&node).await;
    let dead_letters = [("x-dead-letter-exchange", Value::text("")), ("x-dead-letter-routing-key", Value::text(DEAD))];
    client.declare(DEAD, rules(&[])).await;
    client.declare(TOPIC, rules(&[arguments, &dead_letters[..]].concat())).await;
    node.led(TOPIC).await;
    node
}

/// Sends a compressed batch of an idempotent producer. Each record has two bytes and a timestamp in 1970.
async fn send(node: &Node, sequence: i32, records: usize) -> ErrorCode {
    let mut batch = BatchBuilder::new(Compression::Gzip).producer(7, 0, sequence);
    for _ in 0..records {
        batch.push(1, None, Some(b"ab"));
    }
    let response = node.client().await.call(9, &produce(TOPIC, 0, batch.build().unwrap())).await;
    error(produced(&response).error_code)
}

async fn count(node: &Node, name: &str) -> u32 {
    let declare = queue::Declare { queue: short(name), passive: true, ..Default::default() };
    match Frames::channel(node).await.ask(1, declare).await {
        Method::Queue(queue::Method::DeclareOk(ok)) => ok.message_count,
        other => panic!("{other:?}"),
    }
}

async fn await_count(node: &Node, name: &str, expected: u32) {
    until("the expected count", || async { (count(node, name).await == expected).then_some(()) }).await;
}

async fn purge(node: &Node) {
    Frames::channel(node).await.ask(1, queue::Purge { queue: short(TOPIC), ..Default::default() }).await;
}

/// The expiry times of the first three records.
fn expiry_times(node: &Node) -> Option<[Option<i64>; 3]> {
    let queues = &node.handles().queues;
    let group = queues.topology().queue("/", TOPIC)?.partition_group;
    queues.delivery().reports().read_cursor(group, |cursor| [0, 1, 2].map(|offset| cursor.expires_at(offset)))
}

#[tokio::test]
async fn the_ttl_counts_from_the_arrival_and_survives_a_restart() {
    let node = start_with_queue(&[("x-message-ttl", Value::I32(HOUR_MS))]).await;
    let sent_ms = node.handles().clock().wall_ms();
    assert_eq!(send(&node, 0, 3).await, OK);
    assert_eq!(count(&node, TOPIC).await, 3);

    let times = expiry_times(&node).unwrap();
    let arrival = sent_ms..=node.handles().clock().wall_ms();
    assert!(times.iter().all(|time| arrival.contains(&(time.unwrap() - i64::from(HOUR_MS)))), "{times:?}");

    let node = node.restart(listening).await;
    until("the same times", || async { (expiry_times(&node) == Some(times)).then_some(()) }).await;
}

#[tokio::test]
async fn every_expired_record_of_a_batch_is_dead_lettered() {
    let node = start_with_queue(&[("x-message-ttl", Value::I32(0))]).await;
    assert_eq!(send(&node, 0, 3).await, OK);
    await_count(&node, DEAD, 3).await;
    assert_eq!(count(&node, TOPIC).await, 0);
}

#[tokio::test]
async fn a_full_queue_makes_a_producer_retry_with_the_same_sequence_numbers() {
    for limit in [("x-max-length", Value::I32(3)), ("x-max-length-bytes", Value::I32(6))] {
        let node = start_with_queue(&[limit, ("x-overflow", Value::text("reject-publish"))]).await;
        assert_eq!(send(&node, 0, 2).await, OK);
        assert_eq!(send(&node, 2, 2).await, FULL);
        assert_eq!(send(&node, 4, 1).await, FULL, "it fits, but must not overtake the rejected batch");
        assert_eq!(send(&node, 0, 2).await, OK, "a duplicate needs no room");
        assert_eq!(count(&node, TOPIC).await, 2);

        purge(&node).await;
        assert_eq!([send(&node, 2, 2).await, send(&node, 4, 1).await, send(&node, 5, 5).await], [OK, OK, FULL]);
        purge(&node).await;
        assert_eq!(send(&node, 5, 5).await, OK, "an empty queue accepts a batch that exceeds its limit");
        assert_eq!(send(&node, 10, 1).await, FULL);
        assert_eq!([count(&node, TOPIC).await, count(&node, DEAD).await], [5, 0]);
    }
}

#[tokio::test]
async fn the_records_beyond_the_limit_are_dead_lettered_once() {
    for overflow in ["reject-publish-dlx", "drop-head"] {
        let node = start_with_queue(&[("x-max-length", Value::I32(2)), ("x-overflow", Value::text(overflow))]).await;
        assert_eq!([send(&node, 0, 5).await, send(&node, 0, 5).await, send(&node, 5, 1).await], [OK; 3]);
        await_count(&node, DEAD, 4).await;
        assert_eq!(count(&node, TOPIC).await, 2, "{overflow}");
    }
}

#[tokio::test]
async fn a_transaction_waits_for_consumers_but_not_for_itself() {
    let limit = [("x-max-length", Value::I32(2)), ("x-overflow", Value::text("reject-publish-dlx"))];
    let nodes = [start_with_queue(&limit).await];
    let node = &nodes[0];
    coordinated(node, &GROUP).await;
    let mut producer = Producer::start(&nodes, "writer", TV2).await;
    assert_eq!(send(node, 0, 1).await, OK);
    producer.write(&nodes, 0, "fits").await;

    let request = producer.batch(0, "waits");
    let response = node.client().await.call(producer.produce_version(), &request).await;
    assert_eq!(error(produced(&response).error_code), FULL);

    purge(node).await;
    assert_eq!(producer.send(&nodes, &request).await, OK);
    producer.write(&nodes, 0, "exceeds the limit").await;
    assert_eq!(producer.commit().await, OK);
    await_count(node, TOPIC, 3).await;
    assert_eq!(count(node, DEAD).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_waits_while_the_followers_of_its_queue_may_only_be_late() {
    let cluster = LossyCluster::start().await;
    let limit = [("x-max-length", Value::I32(10)), ("x-overflow", Value::text("reject-publish"))];
    Frames::channel(&cluster.nodes[0]).await.declare(TOPIC, rules(&limit)).await;
    let all: Vec<_> = cluster.nodes.iter().map(Node::handles).collect();
    let queue = all[0].queues.topology().queue("/", TOPIC).unwrap();
    let partition = PartitionRef { topic: queue.topic, index: PartitionIndex(0) };
    append(&all, partition, "first").await;

    let (index, _) = cluster.leader(queue.partition_group).await;
    let leader = all[index];
    let local = leader.router.local(queue.partition_group).unwrap();
    cluster.silence_all_but(index);
    until("the loss of the quorum", async || (!local.role().leads).then_some(())).await;

    // On a busy machine, the followers may have elected another leader by now.
    let outcome =
        timeout(Duration::from_millis(200), leader.log.append(request(partition, vec![batch(&["held"])]))).await;
    assert!(outcome.is_err() || !leader.router.may_still_lead(&local), "{outcome:?}");
}
