//! Quotas for AMQP clients. At one byte a second, the first message leaves a debt that outlasts any test.

use std::time::Duration;

use ::node::access::{Caller, Principal, Rate};
use model::controller::quotas::{QuotaChange, QuotaEntity};
use tokio::time::Instant;
use wire::amqp::method::{Method, basic, channel, connection, queue};
use wire::amqp::{Kind, Table, Value};

use crate::amqp::frames::{Frames, rules, short, start};
use crate::support::node::{Node, batch, produce, produced, until};

/// More than the node reads ahead.
const LARGE: &[u8] = &[7; 100 << 10];

async fn set(node: &Node, entity: QuotaEntity, key: &str, value: Option<f64>) {
    let change = QuotaChange::new(entity, [(key, value)]).expect("a valid quota");
    node.handles().cluster.settings().change_quota(&Caller::owner(), change).await.expect("the quota is set");
}

/// Returns once the rate holds for guest.
async fn set_rate(node: &Node, rate: Rate, bytes: Option<u32>) {
    let key = if rate == Rate::Produce { "producer_byte_rate" } else { "consumer_byte_rate" };
    set(node, QuotaEntity::of_user("guest"), key, bytes.map(f64::from)).await;
    let guest = Caller::owner().as_principal(Principal::Configured("guest".to_owned()));
    let throttle = node.handles().access.throttle_of(&guest);
    until("the new rate", async || (throttle.rate(rate) == bytes.map(u64::from)).then_some(())).await;
}

async fn ready(client: &mut Frames, name: &str) -> u32 {
    match client.ask(1, queue::Declare { queue: short(name), passive: true, ..Default::default() }).await {
        Method::Queue(queue::Method::DeclareOk(ok)) => ok.message_count,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_worker_that_is_not_read_keeps_its_connection_and_its_job_and_takes_no_other() {
    let node = start().await;
    let mut other = Frames::channel(&node).await;
    other.declare("jobs", rules(&[("x-consumer-timeout", Value::I32(1_500))])).await;
    other.declare("results", Table::default()).await;
    other.publish_to("jobs", b"first").await;
    assert_eq!(ready(&mut other, "jobs").await, 1);
    set_rate(&node, Rate::Produce, Some(1)).await;

    let mut worker = Frames::open_with(&node, "/", 1).await;
    assert_eq!(worker.method(0).await, connection::OpenOk {}.into());
    worker.open_channel(1).await;
    worker.ask(1, basic::Consume { queue: short("jobs"), ..Default::default() }).await;
    let (delivery_tag, ..) = worker.delivery().await;
    worker.publish_to("results", b"passes").await;
    worker.publish_to("results", LARGE).await;
    worker.send(1, basic::Ack { delivery_tag, multiple: false }).await;

    // Longer than the consumer timeout, and than two heartbeat intervals.
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_millis(2_500) {
        assert_eq!(worker.frame().await.map(|frame| frame.kind), Some(Kind::Heartbeat));
    }
    let response = node.client().await.call(9, &produce("jobs", 0, batch(&["second"]))).await;
    assert_eq!(produced(&response).error_code, 0);
    assert_eq!([ready(&mut other, "jobs").await, ready(&mut other, "results").await], [1, 1]);

    set_rate(&node, Rate::Produce, None).await;
    let (_, redelivered, content) = worker.delivery().await;
    assert_eq!((&*content.body, redelivered), (&b"second"[..], false));
    assert_eq!(ready(&mut worker, "results").await, 2);
}

#[tokio::test]
async fn a_consumer_without_prefetch_leaves_in_the_queue_what_its_rate_does_not_cover() {
    let node = start().await;
    let mut other = Frames::channel(&node).await;
    for (name, no_ack) in [("acknowledged", false), ("automatic", true)] {
        other.declare(name, Table::default()).await;
        for number in 0..40 {
            other.publish_to(name, &[number; 1_000]).await;
        }
        assert_eq!(ready(&mut other, name).await, 40);
        set_rate(&node, Rate::Consume, Some(1)).await;

        let mut consumer = Frames::channel(&node).await;
        consumer.ask(1, basic::Consume { queue: short(name), no_ack, ..Default::default() }).await;
        consumer.delivery().await;
        // An automatic acknowledgement may reach the leader before the pause does.
        assert!(ready(&mut other, name).await >= 38, "{name}");

        let begun = Instant::now();
        set_rate(&node, Rate::Consume, Some(50_000)).await;
        for number in 1..40 {
            let (_, redelivered, content) = consumer.delivery().await;
            assert_eq!((content.body[0], redelivered), (number, false), "{name}");
        }
        assert!(begun.elapsed() > Duration::from_millis(300), "{name}: {:?}", begun.elapsed());
        set_rate(&node, Rate::Consume, None).await;
    }
}

#[tokio::test]
async fn a_get_waits_before_it_takes_and_takes_nothing_for_a_client_that_has_gone() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client.declare("jobs", Table::default()).await;
    client.publish_to("jobs", b"first").await;
    client.publish_to("jobs", b"second").await;
    set_rate(&node, Rate::Consume, Some(1)).await;

    let get = basic::Get { queue: short("jobs"), no_ack: true };
    client.send(1, get.clone()).await;
    client.content(1).await;
    client.send(1, get.clone()).await;

    let mut gone = Frames::channel(&node).await;
    gone.send(1, get).await;
    gone.publish_to("jobs", b"third").await;
    drop(gone);
    until("the second and the third", async || {
        let mut other = Frames::channel(&node).await;
        (ready(&mut other, "jobs").await == 2).then_some(())
    })
    .await;
    set_rate(&node, Rate::Consume, None).await;
    assert_eq!(client.content(1).await.1.body, "second");
}

#[tokio::test]
async fn a_throttled_client_that_has_gone_frees_its_place_and_what_was_read_ahead_arrives() {
    let node = start().await;
    set(&node, QuotaEntity::of_user("guest"), "max-connections", Some(1.0)).await;
    set_rate(&node, Rate::Produce, Some(1)).await;
    let mut client = Frames::channel(&node).await;
    client.declare("results", Table::default()).await;
    assert!(Frames::open(&node).await.closed(530).await.contains("user connection limit (1) is reached"));

    for body in [&b"small"[..], LARGE] {
        client.publish_to("results", b"first").await;
        client.publish_to("results", body).await;
        drop(client);
        client = until("a free place", async || {
            let mut next = Frames::open(&node).await;
            (next.method(0).await == connection::OpenOk {}.into()).then_some(next)
        })
        .await;
        client.open_channel(1).await;
        assert_eq!(ready(&mut client, "results").await, 2);
    }
}

#[tokio::test]
async fn a_queue_and_a_channel_beyond_their_limits_are_rejected() {
    let node = start().await;
    set(&node, QuotaEntity::of_vhost("/"), "max-queues", Some(1.0)).await;
    set(&node, QuotaEntity::of_user("guest"), "max-channels", Some(1.0)).await;
    let mut client = Frames::channel(&node).await;
    client.declare("first", Table::default()).await;
    client.send(1, queue::Declare { queue: short("second"), durable: true, ..Default::default() }).await;
    assert!(client.channel_closed(406).await.contains("queue limit in vhost '/' (1) is reached"));
    client.declare("first", Table::default()).await;

    client.send(2, channel::Open {}).await;
    assert!(client.closed(530).await.contains("maximum allowed user limit of (1)"));
}
