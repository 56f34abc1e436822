//! The files that a release's `flotilla init` wrote, and the data directory of a secure node that adopted their
//! credentials. Both must work in this build: together, and the files also for a new cluster.

use std::fs;
use std::process::{Command, Output};
use std::sync::PoisonError;

use harness::{Servers, binary, feed};

use crate::backups::run;
use crate::set::{Open, SETTINGS, Set, succeeded, today};
use crate::{ONE_AT_A_TIME, READY_WITHIN};

const CONFIG_FILE: &str = "init/node1.toml";
const PASSWORD_FILE: &str = "init/admin.password";
const CA_FILE: &str = "init/ca.pem";

#[test]
fn a_node_keeps_the_credentials_of_init_until_they_are_changed() {
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    for set in stored() {
        let mut open = Open::unpack(configured_node(), &set.archive(), set.day());
        check_secure(&open);
        as_admin(&open, "topic produce orders", "second\n");
        assert_eq!(as_admin(&open, "topic consume orders --exit", ""), "first\nsecond\n");

        // The configuration still has the first password, which a restart must not adopt again.
        let password = as_admin(&open, "user passwd admin", "");
        open.servers.node(1).kill();
        open.servers.start(1);
        open.servers.ready_within(READY_WITHIN);
        assert!(!attempt(&open, "user ls", "").status.success(), "the first password is valid again");
        fs::write(open.servers.home.path().join(PASSWORD_FILE), password).expect("a file");
        check_secure(&open);
    }
}

#[test]
fn a_new_cluster_adopts_the_stored_files_of_init() {
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    for set in stored() {
        let servers = configured_node();
        run(Command::new("tar").arg("-xJf").arg(set.archive()).arg("init").current_dir(servers.home.path()));
        check_secure(&Open::start(servers, set.day()));
    }
}

/// Returns the killed node, whose home has the files of `flotilla init`.
pub fn fill() -> Servers {
    let servers = configured_node();
    // With a loopback address, the configuration would contain the path of the temporary directory.
    let line = "init --hosts node1.invalid --out init";
    run(Command::new(binary()).args(line.split(' ')).current_dir(servers.home.path()));
    fs::remove_file(servers.home.path().join("init/contexts.toml")).expect("the file with absolute paths exists");

    let mut open = Open::start(servers, today());
    check_secure(&open);
    as_admin(&open, "topic create orders --partitions 1", "");
    as_admin(&open, "topic produce orders", "first\n");
    open.servers.node(1).kill();
    open.servers
}

fn stored() -> Vec<Set> {
    let sets = Set::all("init");
    assert!(!sets.is_empty(), "no node is stored");
    sets
}

/// A node that reads [`CONFIG_FILE`]. The test's own addresses and data directory override those in the file.
fn configured_node() -> Servers {
    let mut servers = Servers::new(1, SETTINGS);
    let node = servers.node(1);
    node.launcher = ["sh", "-c", "exec \"$@\" --config \"$0\"", CONFIG_FILE].map(str::to_owned).into();
    node.environment.insert("FLOTILLA__ADVERTISE__KAFKA", node.kafka().to_string());
    node.environment.insert("FLOTILLA__ADVERTISE__ADMIN", node.admin().to_string());
    servers
}

/// The administrator logs in through TLS, and the cluster has what its first command switched on.
fn check_secure(open: &Open) {
    assert_eq!(as_admin(open, "acl mode", "").trim(), "closed");
    let streams = as_admin(open, "cluster streams -o json", "");
    assert!(streams.contains("true"), "{streams}");
    as_admin(open, "queue declare jobs", "");
}

fn as_admin(open: &Open, line: &str, input: &str) -> String {
    let output = attempt(open, line, input);
    succeeded(line, &output);
    String::from_utf8(output.stdout).expect("text")
}

fn attempt(open: &Open, line: &str, input: &str) -> Output {
    let node = &open.servers.nodes[0];
    let mut command = Command::new(binary());
    command.args(line.split(' ')).current_dir(open.servers.home.path());
    command.envs([("FLOTILLA_USER", "admin"), ("FLOTILLA_PASSWORD_FILE", PASSWORD_FILE), ("FLOTILLA_CA", CA_FILE)]);
    command.envs([("FLOTILLA_BOOTSTRAP", node.kafka().to_string()), ("FLOTILLA_ADMIN", node.admin().to_string())]);
    // The node's certificate is valid only near the node's turned clock.
    feed(command.envs(&node.environment), input)
}
