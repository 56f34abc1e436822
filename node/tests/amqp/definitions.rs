//! Definitions documents: their spellings, the report of an import, and imports that take long.

use serde_json::{Value, json};

use crate::amqp::frames::start;
use crate::amqp::management::{GUEST, asked, get, import, names, raw, send};
use crate::amqp::tools::assert_has;
use crate::support::node::until;

const POST: &str = "POST /api/definitions";

#[tokio::test]
async fn all_faults_are_named_at_once_and_a_dry_run_finds_the_same() {
    let node = start().await;
    assert_eq!(import(&node, &json!({ "queues": [{ "name": "old" }, { "name": "other" }] })).await.0, 204);
    let document = json!({
        "rabbit_version": "3.13.7", "queus": [{ "name": "lost" }],
        "users": [{ "name": "ann", "password_hash": "secret" }],
        "permissions": [{ "user": "ann", "vhost": "shop", "configure": "", "write": "", "read": ".*" }],
        "global_parameters": [{ "name": "internal_cluster_id", "value": "x" }],
        "parameters": [{ "component": "vhost-limits", "vhost": "shop", "name": "limits", "value": { "max-pets": 1 } }],
        "vhosts": [{ "name": "shop" }],
        "queues": [
            { "name": "old" }, { "name": "other", "durable": false }, { "name": "new", "vhost": "shop", "durabel": false },
            { "name": "bad", "vhost": "shop", "arguments": { "x-overflow": "up" } }, { "vhost": "shop" },
        ],
        "bindings": [
            { "vhost": "shop", "source": "amq.topic", "destination": "new" },
            { "vhost": "shop", "source": "amq.topic", "destination": "bad", "routing_key": "k" },
        ],
    });
    let (status, mut report) = asked(&node, "POST /api/definitions?dry_run", &document).await;
    assert_eq!((status, node.handles().queues.topology().has_vhost("shop")), (200, false), "{report}");
    assert_eq!(report["made"], json!({ "vhost": 1, "queue": 1, "binding": 1 }));
    assert_eq!(report["taken"], json!({ "vhost": 1, "queue": 2, "binding": 1 }));
    let faults = [
        ("key", "queues[].durabel", "", "ignored in 1 of the queues"),
        ("key", "queus", "", "did you mean 'queues'"),
        ("queue", "other", "/", "durable"),
        ("queue", "bad", "shop", "x-overflow"),
        ("queue", "queues[4]", "shop", "`name`"),
        ("binding", "amq.topic -> bad (k)", "shop", "no queue 'bad'"),
        ("limit", "limits", "shop", "unknown limit"),
        ("user", "ann", "", "only an administrator"),
        ("permission", "ann", "shop", "only an administrator"),
    ];
    assert_eq!(report["left_out_count"], faults.len(), "{report}");
    for (at, (kind, name, vhost, why)) in faults.into_iter().enumerate() {
        let row = &report["left_out"][at];
        assert_has(row, &json!({ "kind": kind, "name": name, "vhost": vhost }));
        assert!(row["reason"].as_str().is_some_and(|reason| reason.contains(why)), "{row}");
    }
    report["state"] = "done".into();
    assert_eq!(asked(&node, POST, &document).await, (200, report));
    assert_eq!(names(&get(&node, "/api/queues/shop").await), ["new"]);

    let (status, reason) = import(&node, &json!({ "queus": [], "queues": [document["queues"][3]] })).await;
    assert!(
        status == 400 && reason.contains("'queus'") && reason.contains("queue 'bad' in vhost 'shop': "),
        "{reason}"
    );
    assert_eq!(import(&node, &json!({ "users": document["users"] })).await.0, 200);
}

