//! Share sessions: their epochs, partitions and bound, and what their end does to the records that they hold.
use model::PartitionIndex;
use model::controller::security::SecurityChange;
use node::access::Permit;
use node::delivery::StreamHandle;
use wire::kafka::ErrorCode::{
    InvalidRequest, InvalidShareSessionEpoch, ShareSessionLimitReached, ShareSessionNotFound,
};
use wire::kafka::messages::ShareFetchRequest;
use wire::kafka::messages::share_fetch::ForgottenTopic;

use super::clients::{ACCEPT, EARLIEST, Member, OK, Queue, acquired, delivered, describe};
use crate::kafka::acls::client_of;
use crate::kafka::fetch::TOPIC;
use crate::kafka::login::secure;
use crate::kafka::transactions::clients::{GROUP, error};
use crate::support::node::until;

#[tokio::test]
async fn both_apis_count_the_epoch_of_a_session() {
    let mut queue = Queue::start(1, &[EARLIEST]).await;
    queue.write(0, 2).await;
    let mut ann = queue.join("ann").await;
    for (epoch, rejection) in [(1, ShareSessionNotFound), (-1, ShareSessionNotFound), (0, InvalidShareSessionEpoch)] {
        ann.epoch = epoch;
        assert_eq!(ann.acknowledge(0..1, &[ACCEPT]).await, rejection, "epoch {epoch}");
    }
    ann.epoch = 0;
    let request = ann.request_with(0..1, ACCEPT);
    assert_eq!(error(ann.send(&request).await.error_code), InvalidRequest, "the first fetch may not acknowledge");
    ann.epoch = 0;
    assert_eq!(error(ann.fetch_with(|request| request.member_id = None).await.error_code), InvalidRequest);

    ann.epoch = 0;
    assert_eq!(ann.take().await, delivered(0..2, 1));
    assert_eq!(ann.acknowledge(0..1, &[ACCEPT]).await, OK);
    for wrong in [1, 3, -2] {
        ann.epoch = wrong;
        assert_eq!(error(ann.fetch_with(|_| {}).await.error_code), InvalidShareSessionEpoch);
    }
    ann.epoch = 2;
    assert!(ann.poll().await.is_empty());

    ann.epoch = 0;
    assert!(ann.poll().await.is_empty());
    assert_eq!(ann.acknowledge(1..2, &[ACCEPT]).await, OK, "as in Kafka, a member that starts over keeps its records");
}

#[tokio::test]
async fn a_forgotten_partition_is_acknowledged_but_not_fetched() {
    let mut queue = Queue::start(2, &[EARLIEST]).await;
    queue.write(0, 1).await;
    let mut ann = queue.join("ann").await;
    ann.partitions = vec![0, 1];
    assert_eq!(ann.take().await, [(0, 1)]);

    queue.write(0, 1).await;
    queue.write(1, 3).await;
    let forgotten_topics_data =
        vec![ForgottenTopic { topic_id: queue.topic, partitions: vec![0], ..Default::default() }];
    let request = ShareFetchRequest { forgotten_topics_data, ..ann.request_with(0..1, ACCEPT) };
    assert_eq!(acquired(&ann.send(&request).await), delivered(0..3, 1));
    assert!(ann.poll().await.is_empty());
    queue.reaches(1, 1).await;
}

#[tokio::test]
async fn each_end_of_a_session_uses_up_a_delivery() {
    let mut queue = Queue::start(1, &[EARLIEST]).await;
    queue.write(0, 3).await;
    let mut ann = queue.join("ann").await;
    assert_eq!(ann.take().await, delivered(0..3, 1));
    assert_eq!(ann.close(&[(0..1, &[ACCEPT])]).await, OK);
    assert_eq!(ann.take().await, delivered(1..3, 2));

    ann.epoch = -1;
    let request = ann.request_with(1..2, ACCEPT);
    assert!(acquired(&ann.send(&request).await).is_empty());
    assert_eq!(ann.take().await, [(2, 3)]);

    // The fetch waits for longer than the test does.
    let request = ShareFetchRequest { max_wait_ms: 60_000, ..ann.request() };
    ann.client.send(2, &request).await;
    drop(ann);
    let mut bob = queue.join("bob").await;
    assert_eq!(acquired(&bob.fetch_with(|request| request.max_wait_ms = 4_000).await), [(2, 4)]);
}

