//! The settled messages of queues give way on a disk that is nearly full, or when an operator trims the queue.
use std::sync::Arc;
use std::time::Duration;

use model::config::RECLAIM_HISTORY;
use model::controller::quotas::{QuotaChange, QuotaEntity};
use model::controller::topology::{Arguments, Queue};
use node::access::{Caller, Permit};
use node::queues::NotTrimmed;
use tokio::time::sleep;
use wire::kafka::Str;
use wire::kafka::messages::OffsetCommitRequest;
use wire::kafka::messages::offset_commit::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};

use crate::queues::{AGAIN, Consumer, declare, declare_stream_in_name_only, leader_and_other, publish, text};
use crate::support::node::{Node, coordinated, set_cluster_config, set_config, start, start_three, start_with, until};

const MESSAGES: usize = 100;
const BYTES: u64 = 1_000 * MESSAGES as u64;
/// Longer than a node takes to look at its disk.
const A_LOOK: Duration = Duration::from_millis(2_500);

async fn filled(node: &Node, name: &str, arguments: Arguments) -> Arc<Queue> {
    let queue = declare(node.handles(), name, arguments).await;
    for _ in 0..MESSAGES / 5 {
        publish(node.handles(), &queue, vec![".".repeat(1_000); 5]).await;
    }
    queue
}

async fn purged(node: &Node, name: &str, arguments: Arguments) -> Arc<Queue> {
    let queue = filled(node, name, arguments).await;
    node.handles().queues.delivery().queues().purge(&Permit::node(queue.clone())).await.unwrap();
    queue
}

async fn history(node: &Node, queue: &Queue) -> u64 {
    until("the leader", || async { node.handles().queues.reports().queue(queue).await.details.history_bytes }).await
}

async fn until_history_is_below(node: &Node, queue: &Queue, bytes: u64) {
    until("less history", || async { (history(node, queue).await < bytes).then_some(()) }).await;
}

/// Leaves so many tenths of its floor free on the node's disk.
fn leave_free(node: &Node, tenths: u64) {
    node.disk.set_free(node.handles().config().storage.disk_free_bytes_min / 10 * tenths);
}

