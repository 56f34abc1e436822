//! Recovery from a lost majority when replicas on the surviving nodes are damaged.
use model::GroupId;
use serde_json::{Value, json};
use storage::{Engine, Op, RowKind, Table};

use super::{RECOVER, Scene, commit, replica, shard_of};
use crate::cluster::v1::column;
use crate::cluster::world::{append, eventually};

/// Stores a quarantine on the disks of `nodes`, and restarts them.
async fn quarantine(scene: &mut Scene, group: GroupId, nodes: &[u32]) {
    scene.kill(nodes).await;
    for node in nodes {
        let key = storage::keys::meta(RowKind::Verdict, group, &[]);
        let verdict = Op::Put { table: Table::Meta, key, parts: vec!["its log differs".into()] };
        scene.world.disks[node].open().write(&[verdict], true).unwrap();
    }
    for node in nodes {
        scene.start(*node).await;
    }
    let are_reported =
        |health: &Value| health["findings"].to_string().matches("replica_damaged").count() == nodes.len();
    scene.v1(nodes[0]).await.until("/v1/health", are_reported).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_majority_that_is_lost_to_damage_is_recovered_without_removing_a_node() {
    let mut scene = Scene::new(3).await;
    let partition = scene.topic_on("orders", &[1, 2, 3]).await;
    let group = scene.nodes[&1].handles().image().topic("orders").unwrap().partitions[0].group;
    quarantine(&mut scene, group, &[2, 3]).await;

    let report = scene.recover(1, json!({ "lost": [], "discard_damaged": true })).await;
    let log = &report["logs"][0];
    assert_eq!((&report["lost"], &log["outcome"], &log["source"]), (&json!([]), &json!("forced"), &json!(1)));
    assert_eq!(log["replicas"], json!([1, 2, 3]));
    scene.continues(partition).await;
    scene.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_last_copy_is_deleted_only_if_the_operator_says_so() {
    let mut scene = Scene::new(3).await;
    let partition = scene.topic_on("orders", &[3, 1]).await;
    let group = scene.nodes[&1].handles().image().topic("orders").unwrap().partitions[0].group;
    scene.kill(&[3]).await;
    quarantine(&mut scene, group, &[1]).await;
    let disk = scene.world.disks[&1].clone();
    let last = disk.durable_last(group).unwrap();
    assert!(disk.add_bad_sector_in_rows(group, RowKind::Vote));

    let v1 = scene.v1(2).await;
    let plan = v1.expect(200, RECOVER, &json!({ "lost": [3], "dry_run": true })).await;
    assert_eq!((&plan["logs"][0]["outcome"], &plan["logs"][0]["discarded"]), (&json!("empty"), &json!([1])));
    let request = json!({ "lost": [3], "allow_empty": true });
    v1.rejects(409, RECOVER, &request, "may hold the last copy of some records of orders-0").await;
    assert_eq!(disk.durable_last(group), Some(last));

    scene.recover(2, json!({ "lost": [3], "allow_empty": true, "discard_damaged": true })).await;
    let offset = append(&scene.handles(), partition, "after").await.base_offset;
    scene.replicated(partition, offset + 1).await;
    scene.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_with_a_bad_sector_continues_from_its_memory() {
    let mut scene = Scene::new(3).await;
    let partition = scene.topic_on("orders", &[1, 2, 3]).await;
    commit(&scene, partition, 1).await;
    let survivor = scene.nodes[&1].handles().clone();
    let (_, shard) = shard_of(&survivor, "g");
    let has_group = |raft: raft::Group| raft.coordinator(|shard| shard.group("g").is_some());
    eventually("the survivor has the offset", || replica(&survivor, shard.group).and_then(has_group) == Some(true))
        .await;
    scene.all_ready().await;
    scene.kill(&[2, 3]).await;
    eventually("an applied entry is unreadable", || scene.world.disks[&1].add_bad_sector_at(shard.group, 1)).await;

    scene.recover(1, json!({ "lost": [2, 3] })).await;
    let group = scene.v1(1).await.get("/v1/groups/g").await;
    assert_eq!(column(&group["partitions"], "/committed"), json!([1]));
    scene.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_cannot_be_forced_does_not_keep_other_partitions_offline() {
    let mut scene = Scene::new(3).await;
    scene.topic_on("damaged", &[3, 1]).await;
    let other = scene.topic_on("other", &[3, 2]).await;
    scene.kill(&[3]).await;
    let group = scene.nodes[&1].handles().image().topic("damaged").unwrap().partitions[0].group;
    eventually("the state is unreadable", || scene.world.disks[&1].add_bad_sector_in_rows(group, RowKind::State)).await;

    scene.v1(2).await.rejects(503, RECOVER, &json!({ "lost": [3] }), "damaged-0").await;
    append(&scene.handles(), other, "after").await;
    scene.end().await;
}
