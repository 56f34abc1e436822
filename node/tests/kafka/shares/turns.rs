//! Which member gets a record next: the line of waiting members, and order by key.
use model::PartitionIndex;
use node::delivery::StreamHandle;
use wire::kafka::messages::{ShareFetchRequest, ShareFetchResponse};

use super::clients::{ACCEPT, EARLIEST, Member, OK, Queue, RELEASE, acquired, delivered, partitions};
use crate::kafka::fetch::TOPIC;
use crate::kafka::transactions::clients::GROUP;
use crate::support::node::until;

#[tokio::test]
async fn freed_locks_go_to_the_member_that_waits() {
    let mut queue = Queue::start(1, &[EARLIEST, ("share.partition.max.record.locks", "100")]).await;
    for _ in 0..3 {
        queue.write(0, 100).await;
    }
    let mut ann = queue.join("ann").await;
    let mut bob = queue.join("bob").await;
    assert_eq!(ann.take().await, delivered(0..100, 1));

    let request = ShareFetchRequest { max_wait_ms: 60_000, ..bob.request() };
    bob.client.send(2, &request).await;
    let delivery = queue.node.handles().queues.delivery();
    let image = delivery.image();
    let log = StreamHandle::of_partition(&image, image.topic(TOPIC).expect("the topic"), PartitionIndex(0));
    let cursor = log.expect("a partition").cursor(GROUP.as_str());
    until("a waiting member", || async { (delivery.waiting_for(&cursor) == 1).then_some(()) }).await;

    let request = ann.request_with(0..100, ACCEPT);
    assert!(acquired(&ann.send(&request).await).is_empty());
    let (_, response) = bob.client.receive::<ShareFetchResponse>(2).await;
    assert_eq!(acquired(&response), delivered(100..200, 1));
}

#[tokio::test]
async fn a_key_has_one_record_in_flight_across_a_release_and_a_restart() {
    let mut queue = Queue::start(1, &[EARLIEST, ("flotilla.ordered.by", "key")]).await;
    queue.write(0, 2).await;
    let mut ann = queue.join("ann").await;
    let mut bob = queue.join("bob").await;
    assert_eq!(ann.take().await, [(0, 1)]);
    assert!(bob.poll().await.is_empty());
    assert_eq!(ann.acknowledge(0..1, &[RELEASE]).await, OK);
    assert_eq!(bob.take().await, [(0, 2)]);

    let topic = queue.topic;
    let node = queue.node.restart(|_| {}).await;
    let (mut ann, taken) = until("the recalled record", || async {
        let mut ann = Member::new(node.client().await, "ann", topic);
        let response = ann.fetch_with(|request| request.max_wait_ms = 1_000).await;
        let has_records = partitions(&response).iter().any(|of| !of.acquired_records.is_empty());
        has_records.then(|| (ann, acquired(&response)))
    })
    .await;
    assert_eq!(taken, [(0, 2)], "the restart uses up no delivery");
    assert!(ann.poll().await.is_empty());
    assert_eq!(ann.acknowledge(0..1, &[ACCEPT]).await, OK);
    assert_eq!(ann.take().await, [(1, 1)]);
}
