//! The contract of `flotilla dev --plain` that scripts depend on: events, commands, signals, and no leftover processes.

use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use harness::{Cluster, Node, Options, binary, free_ports};
use serde_json::Value;

use crate::{flotilla, ok};

fn signal(pid: u32, name: &str) {
    let status = Command::new("kill").args([&format!("-{name}"), &pid.to_string()]).status().expect("kill runs");
    assert!(status.success(), "kill -{name} {pid}");
}

fn lives(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
}

pub fn within(limit: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + limit;
    while !holds() {
        assert!(Instant::now() < deadline, "not within {limit:?}: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn kill_restart_and_stop_answer_with_their_events() {
    let mut cluster = Cluster::start(Options::default());
    assert_eq!(cluster.nodes.iter().map(|node| node.id).collect::<Vec<_>>(), [1, 2, 3]);
    for node in &cluster.nodes {
        assert!(lives(node.pid), "{node:?}");
        TcpStream::connect(&node.kafka).expect("the Kafka port answers");
        TcpStream::connect(&node.peer).expect("the peer port answers");
        TcpStream::connect(node.admin.trim_start_matches("http://")).expect("the HTTP port answers");
    }
    let old = cluster.nodes[1].pid;
    cluster.kill(2);
    assert!(!lives(old));
    cluster.say("kill 2");
    let refused = cluster.expect("refused", Duration::from_secs(30));
    assert_eq!(refused["reason"], "node 2 is down");
    cluster.restart(2);
    assert_ne!(cluster.nodes[1].pid, old);
    let health = ok(&["cluster", "health", "--wait", "--admin", &cluster.nodes[1].admin, "-o", "json"], "");
    assert!(health.contains("\"healthy\": true"), "{health}");
    cluster.say("dance");
    cluster.expect("refused", Duration::from_secs(30));
    let pids: Vec<u32> = cluster.nodes.iter().map(|node| node.pid).collect();
    cluster.say("stop");
    let mut stopped: Vec<u64> =
        (0..3).map(|_| cluster.expect("stopped", Duration::from_secs(20))["id"].as_u64().expect("an id")).collect();
    stopped.sort_unstable();
    assert_eq!(stopped, [1, 2, 3]);
    within(Duration::from_secs(5), "every child is gone", || pids.iter().all(|pid| !lives(*pid)));
}

#[test]
fn a_child_that_dies_by_itself_is_reported_and_stays_down() {
    let mut cluster = Cluster::start(Options::default());
    let pid = cluster.nodes[2].pid;
    signal(pid, "KILL");
    let exited = cluster.expect_exit(Duration::from_secs(10));
    assert_eq!((exited["id"].as_u64(), exited["signal"].as_u64()), (Some(3), Some(9)), "{exited}");
    std::thread::sleep(Duration::from_millis(500));
    assert!(TcpStream::connect(&cluster.nodes[2].kafka).is_err(), "the node must stay down");
    cluster.restart(3);
    cluster.stop();
}

#[test]
fn a_node_keeps_serving_after_sighup() {
    let cluster = Cluster::start(Options { nodes: 1, ..Options::default() });
    let node = &cluster.nodes[0];
    for _ in 0..2 {
        signal(node.pid, "HUP");
        ok(&["topic", "produce", "hello", "-b", &node.kafka], "hi\n");
    }
    assert!(lives(node.pid));
    cluster.stop();
}

#[test]
fn data_is_there_after_a_restart_of_the_whole() {
    let directory = tempfile::tempdir().expect("a folder");
    let options = || Options { data: Some(directory.path().join("data")), ..Options::default() };
    let cluster = Cluster::start(options());
    ok(&["topic", "create", "kept", "-p", "4", "-b", &cluster.bootstrap()], "");
    ok(&["topic", "produce", "kept", "-b", &cluster.bootstrap()], "one\ntwo\nthree\n");
    cluster.stop();
    let cluster = Cluster::start(options());
    let read = ok(&["topic", "consume", "kept", "--exit", "-b", &cluster.bootstrap()], "");
    let mut lines: Vec<&str> = read.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines, ["one", "three", "two"]);
    cluster.stop();
}

fn automation(node: &Node) -> Value {
    let address = node.admin.trim_start_matches("http://").parse().expect("an address");
    serde_json::from_str(&harness::http::ask(address, "/v1/automation").1).expect("JSON")
}

#[test]
fn an_added_node_gets_its_share_replaces_a_killed_node_and_starts_again() {
    const LIMIT: Duration = Duration::from_secs(120);
    let directory = tempfile::tempdir().expect("a folder");
    let options = || Options { data: Some(directory.path().join("data")), ..Options::default() };
    let mut cluster = Cluster::start(options());
    let first = cluster.nodes[0].clone();
    let delays = |node: &Node| ["repair_after_ms", "rebalance_after_ms"].map(|name| automation(node)[name].as_u64());
    assert_eq!(delays(&first), [Some(10_000), Some(5_000)]);
    ok(&["cluster", "config", "set", "rebalance.after.ms=2000", "--admin", &first.admin], "");
    ok(&["topic", "create", "spread", "--partitions", "8", "-b", &first.kafka], "");
    let replicas_on = |id: u32| {
        let described = ok(&["topic", "describe", "spread", "-o", "json", "-b", &first.kafka], "");
        let described: Value = serde_json::from_str(&described).expect("JSON");
        let partitions = described["partitions"].as_array().expect("partitions");
        partitions.iter().filter(|one| one["replicas"].as_array().expect("replicas").contains(&id.into())).count()
    };

    // The harness leaves no gap after the ports of node 3, so node 4 cannot use the next port numbers.
    cluster.say("add");
    let added: Node = serde_json::from_value(cluster.expect("added", LIMIT)).expect("a node");
    assert_eq!(added.id, 4);
    within(LIMIT, "node 4 has its share", || automation(&first)["status"] == "idle" && replicas_on(4) > 0);

    cluster.kill(2);
    within(LIMIT, "node 2 is repaired", || automation(&first)["status"] == "idle" && replicas_on(2) == 0);
    assert_eq!([1, 3, 4].map(replicas_on), [8, 8, 8]);
    ok(&["topic", "produce", "spread", "-b", &added.kafka], "kept\n");
    cluster.stop();

    let cluster = Cluster::start(options());
    assert_eq!(cluster.nodes.len(), 4);
    assert_eq!(delays(&cluster.nodes[3]), [Some(10_000), Some(2_000)]);
    assert_eq!(ok(&["topic", "consume", "spread", "--exit", "-b", &cluster.nodes[3].kafka], ""), "kept\n");
    cluster.stop();
}

#[test]
fn each_node_takes_the_next_port_of_an_extra_listener_and_tools_show_it() {
    let port = free_ports(2);
    let bind: &str = format!("listeners.kafka_extra=host://127.0.0.1:{port}").leak();
    let advertise: &str = format!("advertise.kafka_extra=host://localhost:{port}").leak();
    let cluster = Cluster::start(Options { nodes: 2, settings: vec![bind, advertise].leak(), ..Options::default() });
    let second = format!("localhost:{}", port + 1);
    ok(&["topic", "produce", "far", "-b", &second], "one\n");
    assert_eq!(ok(&["topic", "consume", "far", "--exit", "-b", &second], ""), "one\n");

    let admin = &cluster.nodes[1].admin;
    let described = ok(&["node", "describe", "2", "--admin", admin], "");
    assert!(described.contains(&format!("kafka extra  host://{second}")), "{described}");
    let address = admin.trim_start_matches("http://").parse().expect("an address");
    let (_, page) = harness::http::ask(address, "/console/connect");
    assert!(page.contains(&format!("localhost:{port},{second}")), "{page}");
    cluster.stop();
}

#[test]
fn every_restored_node_is_started_or_the_start_is_rejected() {
    let directory = tempfile::tempdir().expect("a folder");
    let path = |name: &str| directory.path().join(name).display().to_string();
    let source = Cluster::start(Options { nodes: 1, ..Options::default() });
    ok(&["backup", &path("copy"), "--admin", &source.nodes[0].admin], "");
    source.stop();
    for nodes in ["1", "4", "6"] {
        ok(&["restore", &path("copy"), &path(nodes), "--nodes", nodes], "");
    }

    let dev = |line: String| {
        let base = free_ports(16);
        let ports = [("kafka", 0), ("admin", 4), ("peer", 8), ("amqp", 12)];
        let ports = ports.map(|(name, offset)| format!("--{name}-port={}", base + offset)).join(" ");
        let output = flotilla(&format!("dev --plain {ports} --data {line}").split(' ').collect::<Vec<_>>(), "stop\n");
        (String::from_utf8_lossy(&output.stdout).into_owned(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    for nodes in [1, 4] {
        let (events, errors) = dev(path(&nodes.to_string()));
        let ready: serde_json::Value = serde_json::from_str(events.lines().next().expect(&errors)).expect("JSON");
        assert_eq!(ready["nodes"].as_array().expect("nodes").len(), nodes);
    }
    for (line, words) in [(path("4") + " --nodes 3", "use --nodes 4"), (path("6"), "has 6 nodes")] {
        let (events, errors) = dev(line);
        assert!(events.is_empty() && errors.contains(words), "{events}{errors}");
    }
}

/// The flags of three nodes on twelve ports from `base`.
fn port_flags(base: u16) -> Vec<String> {
    let flag = |(name, offset): (&str, u16)| [format!("--{name}-port"), (base + offset).to_string()];
    [("kafka", 0), ("admin", 3), ("peer", 6), ("amqp", 9)].into_iter().flat_map(flag).collect()
}

/// What `flotilla dev` says when it cannot start.
fn refused(more: &[String]) -> String {
    let arguments: Vec<&str> =
        ["dev", "--plain", "--ephemeral"].into_iter().chain(more.iter().map(String::as_str)).collect();
    let output = flotilla(&arguments, "");
    assert!(!output.status.success());
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// A cluster started by hand, without the harness: standard input is empty from the start.
fn start_without_input(directory: &Path) -> (Child, Vec<u32>) {
    let mut child = Command::new(binary())
        .args(["dev", "--plain"])
        .args(port_flags(free_ports(12)))
        .arg("--data")
        .arg(directory)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .expect("flotilla dev starts");
    let mut line = String::new();
    BufReader::new(child.stdout.take().expect("piped")).read_line(&mut line).expect("a line");
    let ready: serde_json::Value = serde_json::from_str(&line).expect("JSON");
    assert_eq!(ready["event"], "ready", "{line}");
    let nodes = ready["nodes"].as_array().expect("nodes");
    let pids = nodes.iter().map(|node| node["pid"].as_u64().expect("a pid") as u32).collect();
    (child, pids)
}

#[test]
fn the_end_of_input_stops_nothing_and_sigterm_stops_all() {
    let directory = tempfile::tempdir().expect("a folder");
    let (mut child, pids) = start_without_input(directory.path());
    std::thread::sleep(Duration::from_millis(500));
    assert!(child.try_wait().expect("asked").is_none(), "the process must go on without input");
    signal(child.id(), "TERM");
    within(Duration::from_secs(20), "it ends", || child.try_wait().expect("asked").is_some());
    within(Duration::from_secs(5), "every child is gone", || pids.iter().all(|pid| !lives(*pid)));
}

#[test]
fn children_end_with_a_parent_that_was_killed() {
    let directory = tempfile::tempdir().expect("a folder");
    let (mut child, pids) = start_without_input(directory.path());
    child.kill().expect("killed");
    child.wait().expect("reaped");
    within(Duration::from_secs(20), "every child is gone", || pids.iter().all(|pid| !lives(*pid)));
}

#[test]
fn a_busy_port_is_named_with_its_owner() {
    let base = free_ports(12);
    let _listener = TcpListener::bind(("127.0.0.1", base + 1)).expect("bound");
    let text = refused(&port_flags(base));
    let expected = format!("port {} of node 2 (--kafka-port) is taken by cli", base + 1);
    assert!(text.contains(&expected) && text.contains(&format!("(pid {})", std::process::id())), "{text}");
}

#[test]
fn ports_that_two_flags_ask_for_are_named() {
    let base = free_ports(12);
    let mut flags = port_flags(base);
    flags[3] = (base + 2).to_string();
    let text = refused(&flags);
    assert!(
        text.contains(&format!("port {} of node 1 (--admin-port) is also used by --kafka-port", base + 2)),
        "{text}"
    );
}

#[test]
fn nodes_that_do_not_start_end_it_with_their_words() {
    let mut flags = port_flags(free_ports(12));
    flags.extend(["--set".to_owned(), "limits.nonsense=1".to_owned()]);
    let text = refused(&flags);
    assert!(text.contains("exited before the cluster was ready") && text.contains("limits.nonsense"), "{text}");
}
