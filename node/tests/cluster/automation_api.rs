//! What `/v1`, the health findings and the metrics say about the automatic repair and balancing.
use node::Node;
use node::handles::NodeHandles;
use serde_json::{Value, json};

use crate::cluster::admin::fetch;
use crate::cluster::operations::join_fourth;
use crate::cluster::v1::{V1, column};
use crate::cluster::world::{World, topic};

/// Starts the founders, and creates the topic `t` with a replica on each.
async fn with_topic(world: &World, partitions: i32) -> Vec<Node> {
    let nodes = world.found().await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    topic(&brokers, "t", partitions, nodes.len() as i16).await;
    nodes
}

fn has_row(rows: &Value, is_wanted: impl Fn(&Value) -> bool) -> bool {
    rows.as_array().unwrap().iter().any(is_wanted)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_is_reported_as_blocked_until_a_spare_node_joins() {
    let world = World::new(4, 3);
    let mut nodes = with_topic(&world, 1).await;
    let v1 = V1::of(&nodes[0]).await;
    v1.expect(200, "POST /v1/configs", &json!({ "set": { "repair.after.ms": "1000" } })).await;
    nodes.pop().unwrap().kill().await;

    let is_blocked = |one: &Value| one["kind"] == "repair_blocked" && one["notice"]["guard"] == "no_spare_node";
    v1.until("/v1/findings", |findings| has_row(findings, is_blocked)).await;
    let report = v1.until("/v1/automation", |report| report["guard"] == "no_spare_node").await;
    assert_eq!((&report["status"], &report["nodes"]), (&json!("blocked"), &json!([3])));
    let metrics = fetch(nodes[0].addresses().admin, "/metrics").await.2;
    for line in [
        "findings{kind=\"repair_blocked\",severity=\"warning\"} 1",
        "automation_enabled 1",
        "automation_waiting{task=\"repair\",guard=\"no_spare_node\"} 1",
        "automation_moves_remaining{task=\"repair\"} 0",
    ] {
        assert!(metrics.contains(&format!("\nflotilla_{line}\n")), "{line} is not in {metrics}");
    }

    let _fourth = join_fourth(&world, &nodes).await;
    let is_repair = |one: &Value| one["kind"] == "repair" && one["node"] == 3 && one["automatic"] == true;
    v1.until("/v1/operations", |operations| has_row(operations, is_repair)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advice_about_a_lost_node_with_single_replicas_is_accepted() {
    let world = World::new(3, 3);
    let mut nodes = world.found().await;
    let brokers: Vec<&NodeHandles> = nodes.iter().map(Node::handles).collect();
    topic(&brokers, "scratch", 3, 1).await;
    let v1 = V1::of(&nodes[0]).await;
    v1.expect(200, "POST /v1/configs", &json!({ "set": { "repair.after.ms": "1000" } })).await;
    nodes.pop().unwrap().kill().await;

    let report = v1.until("/v1/automation", |report| report["guard"] == "no_plan").await;
    let command = "run `flotilla cluster recover --lost 3`.";
    assert!(report["advice"].as_str().unwrap().ends_with(command), "{report}");
    let advises = |one: &Value| one["kind"] == "leaderless" && one["advice"].as_str().unwrap().contains(command);
    v1.until("/v1/health", |health| has_row(&health["findings"], advises)).await;
    v1.expect(200, "POST /v1/cluster/recover", &json!({ "lost": [3], "dry_run": true })).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manual_rebalance_lists_the_pins_that_it_overrides() {
    let world = World::new(4, 3);
    let nodes = with_topic(&world, 4).await;
    let _fourth = join_fourth(&world, &nodes).await;
    let v1 = V1::of(&nodes[0]).await;
    let is_delayed = |one: &Value| one["kind"] == "automation_waiting" && one["notice"]["guard"] == "delay";
    v1.until("/v1/findings", |findings| has_row(findings, is_delayed)).await;

    v1.rejects(422, "POST /v1/pins", &json!({ "partition": 0, "pinned": true }), "requires the field `topic`").await;
    v1.expect(200, "POST /v1/pins", &json!({ "topic": "t", "pinned": true })).await;
    assert_eq!(column(&v1.get("/v1/pins").await, "/partition"), json!([0, 1, 2, 3]));

    for request in ["POST /v1/rebalance/plan", "POST /v1/rebalance"] {
        v1.rejects(422, request, &json!({ "traffic": true, "leaders_only": true }), "only one of the fields").await;
        let response = v1.expect(200, request, &json!({})).await;
        assert_eq!(response["overridden_pins"][0]["topic"], "t", "{request}: {response}");
    }
    assert_eq!(column(&v1.get("/v1/operations").await, "/automatic"), json!([false]));
}
