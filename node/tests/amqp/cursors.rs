//! `/v1` shows where a queue stands, and where its dead letters are, while an AMQP client consumes.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;
use wire::amqp::method::{basic, confirm};

use crate::amqp::frames::{Frames, short, start};
use crate::amqp::management::{get, raw};
use crate::support::node::{Node, until};

async fn post(node: &Node, page: &str, body: Value) -> (u16, Value) {
    let (status, _, value) =
        raw(node, &format!("POST {page}"), "Content-Type: application/json\r\n", &body.to_string()).await;
    (status, value)
}

#[tokio::test]
async fn the_cursor_names_holders_and_dead_letters_return_at_the_given_rate() {
    let node = start().await;
    let dying = json!({ "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed" });
    for queue in [json!({ "name": "failed" }), json!({ "name": "jobs", "arguments": dying })] {
        assert_eq!(post(&node, "/v1/queues", queue).await.0, 200);
    }
    let mut client = Frames::channel(&node).await;
    client.ask(1, confirm::Select { no_wait: false }).await;
    for _ in 0..7 {
        client.publish_to("jobs", b"work").await;
        client.method(1).await;
    }

    client.ask(1, basic::Qos { prefetch_count: 2, ..Default::default() }).await;
    client.ask(1, basic::Consume { queue: short("jobs"), consumer_tag: short("me"), ..Default::default() }).await;
    for number in 0..6 {
        let (delivery_tag, ..) = client.delivery().await;
        if number < 4 {
            client.send(1, basic::Reject { delivery_tag, requeue: false }).await;
        }
    }

    let cursor = until("four settled messages", async || {
        let cursor = get(&node, "/v1/queues/jobs/cursor").await;
        let stretches = cursor["stretches"].as_array()?;
        let sum = |state| stretches.iter().filter_map(|stretch| stretch["states"][state].as_u64()).sum::<u64>();
        (["settled", "unacked", "ready", "delayed", "dead"].map(sum) == [4, 2, 1, 0, 0]).then_some(cursor)
    })
    .await;
    let connection = &get(&node, "/v1/connections").await[0]["name"];
    assert_eq!(
        cursor["consumers"],
        json!([{ "tag": "me", "connection": connection, "unacked": 2, "offsets": [4, 5] }])
    );
    assert_eq!(get(&node, "/v1/queues/jobs/cursor?from=5").await["consumers"][0]["offsets"], json!([5]));

    let jobs = json!({ "targets": ["failed"], "origins": [{ "queue": null, "messages": 1 }] });
    assert_eq!(get(&node, "/v1/queues/jobs/dead-letters").await, jobs);
    let failed = json!({ "targets": [], "origins": [{ "queue": "jobs", "messages": 4 }] });
    assert_eq!(get(&node, "/v1/queues/failed/dead-letters").await, failed);

    assert_eq!(post(&node, "/v1/queues/failed/redrive", json!({ "rate": 0 })).await.0, 422);
    let began = Instant::now();
    assert_eq!(post(&node, "/v1/queues/failed/redrive", json!({ "rate": 2 })).await.1["moved"], 4);
    assert!(began.elapsed() >= Duration::from_millis(900), "four messages took {:?}", began.elapsed());
}
