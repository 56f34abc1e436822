//! Retention in partitions from which no member has fetched.
use node_cluster::log::share_pins::SharePins;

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
    scene.handles.log.led_partition(partition, None).unwrap().raft().partition(|machine| machine.log_start()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_group_pins_every_partition_of_its_topics_and_no_other_topic() {
    let scene = Scene::new().await;
    let other = PartitionRef { topic: TopicId([8; 16]), ..JOBS };
    let topics = vec![NewTopic { partitions: 2, ..NewTopic::named("refunds", other.topic) }];
    scene.control(Control::CreateTopics(CreateTopics { topics, validate_only: false, auto: false })).await;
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

    assert_eq!(scene.handles.shares.delete_offsets(&Caller::owner(), GROUP, &[JOBS.topic]).await, Ok(vec![Ok(())]));
    sleep(2 * RETENTION_DELAY).await;
    assert_eq!(log_start(&scene, SECOND), 1, "deleted offsets pin nothing");
    scene.node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_first_fetch_protects_the_other_partitions_before_their_cursors_open() {
    let scene = Scene::new().await;
    add_partition(&scene).await;
    scene.configure("flotilla.pins", "true").await;
    sleep(Duration::from_secs(12)).await;
    let log = &scene.handles.log;
    let image = log.image();
    let second = log.led_partition(SECOND, None).unwrap();
    assert!(SharePins::ask(&log.router, &log.peers, &image).await.are_in_place(&image, &second));

    scene.started().await;
    let pins = SharePins::ask(&log.router, &log.peers, &image).await;
    assert!(!pins.are_in_place(&image, &second));
    sleep(Duration::from_secs(10)).await;
    assert!(pins.are_in_place(&image, &second));
    scene.node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn retention_waits_for_an_unavailable_coordinator_until_pins_are_disabled() {
    let scene = Scene::new().await;
    let single = PartitionRef { topic: TopicId([8; 16]), ..JOBS };
    scene.create_topic("refunds", single.topic).await;
    scene.configure("flotilla.pins", "true").await;
    scene.started().await;
    sleep(Duration::from_secs(10)).await;
    scene.handles.router.remove(scene.handles.groups.shard(GROUP).unwrap());

    add_partition(&scene).await;
    scene.append_aged(SECOND, EXPIRED_MS).await;
    scene.append_aged(single, EXPIRED_MS).await;
    sleep(RETENTION_DELAY).await;
    assert_eq!(log_start(&scene, SECOND), 0);
    assert_eq!(log_start(&scene, single), 1, "a topic with one partition needs no coordinator");
    let findings = Box::pin(scene.handles.monitor.health()).await;
    let cause = "share group workers has `flotilla.pins=true` and no coordinator";
    assert!(findings.iter().any(|finding| finding.advice().contains(cause)), "{findings:?}");

    scene.configure("flotilla.pins", "false").await;
    sleep(RETENTION_DELAY).await;
    assert_eq!(log_start(&scene, SECOND), 1);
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

    let image = scene.handles.image();
    let cursor =
        StreamHandle::of_partition(&image, image.topic("orders").unwrap(), SECOND.index).unwrap().cursor(GROUP);
    let view = scene.handles.queues.delivery().consumers().describe_cursor(&Permit::node(cursor)).await.unwrap();
    assert_eq!(view.progress.lost, 1);
    scene.node.stop().await;
}
