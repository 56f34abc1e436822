//! Logs, records, findings and history through `/v1`, from nodes that do not lead them.
use node::Node;
use serde_json::{Value, json};

use crate::cluster::v1::{V1, column};
use crate::cluster::world::{World, append, topic};

/// A topic `t` whose partition 0 holds a0 to a4, and whose partition 1 holds b0 to b2. Each has one replica.
pub async fn with_records(world: &World) -> Vec<Node> {
    let nodes = world.found().await;
    let handles: Vec<_> = nodes.iter().map(|node| node.handles()).collect();
    let partitions = topic(&handles, "t", 2, 1).await;
    for (partition, prefix, count) in [(partitions[0], "a", 5), (partitions[1], "b", 3)] {
        for offset in 0..count {
            append(&handles, partition, &format!("{prefix}{offset}")).await;
        }
    }
    nodes
}

/// Follows a search to its end.
async fn search(v1: &V1, query: &str) -> String {
    let mut values = Vec::new();
    let mut resume = String::new();
    loop {
        let step = v1.get(&format!("/v1/topics/t/records?{query}&resume={resume}")).await;
        values.extend(step["records"].as_array().unwrap().iter().map(|row| row["value"].as_str().unwrap().to_owned()));
        match step["resume"].as_str() {
            Some(token) => resume = token.to_owned(),
            None => return values.join(" "),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_searches_follows_and_shows_records() {
    let world = World::new(3, 3);
    let nodes = with_records(&world).await;
    for node in &nodes {
        let v1 = V1::of(node).await;
        assert_eq!(search(&v1, "limit=2").await, "a0 a1 a2 a3 a4 b0 b1 b2");
        assert_eq!(search(&v1, "value=1&limit=1").await, "a1 b1");
        assert_eq!(search(&v1, "from=-2").await, "a3 a4 b1 b2");
        assert_eq!(search(&v1, "partition=0&from=4").await, "a4");
        assert_eq!(search(&v1, "from=1h").await, "", "the records are from 1970");
    }

    let v1 = V1::of(&nodes[0]).await;
    assert_eq!(column(&v1.get("/v1/topics/t/records?limit=2").await["records"], "/value"), json!(["a0", "a1"]));
    let newest = v1.get("/v1/topics/t/tail").await;
    assert_eq!((newest["records"].as_array().unwrap().len(), &newest["resume"]), (8, &json!("5,3")));

    let record = json!({ "partition": 1, "key": "k", "value": "x".repeat(200), "headers": { "from": "test" } });
    v1.expect(200, "POST /v1/topics/t/records", &record).await;
    let newer = v1.get("/v1/topics/t/tail?resume=5,3").await;
    assert_eq!(column(&newer["records"], "/value"), json!(["x".repeat(160) + "…"]));
    for (query, count) in [("key=k", 1), ("header=from", 1), ("header=from=es", 1), ("header=from=no", 0)] {
        assert_eq!(search(&v1, query).await.split_whitespace().count(), count, "{query}");
    }

    let whole = v1.get("/v1/topics/t/partitions/1/records/3").await;
    assert_eq!((&whole["value"], &whole["headers"]), (&record["value"], &json!([{ "name": "from", "value": "test" }])));
    assert_eq!(whole["amqp"][1], json!({ "name": "routing key", "value": "t" }));
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_and_findings_show_a_lost_leader_as_unknown() {
    let world = World::new(3, 3);
    let mut nodes = with_records(&world).await;
    let v1 = V1::of(&nodes[0]).await;
    let logs = v1.get("/v1/logs?topic=t&position=-4").await;
    assert_eq!((column(&logs, "/state/end"), column(&logs, "/state/offset")), (json!([5, 3]), json!([1, 0])));
    let all = v1.get("/v1/logs").await;
    assert_eq!(column(&all, "/topic"), json!([null, "t", "t"]));
    assert_eq!(all[0]["state"]["replicas"].as_array().unwrap().len(), 3, "{all}");
    v1.until("/v1/findings", |findings| *findings == json!([{ "kind": "one_replica", "topics": ["t"] }])).await;

    let leader = logs[0]["leader"].as_u64().unwrap();
    nodes.remove(leader as usize - 1).stop().await;
    let v1 = V1::of(&nodes[0]).await;
    let wanted = [json!({ "kind": "node_down", "node": leader }), json!({ "kind": "leaderless", "partitions": 1 })];
    v1.until("/v1/findings", |findings| wanted.iter().all(|one| findings.as_array().unwrap().contains(one))).await;

    assert_eq!(column(&v1.get("/v1/logs?topic=t").await, "/state/end"), json!([null, 3]));
    assert_eq!(v1.get("/v1/history").await["partial"], true);
    v1.rejects(503, "GET /v1/topics/t/records", &Value::Null, "no leader").await;
    v1.rejects(503, "GET /v1/topics/t/partitions/0/records/0", &Value::Null, "no leader").await;
    v1.rejects(503, "POST /v1/groups/g/reset", &json!({ "topic": "t", "position": "0" }), "t-0 did not respond").await;
    assert_eq!(crate::cluster::admin::fetch(nodes[0].addresses().admin, "/console/record?topic=t").await.0, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_shows_what_was_written_and_what_waits() {
    let world = World::new(1, 1);
    let nodes = with_records(&world).await;
    let v1 = V1::of(&nodes[0]).await;
    v1.expect(200, "POST /v1/groups/g/reset", &json!({ "topic": "t", "position": "1" })).await;
    v1.expect(200, "POST /v1/queues", &json!({ "name": "q" })).await;
    v1.expect(200, "POST /v1/messages", &json!({ "routing_key": "q", "body": "job" })).await;

    let last = |history: &Value| history["points"].as_array().unwrap().last().cloned().unwrap_or_default();
    for (query, waiting) in [("group=g", 6.0), ("topic=t", 6.0), ("queue=q", 1.0), ("topic=q", 1.0), ("", 7.0)] {
        v1.until(&format!("/v1/history?{query}"), |history| last(history)["waiting"] == waiting).await;
    }
    let day = v1.get("/v1/history?topic=t&span=day").await;
    assert_eq!((&day["step_ms"], &day["partial"]), (&json!(300_000), &json!(false)));
    assert!(day["points"].as_array().unwrap().iter().any(|point| point["written"].as_f64() > Some(0.0)), "{day}");

    let findings = v1.get("/v1/findings").await;
    assert_eq!(column(&findings, "/kind"), json!(["group_behind", "unconsumed"]));
    assert_eq!((&findings[0]["lag"]["records"], &findings[1]["queue"]), (&json!(6), &json!("q")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_query_is_400_and_a_missing_thing_404() {
    let world = World::new(1, 1);
    let nodes = with_records(&world).await;
    let v1 = V1::of(&nodes[0]).await;
    for (status, page, text) in [
        (404, "topics/none/records", "no topic none"),
        (404, "topics/t/records?partition=2", "no partition 2"),
        (400, "topics/t/records?partition=-1", "partition"),
        (400, "topics/t/records?from=soon", "a time ago such as 2h"),
        (400, "topics/t/records?resume=x", "invalid resume token"),
        (400, "topics/t/records?resume=-1,0", "invalid resume token"),
        (400, "topics/t/records?partition=1&resume=0,3", "invalid resume token"),
        (400, "topics/t/records?colour=red", "colour"),
        (400, &format!("topics/t/records?key={}", "k".repeat(5_000)), "4096 bytes"),
        (404, "topics/t/tail?partition=2", "no partition 2"),
        (400, "topics/t/tail?resume=1,x", "invalid resume token"),
        (404, "topics/t/partitions/0/records/5", "no record at offset 5"),
        (404, "topics/t/partitions/0/records/-9223372036854775808", "no record"),
        (404, "topics/t/partitions/2/records/0", "no partition 2"),
        (400, "topics/t/partitions/0/records/first", "first"),
        (404, "logs?topic=none", "no topic none"),
        (400, "logs?position=12:00", "expected earliest"),
        (404, "history?group=none", "no group"),
        (404, "history?queue=none", "no queue none"),
        (400, "history?topic=t&group=g", "only one"),
        (400, "history?span=week", "week"),
        (404, "queues/none/cursor", "no queue none"),
        (400, "queues/none/cursor?from=x", "from"),
        (404, "queues/none/dead-letters", "no queue none"),
    ] {
        v1.rejects(status, &format!("GET /v1/{page}"), &Value::Null, text).await;
    }
}
