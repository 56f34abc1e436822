//! The calls that RabbitMQ's tools make to `/api`, and the fields that each tool cannot do without.

use serde_json::{Value, json};
use wire::amqp::method::{Method, basic, channel, confirm, connection};
use wire::amqp::{self, frame};

use crate::amqp::frames::{Frames, listening, short, start};
use crate::amqp::management::{GUEST, asked, get, names, raw};
use crate::support::node::{Node, start_three_with, until};

/// Asserts that `found` has all that `wanted` has. In `wanted`, "<number>" stands for any number.
#[track_caller]
pub fn assert_has(found: &Value, wanted: &Value) {
    assert!(has(found, wanted), "{found:#}\nlacks some of\n{wanted:#}");
}

fn has(found: &Value, wanted: &Value) -> bool {
    match (found, wanted) {
        (Value::Object(_), Value::Object(wanted)) => wanted.iter().all(|(name, wanted)| has(&found[name], wanted)),
        (Value::Array(found), Value::Array(wanted)) => {
            found.len() == wanted.len() && found.iter().zip(wanted).all(|(found, wanted)| has(found, wanted))
        }
        _ => found == wanted || (wanted == "<number>" && found.is_number()),
    }
}

/// Waits until a page has all that `wanted` has.
async fn shows(node: &Node, page: &str, wanted: Value) -> Value {
    let what = format!("{wanted} in {page}");
    until(&what, async || Some(get(node, page).await).filter(|found| has(found, &wanted))).await
}

async fn create(node: &Node, page: &str, body: &Value) {
    assert_eq!(asked(node, &format!("PUT {page}"), body).await, (201, Value::Null), "{page}");
}

fn in_path(name: &Value) -> String {
    percent_encoding::utf8_percent_encode(name.as_str().expect("a name"), percent_encoding::NON_ALPHANUMERIC)
        .to_string()
}

#[tokio::test]
async fn terraform_reads_back_what_it_declared() {
    let node = start().await;
    let arguments = json!({
        "x-queue-type": "quorum", "x-overflow": "drop-head", "x-quorum-initial-group-size": 3, "x-teams": ["a", "b"], "own": "1",
    });
    let definition = json!({ "ha-mode": "nodes", "ha-params": ["a", "b"], "queue-mode": "lazy", "max-length": 9 });
    let resources = [
        (
            "/api/vhosts/shop",
            json!({ "description": "Orders", "tags": ["eu"], "default_queue_type": "quorum", "tracing": false }),
        ),
        ("/api/queues/shop/jobs", json!({ "durable": true, "auto_delete": false, "arguments": arguments })),
        ("/api/exchanges/shop/events", json!({ "type": "topic", "durable": false, "arguments": { "x-team": "a" } })),
        (
            "/api/policies/shop/ha",
            json!({ "pattern": "^(?!amq\\.).*", "apply-to": "all", "priority": 2, "definition": definition }),
        ),
    ];
    for (page, body) in &resources {
        create(&node, page, body).await;
    }
    let bindings = "/api/bindings/shop/e/events/q/jobs";
    let (status, head, _) =
        raw(&node, &format!("POST {bindings}"), GUEST, r#"{"routing_key": "a/b c.#", "arguments": null}"#).await;
    assert!(status == 201 && head.contains("location: jobs/a%252Fb%2Bc.%2523\r\n"), "{head}");

    let node = node.restart(listening).await;
    assert_eq!(get(&node, "/api/vhost-limits/shop").await, json!([]));
    assert_has(&get(&node, bindings).await, &json!([{ "routing_key": "a/b c.#", "properties_key": "a%2Fb+c.%23" }]));
    assert_eq!(raw(&node, &format!("DELETE {bindings}/a%252Fb+c.%2523"), GUEST, "").await.0, 204);
    assert_eq!(get(&node, bindings).await, json!([]));
    for (page, body) in resources.iter().rev() {
        let read = get(&node, page).await;
        for (field, declared) in body.as_object().expect("fields") {
            assert_eq!(&read[field], declared, "{field} of {page}");
        }
        assert_eq!(raw(&node, &format!("DELETE {page}"), GUEST, "").await.0, 204, "{page}");
        assert_eq!(raw(&node, &format!("GET {page}"), GUEST, "").await.0, 404, "{page}");
    }
}

#[tokio::test]
async fn datadog_and_telegraf_find_every_page_of_their_round() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client.declare("jobs", Default::default()).await;
    client.publish_to("jobs", b"work").await;
    create(&node, "/api/vhosts/idle", &json!({})).await;
    shows(&node, "/api/vhosts", json!([{ "name": "/", "messages": 1 }, { "name": "idle", "messages": 0 }])).await;
    let figures = json!({ "running": true, "partitions": [], "mem_used": "<number>", "disk_free": "<number>", "fd_used": "<number>" });
    for (page, wanted) in [
        (
            "overview",
            json!({ "queue_totals": { "messages": 1 }, "object_totals": { "channels": 1 }, "message_stats": { "publish": 1 } }),
        ),
        ("nodes", json!([figures])),
        (
            "nodes/flotilla@1/memory",
            json!({ "memory": { "total": { "rss": "<number>" }, "other_system": "<number>", "mnesia": 0 } }),
        ),
        ("queues", json!([{ "name": "jobs", "vhost": "/", "node": "flotilla@1", "messages_ready": 1 }])),
        ("queues/%2F/jobs/bindings", json!([{ "source": "", "routing_key": "jobs" }])),
        ("queues/%2F/deleted-since/bindings", json!([])),
        ("vhosts/%2F/connections", json!([{ "vhost": "/", "state": "running" }])),
        ("vhosts/idle", json!({ "cluster_state": { "flotilla@1": "running" } })),
        ("vhosts/idle/connections", json!([])),
        ("aliveness-test/idle", json!({ "status": "ok" })),
        ("federation-links", json!([])),
    ] {
        assert_has(&get(&node, &format!("/api/{page}")).await, &wanted);
    }
}