#[tokio::test]
async fn the_spellings_of_exports_and_templates_are_understood() {
    let node = start().await;
    let metadata = json!({ "description": "Shop", "tags": ["a", "b"], "default_queue_type": "quorum" });
    let document = json!({
        "vhosts": [
            { "name": "/", "limits": [], "metadata": metadata },
            { "name": "flat", "description": "Shop", "tags": "a, b", "default_queue_type": "quorum", "tracing": false },
        ],
        "parameters": null, "users": {},
        "Policies": { "name": "p", "pattern": "", "applyTo": "quorum_queues", "priority": 3.0, "definition": { "max-length": 9.0 } },
        "queues": [
            { "name": "a", "type": "rabbit_quorum_queue", "durable": "True", "arguments": [] },
            { "name": "b", "type": "classic", "autoDelete": true, "arguments": { "x-queue-type": "undefined" } },
        ],
        "exchanges": [{ "name": "", "type": "direct" }, { "name": "x", "type": "x-consistent-hash", "auto-delete": true, "internal": null }],
        "bindings": [{ "source": "x", "destination": "a", "destinationType": "Queue", "routingKey": 10, "properties_key": "10" }],
    });
    assert_eq!(asked(&node, POST, &document).await, (204, Value::Null));
    let wanted = json!({
        "vhosts": [{ "metadata": metadata }, { "metadata": metadata }],
        "policies": [{ "apply-to": "quorum_queues", "priority": 3, "definition": { "max-length": 9 } }],
        "queues": [{ "arguments": { "x-queue-type": "quorum" } }, { "auto_delete": true, "arguments": { "x-queue-type": null } }],
        "exchanges": [{ "name": "x", "auto_delete": true }],
        "bindings": [{ "routing_key": "10" }],
    });
    assert_has(&get(&node, "/api/definitions").await, &wanted);
    assert_eq!(import(&node, &json!({ "queues": [{ "name": "untyped" }] })).await.0, 204);
    let policies =
        json!([{ "policy": "p" }, { "policy": null }, { "policy": "p", "arguments": { "x-queue-type": null } }]);
    assert_has(&get(&node, "/api/queues").await, &policies);
}

#[tokio::test]
async fn the_document_of_one_virtual_host_goes_where_the_path_says() {
    let node = start().await;
    let of_shop = json!({ "original_vhost_name": "shop", "limits": {}, "metadata": { "tags": ["eu"] }, "queues": [{ "name": "q" }] });
    assert_eq!(import(&node, &of_shop).await.0, 204);
    assert_has(&get(&node, "/api/queues").await, &json!([{ "vhost": "shop" }]));
    let exported = get(&node, "/api/definitions/shop").await;
    assert_eq!(asked(&node, "POST /api/definitions/%2F", &exported).await.0, 204);
    assert_has(&get(&node, "/api/queues").await, &json!([{ "vhost": "/" }, { "vhost": "shop" }]));
    assert_has(&get(&node, "/api/vhosts").await, &json!([{ "tags": [] }, { "tags": ["eu"] }]));
}

