//! The order in which the commands of one Redis connection take effect, and what a read counts.
mod names;

use std::time::Duration;

use model::NodeId;
use model::controller::topology::{Arguments, Overflow};
use model::controller::{Command, CreateTopics, NewTopic};
use node::access::Permit;
use node::cluster::random_topic_id;
use node::config::{Extras, Redis};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::queues::declare;
use crate::support::node::{Node, batch, produce, produced, start_three_with_extras, start_with_protocols, until};
use crate::unsent::redis::run;

const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// A client that sends inline commands, and reads the replies line by line.
struct Client(BufReader<TcpStream>);

impl Client {
    async fn connect(node: &Node) -> Self {
        let address = node.running.redis_address().expect("a Redis port");
        Self(BufReader::new(TcpStream::connect(address).await.expect("the node listens")))
    }

    /// Sends commands, separated by `;`, at once. Returns so many lines of the replies.
    async fn ask(&mut self, commands: &str, count: usize) -> Vec<String> {
        let inline = format!("{}\r\n", commands.replace("; ", "\r\n"));
        self.0.write_all(inline.as_bytes()).await.expect("an open connection");
        let mut lines = Vec::new();
        for _ in 0..count {
            let mut line = String::new();
            timeout(REPLY_TIMEOUT, self.0.read_line(&mut line)).await.expect("a reply in time").expect("a line");
            lines.push(line.trim_end().to_owned());
        }
        lines
    }
}

