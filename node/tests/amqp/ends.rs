//! How connections end: cleanly while the client still sends, by a reset if the client is dead, and at once if the node
//! has no room for another connection.

use std::time::Duration;

use bytes::BytesMut;
use tokio::time::{Instant, sleep, timeout};
use wire::amqp::method::{Method, basic, channel, confirm, connection};
use wire::amqp::{Value, frame};

use crate::amqp::frames::{Frames, listening, rules, short, start};
use crate::support::node::{start_with, until};

/// A client's other threads, or its heartbeat, may keep sending after its connection.close.
#[tokio::test]
async fn a_close_is_answered_though_the_client_still_sends() {
    let node = start().await;
    for _ in 0..5 {
        let mut client = Frames::channel(&node).await;
        client.send(0, connection::Close { reply_code: 200, ..Default::default() }).await;
        let mut beat = BytesMut::new();
        frame::put_heartbeat(&mut beat);
        for _ in 0..30 {
            client.raw(&beat).await;
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(client.method(0).await, connection::CloseOk {}.into());
        client.close_socket().await;
    }
}

/// The Go clients report a failed connection if the end of the stream follows close-ok directly.
#[tokio::test]
async fn after_close_ok_the_node_sends_nothing_and_waits_for_the_client_to_close_the_socket() {
    let node = start().await;
    let mut client = Frames::open_with(&node, "/", 2).await;
    assert_eq!(client.method(0).await, connection::OpenOk {}.into());
    assert_eq!(client.ask(0, connection::Close::default()).await, connection::CloseOk {}.into());

    // A heartbeat would be due after one second.
    let next = timeout(Duration::from_millis(1_500), client.frame()).await;
    assert!(next.is_err(), "{next:?}");
    client.close_socket().await;
}

/// pika cancels a channel's consumers before it closes the channel.
#[tokio::test]
async fn a_message_requeued_after_a_cancel_is_in_its_queue_before_close_ok() {
    let node = start().await;
    let mut other = Frames::channel(&node).await;
    other.declare("jobs", Default::default()).await;
    other.publish_to("jobs", b"job").await;
    for _ in 0..20 {
        let mut client = Frames::channel(&node).await;
        client.ask(1, basic::Consume { queue: short("jobs"), consumer_tag: short("me"), ..Default::default() }).await;
        let (delivery_tag, ..) = client.delivery().await;
        client.ask(1, basic::Cancel { consumer_tag: short("me"), no_wait: false }).await;
        client.send(1, basic::Reject { delivery_tag, requeue: true }).await;
        client.ask(1, basic::Qos::default()).await;
        client.ask(1, channel::Close { reply_code: 200, ..Default::default() }).await;
        assert_eq!(other.declare("jobs", Default::default()).await.message_count, 1);
    }
}

/// The get waits for the publish, which a slow disk holds up.
#[tokio::test]
async fn a_get_that_ends_after_its_channel_is_closed_is_no_failure_and_takes_nothing() {
    let node = start().await;
    let limit = || rules(&[("x-delivery-limit", Value::I32(0))]);
    for (name, no_ack) in [("counted", false), ("taken", true)] {
        let mut client = Frames::channel(&node).await;
        client.declare(name, limit()).await;
        node.disk.set_fsync(Duration::from_secs(1), Duration::from_secs(1));
        client.publish_to(name, b"job").await;
        client.send(1, basic::Get { queue: short(name), no_ack }).await;
        let close = channel::Close { reply_code: 200, ..Default::default() };
        assert_eq!(client.ask(1, close).await, channel::CloseOk {}.into());
        node.disk.set_fsync(Duration::ZERO, Duration::ZERO);

        client.open_channel(1).await;
        client.ask(1, basic::Consume { queue: short(name), ..Default::default() }).await;
        client.delivery().await;
    }
}

#[tokio::test]
async fn a_dead_client_is_reset_and_what_it_did_not_take_forgotten() {
    const COUNT: u64 = 24;
    let node = start().await;
    let mut publisher = Frames::channel(&node).await;
    publisher.declare("much", Default::default()).await;
    publisher.ask(1, confirm::Select { no_wait: false }).await;
    for _ in 0..COUNT {
        publisher.publish_to("much", &[7; 1 << 20]).await;
        assert!(matches!(publisher.method(1).await, Method::Basic(basic::Method::Ack(_))));
    }
    let mut client = Frames::open_with(&node, "/", 1).await;
    assert_eq!(client.method(0).await, connection::OpenOk {}.into());
    client.open_channel(1).await;
    let (queue, consumer_tag) = (short("much"), short("me"));
    client.send(1, basic::Consume { queue, consumer_tag, no_ack: true, ..Default::default() }).await;
    until("its end", async || (node.handles().cluster.connections().list_amqp().await.len() == 1).then_some(())).await;
    assert!(client.is_reset().await, "the node waits for a dead client to read");
}

#[tokio::test]
async fn a_connection_over_the_limit_is_refused_with_the_reason() {
    let node = start_with(|config| {
        listening(config);
        config.limits.connections_max = 2;
    })
    .await;
    let (kafka, amqp) = (node.client().await, Frames::channel(&node).await);
    let mut refused = Frames::open(&node).await;
    assert!(refused.closed(530).await.contains("no place for another connection: its limit of 2 connections"));
    assert!(node.client().await.is_closed().await, "places of all protocols are the same");
    drop((kafka, amqp));
    until("a place", async || {
        let mut client = Frames::open(&node).await;
        (client.method(0).await == connection::OpenOk {}.into()).then_some(())
    })
    .await;
}

/// Otherwise the process waits ten seconds for its store to close.
#[tokio::test]
async fn a_node_that_stopped_lets_go_of_everything() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client.declare("used", Default::default()).await;
    client.ask(1, confirm::Select { no_wait: false }).await;
    client.publish_to("used", b"once").await;
    assert!(matches!(client.method(1).await, Method::Basic(basic::Method::Ack(_))));
    drop(client);
    let held = std::sync::Arc::downgrade(node.handles().metrics());
    let begun = Instant::now();
    node.running.stop().await;
    until("nobody who holds the broker", async || held.upgrade().is_none().then_some(())).await;
    assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
}