#[tokio::test]
async fn files_are_read_as_they_were_saved_or_rejected_with_the_cause() {
    let node = start().await;
    let text = |name: &str| format!("{{\r\n\"vhosts\": [{{\"name\": \"größe-{name}\"}}]\r\n}}\r\n");
    let form = "--b\r\nContent-Disposition: form-data; name=\"file\"; filename=\"d.json\"\r\n\r\n";
    for (name, file) in [
        ("mark", format!("\u{feff}{}", text("mark")).into_bytes()),
        ("wide", format!("\u{feff}{}", text("wide")).encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("form", format!("{form}{}\r\n--b--\r\n", text("form")).into_bytes()),
    ] {
        assert_eq!(raw(&node, POST, GUEST, &file).await.0, 204, "{name}");
        assert!(node.handles().queues.topology().has_vhost(&format!("größe-{name}")), "{name}");
    }
    for (file, why) in [
        (&b"{\n\"vhosts\": [{\"name\": \"gr\xf6\xdfe\"}]}"[..], "line 2 is not UTF-8"),
        (br#"{"queues": [{"name": "a"}], "queues": []}"#, "duplicate key 'queues'"),
        (br#"{"queues": []} {"queues": []}"#, "trailing characters"),
        (br#"[{"name": "a"}]"#, "expected definitions such as"),
    ] {
        let (status, _, error) = raw(&node, POST, GUEST, file).await;
        assert!(status == 400 && error["reason"].as_str().is_some_and(|reason| reason.contains(why)), "{error}");
    }
}

#[tokio::test]
async fn an_import_outlives_its_client_and_a_second_one_proposes_nothing() {
    let node = start().await;
    let binding = |key: u32| json!({ "source": "amq.topic", "destination": "q", "routing_key": key });
    let document = json!({ "queues": [{ "name": "q" }], "bindings": (0..1_000).map(binding).collect::<Value>() });
    let mut images = node.handles().image_watch();
    let connection = send(&node, POST, GUEST, document.to_string().as_bytes()).await;
    images.wait_for(|image| image.topic("q").is_some()).await.map(drop).expect("the node runs");
    drop(connection);
    let ended = async || Some(get(&node, "/api/import-status").await).filter(|report| report["state"] == "done");
    let all = json!({ "queue": 1, "binding": 1_000 });
    assert_has(&until("the import's end", ended).await, &json!({ "made": all, "remaining": 0 }));
    assert_eq!(node.handles().queues.reports().bindings().len(), 1_000);

    assert_eq!(import(&node, &document).await.0, 204);
    let report = get(&node, "/api/import-status").await;
    assert_eq!((&report["made"], &report["taken"]), (&json!({}), &all));
}

#[tokio::test]
async fn the_streams_of_redis_and_nats_keep_their_kind_and_stay_out_of_the_lists_of_rabbitmq() {
    let limits = json!({ "messages": 5, "per_key": 1, "is_indexed": true, "window_ms": 120_000 });
    let of_nats = |name: &str, kind: &str, subject: &str| {
        let subjects = [subject];
        json!({ "name": name, "kind": kind, "subjects": subjects, "limits": limits, "note": "{}" })
    };
    let document = json!({
        "queues": [{ "name": "audit" }],
        "bindings": [{ "source": "amq.topic", "destination": "audit" }],
        "flotilla_streams": [
            of_nats("KV_prices", "bucket", "$KV.prices.>"), of_nats("SHOP", "jetstream_stream", "shop.>"),
            { "name": "jobs:eu", "kind": "redis_stream" },
        ],
        "flotilla_bindings": [
            { "source": "amq.nats", "destination": "audit", "routing_key": "shop.#" },
            { "source": "amq.topic", "destination": "jobs:eu" },
        ],
    });
    let source = start().await;
    assert_eq!(import(&source, &document).await.0, 204);
    let exported = get(&source, "/api/definitions").await;
    assert_eq!(names(&exported["queues"]), ["audit"]);
    assert_eq!(names(&exported["flotilla_streams"]), ["KV_prices", "SHOP", "jobs:eu"]);
    assert_eq!(["bindings", "flotilla_bindings"].map(|key| exported[key].as_array().unwrap().len()), [1, 2]);

    let target = start().await;
    let (_, report) = asked(&target, "POST /api/definitions?dry_run", &exported).await;
    assert_eq!(
        [&report["made"]["stream"], &report["made"]["binding"], &report["left_out_count"]],
        [3, 3, 0],
        "{report}"
    );
    for _ in 0..2 {
        assert_eq!(import(&target, &exported).await.0, 204);
        assert_eq!(get(&target, "/api/definitions").await, exported);
    }
    let kinds = ["KV_prices", "SHOP", "jobs:eu"]
        .map(|name| target.handles().queues.topology().queue("/", name).unwrap().kind().key());
    assert_eq!(kinds, ["bucket", "jetstream_stream", "redis_stream"]);

    for (row, why) in [
        (json!({ "name": "audit", "kind": "redis_stream" }), "is a queue, not a Redis stream"),
        (of_nats("SHOP", "jetstream_stream", "store.>"), "different subjects or limits"),
        (of_nats("OTHER", "jetstream_stream", "shop.eu"), "overlap"),
        (of_nats("SPY", "jetstream_stream", "_INBOX.>"), "overlaps"),
        (of_nats("a.b", "jetstream_stream", "free"), "must not contain whitespace"),
    ] {
        let (status, reason) = import(&target, &json!({ "flotilla_streams": [row] })).await;
        assert!(status == 400 && reason.contains(why), "{reason}");
    }
}
