//! Channels, what closes them, and what closes the connection; exchanges and bindings.

use bytes::{BufMut, BytesMut};
use wire::amqp::method::{Method, access, basic, channel, confirm, connection, exchange, queue, tx};
use wire::amqp::{ContentHeader, Kind, RawProperties, TableBuilder, Value, frame};

use crate::amqp::frames::{Frames, short, start};

/// A frame of any payload.
fn framed(kind: Kind, channel: u16, payload: &[u8]) -> BytesMut {
    let mut bytes = BytesMut::new();
    bytes.put_slice(&frame::head(kind, channel, payload.len()));
    bytes.put_slice(payload);
    bytes.put_u8(frame::END);
    bytes
}

#[tokio::test]
async fn a_malformed_or_unexpected_frame_closes_the_connection() {
    let node = start().await;
    let mut header = BytesMut::new();
    let content = ContentHeader { body_bytes: 1, properties: RawProperties::default() };
    frame::put_header(&mut header, 1, &content, 4096).expect("a small frame");
    let too_large = frame::head(Kind::Body, 1, 131_073);
    let mut wrong_end = framed(Kind::Method, 1, b"\0\x14\0\x0b\0");
    *wrong_end.last_mut().expect("not empty") = 0;
    let cases: [(&str, u16, &[u8]); 10] = [
        ("a kind that is none", 501, b"\x09\0\x01\0\0\0\0\xce"),
        ("a frame that is too large", 501, &too_large),
        ("a frame without its end", 501, &wrong_end),
        ("a method that ends early", 501, &framed(Kind::Method, 1, b"\0\x3c\0\x14\0\0\x05q")),
        ("a method that is none", 503, &framed(Kind::Method, 1, b"\0\x3c\0\xff")),
        ("a method of the server", 503, &framed(Kind::Method, 1, b"\0\x3c\0\x0b")),
        ("a header without a method", 505, &header),
        ("a body without a method", 505, &framed(Kind::Body, 1, b"x")),
        ("a method of a channel on channel 0", 504, &framed(Kind::Method, 0, b"\0\x5a\0\x0a")),
        ("a channel opened twice", 504, &framed(Kind::Method, 1, b"\0\x14\0\x0a\0")),
    ];
    for (what, code, bytes) in cases {
        let mut client = Frames::channel(&node).await;
        client.raw(bytes).await;
        let text = client.closed(code).await;
        println!("{what}: {text}");
    }
    let mut client = Frames::channel(&node).await;
    client.send(2, queue::Purge::default()).await;
    assert!(client.closed(504).await.contains("channel.open"));
}

#[tokio::test]
async fn content_is_expected_where_it_belongs() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client.send(1, basic::Publish::default()).await;
    client.send(1, basic::Qos::default()).await;
    client.closed(505).await;
    let mut client = Frames::channel(&node).await;
    client.send(1, basic::Publish::default()).await;
    let mut bytes = BytesMut::new();
    let content = ContentHeader { body_bytes: 1, properties: RawProperties::default() };
    frame::put_header(&mut bytes, 1, &content, 4096).expect("a small frame");
    frame::put_body(&mut bytes, 1, b"two", 4096);
    client.raw(&bytes).await;
    client.closed(505).await;
}

#[tokio::test]
async fn a_channel_that_failed_forgets_what_came_until_it_is_answered() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client.open_channel(2).await;
    let missing = exchange::Declare { exchange: short("missing"), passive: true, ..Default::default() };
    client.send(1, missing.clone()).await;
    client.send(1, missing.clone()).await;
    client.publish(basic::Publish::default(), &Default::default(), b"forgotten").await;
    assert_eq!(client.channel_closed(404).await, "NOT_FOUND - no exchange 'missing' in vhost '/'");
    assert_eq!(client.ask(2, basic::Qos::default()).await, basic::QosOk {}.into(), "the other channel lives");
    let close = channel::Close { reply_code: 200, ..Default::default() };
    assert_eq!(client.ask(1, close).await, channel::CloseOk {}.into());
    client.open_channel(1).await;
}

