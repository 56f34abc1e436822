//! Push consumers with several subscribers.
use harness::nats::{Message, Nats};
use node::config::Extras;
use serde_json::json;

use super::jobs::put_consumer;
use crate::support::node::start_three_with_extras;

#[tokio::test(flavor = "multi_thread")]
async fn plain_subscribers_get_every_message_in_order_while_others_leave() {
    let mut extras = Extras::default();
    extras.nats.bind = Some(([127, 0, 0, 1], 0).into());
    let nodes = start_three_with_extras(&extras, |_| {}).await;
    let connect = |index: usize| Nats::anonymous(nodes[index].running.nats_address().unwrap()).unwrap();
    let mut publisher = connect(2);
    publisher.ask("STREAM.CREATE.jobs", &json!({"subjects": ["jobs.*"]}));
    let mut subscribers = vec![connect(1), connect(0), connect(0)];
    for subscriber in &mut subscribers {
        subscriber.subscribe("feed");
        subscriber.flush().unwrap();
    }
    put_consumer(&mut publisher, "feed", json!({"deliver_subject": "feed", "ack_policy": "explicit"}));

    while !subscribers.is_empty() {
        for number in 0..100 {
            publisher.publish(&Message::new("jobs.new", &number.to_string()));
        }
        for subscriber in &mut subscribers {
            for number in 0..100 {
                assert_eq!(subscriber.receive().unwrap().body, number.to_string());
            }
        }
        subscribers.pop();
    }
}
