//! The headers that a NATS client gets from a stream, by who has written them.
use harness::nats::{Message, Nats};
use node::seams::formats::Formats;
use serde_json::json;

use crate::support::node::start_with_doors;

const ODD: &str = "two words: 1\r\n pad :  2 \r\nü: 3\r\nno colon\r\namqp.exchange: 4\r\nNats-Subject: 5\r\n\
    note: Nats-Request-Info\r\nflotilla.envelope: 6";

#[tokio::test(flavor = "multi_thread")]
async fn odd_headers_reach_subscribers_consumers_and_gets_unchanged() {
    let node = start_with_doors(Formats::OURS).await;
    let [mut client, mut subscriber] = [(); 2].map(|()| Nats::anonymous(node.running.nats_address().unwrap()).unwrap());
    client.ask("STREAM.CREATE.jobs", &json!({"subjects": ["jobs"], "allow_direct": true}));
    subscriber.subscribe("jobs");
    subscriber.flush().unwrap();

    let sent = Message::new("jobs", "body").with_headers(ODD);
    assert_eq!(client.request(sent.clone()).unwrap().json()["seq"], 1);
    assert_eq!(subscriber.receive().unwrap().headers, sent.headers);

    client.ask("CONSUMER.CREATE.jobs.crew", &json!({"config": {"durable_name": "crew", "ack_policy": "explicit"}}));
    let pulled = client.request(Message::new("$JS.API.CONSUMER.MSG.NEXT.jobs.crew", "1")).unwrap();
    assert_eq!(pulled.headers, sent.headers);

    let got = client.request(Message::new("$JS.API.DIRECT.GET.jobs.jobs", "")).unwrap();
    let start = format!("NATS/1.0\r\n{ODD}\r\nNats-Stream: jobs\r\nNats-Subject: jobs\r\n");
    assert!(got.headers.starts_with(&start), "{got:?}");
}
