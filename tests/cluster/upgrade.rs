//! A cluster of the previous release is upgraded node by node under real clients, rolled back, and upgraded in another
//! order. Then the upgrade is finalized, and the old binary is refused.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use harness::program::Program;
use harness::{Server, Servers, binary, repository};

use crate::{alone, rolling, within};

/// The highest storage level of this build, which the previous release cannot read.
const LEVEL: &str = "4";
const READY_WITHIN: Duration = Duration::from_secs(60);
const PATIENCE: Duration = Duration::from_secs(20);

#[test]
#[ignore = "test-all: needs clone"]
fn nodes_of_two_releases_serve_together_until_the_upgrade_is_final() {
    let _room = alone();
    let (old, new) = (previous_release(), binary());
    let mut servers = Servers::new(3, &[]);
    servers.nodes.iter_mut().for_each(|node| node.binary.clone_from(&old));
    servers.start_all();
    servers.ready_within(READY_WITHIN);
    let mut clients = clients(&servers);
    let first = clients.line().expect("the clients say that they have begun");
    assert_eq!(first, "begun");
    for (order, release) in [([1, 2, 3], &new), ([3, 2, 1], &old), ([3, 1, 2], &new)] {
        for id in order {
            if servers.nodes.iter().any(|node| node.binary == old) {
                assert!(finalize(&servers, &new).is_err(), "a node runs the old release");
            }
            exchange(&mut servers, id, release);
            assert_eq!(clients.ask("go on"), "served", "after the exchange of node {id}");
        }
    }
    within(PATIENCE, || finalize(&servers, &new));
    let last = clients.finish();
    println!("{last}");

    // A majority is enough to finalize. Node 2 has just restarted, and upgrades its folder when it gets the command.
    within(PATIENCE, || features(servers.node(2), &new, "ls"));
    let log = servers.node(2).log_bytes();
    servers.node(2).terminate();
    servers.node(2).binary.clone_from(&old);
    servers.start(2);
    within(PATIENCE, || {
        servers.node(2).ended().ok_or_else(|| format!("the old binary still runs: {}", servers.node(2).said(log)))
    });
    let said = servers.node(2).said(log);
    assert!(said.contains(&format!("the data folder has format {LEVEL}")), "{said}");
    servers.node(2).kill();
    exchange(&mut servers, 2, &new);
}

/// Built once per machine from its commit; FLOTILLA_OLD names the binary of another release.
fn previous_release() -> PathBuf {
    if let Some(path) = std::env::var_os("FLOTILLA_OLD") {
        return PathBuf::from(path);
    }
    let output = Command::new(repository().join("deploy/old-binary")).output().expect("bash runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    PathBuf::from(String::from_utf8(output.stdout).expect("a path").trim())
}

/// confluent-kafka and pika, which produce and consume until their stdin closes, then report the result.
fn clients(servers: &Servers) -> Program {
    let mut command = Command::new(repository().join("tests/clients/run"));
    command.arg("--python").arg(repository().join("tests/clients/python/upgrade.py"));
    Program::start(command.env("FLOTILLA_BOOTSTRAP", servers.bootstrap()).env("FLOTILLA_AMQP", servers.amqp()))
}

fn exchange(servers: &mut Servers, id: u32, release: &Path) {
    if servers.node(id).is_running() {
        rolling::await_safe(servers, id);
        servers.node(id).terminate();
    }
    servers.node(id).binary = release.to_path_buf();
    servers.start(id);
    servers.ready_within(READY_WITHIN);
}

fn finalize(servers: &Servers, program: &Path) -> Result<(), String> {
    // Any node accepts the command, but a node of the old release would not know the level.
    let node = servers.nodes.iter().find(|node| node.binary == program).unwrap_or(&servers.nodes[0]);
    features(node, program, "finalize")
}

/// Runs a subcommand of `cluster features`. Returns its output as the error unless it shows the newest level.
fn features(node: &Server, program: &Path, verb: &str) -> Result<(), String> {
    let mut command = Command::new(program);
    command.args(["cluster", "features", verb, "--admin", &format!("http://{}", node.admin())]);
    let output = command.output().expect("the command line runs");
    let words = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let level = words.lines().find(|line| line.starts_with("storage.version "));
    let level = level.and_then(|line| line.split_whitespace().nth(1));
    if output.status.success() && level == Some(LEVEL) { Ok(()) } else { Err(words) }
}
