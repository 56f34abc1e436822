//! Which queues add the header `x-delivery-count` to a message that has failed.

use model::config::CLASSIC_DELIVERY_COUNT;
use wire::amqp::Value;
use wire::amqp::method::basic;

use crate::amqp::frames::{Frames, rules, short, start};
use crate::support::node::{Node, set_cluster_config};

/// Requeues a message of a new queue once, and returns the header of its second delivery.
async fn count_after_requeue(node: &Node, queue: &str, arguments: &[(&str, Value)]) -> Option<i64> {
    let mut client = Frames::channel(node).await;
    client.declare(queue, rules(arguments)).await;
    client.publish_to(queue, b"job").await;
    client.ask(1, basic::Consume { queue: short(queue), consumer_tag: short("me"), ..Default::default() }).await;

    let (delivery_tag, ..) = client.delivery().await;
    client.send(1, basic::Reject { delivery_tag, requeue: true }).await;
    let (_, redelivered, content) = client.delivery().await;
    assert!(redelivered);
    content.properties.headers?.get("x-delivery-count")?.as_integer()
}

#[tokio::test]
async fn a_classic_queue_adds_the_header_only_with_a_delivery_limit_a_retry_delay_or_order_by_key() {
    let node = start().await;
    let cases = [
        ("untyped", vec![], None),
        ("classic", vec![("x-queue-type", Value::text("classic"))], None),
        ("unlimited", vec![("x-delivery-limit", Value::I32(-1))], None),
        ("quorum", vec![("x-queue-type", Value::text("quorum"))], Some(1)),
        ("limited", vec![("x-delivery-limit", Value::I32(5))], Some(1)),
        ("delayed", vec![("x-delayed-retry-min", Value::I32(10))], Some(1)),
        ("ordered", vec![("x-ordered-by", Value::text("routing-key"))], Some(1)),
    ];
    for (queue, arguments, expected) in cases {
        assert_eq!(count_after_requeue(&node, queue, &arguments).await, expected, "{queue}");
    }
}

#[tokio::test]
async fn a_cluster_config_adds_the_header_in_every_queue() {
    let node = start().await;
    set_cluster_config(&mut node.client().await, &[(CLASSIC_DELIVERY_COUNT, "true")]).await;
    assert_eq!(count_after_requeue(&node, "untyped", &[]).await, Some(1));
}
