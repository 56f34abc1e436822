//! Workers that wait for one consumer get their shares, at whichever node. The clients block the test's own thread.
use std::io::Read;

use harness::nats::{Message, Nats};
use node::config::Extras;
use serde_json::json;

use crate::support::node::{Node, start_three_with_extras, until};
use crate::unsent::redis::{run, send};

const JOBS: usize = 60;
/// Half of an even share, since a turn may lapse on a busy machine.
const SHARE_MIN: usize = 10;

fn connect(node: &Node) -> Nats {
    Nats::anonymous(node.running.nats_address().unwrap()).unwrap()
}

async fn start() -> Vec<Node> {
    let mut extras = Extras::default();
    extras.nats.bind = Some(([127, 0, 0, 1], 0).into());
    extras.redis.bind = Some(([127, 0, 0, 1], 0).into());
    start_three_with_extras(&extras, |_| {}).await
}

/// Returns what `begin` does, once that has made a worker wait for the cursor `crew`.
async fn waiting<T>(node: &Node, name: &str, begin: impl FnOnce() -> T) -> T {
    let queues = &node.handles().queues;
    let cursor = until("the stream", async || queues.streams().get(name).ok().flatten()).await.cursor("crew");
    let worker = begin();
    until("a waiting worker", async || (queues.delivery().waiting_for(&cursor) == 1).then_some(())).await;
    worker
}

fn worker(node: &Node, name: &str, is_pushed: bool) -> Nats {
    let mut worker = connect(node);
    if is_pushed {
        worker.subscribe("deliveries crew");
    } else {
        let inbox = worker.inbox();
        worker.publish(&Message::new(&format!("$JS.API.CONSUMER.MSG.NEXT.{name}.crew"), "500").replying_to(&inbox));
    }
    worker
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_at_three_nodes_share_single_jobs_and_bursts() {
    let nodes = start().await;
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
            workers.push(waiting(node, name, || worker(node, name, is_pushed)).await);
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

#[tokio::test(flavor = "multi_thread")]
async fn blocked_readers_line_up_at_a_new_leader() {
    let mut nodes = start().await;
    run(&nodes[0], "XGROUP CREATE jobs crew 0 MKSTREAM");
    let handles = nodes[0].handles();
    let log = until("the stream", async || handles.queues.streams().get("jobs").ok().flatten()).await.group();
    let leader = until("a leader", async || handles.leader(log).node).await;
    let leader = nodes.remove(nodes.iter().position(|node| node.id.unsigned_abs() == leader.0).unwrap());

    let mut readers = Vec::new();
    for node in &nodes {
        let read = format!("XREADGROUP GROUP crew at{} COUNT 1 BLOCK 0 STREAMS jobs >;QUIT", node.id);
        readers.push(waiting(node, "jobs", || send(node, &read)).await);
    }
    leader.running.kill().await;

    let are_added = || run(&nodes[0], "XADD jobs * task resize;XADD jobs * task resize").matches('$').count() == 2;
    until("two jobs", async || are_added().then_some(())).await;
    for mut reader in readers {
        let mut reply = String::new();
        reader.read_to_string(&mut reply).unwrap();
        assert!(reply.contains("resize"), "{reply}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reader_that_has_waited_longest_gets_the_next_job_at_whichever_node() {
    let nodes = start().await;
    run(&nodes[0], "XGROUP CREATE jobs crew 0 MKSTREAM");
    let mut readers = Vec::new();
    for node in &nodes {
        let read = format!("XREADGROUP GROUP crew at{} BLOCK 0 STREAMS jobs >;QUIT", node.id);
        readers.push(waiting(node, "jobs", || send(node, &read)).await);
    }

    for (job, mut reader) in readers.into_iter().enumerate() {
        run(&nodes[0], &format!("XADD jobs * task job{job}"));
        let mut reply = String::new();
        reader.read_to_string(&mut reply).unwrap();
        assert!(reply.contains(&format!("job{job}")), "{reply}");
    }
}
