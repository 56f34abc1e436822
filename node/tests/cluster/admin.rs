//! The HTTP port: responses match the OpenAPI document, requests are counted in metrics, and errors are explained.
use std::net::SocketAddr;
use std::time::Duration;

use crate::cluster::world::{World, ready};
use model::PartitionIndex;
use model::assign::TopicPartition;
use model::coordinator::{Command, Commit, Offset, Reply, Who};
use node::access::{Caller, Permit};
use node::groups::CoordinatorError;
use node::handles::NodeHandles;
use node::platform::formats::Formats;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

async fn get(address: SocketAddr, page: &str) -> String {
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let request = format!("GET {page} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_measured_by_page_and_strange_ones_together() {
    let world = World::new(1, 1);
    let node = world.start(1).await;
    ready(node.handles()).await;
    let admin = node.addresses().admin;
    for _ in 0..2 {
        assert!(get(admin, "/readyz").await.starts_with("HTTP/1.1 200"));
    }
    for page in ["/nowhere", "/metrics/../secret"] {
        let answer = get(admin, page).await;
        assert!(
            answer.starts_with("HTTP/1.1 404") && answer.contains("the available paths are /jsz /livez /metrics"),
            "{answer}"
        );
    }
    model::invariants::count(model::invariants::InvariantId::OffsetsDense);
    let metrics = get(admin, "/metrics").await;
    assert!(metrics.contains("flotilla_broken_invariants 1\n"), "{metrics}");
    for (page, count) in [("/readyz", 2), ("other", 2)] {
        let line = format!("flotilla_request_seconds_count{{protocol=\"admin\",api=\"{page}\"}} {count}");
        assert!(metrics.contains(&line), "{line} is not in {metrics}");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_report_their_state_and_their_formats() {
    let mut world = World::new(3, 3);
    world.formats.insert(3, Formats::PREVIOUS);
    let nodes = world.found().await;
    let until = tokio::time::Instant::now() + crate::cluster::world::WAIT_TIMEOUT;
    let all = loop {
        let all: Value = serde_json::from_str(&fetch(nodes[0].addresses().admin, "/v1/nodes").await.2).unwrap();
        if all[1]["state"].is_object() && all[2]["state"].is_object() {
            break all;
        }
        assert!(tokio::time::Instant::now() < until, "{all}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    assert_eq!(all[1]["state"]["version"], env!("CARGO_PKG_VERSION"));
    assert!(all[1]["state"]["memory_bytes"].as_u64() > Some(1 << 20), "{all}");
    assert!(all[1]["formats"]["newest"] == 21 && all[2]["formats"]["newest"] == 20, "{all}");
}

/// Sends a request and gives status, media type and body.
pub async fn ask(address: SocketAddr, request: &str) -> (u16, String, String) {
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let field =
        |name: &str| head.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim().to_owned();
    (head[9..12].parse().unwrap(), field("content-type:"), body.to_owned())
}

pub async fn fetch(address: SocketAddr, page: &str) -> (u16, String, String) {
    ask(address, &format!("GET {page} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")).await
}

pub async fn change(address: SocketAddr, page: &str, body: &str) -> (u16, String, String) {
    send(address, "POST", page, body).await
}

pub async fn send(address: SocketAddr, method: &str, page: &str, body: &str) -> (u16, String, String) {
    let length = body.len();
    let head =
        format!("{method} {page} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Type: application/json");
    ask(address, &format!("{head}\r\nContent-Length: {length}\r\n\r\n{body}")).await
}

/// Checks a value against a schema of the OpenAPI document. The error says where they differ.
pub fn check(document: &Value, schema: &Value, value: &Value, at: &str) -> Result<(), String> {
    let wrong = |why: &str| Err(format!("{at}: {why}: {value} is not {schema}"));
    if schema.as_object().is_some_and(|anything| anything.is_empty()) {
        return Ok(());
    }
    if let Some(name) = schema["$ref"].as_str() {
        return check(document, document.pointer(&name[1..]).ok_or("no such schema")?, value, at);
    }
    if let Some(choices) = schema["oneOf"].as_array().or(schema["anyOf"].as_array()) {
        let fits = choices.iter().any(|choice| check(document, choice, value, at).is_ok());
        return if fits { Ok(()) } else { wrong("fits none") };
    }
    if let Some(parts) = schema["allOf"].as_array() {
        return check(document, &merged(document, parts), value, at);
    }
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    let types = &schema["type"];
    let right = types == kind || types.as_array().is_some_and(|types| types.iter().any(|one| one == kind));
    if !right {
        return wrong("another type");
    }
    for (place, item) in value.as_array().into_iter().flatten().enumerate() {
        check(document, &schema["items"], item, &format!("{at}/{place}"))?;
    }
    let Some(fields) = value.as_object() else { return Ok(()) };
    for name in schema["required"].as_array().into_iter().flatten() {
        if !fields.contains_key(name.as_str().unwrap_or_default()) {
            return wrong(&format!("{name} is missing"));
        }
    }
    for (name, field) in fields {
        match schema["properties"].get(name).or(schema.get("additionalProperties")) {
            Some(schema) => check(document, schema, field, &format!("{at}/{name}"))?,
            None => return wrong(&format!("{name} is not described")),
        }
    }
    Ok(())
}

/// One schema with the fields of all `parts`, which describe objects.
fn merged(document: &Value, parts: &[Value]) -> Value {
    let mut properties = serde_json::Map::new();
    let mut required = Vec::new();
    for part in parts {
        let part = part["$ref"].as_str().and_then(|name| document.pointer(&name[1..])).unwrap_or(part);
        let part = part["allOf"].as_array().map_or_else(|| part.clone(), |nested| merged(document, nested));
        properties.extend(part["properties"].as_object().cloned().unwrap_or_default());
        required.extend(part["required"].as_array().cloned().unwrap_or_default());
    }
    serde_json::json!({ "type": "object", "properties": properties, "required": required })
}

/// Makes a consumer group that has read one partition of `t`.
async fn commit(handles: &NodeHandles) {
    let topic_partition =
        TopicPartition { topic: handles.image().topic("t").unwrap().id, partition: PartitionIndex(0) };
    let metadata = String::new();
    let offset =
        Offset { offset: 0, leader_epoch: -1, metadata, retention_ms: None, committed_ms: 0, name: "t".to_owned() };
    let who = Who { group: "g".to_owned(), generation: -1, ..Who::default() };
    handles.groups.coordinator("g").await.unwrap();
    let commit = || Command::Commit(Commit { who: who.clone(), offsets: vec![(topic_partition, offset.clone())] });
    let mut committed = handles.groups.group_command("g", Permit::node(commit())).await;
    // A new coordinator responds with `Loading` until it has loaded the committed offsets.
    while committed == Err(CoordinatorError::Loading) {
        tokio::time::sleep(Duration::from_millis(10)).await;
        committed = handles.groups.group_command("g", Permit::node(commit())).await;
    }
    assert_eq!(committed, Ok(Reply::Done(Ok(()))));
}

/// Makes a queue with an argument, an exchange and a binding.
async fn declare(admin: SocketAddr) {
    for (page, body) in [
        ("/v1/queues", "{\"name\":\"q\",\"arguments\":{\"x-message-ttl\":5}}"),
        ("/v1/exchanges", "{\"name\":\"x\",\"type\":\"topic\",\"arguments\":{\"alternate-exchange\":\"y\"}}"),
        ("/v1/bindings", "{\"source\":\"x\",\"destination\":\"q\",\"key\":\"a.#\"}"),
    ] {
        let (status, _, answer) = change(admin, page, body).await;
        assert_eq!(status, 200, "{page}: {answer}");
    }
    let described = fetch(admin, "/v1/queues").await.2;
    assert!(described.contains("\"x-message-ttl\":5") && described.contains("\"topic\":\"q\""), "{described}");
    let standing =
        async || serde_json::from_str::<Value>(&fetch(admin, "/v1/queues").await.2).unwrap()[0]["standing"].clone();
    while standing().await.is_null() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(standing().await["counts"]["ready"], 0);
    let bindings = fetch(admin, "/v1/bindings").await.2;
    assert!(bindings.contains("\"key\":\"a.#\"") && bindings.contains("\"destination_type\":\"queue\""), "{bindings}");
    for list in ["/v1/queues", "/v1/bindings"] {
        for (query, count) in [("queue=q", 1), ("vhost=%2F&queue=q", 1), ("queue=x", 0), ("vhost=v&queue=q", 0)] {
            let rows: Vec<Value> = serde_json::from_str(&fetch(admin, &format!("{list}?{query}")).await.2).unwrap();
            assert_eq!(rows.len(), count, "{list}?{query}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_answer_is_what_the_document_says() {
    let world = World::new(1, 1);
    let node = world.start(1).await;
    ready(node.handles()).await;
    crate::cluster::world::topic(&[node.handles()], "t", 2, 1).await;
    commit(node.handles()).await;
    let admin = node.addresses().admin;
    declare(admin).await;
    let document: Value = serde_json::from_str(&fetch(admin, "/v1/openapi.json").await.2).unwrap();
    assert_eq!(change(admin, "/v1/topics/t/partitions/0/replicas", "{\"nodes\":[1]}").await.0, 200);
    let mut seen = 0;
    for (path, methods) in document["paths"].as_object().unwrap() {
        let filled =
            path.replace("{topic}", "t").replace("{partition}", "1").replace("{node}", "1").replace("{id}", "1");
        let filled = filled.replace("{verb}", "pause").replace("{group}", "g").replace("{index}", "0");
        let filled = filled.replace("{offset}", "0").replace("{user}", "ann");
        let filled = filled.replace("/migrations/{name}", "/migrations/none");
        let filled = filled
            .replace("{queue}", if path.ends_with("{queue}") { "none" } else { "q" })
            .replace("{exchange}", "none")
            .replace("{vhost}", "none");
        for (method, described) in methods.as_object().unwrap() {
            let (status, media, body) = match method.as_str() {
                "get" => fetch(admin, &filled).await,
                // The later routes need the topic and the group.
                "delete" if path.ends_with("{topic}") => send(admin, "DELETE", "/v1/topics/none", "{}").await,
                "delete" if path.ends_with("{group}") => send(admin, "DELETE", &filled, "{\"dry_run\":true}").await,
                "delete" => send(admin, "DELETE", &filled, "{}").await,
                "put" => send(admin, "PUT", &filled, "{}").await,
                // A single node cannot hand anything over, so some requests are rejected. Rejections must match the
                // schema too.
                _ if path.ends_with("/seek") => change(admin, &filled, "{\"to\":\"start\"}").await,
                _ if path.ends_with("/records") => change(admin, &filled, "{\"value\":\"v\"}").await,
                _ if path == "/v1/messages" => change(admin, &filled, "{\"routing_key\":\"q\",\"body\":\"b\"}").await,
                _ if path.ends_with("/leader") => change(admin, &filled, "{\"node\":1}").await,
                _ if path == "/v1/configs" => change(admin, &filled, "{\"set\":{\"num.partitions\":\"5\"}}").await,
                _ if path.ends_with("/replicas") => change(admin, &filled, "{\"nodes\":[1]}").await,
                _ => change(admin, &filled, "{}").await,
            };
            assert!(status < 500, "{method} {path}: {status} {body}");
            let answer = &described["responses"];
            let answer = answer.get(status.to_string()).unwrap_or(&answer["default"]);
            let (media, _) = media.split_once(';').unwrap_or((&media, ""));
            let schema = &answer["content"][media]["schema"];
            assert!(schema.is_object(), "{method} {path}: {status} {media} is not described");
            if media.ends_with("json") {
                let value: Value = serde_json::from_str(&body).unwrap();
                check(&document, schema, &value, path).unwrap();
            }
            seen += 1;
        }
    }
    assert_eq!(seen, 139, "a page more or less: say so here");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_request_is_answered_with_a_problem_document() {
    let world = World::new(1, 1);
    let node = world.start(1).await;
    ready(node.handles()).await;
    let admin = node.addresses().admin;
    let plain = |page: &str| {
        format!("POST {page} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
    };
    let answers = [
        (404, fetch(admin, "/v1/operations/7").await),
        (400, fetch(admin, "/v1/operations/many").await),
        (404, fetch(admin, "/nowhere").await),
        (405, ask(admin, &plain("/v1/nodes")).await),
        (415, ask(admin, &plain("/v1/nodes/1/drain")).await),
        (422, change(admin, "/v1/nodes/1/drain", "{\"dry\":true}").await),
        (400, change(admin, "/v1/nodes/1/drain", "{").await),
        (404, change(admin, "/v1/nodes/9/drain", "{}").await),
        (404, send(admin, "DELETE", "/v1/nodes/9", "{}").await),
        (409, send(admin, "DELETE", "/v1/nodes/1", "{}").await),
        (409, change(admin, "/v1/nodes/1/drain", "{}").await),
        (409, change(admin, "/v1/nodes/1/undrain", "{}").await),
        (404, change(admin, "/v1/groups/none/rebalance", "{}").await),
        (404, send(admin, "DELETE", "/v1/queues/none", "{}").await),
        (404, fetch(admin, "/v1/queues/none/messages").await),
        (400, fetch(admin, "/v1/queues/none/messages?limit=many").await),
        (404, change(admin, "/v1/queues/none/purge", "{}").await),
        (422, change(admin, "/v1/queues/none/seek", "{\"to\":\"there\"}").await),
        (404, change(admin, "/v1/queues/none/redrive", "{\"limit\":1}").await),
        (403, send(admin, "DELETE", "/v1/exchanges/amq.topic", "{}").await),
        (404, send(admin, "DELETE", "/v1/exchanges/none", "{\"vhost\":\"/\"}").await),
        (404, change(admin, "/v1/queues", "{\"vhost\":\"other\",\"name\":\"q\"}").await),
        (422, change(admin, "/v1/queues", "{\"name\":\"q\",\"arguments\":{\"x-message-ttl\":\"1\"}}").await),
        (409, change(admin, "/v1/exchanges", "{\"name\":\"amq.topic\",\"type\":\"direct\"}").await),
        (404, change(admin, "/v1/bindings", "{\"source\":\"amq.topic\",\"destination\":\"none\"}").await),
        (404, change(admin, "/v1/topics/none/partitions/0/leader", "{}").await),
        (404, change(admin, "/v1/configs", "{\"node\":9,\"set\":{\"num.partitions\":\"5\"}}").await),
        (422, change(admin, "/v1/configs", "{\"set\":{\"num.partitions\":\"many\"}}").await),
        (422, change(admin, "/v1/features", "{\"set\":{\"group.version\":7}}").await),
        (
            422,
            change(admin, "/v1/configs", "{\"set\":{\"num.partitions\":\"5\"},\"unset\":[\"num.partitions\"]}").await,
        ),
        (422, change(admin, "/v1/configs", "{\"unset\":[\"nonsense\"]}").await),
    ];
    for (expected, (status, media, body)) in answers {
        let problem: Value = serde_json::from_str(&body).unwrap_or_else(|error| panic!("{error}: {body}"));
        assert_eq!((status, media.as_str()), (expected, "application/problem+json"), "{body}");
        assert_eq!(problem["status"], status);
        assert!(problem["detail"].as_str().is_some_and(|words| !words.is_empty()), "{body}");
    }
    let drain: Value = serde_json::from_str(&change(admin, "/v1/nodes/1/drain", "{}").await.2).unwrap();
    assert_eq!(drain["causes"][0], "__cluster_metadata-0: 0 in-sync replica(s) would remain, but 1 are required");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_founder_is_reported_and_new_topics_wait_for_it() {
    let world = World::new(3, 3);
    let mut refused = world.config(3);
    refused.rack = Some("r".repeat(model::limits::NAME_BYTES_MAX + 1));
    let nodes = [world.start(1).await, world.start(2).await, world.start_with(refused).await.unwrap()];
    let cluster = &nodes[0].handles().cluster;
    crate::cluster::world::eventually("two nodes are registered", || cluster.image().nodes.len() == 2).await;
    let page = get(nodes[0].addresses().admin, "/v1/cluster").await;
    assert!(page.contains("\"founders_missing\":1"), "{page}");
    for _ in 0..20 {
        assert_eq!(
            cluster.topics().auto_create(&Caller::owner(), "t", &cluster.topics().auto_create_meter()),
            node::cluster::AutoCreation::Pending
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