#[tokio::test]
async fn closes_of_both_sides_may_cross() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client.open_channel(2).await;
    let publish = basic::Publish { exchange: short("none"), ..Default::default() };
    client.publish(publish, &Default::default(), b"lost").await;
    client.send(1, channel::Close { reply_code: 200, ..Default::default() }).await;
    let Method::Channel(channel::Method::Close(close)) = client.method(1).await else { panic!("no channel.close") };
    assert_eq!(close.reply_code, 404);
    assert_eq!(client.method(1).await, channel::CloseOk {}.into());
    client.send(1, channel::CloseOk {}).await;
    client.open_channel(1).await;
    assert!(matches!(client.ask(2, basic::Qos::default()).await, Method::Basic(basic::Method::QosOk(_))));
}

#[tokio::test]
async fn unsupported_methods_close_the_connection_and_harmless_ones_are_answered() {
    let node = start().await;
    let cases: [(u16, Method); 4] = [
        (540, channel::Flow { active: false }.into()),
        (540, basic::Qos { prefetch_size: 1, ..Default::default() }.into()),
        (540, basic::Recover { requeue: false }.into()),
        (503, connection::OpenOk {}.into()),
    ];
    for (code, method) in cases {
        let mut client = Frames::channel(&node).await;
        client.send(1, method).await;
        client.closed(code).await;
    }
    let mut client = Frames::channel(&node).await;
    let request = access::Request { realm: short("/data"), ..Default::default() };
    assert!(matches!(client.ask(1, request).await, Method::Access(access::Method::RequestOk(_))));
    assert_eq!(client.ask(1, channel::Flow { active: true }).await, channel::FlowOk { active: true }.into());
    let renewed = client.ask(0, connection::UpdateSecret::default()).await;
    assert_eq!(renewed, connection::UpdateSecretOk {}.into());
}

#[tokio::test]
async fn a_channel_confirms_or_transacts_and_never_both() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    assert_eq!(client.ask(1, confirm::Select { no_wait: false }).await, confirm::SelectOk {}.into());
    client.send(1, tx::Select {}).await;
    client.channel_closed(406).await;
    assert_eq!(client.ask(1, tx::Select {}).await, tx::SelectOk {}.into());
    client.send(1, confirm::Select { no_wait: false }).await;
    client.channel_closed(406).await;
    client.send(1, tx::Commit {}).await;
    client.channel_closed(406).await;
}

#[tokio::test]
async fn exchanges_are_declared_bound_and_deleted() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    let declare = |name, kind, arguments| exchange::Declare {
        exchange: short(name),
        kind: short(kind),
        durable: true,
        arguments,
        ..Default::default()
    };
    for (name, kind) in [("one", "topic"), ("two", "fanout"), ("one", "topic")] {
        assert_eq!(client.ask(1, declare(name, kind, Default::default())).await, exchange::DeclareOk {}.into());
    }
    client.send(1, declare("one", "direct", Default::default())).await;
    let text = client.channel_closed(406).await;
    assert!(text.starts_with("PRECONDITION_FAILED - inequivalent arg 'type' for exchange 'one'"), "{text}");
    client.send(1, declare("three", "no-such-type", Default::default())).await;
    client.channel_closed(406).await;
    client.send(1, declare("amq.mine", "direct", Default::default())).await;
    client.channel_closed(403).await;
    let bind = exchange::Bind {
        destination: short("two"),
        source: short("one"),
        routing_key: short("a.*"),
        ..Default::default()
    };
    assert_eq!(client.ask(1, bind).await, exchange::BindOk {}.into());
    let in_use = exchange::Delete { exchange: short("one"), if_unused: true, no_wait: false };
    client.send(1, in_use.clone()).await;
    client.channel_closed(406).await;
    let unbind = exchange::Unbind {
        destination: short("two"),
        source: short("one"),
        routing_key: short("a.*"),
        ..Default::default()
    };
    assert_eq!(client.ask(1, unbind).await, exchange::UnbindOk {}.into());
    assert_eq!(client.ask(1, in_use.clone()).await, exchange::DeleteOk {}.into());
    assert_eq!(client.ask(1, in_use).await, exchange::DeleteOk {}.into(), "deleting a missing exchange succeeds");
}

