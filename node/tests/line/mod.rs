//! Workers that wait for one consumer get their shares, at whichever node. The clients block the test's own thread.
use harness::nats::{Message, Nats};
use node::config::Extras;
use serde_json::json;

use crate::support::node::{Node, start_three_with_extras, until};

const JOBS: usize = 60;
/// Half of an even share, since a turn may lapse on a busy machine.
const SHARE_MIN: usize = 10;

fn connect(node: &Node) -> Nats {
    Nats::anonymous(node.running.nats_address().unwrap()).unwrap()
}

/// Returns once the worker waits for the consumer `crew`.
async fn worker(node: &Node, name: &str, is_pushed: bool) -> Nats {
    let queues = &node.rooms().queues;
    let cursor = until("the stream", async || queues.stream(name).ok().flatten()).await.cursor("crew");
    let mut worker = connect(node);
    if is_pushed {
        worker.subscribe("deliveries crew");
    } else {
        let inbox = worker.inbox();
        worker.publish(&Message::new(&format!("$JS.API.CONSUMER.MSG.NEXT.{name}.crew"), "500").replying_to(&inbox));
    }
    until("a waiting worker", async || (queues.cursors().waiting_for(&cursor) == 1).then_some(())).await;
    worker
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_at_three_nodes_share_single_jobs_and_bursts() {
    let mut extras = Extras::default();
    extras.nats.bind = Some(([127, 0, 0, 1], 0).into());
    let nodes = start_three_with_extras(&extras, |_| {}).await;
    let mut client = connect(&nodes[0]);

    for (name, is_pushed, is_burst) in [("single", false, false), ("burst", false, true), ("pushed", true, true)] {
        let mut config = json!({"durable_name": "crew", "ack_policy": "explicit"});
        if is_pushed {
            config["deliver_subject"] = "deliveries".into();
            config["deliver_group"] = "crew".into();
        }
        client.ask(&format!("STREAM.CREATE.{name}"), &json!({"subjects": [name]}));
        client.ask(&format!("CONSUMER.CREATE.{name}.crew"), &json!({"config": config}));
        let mut workers = Vec::new();
        for node in &nodes {
            workers.push(worker(node, name, is_pushed).await);
        }

        for _ in 0..JOBS {
            if is_burst {
                client.publish(&Message::new(name, "work"));
            } else {
                client.request(Message::new(name, "work")).unwrap();
            }
        }
        let mut shares = [0; 3];
        let all_have_come = || {
            for (share, worker) in shares.iter_mut().zip(&mut workers) {
                *share += worker.flush().unwrap().len();
            }
            std::future::ready((shares.iter().sum::<usize>() >= JOBS).then_some(()))
        };
        until("all jobs", all_have_come).await;
        assert!(shares.iter().all(|share| *share >= SHARE_MIN), "{name}: {shares:?}");
    }
}
