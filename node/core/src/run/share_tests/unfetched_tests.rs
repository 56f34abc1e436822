//! Retention in partitions from which no member has fetched.
use super::*;

const SECOND: PartitionRef = PartitionRef { index: PartitionIndex(1), ..JOBS };
/// Older than the default retention.
const EXPIRED_MS: i64 = 30 * 86_400_000;
/// Longer than the time between two retention checks.
const RETENTION_DELAY: Duration = Duration::from_secs(40);

async fn add_partition(scene: &Scene) {
    let topics = vec![MorePartitions { topic: "orders".to_owned(), count: 2, assignments: None }];
    scene.control(Control::CreatePartitions(CreatePartitions { topics, validate_only: false })).await;
}

fn log_start(scene: &Scene, partition: PartitionRef) -> i64 {
    scene.rooms.log.led(partition, None).unwrap().raft().partition(|machine| machine.log_start()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_group_pins_every_partition_of_its_topics_and_no_other_topic() {
    let scene = Scene::new().await;
    let other = PartitionRef { topic: TopicId([8; 16]), ..JOBS };
    scene.create_topic("refunds", other.topic).await;
    add_partition(&scene).await;
    scene.configure("share.auto.offset.reset", "earliest").await;
    let session = scene.started().await;
    scene.configure("flotilla.pins", "true").await;

    scene.append_aged(SECOND, EXPIRED_MS).await;
    scene.append_aged(other, EXPIRED_MS).await;
    sleep(RETENTION_DELAY).await;
    assert_eq!(log_start(&scene, other), 1);
    assert_eq!(scene.offsets().await, [0, 1].map(|lag| ShareOffset { start: 0, lag }));
    assert_eq!(acquire(&session, SECOND).await, [(0, 1)]);

    assert_eq!(scene.rooms.shares.delete_offsets(&Caller::owner(), GROUP, &[JOBS.topic]).await, Ok(vec![Ok(())]));
    sleep(2 * RETENTION_DELAY).await;
    assert_eq!(log_start(&scene, SECOND), 1, "deleted offsets pin nothing");
    scene.node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn retention_waits_while_the_cursor_of_a_pinning_group_cannot_open() {
    let scene = Scene::new().await;
    scene.configure("flotilla.pins", "true").await;
    scene.started().await;
    sleep(Duration::from_secs(10)).await;
    scene.rooms.router.remove(scene.rooms.groups.shard(GROUP).unwrap());

    add_partition(&scene).await;
    scene.append_aged(SECOND, EXPIRED_MS).await;
    sleep(RETENTION_DELAY).await;
    assert_eq!(log_start(&scene, SECOND), 0);
    scene.node.kill().await;
}

#[tokio::test(start_paused = true)]
async fn without_pins_the_records_of_an_added_partition_count_as_lost() {
    let scene = Scene::new().await;
    scene.started().await;
    add_partition(&scene).await;
    sleep(Duration::from_secs(10)).await;
    scene.append_aged(SECOND, EXPIRED_MS).await;
    sleep(RETENTION_DELAY).await;

    let image = scene.rooms.image();
    let cursor =
        StreamHandle::of_partition(&image, image.topic("orders").unwrap(), SECOND.index).unwrap().cursor(GROUP);
    let view = scene.rooms.queues.delivery().consumers().describe_cursor(&Permit::node(cursor)).await.unwrap();
    assert_eq!(view.progress.lost, 1);
    scene.node.stop().await;
}