#[tokio::test]
async fn the_default_exchange_cannot_be_declared_passively_or_unbound() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client.send(1, exchange::Declare { passive: true, ..Default::default() }).await;
    client.channel_closed(403).await;
    client.send(1, exchange::Unbind { source: short("amq.direct"), ..Default::default() }).await;
    client.channel_closed(403).await;
}

#[tokio::test]
async fn arguments_are_compared_whatever_the_width_of_a_number() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    let length = |value| TableBuilder::default().put("x-max-length", &value).build().expect("flat");
    client.declare("widths", length(Value::I64(7))).await;
    client.declare("widths", length(Value::U8(7))).await;
    client
        .send(
            1,
            queue::Declare {
                queue: short("widths"),
                durable: true,
                arguments: length(Value::I32(8)),
                ..Default::default()
            },
        )
        .await;
    let text = client.channel_closed(406).await;
    assert!(text.contains("inequivalent arg 'x-max-length' for queue 'widths'"), "{text}");
    let wrong = TableBuilder::default().put("x-overflow", &Value::Bool(true)).build().expect("flat");
    client.send(1, queue::Declare { queue: short("other"), arguments: wrong, ..Default::default() }).await;
    assert!(client.channel_closed(406).await.contains("x-overflow"));
}

#[tokio::test]
async fn a_queue_is_declared_again_as_what_it_is() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client.declare("everybody's", Default::default()).await;
    client.ask(1, queue::Declare { queue: short("mine"), exclusive: true, ..Default::default() }).await;
    for (name, exclusive) in [("everybody's", true), ("mine", false)] {
        client.send(1, queue::Declare { queue: short(name), exclusive, ..Default::default() }).await;
        assert!(client.channel_closed(405).await.contains(name));
    }
    let same = client.declare("every\r\nbody's\n", Default::default()).await;
    assert_eq!(same.queue, short("everybody's"));
    let (queue, consumer_tag) = (short("mine"), short("me"));
    let arguments = TableBuilder::default().put("x-priority", &Value::text("high")).build().expect("flat");
    client.send(1, basic::Consume { queue, consumer_tag, arguments, ..Default::default() }).await;
    assert!(client.channel_closed(406).await.contains("x-priority"));
}

#[tokio::test]
async fn a_queue_that_is_gone_can_be_unbound_and_not_bound() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    let unbind = queue::Unbind { queue: short("gone"), exchange: short("amq.direct"), ..Default::default() };
    assert_eq!(client.ask(1, unbind).await, queue::UnbindOk {}.into());
    client.send(1, queue::Bind { queue: short("gone"), exchange: short("amq.direct"), ..Default::default() }).await;
    client.channel_closed(404).await;
}

#[tokio::test]
async fn line_breaks_are_no_part_of_an_exchanges_name() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client.ask(1, exchange::Declare { exchange: short("news\r\n"), kind: short("topic"), ..Default::default() }).await;
    assert!(node.handles().queues.topology().exchange("/", "news").is_some());
    client.ask(1, exchange::Delete { exchange: short("news\n"), ..Default::default() }).await;
    assert!(node.handles().queues.topology().exchange("/", "news").is_none());
}

#[tokio::test]
async fn an_auto_delete_queue_is_gone_before_its_last_cancel_ok() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    client.ask(1, queue::Declare { queue: short("brief"), auto_delete: true, ..Default::default() }).await;
    for tag in ["first", "last"] {
        client.ask(1, basic::Consume { queue: short("brief"), consumer_tag: short(tag), ..Default::default() }).await;
    }
    for (tag, stays) in [("first", true), ("last", false)] {
        client.ask(1, basic::Cancel { consumer_tag: short(tag), no_wait: false }).await;
        assert_eq!(node.handles().queues.topology().queue("/", "brief").is_some(), stays, "after the {tag}");
    }
}