#[tokio::test]
async fn rabbitmqadmin_v1_chooses_columns_and_their_order() {
    let node = start().await;
    for (name, length) in [("a", 9), ("b", 10), ("c", 2)] {
        create(&node, &format!("/api/queues/%2F/{name}"), &json!({ "arguments": { "x-max-length": length } })).await;
    }
    let listed = get(&node, "/api/queues?columns=name,none&sort=arguments.x-max-length&sort_reverse=true").await;
    assert_eq!(listed, json!([{ "name": "b" }, { "name": "a" }, { "name": "c" }]));
    let overview = get(&node, "/api/overview?columns=object_totals.queues,node,node.deeper").await;
    assert_eq!(overview, json!({ "object_totals": { "queues": 3 }, "node": "flotilla@1" }));
    for page in ["parameters", "operator-policies", "vhost-limits", "channels", "consumers/%2F"] {
        assert_eq!(get(&node, &format!("/api/{page}")).await, json!([]), "{page}");
    }
}

#[tokio::test]
async fn rabbitmqadmin_v2_finds_the_fields_that_it_requires() {
    let node = start().await;
    create(&node, "/api/queues/%2F/q", &json!({ "name": "q", "exclusive": false, "arguments": null })).await;
    for (page, row, fields) in [
        (
            "overview",
            "",
            "cluster_name node erlang_version erlang_full_version statistics_db_event_queue churn_rates listeners",
        ),
        ("nodes", "/0", "uptime run_queue processors fd_total proc_total mem_limit disk_free_limit"),
        ("nodes", "/0", "os_pid mem_alarm disk_free_alarm rates_mode enabled_plugins being_drained"),
        ("feature-flags", "/0", "name state desc doc_url stability provided_by"),
        ("queues/detailed", "/0", "name vhost type durable auto_delete exclusive arguments"),
        ("definitions", "", "users vhosts permissions parameters policies queues exchanges bindings"),
        ("cluster-name", "", "name"),
        ("health/checks/node-is-quorum-critical", "/queues/0", "name readable_name virtual_host type"),
    ] {
        let (_, _, found) = raw(&node, &format!("GET /api/{page}"), GUEST, "").await;
        for field in fields.split(' ') {
            assert!(found.pointer(row).is_some_and(|row| !row[field].is_null()), "{page} lacks {field}: {found}");
        }
    }
    let message =
        json!({ "routing_key": "q", "payload": "", "payload_encoding": "string", "properties": { "headers": [] } });
    assert_eq!(asked(&node, "POST /api/exchanges/%2F//publish", &message).await, (200, json!({ "routed": true })));
}

