//! The messages of a large Kafka batch travel without the rest of that batch, also through another node.
use std::sync::Arc;

use model::controller::topology::{Arguments, Queue};
use model::cursor::ackset::Verdict;
use node::access::Permit;
use node::queues::Delivered;
use wire::compression::Compression;
use wire::kafka::batch::BatchBuilder;

use crate::queues::{Consumer, declare, leader_and_other, text};
use crate::support::node::{Node, produce, produced, start_three, until};

/// Writes one batch with a job of 100 bytes for each of the `count` offsets from `first` on.
async fn produce_jobs(nodes: &[Node], queue: &Arc<Queue>, first: i64, count: i64, codec: Compression) {
    let mut builder = BatchBuilder::new(codec);
    for offset in first..first + count {
        builder.push(1, None, Some(format!("{offset:100}").as_bytes()));
    }
    let request = produce(&queue.name, 0, builder.build().expect("a valid batch"));
    until("a stored batch", || async {
        let (leader, _) = leader_and_other(nodes, queue).await;
        let response = leader.client().await.call(9, &request).await;
        (produced(&response).error_code == 0).then_some(())
    })
    .await;
}

fn assert_is_job(delivered: &Delivered, offset: i64) {
    assert_eq!((delivered.offset, text(delivered)), (offset, format!("{offset:100}")));
    assert!(delivered.record.len() < 200, "job {offset} has come with {} bytes", delivered.record.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_delivery_has_only_its_own_record() {
    let nodes = start_three().await;
    let queue = declare(nodes[0].handles(), "jobs", Arguments::default()).await;
    produce_jobs(&nodes, &queue, 0, 2_000, Compression::Lz4).await;
    produce_jobs(&nodes, &queue, 2_000, 50, Compression::None).await;
    let (_, other) = leader_and_other(&nodes, &queue).await;

    let gateway = other.handles().queues.delivery().queues();
    let got = gateway.get(&Permit::node(queue.clone())).await.expect("a response").expect("a message");
    assert_is_job(&got.delivered, 0);

    let mut consumer = Consumer::of(other.handles(), &queue, 1_000).await;
    for offset in 1..2_050 {
        let delivered = consumer.next().await;
        assert_is_job(&delivered, offset);
        consumer.settle(&delivered, Verdict::Accept);
    }
}
