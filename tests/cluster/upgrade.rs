//! A cluster of the previous release is upgraded node by node under real clients, rolled back, and upgraded in another
//! order. Then the upgrade is finalized, which closes nothing. The cluster is closed as docs/security.md says, still
//! under those clients, and the old binary is refused.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use harness::program::Program;
use harness::{Server, Servers, binary, http, repository};

use crate::{alone, rolling, within};

/// The highest storage level of this build, which the previous release cannot read.
const LEVEL: &str = "4";
const READY_WITHIN: Duration = Duration::from_secs(60);
const PATIENCE: Duration = Duration::from_secs(20);
const SECRET: &str = "cluster.secret=sixteen bytes or more";

#[test]
#[ignore = "test-all: needs clone"]
fn nodes_of_two_releases_serve_together_until_the_upgrade_is_final() {
    let _room = alone();
    let (old, new) = (previous_release(), binary());
    old_sample_configs_are_valid();
    let mut servers = Servers::new(3, &[SECRET]);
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
            if (order, id) == ([3, 1, 2], 1) {
                old_scripts_work(&servers, &old, "mixed");
            }
        }
    }
    within(PATIENCE, || finalize(&servers, &new));
    old_scripts_work(&servers, &old, "finalized");
    close(&servers, &old, &mut clients);

    // A majority is enough to finalize. Node 2 has just restarted, and upgrades its folder when it gets the command.
    within(PATIENCE, || has_newest_level(as_owner(servers.node(2), &["cluster", "features", "ls"])?));
    as_owner(servers.node(1), &["cluster", "can-stop", "2", "--wait"]).expect("node 2 can stop");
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
    assert_eq!(clients.ask("go on"), "served", "after a restart in the closed cluster");
    clients.finish();
}

fn old_sample_configs_are_valid() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for name in ["node1.toml", "node4.toml", "single.toml"] {
        let mut git = Command::new("git");
        let text = run(git.current_dir(repository()).arg("show").arg(format!("dcd32d8:deploy/config/{name}")));
        let path = folder.path().join(name);
        std::fs::write(&path, text.expect("the release has this file")).expect("a file");
        run(Command::new(binary()).args(["check", "config"]).arg(path)).expect("the config is valid");
    }
}

/// What scripts do without a user: a backup by either release's command line, and `/api` as guest on every node.
fn old_scripts_work(servers: &Servers, old: &Path, stage: &str) {
    for (program, name) in [(old, "old"), (&binary(), "new")] {
        let mut backup = Command::new(program);
        backup.args(["backup", "--admin", &servers.nodes[0].admin().to_string()]);
        let made = run(backup.arg(servers.home.path().join(format!("{stage}-{name}"))));
        made.unwrap_or_else(|why| panic!("{stage}, the {name} command line makes no backup: {why}"));
    }

    for node in &servers.nodes {
        let declared = declare_as_guest(node, stage);
        declared.unwrap_or_else(|why| panic!("{stage}, node {} refuses guest: {why}", node.id));
    }
}

fn declare_as_guest(node: &Server, exchange: &str) -> Result<String, String> {
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--fail-with-body", "--noproxy", "*", "--max-time", "60", "--user", "guest:guest"]);
    curl.args(["-X", "PUT", "--json", r#"{"type": "direct"}"#]);
    run(curl.arg(format!("http://{}/api/exchanges/%2F/{exchange}", node.admin())))
}

/// Adds a user and the CA, moves the clients to them, and requires TLS and logins.
fn close(servers: &Servers, old: &Path, clients: &mut Program) {
    let node = &servers.nodes[0];
    let password = as_owner(node, &["user", "add", "app"]).expect("a user");
    as_owner(node, &["tls", "init"]).expect("a CA");
    let ca = servers.home.path().join("ca.pem");
    std::fs::write(&ca, as_owner(node, &["tls", "ca"]).expect("its certificate")).expect("a file");
    old_scripts_work(servers, old, "with-a-user");

    for switch in ["tls", "login"] {
        let refused = as_owner(node, &[switch, "require"]).expect_err("the clients have not moved");
        assert!(refused.contains("at the kafka port") && refused.contains("at the amqp port"), "{refused}");
    }
    assert_eq!(clients.ask(&format!("log in app {} {}", password.trim(), ca.display())), "served");

    // `--force` saves the minute for which the nodes remember the clients' old connections.
    as_owner(node, &["login", "require", "--force"]).expect("logins are required");
    assert!(declare_as_guest(node, "closed").is_err_and(|why| why.contains("401")));
    as_owner(node, &["tls", "require", "--force"]).expect("TLS is required");
    assert_eq!(http::get(node.admin(), "/v1/nodes").map(|(status, _)| status), Some(403));
    assert_eq!(clients.ask("go on"), "served", "in the closed cluster");
}

/// Runs a command with the token of `node`.
fn as_owner(node: &Server, words: &[&str]) -> Result<String, String> {
    run(Command::new(binary()).args(words).arg("--token-file").arg(node.data.join("admin.token")))
}

/// Returns the standard output of a command that succeeds, and all output of one that fails.
fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().expect("the command runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stdout) + &text(&output.stderr)) }
}

/// Built once per machine from its commit; FLOTILLA_OLD names the binary of another release.
fn previous_release() -> PathBuf {
    if let Some(path) = std::env::var_os("FLOTILLA_OLD") {
        return PathBuf::from(path);
    }
    let path = run(&mut Command::new(repository().join("deploy/old-binary")));
    PathBuf::from(path.unwrap_or_else(|why| panic!("{why}")).trim())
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
    let admin = format!("http://{}", node.admin());
    has_newest_level(run(Command::new(program).args(["cluster", "features", "finalize", "--admin", &admin]))?)
}

/// Returns the output of `cluster features` as the error unless it shows the newest level.
fn has_newest_level(words: String) -> Result<(), String> {
    let level = words.lines().find(|line| line.starts_with("storage.version "));
    let level = level.and_then(|line| line.split_whitespace().nth(1));
    if level == Some(LEVEL) { Ok(()) } else { Err(words) }
}
