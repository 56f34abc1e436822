//! A rolling restart under real producers: each of three nodes is stopped once that is safe, hands over its
//! leaderships, and restarts. Clients see only errors that they handle themselves, and no record is lost.
//! With their default retries, kafka-go and Sarama see no error either, also during a rebalance.
//! The Helm chart's preStop hook keeps the majority when Kubernetes tells pods to stop while another is down.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use harness::load::Load;
use harness::program::Program;
use harness::{PORTS, Servers, binary, count, free_ports, http, repository, silence_max};
use serde_json::Value;

use crate::operating::{replicas, said};
use crate::{alone, within};

/// Between the bursts of a producer.
const REST: Duration = Duration::from_millis(200);
const READY_WITHIN: Duration = Duration::from_secs(40);
const SAFE_WITHIN: Duration = Duration::from_secs(20);
/// Several of a hook's turns.
const TURNS_WITHIN: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(50);

#[test]
fn three_nodes_are_restarted_in_turn_and_clients_see_no_error() {
    let _room = alone();
    let mut servers = Servers::new(3, &[]);
    servers.start_all();
    servers.ready_within(READY_WITHIN);
    let load = Load::start(&servers.bootstrap(), REST);
    for id in (0..count(1, 20)).flat_map(|_| 1..=3) {
        await_safe(&servers, id);
        let started = Instant::now();
        servers.node(id).terminate();
        let stopped = started.elapsed();
        servers.start(id);
        servers.ready_within(READY_WITHIN);
        println!(
            "node {id}: stopped after {} ms, back after {} ms",
            stopped.as_millis(),
            started.elapsed().as_millis()
        );
    }
    let pause = load.finish();
    assert!(pause < silence_max(), "a producer waited for {pause:?}");
}

/// The program writes each step and each error of a producer to stderr, with the time.
#[test]
#[ignore = "test-long: needs go"]
fn default_go_producers_see_no_error_in_rolling_restarts_and_a_rebalance() {
    let _room = alone();
    let mut servers = Servers::at(free_ports(4 * PORTS), 4, 3, &[]);
    let newcomer = servers.nodes.pop().expect("a fourth node");
    servers.start_all();
    servers.ready_within(READY_WITHIN);

    let mut command = Command::new(repository().join("tests/clients/run"));
    command.arg("--maintenance").env("FLOTILLA_BOOTSTRAP", servers.bootstrap()).env("FLOTILLA_RF", "3");
    let mut producers = Program::start(&mut command);
    let first = producers.line().expect("the producers say that they have begun");
    assert!(first.starts_with("producing "), "{first}");

    for round in 1..=3 {
        producers.ask("await writes");
        for id in 1..=3 {
            await_safe(&servers, id);
            producers.ask(&format!("round {round}: node {id} gets SIGTERM"));
            servers.node(id).terminate();
            producers.ask(&format!("round {round}: node {id} has exited, and starts again"));
            servers.start(id);
            servers.ready_within(READY_WITHIN);
            producers.ask(&format!("round {round}: node {id} is ready"));
        }
    }

    // Three nodes have a replica of every partition each, so only a fourth gives the rebalance replicas to move.
    producers.ask("node 4 joins");
    servers.nodes.push(newcomer);
    servers.start(4);
    servers.ready_within(READY_WITHIN);
    producers.ask("await writes");
    producers.ask("the rebalance begins");
    said(&servers, 1, &["rebalance", "apply", "--watch"]);
    producers.ask("the rebalance has ended");
    assert!(replicas(&servers, 4) > 0, "the rebalance has moved nothing to node 4");

    producers.ask("await writes");
    producers.finish();
}