async fn commit_on(node: &Node, topic: &'static str) {
    let group_id = Str::from_static("readers");
    let mut client = coordinated(node, &group_id).await;
    let partitions = vec![OffsetCommitRequestPartition::default()];
    let topics = vec![OffsetCommitRequestTopic { name: Str::from_static(topic), partitions, ..Default::default() }];
    let request = OffsetCommitRequest { group_id, generation_id_or_member_epoch: -1, topics, ..Default::default() };
    assert_eq!(client.call(9, &request).await.topics[0].partitions[0].error_code, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_history_that_nobody_asked_for_gives_way_and_a_trim_frees_the_rest() {
    let node = start().await;
    let queues = &node.handles().queues;
    node.topic("older", 1).await;
    declare_stream_in_name_only(node.handles(), "stream").await;
    let plain = purged(&node, "plain", Arguments::default()).await;
    let waiting = filled(&node, "waiting", Arguments::default()).await;
    let retained = purged(&node, "retained", Arguments::default()).await;
    let shared = [
        purged(&node, "older", Arguments::default()).await,
        purged(&node, "read", Arguments::default()).await,
        purged(&node, "stream", Arguments { queue_type: Some("stream".to_owned()), ..Arguments::default() }).await,
    ];

    leave_free(&node, 16);
    sleep(A_LOOK).await;
    assert!(history(&node, &plain).await > BYTES, "the disk has room");

    set_config(&mut node.client().await, (2, "retained"), &[("retention.bytes", "1000000000")]).await;
    commit_on(&node, "read").await;
    leave_free(&node, 14);
    until_history_is_below(&node, &plain, 1).await;
    assert_eq!(queues.delivery().queues().counts(&waiting).await.unwrap().ready, MESSAGES as u64);

    assert!(
        queues
            .history()
            .trim(&Caller::owner(), &Permit::node(retained.clone()), false)
            .await
            .unwrap()
            .history_bytes_before
            > BYTES
    );
    assert_eq!(history(&node, &retained).await, 0);
    for queue in &shared {
        assert!(
            matches!(
                queues.history().trim(&Caller::owner(), &Permit::node(queue.clone()), false).await,
                Err(NotTrimmed::Shared(_))
            ),
            "{}",
            queue.name
        );
        let trimmed = queues.history().trim(&Caller::owner(), &Permit::node(queue.clone()), true).await.unwrap();
        assert!(trimmed.history_bytes_before > BYTES && trimmed.history_bytes_after == 0, "{trimmed:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_alarm_names_the_setting_and_the_largest_topic_while_history_stays() {
    let node = start().await;
    let queue = purged(&node, "jobs", Arguments::default()).await;
    let mut client = node.client().await;
    set_cluster_config(&mut client, &[(RECLAIM_HISTORY, "false")]).await;
    leave_free(&node, 5);
    sleep(A_LOOK).await;

    let warnings =
        until("the alarm", || async { node.handles().monitor.health().await.first().map(|one| one.advice()) }).await;
    assert!(
        warnings.contains("topics on the node are jobs (") && warnings.contains(&format!("{RECLAIM_HISTORY}=true")),
        "{warnings}"
    );

    set_cluster_config(&mut client, &[(RECLAIM_HISTORY, "true"), ("log.retention.ms", "-1")]).await;
    sleep(A_LOOK).await;
    assert!(history(&node, &queue).await > BYTES, "neither without the setting, nor against the cluster's retention");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_stays_while_reported_space_is_reclaimed_and_goes_when_the_rewrite_is_stuck() {
    let node = start().await;
    set_cluster_config(&mut node.client().await, &[("compression.type", "uncompressed")]).await;
    let queue = purged(&node, "jobs", Arguments::default()).await;
    node.disk.set_reclaimable(1 << 30, true);
    leave_free(&node, 5);
    sleep(A_LOOK).await;
    assert!(history(&node, &queue).await > BYTES);

    let advice =
        until("the alarm", || async { node.handles().monitor.health().await.first().map(|one| one.advice()) }).await;
    assert!(advice.contains("1.0 GiB of reclaimable data"), "{advice}");
    let disk = node.handles().cluster.nodes().list_with_state().await[0].disk.unwrap();
    assert_eq!(disk.reclaimable_bytes, 1 << 30);
    assert!((BYTES..1 << 30).contains(&disk.live_bytes), "{disk:?}");

    node.disk.set_reclaimable(1 << 30, false);
    until_history_is_below(&node, &queue, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trim_frees_the_history_behind_an_unacknowledged_message_on_a_full_disk() {
    let node = start_with(|config| config.storage.retention_check = Duration::from_millis(100)).await;
    declare(node.handles(), "jobs", Arguments::default()).await;
    // The test's records are from 1970, and must not expire.
    let mut client = node.client().await;
    set_config(&mut client, (2, "jobs"), &[("segment.bytes", "8192"), ("retention.ms", "-1")]).await;
    sleep(Duration::from_millis(300)).await;
    let queue = filled(&node, "jobs", Arguments::default()).await;
    let mut holder = Consumer::of(node.handles(), &queue, 1).await;
    let held = holder.next().await;
    node.handles().queues.delivery().queues().purge(&Permit::node(queue.clone())).await.unwrap();

    leave_free(&node, 5);
    until("a full disk", || async { node.handles().is_disk_full().then_some(()) }).await;
    assert!(
        node.handles()
            .queues
            .history()
            .trim(&Caller::owner(), &Permit::node(queue.clone()), false)
            .await
            .unwrap()
            .history_bytes_after
            > BYTES / 2
    );
    until_history_is_below(&node, &queue, BYTES / 4).await;

    holder.settle(&held, AGAIN);
    let again = holder.next().await;
    assert_eq!((again.offset, text(&again).len()), (0, 1_000));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_quota_frees_the_history_behind_an_unacknowledged_message_in_the_open_segment() {
    let node = start_with(|config| config.storage.retention_check = Duration::from_millis(100)).await;
    let queue = filled(&node, "jobs", Arguments::default()).await;
    let mut holder = Consumer::of(node.handles(), &queue, 1).await;
    let held = holder.next().await;
    node.handles().queues.delivery().queues().purge(&Permit::node(queue.clone())).await.unwrap();

    let tenant = QuotaEntity::of_topic_prefix("jobs");
    let change = QuotaChange::new(tenant.clone(), [("max-disk-bytes", Some(BYTES as f64 / 2.0))]).unwrap();
    node.handles().cluster.settings().change_quota(&Caller::owner(), change).await.unwrap();
    until("room", async || node.handles().disk_quotas().used_bytes(&tenant).filter(|used| *used < BYTES / 2)).await;

    holder.settle(&held, AGAIN);
    assert_eq!(holder.next().await.offset, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_reclaims_history_but_not_while_a_coordinator_is_away() {
    let mut nodes = start_three().await;
    let first = purged(&nodes[0], "first", Arguments::default()).await;
    let (_, follower) = leader_and_other(&nodes, &first).await;
    leave_free(follower, 14);
    until_history_is_below(follower, &first, 1).await;
    follower.disk.free();

    set_cluster_config(&mut nodes[0].client().await, &[("offsets.topic.replication.factor", "1")]).await;
    nodes[0].handles().groups.coordinator("readers").await.unwrap();
    let second = purged(&nodes[0], "second", Arguments::default()).await;
    nodes.remove(2).running.stop().await;
    leave_free(&nodes[0], 14);
    sleep(2 * A_LOOK).await;
    assert!(history(&nodes[0], &second).await > BYTES);
    assert_eq!(
        nodes[0].handles().queues.history().trim(&Caller::owner(), &Permit::node(second.clone()), false).await,
        Err(NotTrimmed::GroupsUnknown)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_quota_deletes_only_its_tenants_history_and_only_what_a_full_disk_could() {
    let node = start().await;
    let plain = purged(&node, "shop.plain", Arguments::default()).await;
    let waiting = filled(&node, "shop.waiting", Arguments::default()).await;
    let mut kept = Vec::new();
    for name in ["shop.read", "shop.retained", "other"] {
        kept.push(purged(&node, name, Arguments::default()).await);
    }
    set_config(&mut node.client().await, (2, "shop.retained"), &[("retention.bytes", "1000000000")]).await;
    commit_on(&node, "shop.read").await;

    let change = QuotaChange::new(QuotaEntity::of_topic_prefix("shop."), [("max-disk-bytes", Some(1.0))]).unwrap();
    node.handles().cluster.settings().change_quota(&Caller::owner(), change).await.unwrap();
    until_history_is_below(&node, &plain, 1).await;
    for queue in &kept {
        assert!(history(&node, queue).await > BYTES, "{}", queue.name);
    }
    assert_eq!(node.handles().queues.delivery().queues().counts(&waiting).await.unwrap().ready, MESSAGES as u64);
}
