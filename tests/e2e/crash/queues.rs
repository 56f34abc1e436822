//! Queues whose nodes are paused, restarted or killed. kill -9 strikes while ten consumers of the real Go client hold a
//! thousand messages and publishers keep publishing with confirms. That client (`tests/clients/go/queuekill.go`) tracks
//! every message and checks its history at the end.

use std::net::SocketAddr;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use harness::program::{Program, field};
use harness::{Cluster, Options, count, http, repository, silence_max};
use serde_json::Value;

use crate::turn;

const IN_FLIGHT_MIN: u64 = 980;
/// How long a killed node stays down.
const DOWN: Duration = Duration::from_secs(3);
/// How long all nodes run before the round ends.
const WHOLE: Duration = Duration::from_secs(1);

#[test]
#[ignore = "test-all: needs go"]
fn a_queue_survives_its_leaders() {
    let _turn = turn();
    let mut cluster = Cluster::start(Options::default());
    let mut command = Command::new(repository().join("tests/clients/run"));
    let mut clients = Program::start(command.arg("--queue-kill").env("FLOTILLA_AMQP", cluster.amqp()));
    let first = clients.line().expect("the program names its queue");
    let queue = first.strip_prefix("queue ").unwrap_or_else(|| panic!("{first}"));
    let mut silences = Vec::new();
    for _ in 0..count(3, 30) {
        let leader = leader(&cluster, queue);
        let full = clients.ask("fill");
        cluster.kill(leader);
        assert!(number(&full, "in_flight=") >= IN_FLIGHT_MIN, "{full}");
        sleep(DOWN);
        cluster.restart(leader);
        sleep(WHOLE);
        let round = clients.ask("round");
        assert!(number(&round, "confirmed=") > 0, "the publishers did not go on: {round}");
        silences.push(Duration::from_millis(number(&round, "silence_ms=")));
    }
    clients.finish();
    silences.sort_unstable();
    println!("silences, by length: {silences:?}");
    // From the kill to the next delivery, and between any two after it.
    assert!(silences.iter().all(|silence| *silence <= silence_max()), "{silences:?}");
    cluster.stop();
}

/// The program that consumes through nodes which are paused or restarted (`tests/clients/python/queue_faults.py`).
fn consumers(cluster: &Cluster) -> Program {
    let mut command = Command::new(repository().join("tests/clients/run"));
    command.arg("--python").arg(repository().join("tests/clients/python/queue_faults.py"));
    Program::start(command.env("FLOTILLA_AMQP", cluster.amqp()))
}

/// Consumers keep their messages during a short pause of the node that leads their queue and holds their connection.
/// After a long pause the messages go to other consumers, and the original consumers are notified.
#[test]
#[ignore = "test-all: slow"]
fn consumers_keep_their_messages_while_their_node_stands_still() {
    let _turn = turn();
    let cluster = Cluster::start(Options::default());
    let mut consumers = consumers(&cluster);
    for (seconds, told) in [(1, "taken=0 closed=0"), (2, "taken=0 closed=0"), (9, "taken=10 closed=406")] {
        let queue = format!("held-{seconds}");
        consumers.ask(&format!("declare {queue}"));
        let leader = leader(&cluster, &queue);
        assert_eq!(consumers.ask(&format!("hold {queue} {leader}")), "held=10");
        pause(&cluster, leader, seconds);
        assert_eq!(consumers.ask("told 4"), told, "after {seconds} s");
    }
    consumers.finish();
    cluster.stop();
}

#[test]
fn auto_delete_queues_go_with_the_node_of_their_consumers() {
    let _turn = turn();
    let mut cluster = Cluster::start(Options::default());
    let mut consumers = consumers(&cluster);
    for node in [2, 3] {
        consumers.ask(&format!("subscribe {node}"));
        // One clean restart, and one after a kill.
        if node == 3 {
            cluster.kill(node);
        }
        cluster.restart(node);
        assert_eq!(consumers.ask("left"), "left=0", "those of node {node}");
    }
    consumers.finish();
    cluster.stop();
}

/// SIGSTOP, and SIGCONT so many seconds later.
fn pause(cluster: &Cluster, id: u32, seconds: u32) {
    let node = cluster.nodes.iter().find(|node| node.id == id).expect("a node of the cluster");
    let script = format!("kill -STOP {0}; sleep {seconds}; kill -CONT {0}", node.pid);
    assert!(Command::new("sh").args(["-c", &script]).status().expect("sh runs").success());
}

fn number(line: &str, name: &str) -> u64 {
    field(line, name).parse().expect("a number")
}

/// The node that leads the queue's topic.
fn leader(cluster: &Cluster, queue: &str) -> u32 {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        let leaders = cluster.nodes.iter().filter_map(|node| leader_as_told(&node.admin, queue));
        let leaders: Vec<u32> = leaders.collect();
        if leaders.len() == cluster.nodes.len() && leaders.windows(2).all(|pair| pair[0] == pair[1]) {
            return leaders[0];
        }
        assert!(Instant::now() < deadline, "the nodes do not agree on who leads {queue}: {leaders:?}");
        sleep(Duration::from_millis(50));
    }
}

fn leader_as_told(admin: &str, queue: &str) -> Option<u32> {
    let admin: SocketAddr = admin.strip_prefix("http://")?.parse().ok()?;
    let topics: Value = serde_json::from_str(&http::get(admin, "/v1/topics")?.1).ok()?;
    let topic = topics.as_array()?.iter().find(|topic| topic["name"] == queue)?;
    u32::try_from(topic["partitions"][0]["leader"].as_u64()?).ok()
}