#[test]
#[ignore = "test-all: slow"]
fn two_pods_that_are_told_to_stop_while_the_third_is_down_leave_one_by_one() {
    let _room = alone();
    let mut servers = Servers::new(3, &[]);
    servers.start_all();
    servers.ready_within(READY_WITHIN);
    let load = Load::start(&servers.bootstrap(), REST);
    // No node of these partitions can ever be spared, which must not hold a pod.
    let create = ["topic", "create", "single", "--partitions", "3", "--replication", "1", "-b", &servers.bootstrap()];
    assert!(Command::new(binary()).args(create).status().expect("flotilla runs").success());

    servers.node(2).terminate();
    let mut hooks = vec![PreStop::start(&mut servers, 1), PreStop::start(&mut servers, 3)];
    within(TURNS_WITHIN, || {
        assert!(!hooks.iter_mut().any(PreStop::has_ended), "a pod may leave while node 2 is down");
        if hooks.iter().all(PreStop::was_refused) { Ok(()) } else { Err("a hook has not asked".to_owned()) }
    });

    // Nothing but the hooks waits for the node that starts.
    servers.start(2);
    while !hooks.is_empty() {
        let ended = within(TURNS_WITHIN, || hooks.iter_mut().position(PreStop::has_ended).ok_or("all wait".to_owned()));
        let id = hooks.remove(ended).id;
        assert_eq!(servers.unready(), None, "node {id} may leave before the others are back");
        servers.node(id).terminate();
        assert!(!hooks.iter_mut().any(PreStop::has_ended), "a second pod may leave with node {id}");
        servers.start(id);
    }
    servers.ready_within(READY_WITHIN);
    load.finish();
}

/// The chart's preStop command for one node, in a pod whose name server does not answer.
struct PreStop {
    id: u32,
    /// The programs that the image would provide.
    directory: PathBuf,
    child: Child,
}

impl PreStop {
    fn start(servers: &mut Servers, id: u32) -> Self {
        let directory = servers.home.path().join(format!("pod-{id}"));
        fs::create_dir(&directory).expect("a folder");
        symlink(binary(), directory.join("flotilla")).expect("a link");
        let nslookup = directory.join("nslookup");
        fs::write(&nslookup, "#!/bin/sh\ntouch \"$0.ran\"\nexit 1\n").expect("a script");
        fs::set_permissions(&nslookup, fs::Permissions::from_mode(0o755)).expect("a script that runs");

        let words = pre_stop_command();
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).env("POD", format!("flotilla-{}", id - 1));
        command.env("PATH", format!("{}:{}", directory.display(), std::env::var("PATH").expect("a path")));
        command.env("FLOTILLA_ADMIN", servers.node(id).admin().to_string());
        Self { id, directory, child: command.spawn().expect("the hook starts") }
    }

    /// The hook looks for its Service only after a rejection.
    fn was_refused(&self) -> bool {
        self.directory.join("nslookup.ran").exists()
    }

    fn has_ended(&mut self) -> bool {
        let status = self.child.try_wait().expect("the hook can be asked");
        assert!(status.is_none_or(|status| status.success()), "the hook of node {}: {status:?}", self.id);
        status.is_some()
    }
}

impl Drop for PreStop {
    /// `timeout` hands SIGTERM on to the script; after SIGKILL the script would go on.
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            drop(Command::new("kill").args(["-TERM", &self.child.id().to_string()]).status());
            drop(self.child.wait());
        }
    }
}

/// The words of the hook in `deploy/kubernetes.yaml`. The last one is the script.
fn pre_stop_command() -> Vec<String> {
    let manifests = fs::read_to_string(repository().join("deploy/kubernetes.yaml")).expect("the manifests");
    let (_, hook) = manifests.split_once("preStop:\n").expect("a hook");
    let (words, rest) = hook.split_once("- |\n").expect("a script");
    let indent = &rest[..rest.len() - rest.trim_start().len()];
    let script: Vec<&str> = rest.lines().map_while(|line| line.strip_prefix(indent)).collect();

    let words = words.lines().filter_map(|line| line.trim().strip_prefix("- "));
    words.map(|word| word.trim_matches('"').to_owned()).chain([script.join("\n")]).collect()
}

/// Waits until every partition keeps its majority without the node.
pub fn await_safe(servers: &Servers, id: u32) {
    let deadline = Instant::now() + SAFE_WITHIN;
    loop {
        let told = http::get(servers.nodes[0].admin(), &format!("/v1/nodes/{id}/can-stop"));
        let told: Option<Value> = told.and_then(|(_, text)| serde_json::from_str(&text).ok());
        if told.as_ref().is_some_and(|told| told["safe"] == true) {
            return;
        }
        assert!(Instant::now() < deadline, "node {id} cannot stop: {told:?}");
        sleep(POLL);
    }
}
