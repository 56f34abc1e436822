//! RabbitMQ's management API as KEDA, health checks and rabbitmqadmin call it, while AMQP clients use the same node.

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use wire::amqp::method::{basic, queue};

use crate::amqp::frames::{Frames, short, start};
use crate::support::node::{Node, until};

pub const GUEST: &str = "Authorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\n";

/// Sends a request with these headers.
pub async fn send(node: &Node, what: &str, headers: &str, body: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(node.running.addresses().admin).await.expect("the node listens");
    let head = format!("{what} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}");
    let head = format!("{head}Content-Length: {}\r\n\r\n", body.len());
    stream.write_all(&[head.as_bytes(), body].concat()).await.expect("the connection is open");
    stream
}

/// Sends a request; gives the status, the head and the body of the response.
pub async fn raw(node: &Node, what: &str, headers: &str, body: &(impl AsRef<[u8]> + ?Sized)) -> (u16, String, Value) {
    let mut stream = send(node, what, headers, body.as_ref()).await;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("text");
    let (head, body) = answer.split_once("\r\n\r\n").expect("an answer");
    let value = if body.is_empty() { Value::Null } else { serde_json::from_str(body).unwrap_or(Value::Null) };
    (head[9..12].parse().expect("a status"), head.to_owned(), value)
}

pub async fn get(node: &Node, page: &str) -> Value {
    let (status, _, value) = raw(node, &format!("GET {page}"), GUEST, "").await;
    assert_eq!(status, 200, "{page}: {value}");
    value
}

pub async fn import(node: &Node, definitions: &Value) -> (u16, String) {
    let headers = format!("{GUEST}Content-Type: application/json\r\n");
    let (status, _, value) = raw(node, "POST /api/definitions", &headers, &definitions.to_string()).await;
    (status, value["reason"].as_str().unwrap_or_default().to_owned())
}

pub fn names(rows: &Value) -> Vec<&str> {
    rows.as_array().expect("rows").iter().filter_map(|row| row["name"].as_str()).collect()
}

#[tokio::test]
async fn only_users_are_answered() {
    let node = start().await;
    for headers in ["", "Authorization: Basic Z3Vlc3Q6d3Jvbmc=\r\n", "Authorization: Bearer guest\r\n"] {
        let (status, head, value) = raw(&node, "GET /api/overview", headers, "").await;
        assert_eq!((status, value["error"].as_str()), (401, Some("not_authorized")), "{headers}");
        assert!(head.to_ascii_lowercase().contains("www-authenticate: basic"), "{head}");
    }
    assert_eq!(get(&node, "/api/whoami").await["name"], "guest");
}

#[tokio::test]
async fn queues_report_the_fields_that_autoscalers_read() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    for name in ["jobs", "other"] {
        client.declare(name, Default::default()).await;
    }
    client.ask(1, wire::amqp::method::confirm::Select { no_wait: false }).await;
    for tag in 1..=3 {
        client.publish_to("jobs", b"work").await;
        assert_eq!(client.method(1).await, basic::Ack { delivery_tag: tag, multiple: false }.into());
    }
    client.ask(1, basic::Qos { prefetch_count: 1, ..Default::default() }).await;
    client.ask(1, basic::Consume { queue: short("jobs"), consumer_tag: short("me"), ..Default::default() }).await;
    client.delivery().await;
    let jobs = until("its consumer", async || {
        let jobs = get(&node, "/api/queues/%2F/jobs").await;
        (jobs["messages_unacknowledged"] == 1).then_some(jobs)
    })
    .await;
    assert_eq!((&jobs["messages"], &jobs["messages_ready"], &jobs["consumers"]), (&3.into(), &2.into(), &1.into()));
    assert_eq!((&jobs["state"], &jobs["node"], &jobs["vhost"]), (&"running".into(), &"flotilla@1".into(), &"/".into()));
    let stats = &jobs["message_stats"];
    assert_eq!((&stats["publish"], &stats["deliver_get"]), (&3.into(), &1.into()));
    assert!(stats["publish_details"]["rate"].is_f64() && stats["deliver_get_details"]["rate"].is_f64(), "{stats}");

    assert_eq!(names(&get(&node, "/api/queues").await), ["jobs", "other"]);
    assert_eq!(names(&get(&node, "/api/queues/%2F").await), ["jobs", "other"]);
    let keda = "/api/queues/%2F?page=1&use_regex=true&pagination=false&name=%5Ejo&page_size=100";
    let page = get(&node, keda).await;
    assert_eq!((names(&page["items"]), &page["page_count"]), (vec!["jobs"], &1.into()));
    let overview = get(&node, "/api/overview").await;
    let messages = json!({ "messages": 3, "messages_ready": 2, "messages_unacknowledged": 1, "queues_down": 0 });
    assert_eq!(overview["queue_totals"], messages);
    let totals = &overview["object_totals"];
    assert_eq!((&totals["queues"], &totals["connections"], &totals["consumers"]), (&2.into(), &1.into(), &1.into()));
    for page in ["/api/queues/%2F/none", "/api/queues/none", "/api/nodes/none", "/api/connections/none"] {
        let (status, _, value) = raw(&node, &format!("GET {page}"), GUEST, "").await;
        assert_eq!((status, value["error"].as_str()), (404, Some("Object Not Found")), "{page}");
    }
}

