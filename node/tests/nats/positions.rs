//! Which message of JetStream comes next, and for which pull, at storage level 5.
use harness::nats::Message;
use node::seams::formats::Formats;
use serde_json::json;

use super::jobs::{pull, put_consumer, settle, start_with_formats};

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_starts_beyond_the_end_gets_no_earlier_message() {
    let (_node, mut client) = start_with_formats(Formats::OURS, 1).await;
    let consumers = [("cursor", "explicit", ""), ("reader", "none", ""), ("promoted", "none", "")];
    for (name, ack_policy, filter) in consumers.into_iter().chain([("promoted", "none", "jobs.*")]) {
        let config = json!({
            "deliver_policy": "by_start_sequence", "opt_start_seq": 4, "ack_policy": ack_policy,
            "filter_subject": filter, "inactive_threshold": 3_600_000_000_000_u64,
        });
        let info = client.ask(&format!("CONSUMER.CREATE.jobs.{name}"), &json!({"config": config}));
        assert_eq!(info["delivered"]["stream_seq"], 3, "{name}");
    }

    client.request(Message::new("jobs.2", "2")).unwrap();
    for (name, ..) in consumers {
        assert_eq!(pull(&mut client, name, &json!({"no_wait": true})).status(), "404 No Messages", "{name}");
    }
    for body in ["3", "4"] {
        client.request(Message::new("jobs.later", body)).unwrap();
    }
    for (name, ..) in consumers {
        assert_eq!(client.ask(&format!("CONSUMER.INFO.jobs.{name}"), &json!({}))["num_pending"], 1, "{name}");
        assert_eq!(pull(&mut client, name, &json!(1)).body, "4", "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn progress_does_not_take_back_a_nak() {
    let (_node, mut client) = start_with_formats(Formats::OURS, 2).await;
    put_consumer(&mut client, "crew", json!({"ack_policy": "explicit"}));
    let job = pull(&mut client, "crew", &json!(1));
    settle(&mut client, &job, "-NAK");
    settle(&mut client, &job, "+WPI");
    assert_eq!(pull(&mut client, "crew", &json!(1)).body, "1");
}