#[tokio::test]
async fn a_connection_that_the_node_closes_uses_up_no_delivery() {
    let mut queue = Queue::start(1, &[EARLIEST]).await;
    let mut ann = queue.join("ann").await;
    ann.client = client_of(&queue.node, "ann", None).await;
    for offset in 0..2 {
        queue.write(0, 1).await;
        assert_eq!(ann.take().await, [(offset, 1)]);
    }

    secure(&queue.node, SecurityChange::RemoveUser("ann".to_owned())).await;
    let mut bob = queue.join("bob").await;
    let mut taken = bob.take().await;
    if taken.len() < 2 {
        taken.extend(bob.take().await);
    }
    taken.sort_unstable();
    assert_eq!(taken, delivered(0..2, 1));
}

#[tokio::test]
async fn a_closed_connection_acknowledges_but_takes_nothing() {
    let mut queue = Queue::start(1, &[EARLIEST]).await;
    queue.write(0, 1).await;
    let mut ann = queue.join("ann").await;
    assert_eq!(ann.take().await, [(0, 1)]);

    // The last fetch begins only once the end of the connection has ended the first.
    let waiting = ShareFetchRequest { max_wait_ms: 60_000, ..ann.request() };
    ann.client.send(2, &waiting).await;
    let last = ShareFetchRequest { max_wait_ms: 60_000, ..ann.request_with(0..1, ACCEPT) };
    ann.client.send(2, &last).await;
    drop(ann);
    queue.reaches(1, 0).await;

    queue.write(0, 1).await;
    assert_eq!(queue.join("bob").await.take().await, [(1, 1)]);
}

#[tokio::test]
async fn the_end_of_an_old_connection_leaves_the_members_new_session_alone() {
    let mut queue = Queue::start(1, &[EARLIEST]).await;
    queue.write(0, 1).await;
    let mut old = queue.join("ann").await;
    assert_eq!(old.take().await, [(0, 1)]);
    let mut new = Member::new(queue.node.client().await, "ann", queue.topic);
    assert_eq!(new.take().await, [(0, 2)]);

    for late in [1, -1] {
        old.epoch = late;
        assert_eq!(error(old.fetch_with(|_| {}).await.error_code), ShareSessionNotFound, "epoch {late}");
    }
    drop(old);
    assert!(acquired(&new.fetch_with(|request| request.max_wait_ms = 200).await).is_empty());
    assert_eq!(new.acknowledge(0..1, &[ACCEPT]).await, OK);
}

#[tokio::test]
async fn a_node_keeps_2000_sessions_until_their_connection_ends() {
    let mut queue = Queue::start(1, &[]).await;
    let mut many = queue.join("ann").await;
    many.partitions.clear();
    for number in 0..=2_000 {
        many.id = format!("member-{number}").into();
        many.epoch = 0;
        let expected = if number < 2_000 { OK } else { ShareSessionLimitReached };
        assert_eq!(error(many.fetch_with(|_| {}).await.error_code), expected);
    }

    drop(many);
    until("room for a session", || async {
        let mut bob = Member::new(queue.node.client().await, "bob", queue.topic);
        (bob.fetch_with(|_| {}).await.error_code == 0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn members_with_random_ids_leave_nothing_behind() {
    const MEMBERS: i64 = 30;
    let mut queue = Queue::start(1, &[EARLIEST]).await;
    for offset in 0..MEMBERS {
        let id = format!("member-{offset}");
        queue.write(0, 1).await;
        let mut member = queue.join(&id).await;
        assert_eq!(member.take().await, [(offset, 1)]);
        assert_eq!(member.acknowledge(offset..offset + 1, &[ACCEPT]).await, OK);
        if offset % 2 == 0 {
            assert_eq!(member.close(&[]).await, OK);
        }
        queue.leave(&id).await;
    }

    assert!(describe(&mut queue.admin).await.members.is_empty());
    queue.reaches(MEMBERS, 0).await;
    let handles = queue.node.handles();
    let image = handles.log.image();
    let stream = StreamHandle::of_partition(&image, image.topic(TOPIC).unwrap(), PartitionIndex(0)).unwrap();
    let cursor = Permit::node(stream.cursor(GROUP.as_str()));
    assert!(handles.queues.delivery().consumers().consumers_of(&cursor).await.unwrap().is_empty());
}