#[tokio::test]
async fn connections_are_listed_and_ended() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client.open_channel(2).await;
    let listed = until("two channels", async || {
        let listed = get(&node, "/api/connections").await;
        (listed[0]["channels"] == 2).then_some(listed)
    })
    .await;
    let connection = &listed[0];
    assert_eq!((&connection["user"], &connection["vhost"]), (&"guest".into(), &"/".into()));
    let name = connection["name"].as_str().expect("a name").replace(' ', "%20").replace('>', "%3E");
    let page = format!("/api/connections/{name}");
    assert_eq!(get(&node, &page).await["peer_port"], connection["peer_port"]);
    let reasoned = format!("{GUEST}X-Reason: lunch\r\n");
    assert_eq!(raw(&node, &format!("DELETE {page}"), &reasoned, "").await.0, 204);
    assert_eq!(client.closed(320).await, "CONNECTION_FORCED - lunch");
    until("its end", async || (get(&node, "/api/connections").await == json!([])).then_some(())).await;
    assert_eq!(raw(&node, &format!("DELETE {page}"), GUEST, "").await.0, 404);
}

#[tokio::test]
async fn definitions_are_taken_in_and_given_out() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    let exclusive = queue::Declare { queue: short("mine"), exclusive: true, ..Default::default() };
    client.ask(1, exclusive).await;
    let definitions = json!({
        "rabbit_version": "4.1.0",
        "users": [],
        "permissions": [],
        "vhosts": [{ "name": "/" }],
        "queues": [{ "name": "orders", "vhost": "/", "durable": true, "auto_delete": false, "type": "quorum",
            "arguments": { "x-queue-type": "quorum", "x-message-ttl": 60000 } }],
        "exchanges": [{ "name": "events", "vhost": "/", "type": "topic", "durable": true, "auto_delete": false,
            "internal": false, "arguments": {} }],
        "bindings": [{ "source": "events", "vhost": "/", "destination": "orders", "destination_type": "queue",
            "routing_key": "order.#", "arguments": {} }],
    });
    for again in 0..2 {
        assert_eq!(import(&node, &definitions).await, (204, String::new()), "import {again}");
    }
    let exported = get(&node, "/api/definitions").await;
    assert_eq!(names(&exported["queues"]), ["orders"], "an exclusive queue ends with its connection");
    assert_eq!(exported["queues"][0]["arguments"], definitions["queues"][0]["arguments"]);
    assert_eq!((&exported["exchanges"], &exported["bindings"]), (&definitions["exchanges"], &definitions["bindings"]));
    assert_eq!(get(&node, "/api/definitions/%2F").await, exported);
    assert_eq!(import(&node, &exported).await.0, 204);

    let bindings = get(&node, "/api/queues/%2F/orders/bindings").await;
    let sources: Vec<_> = bindings.as_array().expect("rows").iter().map(|row| row["source"].as_str()).collect();
    assert_eq!(sources, [Some(""), Some("events")]);
    for (what, why) in [
        (
            json!({ "policies": [{ "name": "far", "pattern": "", "definition": { "federation-upstream": "a" } }] }),
            "federation",
        ),
        (json!({ "parameters": [{ "name": "limits" }] }), "parameters are not supported"),
        (json!({ "vhosts": [{ "name": "" }] }), "needs a name"),
        (
            json!({ "queues": [{ "name": "q", "durable": true, "auto_delete": false, "arguments": { "x-overflow": 1 } }] }),
            "x-overflow",
        ),
        (json!({ "queues": [{ "name": "orders", "durable": false, "auto_delete": false }] }), "durable"),
        (
            json!({ "bindings": [{ "source": "none", "destination": "orders", "destination_type": "queue", "routing_key": "" }] }),
            "none",
        ),
        (json!({ "queues": 7 }), "queues"),
    ] {
        let (status, reason) = import(&node, &what).await;
        assert!((400..500).contains(&status) && reason.contains(why), "{what}: {status} {reason}");
    }
}