/// Three nodes, and a client of the first. The entry 1-1 of the stream `jobs` is pending in the group `workers`.
async fn start_with_a_job() -> (Vec<Node>, Client) {
    let redis = Redis { bind: Some(([127, 0, 0, 1], 0).into()), ..Redis::default() };
    let nodes = start_three_with_extras(&Extras { redis, ..Extras::default() }, |_| {}).await;
    let mut client = Client::connect(&nodes[0]).await;
    assert_eq!(client.ask("XGROUP CREATE jobs workers 0 MKSTREAM; XADD jobs 1-1 a 1", 3).await, ["+OK", "$3", "1-1"]);
    assert_eq!(client.ask("XCLAIM jobs workers ann 0 1-1 FORCE JUSTID", 3).await, ["*1", "$3", "1-1"]);
    (nodes, client)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledges_or_trims_before_the_earlier_xadds_are_stored() {
    let (mut nodes, mut client) = start_with_a_job().await;
    let assignments = [(0, vec![NodeId(3)])].into();
    let topics = vec![NewTopic { assignments, ..NewTopic::named("retries", random_topic_id()) }];
    let create = Command::CreateTopics(CreateTopics { topics, validate_only: false, auto: false });
    nodes[0].handles().cluster.metadata().control(Permit::node(create)).await.expect("a topic");
    assert_eq!(client.ask("XADD retries * a 1", 2).await, ["$3", "0-1"]);
    nodes.remove(2).running.stop().await;

    let mut workers = Vec::new();
    for commands in [
        "XADD retries * a 1; XACK jobs workers 1-1",
        "MULTI; XADD retries * a 1; XACK jobs workers 1-1; EXEC",
        "XADD retries * a 1; XADD jobs MAXLEN 0 * a 1",
        "XADD retries * a 1; XACKDEL jobs workers IDS 1 1-1",
    ] {
        let mut worker = Client::connect(&nodes[0]).await;
        worker.ask(commands, 0).await;
        workers.push(worker);
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!(client.ask("XACK jobs workers 1-1; XDEL jobs 1-1", 2).await, [":1", ":1"], "still pending and stored");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_makes_no_change_after_one_that_meets_a_bound_but_goes_on_after_a_mistake() {
    let (nodes, mut client) = start_with_a_job().await;
    let one_at_most = Arguments { max_length: Some(1), overflow: Overflow::RejectPublish, ..Arguments::default() };
    declare(nodes[0].handles(), "retries", one_at_most).await;
    assert_eq!(client.ask("XADD retries * a 1", 2).await, ["$3", "0-1"]);

    let moves = "MULTI; XADD retries * a 1; XADD jobs * a 1; XACK jobs workers 1-1; XDEL jobs 1-1; XLEN jobs; EXEC";
    let replies = client.ask(moves, 12).await;
    assert_eq!(replies[6..8], ["*5", "-ERR the queue is full"]);
    assert!(replies[8..11].iter().all(|reply| reply.starts_with("-ERR not run")), "{replies:?}");
    assert_eq!(replies[11], ":1");

    let replies = client.ask("MULTI; XADD jobs 1-1 a 1; XACK jobs workers 1-1; EXEC", 6).await;
    assert!(replies[4].contains("equal or smaller"), "{replies:?}");
    assert_eq!(replies[5], ":1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_key_is_read_though_the_others_fill_a_reply() {
    let node = start_with_protocols().await;
    let value = "x".repeat(540_000);
    let keys: Vec<String> = (0..17).map(|number| format!("jobs{number}")).collect();
    for key in &keys {
        run(&node, &format!("XADD {key} * a {value}"));
    }

    // A read leaves out one key, so all of these miss the last one once in 400 million runs.
    let read = format!("XREAD STREAMS {}{}", keys.join(" "), " 0".repeat(keys.len()));
    assert!((0..7).any(|_| run(&node, &read).contains("jobs16")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_counts_the_bytes_of_its_entries_and_not_of_their_batch() {
    let node = start_with_protocols().await;
    node.topic("jobs", 1).await;
    let value = "x".repeat(1_000);
    let written = node.client().await.call(9, &produce("jobs", 0, batch(&[value.as_str(); 10]))).await;
    assert_eq!(produced(&written).error_code, 0);

    assert_eq!(Client::connect(&node).await.ask("XRANGE jobs - + COUNT 1", 1).await, ["*1"]);
    let fetched = node.handles().metrics().traffic_of("jobs").fetched_bytes.get();
    assert!((1_000..2_000).contains(&fetched), "{fetched}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lag_of_a_group_leaves_out_deleted_entries() {
    let node = start_with_protocols().await;
    let mut client = Client::connect(&node).await;
    client
        .ask("XGROUP CREATE jobs workers 0 MKSTREAM; XADD jobs 1-1 a 1; XADD jobs 2-1 a 1; XADD jobs 3-1 a 1", 7)
        .await;
    assert_eq!(client.ask("XDEL jobs 2-1", 1).await, [":1"]);
    assert_eq!(client.ask("XINFO GROUPS jobs", 22).await[20..], ["lag", ":2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_alarm_rejects_set_while_keys_are_renewed_deleted_and_expire() {
    let node = start_with_protocols().await;
    let mut client = Client::connect(&node).await;
    assert_eq!(client.ask("SET held ann; SET brief ann", 2).await, ["+OK", "+OK"]);

    node.disk.set_free(node.handles().config().storage.disk_free_bytes_min / 2);
    until("the alarm", || async { run(&node, "SET probe ann").contains("is nearly full").then_some(()) }).await;
    assert_eq!(client.ask("EXPIRE held 60; DELEX held IFEQ ann; PEXPIRE brief 1", 3).await, [":1", ":1", ":1"]);
    until("the expiry", || async { run(&node, "EXISTS brief").starts_with(":0").then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claims_and_deletions_go_on_in_a_disk_alarm() {
    let node = start_with_protocols().await;
    run(&node, "XADD jobs 1-1 a 1;XADD jobs 2-1 a 1;XADD jobs 3-1 a 1;XGROUP CREATE jobs crew 0");
    run(&node, "XREADGROUP GROUP crew ann STREAMS jobs >");
    node.disk.set_free(node.handles().config().storage.disk_free_bytes_min / 2);
    until("the alarm", async || node.handles().is_disk_low().then_some(())).await;
    assert!(run(&node, "XADD jobs * a 1").contains("nearly full"));

    assert!(run(&node, "XREADGROUP GROUP crew bob CLAIM 0 STREAMS jobs >").contains("3-1"));
    let deletions = "XACKDEL jobs crew ACKED IDS 1 1-1; XDELEX jobs IDS 1 2-1; XTRIM jobs MAXLEN 0 DELREF; XLEN jobs";
    assert_eq!(Client::connect(&node).await.ask(deletions, 6).await, ["*1", ":1", "*1", ":1", ":1", ":0"]);
}
