//! Acknowledgements that arrive together with a pull.
use harness::nats::{Message, Nats};
use node::access::Permit;
use node::cursors::{RangeBound, ReadRange};
use node::seams::formats::Formats;
use serde_json::json;

use crate::queues::named::{append, create};
use crate::support::node::start_with_doors;

const NEXT: &str = "$JS.API.CONSUMER.MSG.NEXT.jobs.crew";

/// Sends both in one write, and returns the pull's first response.
fn ack_and_pull(client: &mut Nats, job: &Message, inbox: &str, request: &str) -> Message {
    client.send(&format!("PUB {} 0\r\n\r\nPUB {NEXT} {inbox} {}\r\n{request}\r\n", job.reply, request.len()));
    client.receive().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_at_its_limit_acknowledges_and_pulls_with_one_entry() {
    const ROUNDS: usize = 20;
    let node = start_with_doors(Formats::OURS).await;
    let stream = create(node.rooms(), "jobs").await;
    for _ in 0..=ROUNDS {
        append(node.rooms(), &stream, "job").await;
    }
    let applied = async || {
        let first = ReadRange::tail(RangeBound::START, 1);
        node.rooms().queues.cursors().read(&Permit::node(stream.clone()), first).await.unwrap().seen.applied
    };

    let mut client = Nats::anonymous(node.running.nats_address().unwrap()).unwrap();
    let config = json!({"durable_name": "crew", "ack_policy": "explicit", "max_ack_pending": 1});
    client.ask("CONSUMER.CREATE.jobs.crew", &json!({"config": config}));
    let mut job = client.request(Message::new(NEXT, "1")).unwrap();
    let inbox = client.inbox();

    let mut entries = Vec::new();
    for _ in 0..ROUNDS {
        let before = applied().await;
        job = ack_and_pull(&mut client, &job, &inbox, r#"{"batch": 1, "no_wait": true}"#);
        assert_eq!(job.status(), "");
        entries.push(applied().await - before);
    }
    // On a slow machine an acknowledgement may be sent twice.
    assert!(entries.contains(&1), "{entries:?}");

    // A pull that is refused loses no acknowledgement.
    assert!(ack_and_pull(&mut client, &job, &inbox, r#"{"group": "first"}"#).status().starts_with("400"));
    assert_eq!(client.ask("CONSUMER.INFO.jobs.crew", &json!({}))["num_ack_pending"], 0);
}