#[tokio::test]
async fn every_page_answers_and_is_measured() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client.declare("q", Default::default()).await;
    let pages = [
        "overview",
        "whoami",
        "vhosts",
        "vhosts/{name}",
        "nodes",
        "nodes/{name}",
        "queues",
        "queues/{vhost}",
        "queues/{vhost}/{name}",
        "queues/{vhost}/{name}/bindings",
        "exchanges",
        "exchanges/{vhost}",
        "exchanges/{vhost}/{name}",
        "bindings",
        "bindings/{vhost}",
        "connections",
        "definitions",
        "definitions/{vhost}",
        "health/checks/alarms",
        "health/checks/local-alarms",
        "health/checks/virtual-hosts",
        "health/checks/ready-to-serve-clients",
    ];
    for page in pages {
        let name = match page.split('/').next() {
            Some("queues") => "q",
            Some("exchanges") => "amq.topic",
            Some("vhosts") => "%2F",
            _ => "flotilla@1",
        };
        get(&node, &format!("/api/{}", page.replace("{vhost}", "%2F").replace("{name}", name))).await;
    }
    assert_eq!(get(&node, "/api/exchanges/%2F/amq.default").await["type"], "direct");
    assert_eq!(get(&node, "/api/nodes").await[0]["running"], true);
    let critical = raw(&node, "GET /api/health/checks/node-is-quorum-critical", GUEST, "").await;
    assert_eq!((critical.0, &critical.2["status"]), (503, &"failed".into()), "the node is alone");
    assert!(names(&critical.2["queues"]).contains(&"q"), "{critical:?}");
    let measured = node.handles().metrics().encode();
    for page in pages.iter().chain(&["health/checks/node-is-quorum-critical"]) {
        assert!(measured.contains(&format!("protocol=\"admin\",api=\"/api/{page}\"")), "{page} has no label");
    }
}

/// Sends an authenticated request with a JSON body. Returns the status and the response body.
pub async fn asked(node: &Node, what: &str, body: &Value) -> (u16, Value) {
    let (status, _, value) = raw(node, what, GUEST, &body.to_string()).await;
    (status, value)
}

