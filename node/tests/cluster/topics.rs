//! Topics are created, configured and deleted through `/v1`.
use serde_json::{Value, json};

use crate::cluster::v1::{V1, column};
use crate::cluster::world::{World, eventually};

const CONFIGURE: &str = "POST /v1/topics/t/configs";

/// The configs that are set on the topic `t`.
async fn set_configs(v1: &V1) -> Value {
    let all = v1.get("/v1/topics/t/configs").await;
    let set = all.as_array().unwrap().iter().filter(|config| config["set"] == true);
    set.map(|config| (config["key"].as_str().unwrap(), config["value"].clone())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_is_created_configured_and_deleted_and_rejections_change_nothing() {
    let world = World::new(1, 1);
    let nodes = world.found().await;
    let v1 = V1::of(&nodes[0]).await;
    v1.expect(200, "POST /v1/topics", &json!({ "name": "planned", "dry_run": true })).await;
    let wanted = json!({ "name": "t", "partitions": 2, "configs": { "retention.ms": "1h" } });
    let created = v1.expect(200, "POST /v1/topics", &wanted).await;
    assert_eq!(created, json!({ "name": "t", "partitions": 2, "replicas": 1 }));

    v1.expect(200, CONFIGURE, &json!({ "unset": ["retention.ms"], "dry_run": true })).await;
    for (status, request, body, text) in [
        (409, "POST /v1/topics", wanted, "already exists"),
        (422, "POST /v1/topics", json!({ "name": "a b" }), "a b"),
        (422, "POST /v1/topics", json!({ "name": "u", "partitions": 0 }), "partitions"),
        (422, "POST /v1/topics", json!({ "name": "u", "configs": { "retention.ms": "1M" } }), "minutes or months"),
        (422, CONFIGURE, json!({ "set": { "retention.bytes": "1MB", "colour": "red" } }), "colour"),
        (422, CONFIGURE, json!({ "set": { "retention.ms": "1" }, "unset": ["retention.ms"] }), "both set and unset"),
        (404, "POST /v1/topics/none/configs", json!({}), "none"),
        (404, "GET /v1/topics/none/configs", Value::Null, "no topic none"),
        (404, "DELETE /v1/topics/none", json!({}), "no topic none"),
        (422, "DELETE /v1/topics/t", json!({ "dry_run": true }), "dry_run"),
    ] {
        v1.rejects(status, request, &body, text).await;
    }
    assert_eq!(column(&v1.get("/v1/topics").await, "/name"), json!(["t"]));
    assert_eq!(set_configs(&v1).await, json!({ "retention.ms": "3600000" }));

    let change = json!({ "set": { "retention.bytes": "10MB" }, "unset": ["retention.ms"] });
    assert_eq!(column(&v1.expect(200, CONFIGURE, &change).await, "/after"), json!(["10000000", null]));
    assert_eq!(set_configs(&v1).await, json!({ "retention.bytes": "10000000" }));

    v1.expect(200, "DELETE /v1/topics/t", &json!({})).await;
    assert_eq!(v1.get("/v1/topics").await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn two_replicas_become_three_by_the_config_file_unless_the_cluster_is_set_otherwise() {
    let world = World::new(3, 3);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let mut config = world.config(id);
        config.raft.three_replicas_for_two = true;
        nodes.push(world.start_with(config).await.unwrap());
    }
    eventually("all nodes are registered", || nodes[0].handles().image().nodes.len() == 3).await;
    let v1 = V1::of(&nodes[0]).await;
    let replicas_of = async |name: &str, asked: i16| {
        let wanted = json!({ "name": name, "partitions": 1, "replicas": asked });
        v1.expect(200, "POST /v1/topics", &wanted).await["replicas"].clone()
    };
    assert_eq!(replicas_of("one", 1).await, 1);
    assert_eq!(replicas_of("raised", 2).await, 3);

    v1.expect(200, "POST /v1/configs", &json!({ "set": { "three.replicas.for.two.enable": "false" } })).await;
    assert_eq!(replicas_of("two", 2).await, 2);
    let finding = json!({ "kind": "two_replicas", "topics": ["two"] });
    v1.until("/v1/findings", |findings| findings.as_array().unwrap().contains(&finding)).await;
}
