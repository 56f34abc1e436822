//! Resets and deletions of consumer groups through `/v1`, from any node.
use node::client::{Client, Member};
use serde_json::{Value, json};

use crate::cluster::inspecting::with_records;
use crate::cluster::v1::{V1, column};
use crate::cluster::world::World;

const RESET: &str = "POST /v1/groups/g/reset";

async fn committed(v1: &V1) -> Value {
    column(&v1.get("/v1/groups/g").await["partitions"], "/committed")
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_resets_a_group_and_a_dry_run_changes_nothing() {
    let world = World::new(3, 3);
    let nodes = with_records(&world).await;
    let v1 = V1::of(&nodes[0]).await;
    v1.expect(200, RESET, &json!({ "topic": "t", "position": "latest", "dry_run": true })).await;
    v1.rejects(404, "GET /v1/groups/g", &Value::Null, "no group").await;

    let moved = v1.expect(200, RESET, &json!({ "topic": "t", "partitions": [1], "position": "2" })).await;
    assert_eq!(moved, json!([{ "topic": "t", "partition": 1, "before": null, "after": 2 }]));
    v1.expect(200, RESET, &json!({ "position": "earliest" })).await;
    assert_eq!(committed(&v1).await, json!([0]), "without a topic, only partitions with an offset move");

    for (node, (position, after)) in nodes.iter().zip([("4", [4, 3]), ("-1", [4, 2]), ("1h", [5, 3])]) {
        V1::of(node).await.expect(200, RESET, &json!({ "topic": "t", "position": position })).await;
        assert_eq!(committed(&v1).await, json!(after), "{position}");
    }

    let planned = v1.expect(200, RESET, &json!({ "position": "0", "dry_run": true })).await;
    assert_eq!((column(&planned, "/before"), column(&planned, "/after")), (json!([5, 3]), json!([0, 0])));
    v1.expect(200, "DELETE /v1/groups/g", &json!({ "dry_run": true })).await;
    assert_eq!(committed(&v1).await, json!([5, 3]));

    v1.expect(200, "DELETE /v1/groups/g", &json!({})).await;
    v1.rejects(404, "DELETE /v1/groups/g", &json!({}), "no group").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_reset_or_deletion_says_why_and_keeps_the_offsets() {
    let world = World::new(1, 1);
    let nodes = with_records(&world).await;
    let v1 = V1::of(&nodes[0]).await;
    v1.rejects(404, RESET, &json!({ "position": "0" }), "no group").await;
    v1.expect(200, RESET, &json!({ "topic": "t", "position": "1" })).await;

    for (status, body, text) in [
        (409, json!({ "position": "6" }), "offset 6 is past the end of topic t, which is 5"),
        (409, json!({ "position": "0", "partitions": [2] }), "no offsets for the selected partitions"),
        (404, json!({ "position": "0", "topic": "none" }), "no topic none"),
        (404, json!({ "position": "0", "topic": "t", "partitions": [0, 2] }), "no partition 2"),
        (422, json!({ "position": "soon" }), "a time ago such as 2h"),
        (422, json!({ "topic": "t" }), "position"),
    ] {
        v1.rejects(status, RESET, &body, text).await;
    }
    let long_id = format!("POST /v1/groups/{}/reset", "g".repeat(model::limits::GROUP_ID_BYTES_MAX + 1));
    v1.rejects(400, &long_id, &json!({ "topic": "t", "position": "0" }), "the id of a new group").await;

    let client = Client::new(&nodes[0].addresses().kafka.to_string());
    Member::new(client, "g", "t").await.unwrap().heartbeat().await.unwrap();
    v1.rejects(409, RESET, &json!({ "position": "0" }), "group g has 1 member").await;
    v1.rejects(409, "DELETE /v1/groups/g", &json!({}), "group g has 1 member").await;
    assert_eq!(committed(&v1).await, json!([1, 1]));
}
