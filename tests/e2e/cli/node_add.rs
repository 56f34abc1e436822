//! `flotilla node add` in a secure cluster on loopback addresses. The command's unit tests cover other kinds of hosts.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};
use std::time::Duration;

use harness::program::Program;
use harness::{binary, feed, free_ports};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::context::said;
use crate::dev::within;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A working directory that has the files of `flotilla init` for one node in `prod`.
struct Workstation {
    home: TempDir,
}

impl Workstation {
    fn new() -> Self {
        let workstation = Self { home: tempfile::tempdir().expect("a directory") };
        let mut line = "init --hosts localhost --out prod".to_owned();
        for (listener, port) in ["kafka", "amqp", "redis", "nats", "admin", "peer"].into_iter().zip(free_ports(6)..) {
            line += &format!(" --{listener}-port {port}");
        }
        workstation.ok(&line);
        workstation
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(binary());
        command.args(line.split(' ')).current_dir(self.home.path());
        command.env_clear().env("FLOTILLA_CONTEXTS", "prod/contexts.toml");
        command
    }

    fn attempt(&self, line: &str) -> Output {
        feed(&mut self.command(line), "")
    }

    #[track_caller]
    fn ok(&self, line: &str) -> Output {
        let output = self.attempt(line);
        assert!(output.status.success(), "{line}: {}", said(&output));
        output
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_slice(&self.attempt(&format!("{line} -o json")).stdout).unwrap_or_default()
    }

    /// Starts a node, and waits until exactly the nodes `ready` are ready.
    fn start(&self, file: &str, ready: &[u32]) -> Program {
        let node = Program::start(&mut self.command(&format!("server --parent-pipe --config {file}")));
        within(WAIT_TIMEOUT, file, || self.json("cluster health")["nodes_ready"] == json!(ready));
        node
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.home.path().join(file)).expect("a file")
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.home.path().join(file), text).expect("a file");
    }
}

#[test]
fn an_added_node_joins_and_the_id_of_a_removed_node_is_not_reused() {
    let workstation = Workstation::new();
    workstation.write("prod/node1.toml", &format!("rack = \"a\"\n{}", workstation.read("prod/node1.toml")));
    let _first = workstation.start("prod/node1.toml", &[1]);

    let printed = said(&workstation.ok("node add 127.0.0.2 --like prod/node1.toml --rack b"));
    assert!(printed.contains("flotilla server --config prod/node2.toml") && printed.contains("`seeds`"), "{printed}");
    let file = workstation.home.path().join("prod/node2.toml");
    assert_eq!(file.metadata().expect("a file").permissions().mode() & 0o777, 0o600);

    let text = workstation.read("prod/node2.toml");
    let cluster_id = format!("cluster_id = {}", workstation.json("cluster info")["cluster_id"]);
    for line in ["node_id = 2", "bootstrap_expect = 1", "rack = \"b\"", "secure = true", cluster_id.as_str()] {
        assert!(text.lines().any(|written| written == line), "{line} is not in\n{text}");
    }
    let of_first_node = ["localhost", "127.0.0.1", "node-1", "initial_credentials"];
    for line in text.lines().filter(|line| !line.starts_with("seeds")) {
        assert!(!of_first_node.into_iter().any(|word| line.contains(word)), "{line}");
    }
    workstation.ok("check config prod/node1.toml prod/node2.toml");

    let second = workstation.start("prod/node2.toml", &[1, 2]);
    workstation.ok("node decommission 2 --watch");
    second.finish();
    within(WAIT_TIMEOUT, "node 2 is removed", || workstation.attempt("node rm 2").status.success());

    let added = workstation.json("node add 127.0.0.2 --like prod/node2.toml --out new/third.toml");
    assert_eq!(added, json!({ "node_id": 3, "file": "new/third.toml" }));
    assert!(!workstation.read("new/third.toml").contains("\nrack"));
    workstation.start("new/third.toml", &[1, 3]);
}

#[test]
fn node_add_rejects_bad_input_and_writes_nothing() {
    let workstation = Workstation::new();
    let rejects = |arguments: &str, words: &str| {
        let output = workstation.attempt(&format!("node add {arguments}"));
        assert!(!output.status.success() && said(&output).contains(words), "{arguments}: {}", said(&output));
        assert!(!workstation.home.path().join("prod/node2.toml").exists(), "{arguments}");
    };
    rejects("127.0.0.2 --like prod/node1.toml", "cannot connect");

    let _first = workstation.start("prod/node1.toml", &[1]);
    let original = workstation.read("prod/node1.toml");
    workstation.write("prod/other.toml", &format!("cluster_id = \"other\"\n{original}"));
    workstation.write("prod/typo.toml", "node_idd = 1");
    rejects("127.0.0.2", "--like");
    rejects("127.0.0.2:9740 --like prod/node1.toml", "without a scheme or a port");
    rejects("0.0.0.0 --like prod/node1.toml", "not the address of one machine");
    rejects("127.0.0.2 --like prod/missing.toml", "cannot read prod/missing.toml");
    rejects("127.0.0.2 --like prod/typo.toml", "did you mean \"node_id\"");
    rejects("127.0.0.2 --like prod/other.toml", "belongs to cluster other");
    rejects("localhost --like prod/node1.toml", "node 1 already uses the address");
    rejects("127.0.0.1 --like prod/node1.toml", "node 1 already uses the address");
    rejects("node2.invalid --like prod/node1.toml", "one of them is a loopback address");
    rejects("127.0.0.2 --like prod/node1.toml --out prod/node1.toml", "already exists");
    assert_eq!(workstation.read("prod/node1.toml"), original);
}
