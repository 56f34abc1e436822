//! Fills state that clients can grow up to its limit. The node must reject more with an explanation, and still restart.

use wire::amqp::method::{Method, connection, exchange};
use wire::amqp::{TableBuilder, Value};

use crate::amqp::frames::{Frames, listening, short, start};

/// Channels per connection, so that bindings need not wait for one another.
const CHANNELS: u16 = 32;

/// 9,200 of these bindings would be more than the controller could read after a restart.
#[tokio::test]
async fn bindings_are_rejected_in_words_before_they_are_too_many_bytes_to_start_with() {
    let node = start().await;
    let mut client = Frames::channel(&node).await;
    // Nearly 16 KiB.
    let names = (0..57).map(|number| format!("{number:0255}"));
    let arguments = names.fold(TableBuilder::default(), |table, name| table.put(&name, &Value::Void));
    let arguments = arguments.build().expect("flat");
    let bind = |number: usize| exchange::Bind {
        destination: short("amq.topic"),
        source: short("amq.headers"),
        routing_key: short(&number.to_string()),
        arguments: arguments.clone(),
        ..Default::default()
    };
    let (mut asked, mut bound, ok) = (0, 0, exchange::BindOk {}.into());
    for channel in 2..=CHANNELS {
        client.open_channel(channel).await;
    }
    for channel in 1..=CHANNELS {
        client.send(channel, bind(asked)).await;
        asked += 1;
    }
    let refused = loop {
        let frame = client.frame().await.expect("an answer");
        let answer = Method::decode(frame.payload).expect("a method");
        if frame.channel == 0 {
            break answer;
        }
        assert_eq!(answer, ok);
        bound += 1;
        assert!(bound < 8_200, "nothing is refused");
        client.send(frame.channel, bind(asked)).await;
        asked += 1;
    };
    let Method::Connection(connection::Method::Close(close)) = refused else { panic!("{refused:?}") };
    let text = close.reply_text.to_str().expect("text");
    assert!(close.reply_code == 506 && text.contains("64 MiB"), "{} {text}", close.reply_code);

    let node = node.restart(listening).await;
    let mut client = Frames::channel(&node).await;
    let vhost = node.handles().image().topology.vhost("/").cloned().expect("the default one");
    assert!((bound..asked).contains(&vhost.bindings().count()), "confirmed bindings are there");
    assert_eq!(client.ask(1, bind(0)).await, ok, "an existing binding may be declared again");
    let unbind = exchange::Unbind {
        destination: short("amq.topic"),
        source: short("amq.headers"),
        routing_key: short("0"),
        arguments: bind(0).arguments,
        ..Default::default()
    };
    assert_eq!(client.ask(1, unbind).await, exchange::UnbindOk {}.into());
    assert_eq!(client.ask(1, bind(0)).await, ok, "there is room again");
}
