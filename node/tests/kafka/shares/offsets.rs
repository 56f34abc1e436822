//! A share group's offsets are described, set and deleted.
use wire::kafka::messages::DescribeShareGroupOffsetsRequest;
use wire::kafka::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
};
use wire::kafka::{ErrorCode, Str};

use super::clients::{ACCEPT, EARLIEST, NAME, OK, Queue, alter_offset, delete_offsets, delivered, offsets};
use crate::kafka::transactions::clients::{GROUP, error};

#[tokio::test]
async fn the_start_is_the_first_unfinished_record_and_the_lag_counts_all_such() {
    let mut queue = Queue::start(2, &[EARLIEST]).await;
    queue.write(0, 5).await;
    let mut ann = queue.join("ann").await;
    assert_eq!(ann.take().await, delivered(0..5, 1));
    let request = ann.acknowledgement(&[(0..1, &[ACCEPT]), (2..4, &[ACCEPT])]);
    assert_eq!(ann.send_acknowledgement(&request).await, OK);
    queue.reaches(1, 2).await;
    let topic = offsets(&mut queue.admin, 0).await.topics.remove(0);
    assert_eq!((topic.topic_name, topic.topic_id, topic.partitions[0].start_offset), (NAME, queue.topic, 1));

    let asked = |topic_name| DescribeShareGroupOffsetsRequestTopic {
        topic_name,
        partitions: vec![0, 1, 9],
        ..Default::default()
    };
    let topics = Some(vec![asked(NAME), asked(Str::from_static("missing"))]);
    let groups = vec![DescribeShareGroupOffsetsRequestGroup { group_id: GROUP, topics, ..Default::default() }];
    let response = queue.admin.call(1, &DescribeShareGroupOffsetsRequest { groups, ..Default::default() }).await;
    let partitions = response.groups[0].topics.iter().flat_map(|topic| &topic.partitions);
    let starts: Vec<_> = partitions.map(|of| (error(of.error_code), of.start_offset)).collect();
    assert_eq!(starts, [1, -1, -1, -1, -1, -1].map(|start| (OK, start)), "as in Kafka, no offset is no error");
}

#[tokio::test]
async fn a_new_start_needs_an_empty_group_and_forgets_all_deliveries() {
    let mut queue = Queue::start(1, &[]).await;
    queue.write(0, 4).await;
    let nameless = wire::kafka::messages::AlterShareGroupOffsetsRequest::default();
    assert_eq!(error(queue.admin.call(0, &nameless).await.error_code), ErrorCode::InvalidGroupId);
    assert_eq!(alter_offset(&mut queue.admin, 0, 2).await, OK, "the group is created");
    assert_eq!(alter_offset(&mut queue.admin, 9, 2).await, ErrorCode::UnknownTopicOrPartition);
    let mut ann = queue.join("ann").await;
    assert_eq!(ann.take().await, delivered(2..4, 1));
    assert_eq!(alter_offset(&mut queue.admin, 0, 0).await, ErrorCode::NonEmptyGroup);

    queue.leave("ann").await;
    assert_eq!(alter_offset(&mut queue.admin, 0, 1).await, OK);
    assert_eq!(ann.acknowledge(2..4, &[ACCEPT]).await, ErrorCode::InvalidRecordState);
    assert_eq!(queue.join("bob").await.take().await, delivered(1..4, 1));
}

#[tokio::test]
async fn deleted_offsets_start_anew() {
    let mut queue = Queue::start(1, &[EARLIEST]).await;
    assert_eq!(delete_offsets(&mut queue.admin, NAME).await, ErrorCode::GroupIdNotFound);
    queue.write(0, 2).await;
    let mut ann = queue.join("ann").await;
    assert_eq!(ann.take().await, delivered(0..2, 1));
    assert_eq!(ann.close(&[(0..2, &[ACCEPT])]).await, OK);
    assert_eq!(delete_offsets(&mut queue.admin, NAME).await, ErrorCode::NonEmptyGroup);

    queue.leave("ann").await;
    let missing = Str::from_static("missing");
    assert_eq!(delete_offsets(&mut queue.admin, missing).await, ErrorCode::UnknownTopicOrPartition);
    assert_eq!(delete_offsets(&mut queue.admin, NAME).await, OK);
    assert!(offsets(&mut queue.admin, 1).await.topics.is_empty());
    assert_eq!(queue.join("bob").await.take().await, delivered(0..2, 1));
}
