//! A shortage of memory delays only the clients that cause it, and loses, reorders or flags no message.

use bytes::BytesMut;
use model::controller::topology::Arguments;
use wire::amqp::method::{Method, basic, confirm, queue};
use wire::amqp::{ContentHeader, Properties, Table, Value, frame};

use crate::amqp::frames::{Frames, listening, rules, short, start};
use crate::amqp::policies::has;
use crate::queues::{declare, leader_and_other};
use crate::support::node::{Node, start_three_with, start_with};

const BODY_BYTES: usize = 100_000;

/// A consumer's part of the budget is smaller than one message.
fn with_little_memory(config: &mut ::node::config::Config) {
    listening(config);
    config.limits.request_memory_bytes = 1 << 20;
}

async fn confirming(node: &Node) -> Frames {
    let mut client = Frames::channel(node).await;
    client.ask(1, confirm::Select { no_wait: false }).await;
    client
}

async fn publish_confirmed(client: &mut Frames, queue: &str, number: u8) {
    client.publish_to(queue, &vec![number; BODY_BYTES]).await;
    assert!(matches!(client.method(1).await, Method::Basic(basic::Method::Ack(_))));
}

async fn assert_receives_in_order(consumer: &mut Frames, count: u8) {
    for number in 0..count {
        let (_, redelivered, content) = consumer.delivery().await;
        assert_eq!((content.body[0], content.body.len(), redelivered), (number, BODY_BYTES, false));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn declined_messages_arrive_in_order_and_without_the_flag_although_none_is_acknowledged() {
    let nodes = start_three_with(with_little_memory).await;
    for (name, no_ack) in [("manual", false), ("automatic", true)] {
        let queue = declare(nodes[0].handles(), name, Arguments::default()).await;
        let (_, other) = leader_and_other(&nodes, &queue).await;
        let mut client = confirming(other).await;
        client.declare(name, Table::default()).await;
        for number in 0..12 {
            publish_confirmed(&mut client, name, number).await;
        }

        client.ask(1, basic::Consume { queue: short(name), no_ack, ..Default::default() }).await;
        assert_receives_in_order(&mut client, 12).await;
    }
}

#[tokio::test]
async fn messages_that_need_several_pushes_arrive_in_the_order_of_their_priorities() {
    let node = start().await;
    let mut client = confirming(&node).await;
    client.declare("jobs", rules(&[("x-max-priority", Value::I32(3))])).await;
    for priority in 0..=3 {
        let publish = basic::Publish { routing_key: short("jobs"), ..Default::default() };
        let properties = Properties { priority: Some(priority), ..Properties::default() };
        client.publish(publish, &properties, &vec![3 - priority; BODY_BYTES]).await;
        assert!(matches!(client.method(1).await, Method::Basic(basic::Method::Ack(_))));
    }

    client.ask(1, basic::Consume { queue: short("jobs"), ..Default::default() }).await;
    assert_receives_in_order(&mut client, 4).await;
}

#[tokio::test]
async fn a_stream_consumer_reads_again_what_did_not_fit() {
    let node = start_with(with_little_memory).await;
    let mut client = confirming(&node).await;
    client.declare("events", rules(&[("x-queue-type", Value::text("stream"))])).await;
    for number in 0..12 {
        publish_confirmed(&mut client, "events", number).await;
    }

    client.ask(1, basic::Qos { prefetch_count: 100, ..Default::default() }).await;
    let arguments = rules(&[("x-stream-offset", Value::text("first"))]);
    client.ask(1, basic::Consume { queue: short("events"), arguments, ..Default::default() }).await;
    assert_receives_in_order(&mut client, 12).await;
}

#[tokio::test]
async fn a_fan_out_whose_copies_exceed_the_memory_reaches_every_queue_in_order() {
    let node = start_with(with_little_memory).await;
    let mut client = Frames::channel(&node).await;
    let names = Vec::from_iter((0..8).map(|number| format!("copy-{number}")));
    for name in &names {
        client.declare(name, Table::default()).await;
        client.ask(1, queue::Bind { queue: short(name), exchange: short("amq.fanout"), ..Default::default() }).await;
    }
    for number in 0..3 {
        let publish = basic::Publish { exchange: short("amq.fanout"), ..Default::default() };
        client.publish(publish, &Properties::default(), &vec![number; BODY_BYTES]).await;
    }

    for name in &names {
        has(&node, name, 3).await;
        client.ask(1, basic::Consume { queue: short(name), no_ack: true, ..Default::default() }).await;
        assert_receives_in_order(&mut client, 3).await;
    }
}

#[tokio::test]
async fn unfinished_uploads_of_the_largest_size_stop_no_other_publisher() {
    let node = start().await;
    let mut healthy = confirming(&node).await;
    healthy.declare("orders", Table::default()).await;

    let mut bytes = BytesMut::new();
    let header = ContentHeader { body_bytes: 16 << 20, properties: Default::default() };
    frame::put_method(&mut bytes, 1, &basic::Publish::default().into(), 4096).expect("a small frame");
    frame::put_header(&mut bytes, 1, &header, 4096).expect("a small frame");
    let mut uploads = Vec::new();
    for number in 0..20 {
        let mut slow = Frames::channel(&node).await;
        slow.raw(&bytes).await;
        uploads.push(slow);
        publish_confirmed(&mut healthy, "orders", number).await;
    }
}
