//! Single records and messages through `/v1` and the console: they land where a client's would, under the same rules.
use std::net::SocketAddr;

use harness::nats::{Message, Nats};
use serde_json::{Value, json};
use wire::kafka::Batch;
use wire::kafka::batch::Record;

use crate::cluster::admin::{ask, change, fetch};
use crate::cluster::world::{World, read_request, ready, topic};
use crate::support::node::start_with_protocols;

/// Kafka's own tests give this key the hash 479,470,107, which leaves 3 when divided by 4.
const KEY_OF_PARTITION_3: &str = "abc";

async fn post(admin: SocketAddr, page: &str, body: Value) -> (u16, Value) {
    let (status, _, answer) = change(admin, page, &body.to_string()).await;
    (status, serde_json::from_str(&answer).expect("JSON"))
}

/// Confirms an action of the console, and gives the status and the page.
pub async fn confirm(admin: SocketAddr, action: &str) -> (u16, String) {
    let head = format!("POST /console/{action} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nHX-Request: true");
    let form = "Content-Type: application/x-www-form-urlencoded\r\nContent-Length: 7\r\n\r\nstep=do";
    let (status, _, page) = ask(admin, &format!("{head}\r\n{form}")).await;
    (status, page)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyed_record_lands_in_its_keys_partition_from_any_node() {
    let world = World::new(3, 3);
    let nodes = world.found().await;
    let handles: Vec<_> = nodes.iter().map(|node| node.handles()).collect();
    let partitions = topic(&handles, "users", 4, 1).await;

    for (offset, node) in nodes.iter().enumerate() {
        let record = json!({ "key": KEY_OF_PARTITION_3, "value": "v1", "headers": { "from": "script" } });
        let produced = post(node.addresses().admin, "/v1/topics/users/records", record).await;
        assert_eq!(produced, (200, json!({ "partition": 3, "offset": offset })));
    }
    let admin = nodes[0].addresses().admin;
    let (_, page) = confirm(admin, &format!("produce?topic=users&key={KEY_OF_PARTITION_3}&body=console")).await;
    assert!(page.contains("Produced at offset 3."), "{page}");
    let tombstone = json!({ "partition": 3, "key": "/w==", "value": null, "encoding": "base64" });
    assert_eq!(post(admin, "/v1/topics/users/records", tombstone).await.1["offset"], 4);

    let mut records: Vec<Record> = Vec::new();
    for handles in handles {
        let Ok(read) = handles.log.read(read_request(partitions[3], 0)).await else { continue };
        for mut stored in read.batches {
            records.extend(Batch::take(&mut stored.bytes).unwrap().records(1 << 20).unwrap().map(Result::unwrap));
        }
    }
    let values: Vec<_> = records.iter().map(|record| record.value.as_deref()).collect();
    assert_eq!(values, [Some(&b"v1"[..]), Some(b"v1"), Some(b"v1"), Some(b"console"), None]);
    let header = records[0].headers.clone().next().expect("a header");
    assert_eq!((header.key, header.value), ("from".into(), Some("script".into())));
    assert_eq!(records[4].key.as_deref(), Some(&[0xff][..]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tombstone_reaches_every_partition_of_a_compacted_topic() {
    let world = World::new(1, 1);
    let node = world.start(1).await;
    ready(node.handles()).await;
    topic(&[node.handles()], "users", 4, 1).await;
    let admin = node.addresses().admin;
    let route = "/v1/topics/users/records";
    let tombstone = json!({ "key": KEY_OF_PARTITION_3, "value": null });
    assert_eq!(post(admin, route, tombstone.clone()).await, (200, json!({ "partition": 3, "offset": 0 })));

    assert_eq!(post(admin, "/v1/configs", json!({ "set": { "log.cleanup.policy": "compact" } })).await.0, 200);
    let everywhere = json!({ "partition": 3, "offset": 1, "other_partitions": [0, 1, 2] });
    assert_eq!(post(admin, route, tombstone).await, (200, everywhere));
    let (_, page) = confirm(admin, "produce?topic=users&key=k&content=null%20(tombstone)").await;
    assert!(page.contains("Produced a tombstone to each of the 4 partitions."), "{page}");

    for (partition, offset) in [2, 2, 2, 3].into_iter().enumerate() {
        let chosen = json!({ "partition": partition, "key": "k", "value": null });
        assert_eq!(post(admin, route, chosen).await, (200, json!({ "partition": partition, "offset": offset })));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_record_and_a_dry_run_append_nothing() {
    let world = World::new(1, 1);
    let node = world.start(1).await;
    ready(node.handles()).await;
    topic(&[node.handles()], "t", 2, 1).await;
    node.handles().groups.coordinator("g").await.expect("the topic of the offsets exists");
    let admin = node.addresses().admin;
    assert_eq!(post(admin, "/v1/configs", json!({ "set": { "log.cleanup.policy": "compact" } })).await.0, 200);

    for (topic, record, status, reason) in [
        ("none", json!({ "key": "k", "value": "" }), 404, "no topic none"),
        ("t", json!({ "key": "k", "value": "", "partition": 2 }), 404, "no partition 2"),
        ("t", json!({ "key": "k", "value": "", "partition": -1 }), 404, "no partition -1"),
        ("__consumer_offsets", json!({ "key": "k", "value": "" }), 403, "is internal"),
        ("t", json!({ "value": "" }), 422, "needs a key"),
        ("t", json!({ "key": "k" }), 422, "missing field `value`"),
        ("t", json!({ "key": "k", "value": "v".repeat(60 << 10) }), 422, "exceeds the limit of 61440"),
        ("t", json!({ "key": "?", "value": "", "encoding": "base64" }), 422, "key is not base64"),
    ] {
        let (got, problem) = post(admin, &format!("/v1/topics/{topic}/records"), record).await;
        assert!(got == status && problem["detail"].as_str().unwrap().contains(reason), "{reason}: {problem}");
    }

    for (dry_run, offset) in [(true, Value::Null), (false, json!(0))] {
        let record = json!({ "key": "k", "value": "", "partition": 0, "dry_run": dry_run });
        let produced = post(admin, "/v1/topics/t/records", record).await;
        assert_eq!(produced, (200, json!({ "partition": 0, "offset": offset })));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_reaches_its_queues_unless_it_is_rejected_or_a_dry_run() {
    let world = World::new(1, 1);
    let node = world.start(1).await;
    ready(node.handles()).await;
    let admin = node.addresses().admin;
    for (page, declaration) in [
        ("/v1/queues", json!({ "name": "jobs" })),
        ("/v1/queues", json!({ "name": "full", "arguments": { "x-max-length": 0, "x-overflow": "reject-publish" } })),
        ("/v1/exchanges", json!({ "name": "inner", "type": "fanout", "internal": true })),
        ("/v1/bindings", json!({ "source": "inner", "destination": "jobs" })),
        ("/v1/bindings", json!({ "source": "amq.topic", "destination": "jobs", "key": "a.#" })),
    ] {
        assert_eq!(post(admin, page, declaration).await.0, 200, "{page}");
    }

    for (mut message, status, reason) in [
        (json!({ "exchange": "none" }), 404, "no exchange 'none'"),
        (json!({ "vhost": "none", "routing_key": "jobs" }), 404, "in vhost 'none'"),
        (json!({ "exchange": "inner" }), 403, "internal exchange 'inner'"),
        (json!({ "routing_key": "jobs", "properties": { "user_id": "guest" } }), 403, "no user is authenticated"),
        (json!({ "routing_key": "jobs", "properties": { "expiration": "soon" } }), 422, "invalid expiration"),
        (json!({ "routing_key": "k".repeat(256) }), 422, "255 bytes"),
        (json!({ "routing_key": "nowhere" }), 409, "cannot be routed to any queue"),
        (json!({ "routing_key": "nowhere", "dry_run": true }), 409, "cannot be routed to any queue"),
        (json!({ "routing_key": "full" }), 409, "the queue is full"),
    ] {
        message["body"] = "refused".into();
        let (got, problem) = post(admin, "/v1/messages", message).await;
        assert!(got == status && problem["detail"].as_str().unwrap().contains(reason), "{reason}: {problem}");
    }
    assert!(confirm(admin, "publish?exchange=inner&body=refused").await.1.contains("internal exchange"));

    for dry_run in [true, false] {
        let message = json!({
            "exchange": "amq.topic", "routing_key": "a.b", "properties": { "headers": { "n": 1 } },
            "body": "/w==", "body_encoding": "base64", "dry_run": dry_run,
        });
        assert_eq!(post(admin, "/v1/messages", message).await, (200, json!({ "queues": ["jobs"] })));
    }
    assert!(confirm(admin, "publish?key=jobs&body=console").await.1.contains("Published to 1 queue."));

    let stored: Vec<Value> = serde_json::from_str(&fetch(admin, "/v1/queues/jobs/messages?body=true").await.2).unwrap();
    assert_eq!(stored.iter().map(|message| &message["body"]).collect::<Vec<_>>(), ["/w==", "console"]);
    assert_eq!(stored[0]["properties"], json!({ "headers": { "n": 1 } }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_a_stream_rejects_is_a_conflict() {
    let node = start_with_protocols().await;
    let mut client = Nats::anonymous(node.running.nats_address().unwrap()).unwrap();
    client.ask("STREAM.CREATE.KV_x", &json!({"subjects": ["$KV.x.>"], "max_msgs_per_subject": 1}));
    client.ask("STREAM.CREATE.full", &json!({"subjects": ["full"], "max_msgs": 1, "discard": "new"}));
    client.request(Message::new("full", "1")).unwrap();

    let admin = node.running.addresses().admin;
    for (topic, dry_run) in [("KV_x", true), ("KV_x", false), ("full", false)] {
        let record = json!({ "key": "k", "value": "v", "dry_run": dry_run });
        let (status, problem) = post(admin, &format!("/v1/topics/{topic}/records"), record).await;
        assert_eq!(status, 409, "{topic}: {problem}");
    }
}
