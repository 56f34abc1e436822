//! The queue type `stream` creates a stream, and an ordinary queue accepts no consumer of streams.

use wire::amqp::method::basic;
use wire::amqp::{Table, Value};

use crate::amqp::frames::{Frames, rules, short, start};
use crate::amqp::policies::has;
use crate::queues::declare_stream_in_name_only;

fn of_type(queue_type: &'static str) -> Table {
    rules(&[("x-queue-type", Value::text(queue_type))])
}

fn consume(queue: &str, argument: &str) -> basic::Consume {
    basic::Consume { queue: short(queue), arguments: rules(&[(argument, Value::text("first"))]), ..Default::default() }
}

#[tokio::test]
async fn every_reader_of_a_stream_in_a_new_cluster_gets_its_messages() {
    let node = start().await;
    let mut publisher = Frames::channel(&node).await;
    publisher.declare("events", of_type("stream")).await;
    publisher.publish_to("events", b"paid").await;

    for _ in 0..2 {
        let mut reader = Frames::channel(&node).await;
        reader.ask(1, basic::Qos { prefetch_count: 1, ..Default::default() }).await;
        reader.ask(1, consume("events", "x-stream-offset")).await;
        let (delivery_tag, _, content) = reader.delivery().await;
        assert_eq!(&content.body[..], b"paid");
        reader.send(1, basic::Ack { delivery_tag, multiple: false }).await;
    }
}

#[tokio::test]
async fn an_ordinary_queue_rejects_a_consumer_with_an_argument_for_streams() {
    let node = start().await;
    declare_stream_in_name_only(node.handles(), "old").await;
    let mut client = Frames::channel(&node).await;

    for (name, arguments, ending) in [
        ("untyped", Table::default(), "of queue type rabbit_classic_queue"),
        ("quorum", of_type("quorum"), "of queue type rabbit_quorum_queue"),
        ("old", of_type("stream"), "delete the queue and declare it again"),
    ] {
        client.declare(name, arguments).await;
        client.publish_to(name, b"job").await;
        has(&node, name, 1).await;
        for argument in ["x-stream-offset", "x-stream-filter"] {
            client.send(1, consume(name, argument)).await;
            let text = client.channel_closed(406).await;
            assert!(text.contains(&format!("invalid arg '{argument}' for queue '{name}' in vhost '/'")), "{text}");
            assert!(text.ends_with(ending), "{text}");
        }
        has(&node, name, 1).await;
    }
}
