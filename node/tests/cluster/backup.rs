//! A node's part in a backup whose caller dies, whose topic is deleted, or that needs a stand-in.
use std::time::Duration;

use model::controller::{Command, DeleteTopics, TopicRef};
use node::access::Caller;
use node::access::Permit;
use node::backup::{BackupError, Indexes};

use crate::cluster::world::{World, append, ready, topic};

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_ends_by_itself_and_a_deleted_topic_is_named_as_such() {
    let world = World::new(1, 1);
    let node = world.start(1).await;
    let handles = node.handles();
    ready(handles).await;
    let partition = topic(&[handles], "t", 1, 1).await[0];
    let group = handles.image().topic("t").unwrap().partitions[0].group;

    handles.backups.pause(&Caller::owner(), 1).await.unwrap();
    append(&[handles], partition, "waits for the pause").await;
    assert!(matches!(handles.backups.resume(1).await, Err(BackupError::TooSlow)));

    handles.backups.pause(&Caller::owner(), 2).await.unwrap();
    assert_eq!(handles.backups.resume(2).await.unwrap().names[&group], "t-0");
    assert!(!handles.backups.read(&Caller::owner(), 2, group, 0).await.unwrap().is_empty());
    let delete = DeleteTopics { topics: vec![TopicRef::Id(partition.topic)] };
    handles.cluster.metadata().control(Permit::node(Command::DeleteTopics(delete))).await.unwrap();
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    while !matches!(handles.backups.read(&Caller::owner(), 2, group, 0).await, Err(BackupError::Deleted)) {
        assert!(tokio::time::Instant::now() < deadline, "the deletion is not reported");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stand_in_gives_the_entries_of_the_pause_and_no_later_ones() {
    let world = World::new(1, 1);
    let node = world.start(1).await;
    let handles = node.handles();
    ready(handles).await;
    let partition = topic(&[handles], "t", 1, 1).await[0];
    let group = handles.image().topic("t").unwrap().partitions[0].group;
    append(&[handles], partition, "before").await;

    handles.backups.pause(&Caller::owner(), 1).await.unwrap();
    let wanted = Indexes::from(&handles.backups.resume(1).await.unwrap().replicas[&group].indexes);
    let paused = handles.backups.read(&Caller::owner(), 1, group, wanted.first).await.unwrap();
    handles.backups.end(1);
    append(&[handles], partition, "after").await;

    let unapplied = Indexes { last: wanted.last + 100, ..wanted };
    assert!(matches!(handles.backups.stand_in(1, group, unapplied), Err(BackupError::NotHeld)));
    let held = handles.backups.stand_in(1, group, wanted).unwrap();
    assert_eq!(handles.backups.read(&Caller::owner(), 1, group, held.first).await.unwrap(), paused);
    node.stop().await;
}
