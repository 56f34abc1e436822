//! The publishes that a stream does not store.
use futures::future::join_all;
use harness::nats::{Message, Nats};
use node::config::Extras;
use serde_json::json;

use super::metric;
use crate::support::node::{start_three_with_extras, start_with_protocols, until};

#[tokio::test(flavor = "multi_thread")]
async fn plain_messages_pass_the_publishes_to_a_stream_whose_majority_is_gone() {
    let mut extras = Extras::default();
    extras.nats.bind = Some(([127, 0, 0, 1], 0).into());
    // On a slow machine, the node would otherwise disconnect the publisher before the test ends.
    extras.on_failure.disconnect_clients = false;
    let mut nodes = start_three_with_extras(&extras, |_| {}).await;
    let address = nodes[0].running.nats_address().unwrap();
    let [mut publisher, mut listener] = [(); 2].map(|()| Nats::anonymous(address).unwrap());
    publisher.ask("STREAM.CREATE.audit", &json!({"subjects": ["audit"]}));
    listener.subscribe("plain");
    listener.flush().unwrap();
    join_all(nodes.drain(1..).map(|node| node.running.kill())).await;

    // About 3,600 small messages fill the connection's allowance, which the long ones then find full.
    for (count, bytes) in [(5_000, 100), (50, 100_000)] {
        let stored = Message::new("audit", &"x".repeat(bytes));
        (0..count).for_each(|_| publisher.publish(&stored));
        let error = publisher.request(stored).unwrap().json()["error"].clone();
        assert_eq!(error["err_code"], 10008);
        assert!(error["description"].as_str().unwrap().contains("has had no quorum"), "{error}");

        publisher.publish(&Message::new("plain", &"x".repeat(bytes)));
        assert_eq!(listener.receive().unwrap().body.len(), bytes);
    }
    let refused = metric(&nodes[0], "flotilla_nats_refused_total");
    assert!((2..2_500).contains(&refused), "the first publishes wait, but {refused} are refused");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_that_asks_only_for_a_trace_is_answered_and_has_no_effect() {
    let node = start_with_protocols().await;
    let mut client = Nats::anonymous(node.running.nats_address().unwrap()).unwrap();
    client.ask("STREAM.CREATE.orders", &json!({"subjects": ["orders"]}));
    client.subscribe("orders");
    let inbox = client.inbox();

    for (subject, only, heard) in
        [("orders", "true", 1), ("$JS.API.STREAM.DELETE.orders", "ON", 1), ("orders", "no", 2)]
    {
        let headers = format!("Nats-Trace-Dest: {inbox}\r\nNats-Trace-Only: {only}");
        client.publish(&Message::new(subject, "").with_headers(&headers));
        let got = client.flush().unwrap();
        assert_eq!(got.len(), heard, "{got:?}");
        assert_eq!(got[0].json()["events"][0]["error"], "message tracing is not supported");
    }
    let mut other = Nats::anonymous(node.running.nats_address().unwrap()).unwrap();
    assert_eq!(other.request(Message::new("orders", "")).unwrap().json()["seq"], 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_matching_subject_fails_an_expected_sequence_and_a_retry_is_a_duplicate() {
    let node = start_with_protocols().await;
    let mut client = Nats::anonymous(node.running.nats_address().unwrap()).unwrap();
    client.ask("STREAM.CREATE.orders", &json!({"subjects": ["orders.>"]}));
    let inbox = client.inbox();

    // Two writers compete for each of 48 orders, and then all repeat their messages.
    for is_retry in [false, true] {
        for writer in 0..96 {
            let order = writer / 2;
            let headers = format!(
                "Nats-Msg-Id: {writer}\r\nNats-Expected-Last-Subject-Sequence: 0\r\n\
                 Nats-Expected-Last-Subject-Sequence-Subject: orders.{order}.*"
            );
            let message = Message::new(&format!("orders.{order}.{writer}"), "");
            client.publish(&message.with_headers(&headers).replying_to(&inbox));
            client.publish(&Message::new("orders.viewed", ""));
        }
        let acks = (0..96).map(|_| client.receive().unwrap().json());
        let (stored, rejected): (Vec<_>, Vec<_>) = acks.partition(|ack| ack["error"].is_null());
        assert_eq!(stored.len(), 48, "{rejected:?}");
        assert!(stored.iter().all(|ack| ack.get("duplicate").is_some() == is_retry), "{stored:?}");
        assert!(rejected.iter().all(|ack| ack["error"]["err_code"] == 10071), "{rejected:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_messages_with_an_id_fill_the_duplicate_window() {
    let node = start_with_protocols().await;
    let mut client = Nats::anonymous(node.running.nats_address().unwrap()).unwrap();
    client.ask("STREAM.CREATE.shop", &json!({"subjects": ["shop.*"], "max_msgs_per_subject": 10}));
    for _ in 0..3 {
        client.request(Message::new("shop.viewed", "")).unwrap();
    }
    client.request(Message::new("shop.paid", "").with_headers("Nats-Msg-Id: 7")).unwrap();

    until("a count of one id", || async {
        Box::pin(node.handles().monitor.show_health()).await;
        (metric(&node, r#"flotilla_limit_used{limit="message_ids"}"#) == 1).then_some(())
    })
    .await;
}