#[tokio::test]
async fn things_are_declared_and_deleted_one_by_one() {
    let node = start().await;
    let ask = async |what: &str, body: Value| asked(&node, what, &body).await.0;
    assert_eq!(
        ask("PUT /api/queues/%2F/jobs", json!({ "durable": "true", "arguments": { "x-max-length": 9 } })).await,
        201
    );
    assert_eq!(ask("PUT /api/queues/%2F/jobs", json!({ "arguments": { "x-max-length": 9 } })).await, 204);
    assert_eq!(ask("PUT /api/queues/%2F/jobs", json!({ "arguments": { "x-max-length": 8 } })).await, 400);
    assert_eq!(ask("PUT /api/exchanges/%2F/events", json!({ "type": "topic" })).await, 201);
    let (status, head, _) =
        raw(&node, "POST /api/bindings/%2F/e/events/q/jobs", GUEST, &json!({ "routing_key": "a.#" }).to_string()).await;
    assert!(status == 201 && head.contains("jobs/a.%2523"), "{head}");
    assert_eq!(ask("POST /api/bindings/%2F/e/events/q/jobs", json!({ "arguments": { "n": 1 } })).await, 201);
    let bindings = get(&node, "/api/bindings/%2F/e/events/q/jobs").await;
    let keys: Vec<_> = bindings.as_array().expect("rows").iter().map(|row| row["properties_key"].as_str()).collect();
    let hashed = keys.iter().flatten().find(|key| key.starts_with("~~")).expect("of the one with arguments");
    assert_eq!((keys.len(), keys.contains(&Some("a.%23"))), (2, true));
    assert_eq!(get(&node, "/api/exchanges/%2F/events/bindings/source").await, bindings);
    assert_eq!(ask(&format!("DELETE /api/bindings/%2F/e/events/q/jobs/{hashed}"), Value::Null).await, 204);
    assert_eq!(ask("DELETE /api/bindings/%2F/e/events/q/jobs/other", Value::Null).await, 404);
    assert_eq!(get(&node, "/api/bindings/%2F/e/events/q/jobs/a.%23").await["routing_key"], "a.#");
    assert_eq!(ask("DELETE /api/exchanges/%2F/events?if-unused=true", Value::Null).await, 400);
    assert_eq!(ask("DELETE /api/exchanges/%2F/events", Value::Null).await, 204);
    assert_eq!(ask("DELETE /api/queues/%2F/jobs?if-empty=true", Value::Null).await, 204);
    assert_eq!(ask("DELETE /api/queues/%2F/jobs", Value::Null).await, 404);
}

#[tokio::test]
async fn a_publish_is_rejected_for_what_would_close_a_channel() {
    let node = start().await;
    let internal = json!({ "type": "fanout", "internal": true });
    assert_eq!(asked(&node, "PUT /api/queues/%2F/jobs", &json!({})).await.0, 201);
    assert_eq!(asked(&node, "PUT /api/exchanges/%2F/inner", &internal).await.0, 201);
    assert_eq!(asked(&node, "POST /api/bindings/%2F/e/inner/q/jobs", &json!({})).await.0, 201);
    let publish = async |exchange: &str, properties: Value, payload: &str| {
        let message = json!({ "routing_key": "jobs", "properties": properties, "payload": payload, "payload_encoding": "string" });
        asked(&node, &format!("POST /api/exchanges/%2F/{exchange}/publish"), &message).await
    };
    let refused = |reason: &str| (400, json!({ "error": "bad_request", "reason": reason }));

    assert_eq!(
        publish("inner", json!({}), "").await,
        refused("403 ACCESS_REFUSED - cannot publish to internal exchange 'inner' in vhost '/'")
    );
    assert_eq!(
        publish("amq.default", json!({ "user_id": "root" }), "").await,
        refused("406 PRECONDITION_FAILED - user_id property set to 'root' but authenticated user was 'guest'")
    );
    assert_eq!(
        publish("amq.default", json!({ "reply_to": "amq.rabbitmq.reply-to" }), "").await,
        refused("406 PRECONDITION_FAILED - fast reply consumer does not exist")
    );
    assert_eq!(
        publish("amq.default", json!({}), &"x".repeat((16 << 20) + 1)).await,
        refused("406 PRECONDITION_FAILED - message size 16777217 is larger than configured max size 16777216")
    );
    assert_eq!(publish("none", json!({}), "").await.0, 404);

    assert_eq!(publish("amq.default", json!({ "user_id": "guest" }), "").await, (200, json!({ "routed": true })));
    assert_eq!(get(&node, "/api/queues/%2F/jobs").await["messages"], 1);
}

