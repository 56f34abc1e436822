//! Arguments that RabbitMQ applications declare: unknown arguments, a retry type, quorum queue priorities, a TTL of 0.

use serde_json::{Value, json};
use wire::amqp::method::basic;
use wire::amqp::{Properties, Table};

use crate::amqp::frames::{Frames, short, start};
use crate::amqp::management::{get, import};
use crate::amqp::policies::has;
use crate::support::node::until;

fn table(arguments: &Value) -> Table {
    ::node::message::fields::table_from_json(arguments.as_object().expect("an object")).expect("a table")
}

async fn consume(client: &mut Frames, queue: &str) {
    client.ask(1, basic::Consume { queue: short(queue), consumer_tag: short("me"), ..Default::default() }).await;
}

#[tokio::test]
async fn arguments_come_back_as_they_were_first_declared() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    let arguments = json!({
        "x-my-team": "shop", "owner": { "rooms": [1, "b"] }, "x-overflow": "drop-head", "x-delayed-retry-min": 5,
    });
    client.declare("q", table(&arguments)).await;
    client.declare("q", table(&json!({ "x-my-team": "other", "x-delayed-retry-min": 5 }))).await;
    let definition = json!({ "queue-mode": "lazy", "ha-params": ["a", "b"], "dead-letter-routing-key": "k" });
    let definitions = json!({
        "exchanges": [{ "name": "e", "type": "x-modulus-hash", "durable": true, "auto_delete": false, "arguments": arguments }],
        "bindings": [{ "source": "e", "destination": "q", "destination_type": "queue", "routing_key": "", "arguments": arguments }],
        "policies": [{ "name": "p", "pattern": "q", "definition": definition }],
    });
    assert_eq!(import(&node, &definitions).await, (204, String::new()));
    let exported = get(&node, "/api/definitions").await;
    for kind in ["queues", "exchanges", "bindings"] {
        assert_eq!(exported[kind][0]["arguments"], arguments, "{kind}");
    }
    assert_eq!(exported["policies"][0]["definition"], definition);
    assert_eq!(get(&node, "/api/queues/%2F/q").await["arguments"], arguments);
    assert_eq!(get(&node, "/v1/queues").await[0]["arguments"], arguments);
}

#[tokio::test]
async fn a_quorum_queue_heeds_priorities_unasked() {
    let node = start().await;
    for (kind, order) in [("quorum", [2, 3, 1, 0]), ("classic", [0, 1, 2, 3])] {
        let mut client = Frames::channel(&node).await;
        client.declare(kind, table(&json!({ "x-queue-type": kind }))).await;
        for (body, priority) in (0..).zip([Some(3), None, Some(31), Some(200)]) {
            let publish = basic::Publish { routing_key: short(kind), ..Default::default() };
            client.publish(publish, &Properties { priority, ..Default::default() }, &[body]).await;
        }
        has(&node, kind, 4).await;
        consume(&mut client, kind).await;
        for body in order {
            assert_eq!(*client.delivery().await.2.body, [body], "{kind}");
        }
    }
}

#[tokio::test]
async fn the_retry_type_failed_delays_a_reject_and_no_nack() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client.declare("q", table(&json!({ "x-delayed-retry-type": "failed", "x-delayed-retry-min": 3_600_000 }))).await;
    consume(&mut client, "q").await;
    client.publish_to("q", b"job").await;
    let delivery_tag = client.delivery().await.0;
    client.send(1, basic::Nack { delivery_tag, multiple: false, requeue: true }).await;
    let delivery_tag = client.delivery().await.0;
    client.send(1, basic::Reject { delivery_tag, requeue: true }).await;
    let waits = async || (get(&node, "/v1/queues").await[0]["standing"]["counts"]["delayed"] == 1).then_some(());
    until("the message waits", waits).await;
}

#[tokio::test]
async fn a_time_to_live_of_0_reaches_a_waiting_consumer_once() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client.declare("dead", Table::default()).await;
    let arguments = json!({ "x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead" });
    client.declare("now", table(&arguments)).await;
    client.publish_to("now", b"unheard").await;
    assert_eq!(client.ask(1, basic::Get { queue: short("now"), no_ack: true }).await, basic::GetEmpty {}.into());
    has(&node, "dead", 1).await;
    consume(&mut client, "now").await;
    client.publish_to("now", b"heard").await;
    let (delivery_tag, _, content) = client.delivery().await;
    assert_eq!(&*content.body, b"heard");
    client.send(1, basic::Reject { delivery_tag, requeue: true }).await;
    has(&node, "dead", 2).await;
}