#[tokio::test]
async fn every_error_has_a_reason() {
    let node = start().await;
    for (request, body, status, why) in [
        ("GET /api/nothing", "", 404, "no endpoint /api/nothing"),
        ("POST /api/overview", "", 405, "does not support POST"),
        ("GET /api/queues?page=first", "", 400, "page"),
        ("GET /api/health/checks/port-listener/amqp", "", 400, "amqp"),
        ("PUT /api/queues/%2F/q", "{", 400, "line 1"),
        ("PUT /api/queues/%2F/q", r#"{"durable": "maybe"}"#, 400, "'durable' must be true or false"),
        ("PUT /api/queues/nowhere/q", "", 404, "nowhere"),
        ("DELETE /api/queues/%2F/q?if-empty=ture", "", 400, "ture"),
        ("POST /api/bindings/%2F/e/amq.topic/q/missing", "", 404, "missing"),
        ("PUT /api/vhosts/v", r#"{"default_queue_type": "fast"}"#, 400, "fast"),
        ("GET /api/users", "", 401, "role admin"),
        ("DELETE /api/users/guest", "", 401, "role admin"),
        ("PUT /api/permissions/%2F/ann", "{}", 401, "role admin"),
        ("PUT /api/parameters/shovel/%2F/move", "{}", 400, "shovels"),
        ("PUT /api/vhost-limits/%2F/max-queues", "{}", 400, "`value`"),
        ("PUT /api/feature-flags/khepri_db/enable", "{}", 400, "khepri_db"),
    ] {
        let (found, _, error) = raw(&node, request, GUEST, body).await;
        let says_why = error["error"].is_string() && error["reason"].as_str().is_some_and(|text| text.contains(why));
        assert!(found == status && says_why, "{request}: {found} {error}");
    }
}

#[tokio::test]
async fn features_that_clients_enable_by_the_server_version_work() {
    let node = start().await;
    let mut client = Frames::connect(&node).await;
    client.raw(&frame::PROTOCOL_HEADER).await;
    let Method::Connection(connection::Method::Start(greeting)) = client.method(0).await else { panic!("no start") };
    let overview = get(&node, "/api/overview").await;
    let version = overview["rabbitmq_version"].as_str().expect("a version");
    assert_eq!(greeting.server_properties.get("version"), Some(amqp::Value::text(version)));
    // Kombu looks at the version only if the product is RabbitMQ, and then sets its prefetch for the whole channel.
    assert_eq!(greeting.server_properties.get("product"), Some(amqp::Value::text("Flotilla")));

    // NServiceBus wants plain numbers from 3.10 on, and streams: by the flag, or in older releases by declaring one.
    let numbers: Vec<u32> = version.split('.').map(|part| part.parse().expect("a number")).collect();
    assert!(matches!(numbers[..], [4, 3, _]), "{version}");
    assert_eq!(
        names(&get(&node, "/api/feature-flags").await),
        ["detailed_queues_endpoint", "quorum_queue", "stream_queue"]
    );
    create(&node, "/api/queues/%2F/probe", &json!({ "arguments": { "x-queue-type": "stream" } })).await;
    let longest_delay = json!({
        "x-queue-type": "quorum", "x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish",
        "x-message-ttl": 1_000_u64 << 27, "x-dead-letter-exchange": "next",
    });
    let queue = "/api/queues/%2F/sales";
    create(&node, queue, &json!({ "arguments": longest_delay })).await;
    assert_has(
        &get(&node, queue).await,
        &json!({ "type": "quorum", "effective_policy_definition": {}, "delivery_limit": null }),
    );
    // From 4.0 on, NServiceBus lifts the delivery limit with a policy.
    for (limit, shown) in [(-1, json!("unlimited")), (100_000, json!(100_000))] {
        let policy =
            json!({ "pattern": "^sales$", "apply-to": "quorum_queues", "definition": { "delivery-limit": limit } });
        asked(&node, "PUT /api/policies/%2F/lifted", &policy).await;
        assert_has(&get(&node, queue).await, &json!({ "policy": "lifted", "delivery_limit": shown }));
    }

    // The tests of the Java client declare this type from 4.3 on, and match headers that begin with `x-` from 3.10 on.
    create(&node, "/api/exchanges/%2F/shards", &json!({ "type": "x-modulus-hash" })).await;
    let binding = json!({ "arguments": { "x-match": "all-with-x", "x-land": "de" } });
    assert_eq!(asked(&node, "POST /api/bindings/%2F/e/amq.headers/q/sales", &binding).await.0, 201);
    for (land, routed) in [("de", true), ("fr", false)] {
        let properties = json!({ "headers": { "x-land": land } });
        let message =
            json!({ "routing_key": "", "payload": "", "payload_encoding": "string", "properties": properties });
        assert_eq!(asked(&node, "POST /api/exchanges/%2F/amq.headers/publish", &message).await.1["routed"], routed);
    }
}

#[tokio::test]
async fn channels_and_consumers_of_other_nodes_are_listed() {
    let nodes = start_three_with(listening).await;
    let observer = &nodes[2];
    create(observer, "/api/queues/%2F/jobs", &json!({ "arguments": { "x-single-active-consumer": true } })).await;
    let mut clients = Vec::new();
    for (node, tag) in nodes.iter().zip(["first", "second"]) {
        until("the queue", async || node.handles().queues.topology().queue("/", "jobs")).await;
        let mut client = Frames::channel(node).await;
        client.ask(1, basic::Qos { prefetch_count: 7, ..Default::default() }).await;
        client.ask(1, basic::Consume { queue: short("jobs"), consumer_tag: short(tag), ..Default::default() }).await;
        clients.push(client);
    }
    clients[1].ask(1, confirm::Select { no_wait: false }).await;
    clients[0].publish_to("jobs", b"work").await;
    clients[0].delivery().await;
    let wanted = json!([
        { "node": "flotilla@1", "number": 1, "confirm": false, "prefetch_count": 7, "messages_unacknowledged": 1 },
        { "node": "flotilla@2", "consumer_count": 1, "confirm": true, "messages_unacknowledged": 0, "messages_unconfirmed": 0 },
    ]);
    let channels = shows(observer, "/api/channels", wanted).await;
    let consumers = json!([
        { "consumer_tag": "first", "active": true, "ack_required": true, "queue": { "name": "jobs", "vhost": "/" } },
        { "consumer_tag": "second", "active": false, "consumer_timeout": 0, "channel_details": { "name": channels[1]["name"] } },
    ]);
    shows(observer, "/api/queues/%2F/jobs", json!({ "consumer_details": consumers })).await;
    let one = format!("/api/channels/{}", in_path(&channels[1]["name"]));
    shows(observer, &one, json!({ "consumer_details": [consumers[1]] })).await;
    let of_first = format!("/api/connections/{}/channels", in_path(&channels[0]["connection_details"]["name"]));
    shows(observer, &of_first, json!([channels[0]])).await;

    clients[1].ask(1, basic::Cancel { consumer_tag: short("second"), no_wait: false }).await;
    shows(observer, "/api/consumers", json!([consumers[0]])).await;
    clients[0].ask(1, channel::Close::default()).await;
    shows(observer, "/api/channels", json!([{ "node": "flotilla@2", "consumer_count": 0 }])).await;
    assert_eq!(raw(observer, "DELETE /api/connections/username/guest", GUEST, "").await.0, 204);
    clients[1].closed(320).await;
}

#[tokio::test]
async fn a_void_argument_reads_undefined_except_in_definitions() {
    let node = start().await;
    create(&node, "/api/queues/%2F/jobs", &json!({ "arguments": { "note": null } })).await;

    assert_eq!(get(&node, "/api/queues/%2F/jobs").await["arguments"], json!({ "note": "undefined" }));
    assert_eq!(get(&node, "/api/definitions").await["queues"][0]["arguments"], json!({ "note": null }));
}

#[tokio::test]
async fn in_a_disk_alarm_a_connection_is_blocking_until_it_publishes() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client.declare("jobs", Default::default()).await;

    node.disk.set_free(128 << 20);
    shows(&node, "/api/connections", json!([{ "state": "blocking" }])).await;
    client.publish_to("jobs", b"work").await;
    shows(&node, "/api/connections", json!([{ "state": "blocked" }])).await;
    node.disk.free();
    shows(&node, "/api/connections", json!([{ "state": "running" }])).await;
}
