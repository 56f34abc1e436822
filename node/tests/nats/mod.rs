//! What a node does for its NATS clients as for those of the other doors. The clients block the test's own thread,
//! and the nodes run on the runtime's others.
use harness::nats::{Message, Nats};
use node::seams::formats::Formats;
use serde_json::json;

use crate::support::node::{Node, start_with_doors, until};

/// The value of the line of `/metrics` that begins with `series`.
fn metric(node: &Node, series: &str) -> u64 {
    let metrics = node.rooms().metrics().encode();
    metrics.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok()).unwrap_or(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_and_bytes_read_are_counted() {
    const FETCHED: &str = "flotilla_fetched_bytes_total{topic=\"jobs\"}";
    let node = start_with_doors(Formats::OURS).await;
    let mut client = Nats::anonymous(node.running.nats_address().unwrap()).unwrap();
    client.ask("STREAM.CREATE.jobs", &json!({"subjects": ["jobs"]}));
    client.request(Message::new("$JS.API.STREAM.INFO.absent", "")).unwrap();
    client.request(Message::new("jobs", &"x".repeat(1_000))).unwrap();
    client.ask("CONSUMER.CREATE.jobs.crew", &json!({"config": {"durable_name": "crew", "ack_policy": "explicit"}}));

    let before = metric(&node, FETCHED);
    let inbox = client.inbox();
    client.publish(&Message::new("$JS.API.CONSUMER.MSG.NEXT.jobs.crew", "1").replying_to(&inbox));
    let job = client.receive().unwrap();
    client.request(Message::new(&job.reply, "+ACK")).unwrap();
    assert!(metric(&node, FETCHED) > before + 1_000);

    for api in ["stream_create", "stream_info", "publish", "consumer_next", "ack"] {
        let series = format!("flotilla_request_seconds_count{{protocol=\"nats\",api=\"{api}\"}}");
        until(api, async || (metric(&node, &series) == 1).then_some(())).await;
    }
    assert_eq!(metric(&node, "flotilla_request_errors_total{protocol=\"nats\",api=\"stream_info\"}"), 1);
}