#[tokio::test]
async fn single_messages_are_published_taken_and_forgotten() {
    let node = start().await;
    assert_eq!(asked(&node, "PUT /api/queues/%2F/jobs", &json!({})).await.0, 201);
    let publish = async |key: &str, payload: &str, encoding: &str| {
        let properties = json!({ "priority": 2, "headers": { "n": 1 } });
        let body =
            json!({ "properties": properties, "routing_key": key, "payload": payload, "payload_encoding": encoding });
        asked(&node, "POST /api/exchanges/%2F/amq.default/publish", &body).await
    };
    assert_eq!(publish("jobs", "größe", "string").await, (200, json!({ "routed": true })));
    assert_eq!(publish("jobs", "/w==", "base64").await, (200, json!({ "routed": true })));
    assert_eq!(publish("nowhere", "", "string").await, (200, json!({ "routed": false })));
    assert_eq!(publish("jobs", "?", "base64").await.0, 400);
    let get = async |count: u32, ackmode: &str| {
        let body = json!({ "count": count, "ackmode": ackmode, "encoding": "auto", "truncate": 50_000 });
        let (status, rows) = asked(&node, "POST /api/queues/%2F/jobs/get", &body).await;
        assert_eq!(status, 200, "{rows}");
        rows
    };
    let seen = get(5, "ack_requeue_true").await;
    let payloads: Vec<_> =
        seen.as_array().expect("rows").iter().map(|row| (&row["payload"], &row["payload_encoding"])).collect();
    assert_eq!(payloads, [(&json!("größe"), &json!("string")), (&json!("/w=="), &json!("base64"))]);
    assert_eq!(seen[0]["properties"], json!({ "priority": 2, "headers": { "n": 1 } }));
    let taken = until("what was given back", async || {
        Some(get(1, "ack_requeue_false").await).filter(|rows| rows[0].is_object())
    })
    .await;
    assert_eq!((&taken[0]["payload"], &taken[0]["redelivered"]), (&json!("größe"), &json!(true)));
    assert_eq!(asked(&node, "DELETE /api/queues/%2F/jobs/contents", &Value::Null).await.0, 204);
    assert_eq!(get(1, "ack_requeue_false").await, json!([]));
    assert_eq!(
        asked(
            &node,
            "POST /api/queues/%2F/none/get",
            &json!({ "count": 1, "ackmode": "ack_requeue_true", "encoding": "auto" })
        )
        .await
        .0,
        404
    );
}

#[tokio::test]
async fn monitors_find_versions_and_listeners() {
    let node = start().await;
    let overview = get(&node, "/api/overview").await;
    assert_eq!((&overview["rabbitmq_version"], &overview["disable_stats"]), (&json!("4.3.0"), &json!(false)));
    let listeners = overview["listeners"].as_array().expect("rows");
    let port = listeners.iter().find(|one| one["protocol"] == "http").expect("the admin API")["port"].clone();
    assert_eq!(get(&node, &format!("/api/health/checks/port-listener/{port}")).await["status"], "ok");
    assert_eq!(raw(&node, "GET /api/health/checks/port-listener/1", GUEST, "").await.0, 503);
    assert_eq!(get(&node, "/api/health/checks/protocol-listener/amqp").await["status"], "ok");
    assert_eq!(get(&node, "/api/aliveness-test/%2F").await["status"], "ok");
    assert_eq!(raw(&node, "GET /api/aliveness-test/none", GUEST, "").await.0, 404);
    assert!(names(&get(&node, "/api/feature-flags").await).contains(&"quorum_queue"));
}

#[tokio::test]
async fn a_slash_at_the_end_changes_nothing() {
    let node = start().await;
    assert_eq!(asked(&node, "PUT /api/queues/%2F/jobs/", &json!({})).await.0, 201);
    assert_eq!(names(&get(&node, "/api/queues/%2F/?page=1").await["items"]), ["jobs"]);
    assert_eq!(get(&node, "/api/connections/").await, json!([]));
}
