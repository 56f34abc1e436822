//! Runs Watermill's conformance suite for each of its four adapters, on three nodes with the default configuration.
//! The Go module in `tests/clients/watermill` sets the adapters up.

use std::io::{BufRead, BufReader};
use std::process::{ChildStdout, Command, Stdio};
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use harness::{Server, Servers, repository};

use crate::turn;

const READY_WITHIN: Duration = Duration::from_secs(60);
/// The suite's restart command prints this line. Adapters that take one address connect to node 1.
const RESTART_REQUEST: &str = "restart node 1";

/// Runs one test of the Go module, which must ask for `expected_restarts` restarts.
fn passes(test: &str, expected_restarts: usize) {
    let _turn = turn();
    let mut servers = Servers::new(3, &[]).with_redis().with_nats();
    servers.start_all();
    servers.ready_within(READY_WITHIN);
    let mut suite = go_test(&servers, test).stdout(Stdio::piped()).spawn().expect("go starts");
    let output = suite.stdout.take().expect("stdout is piped");

    // Another thread reads the output, because a full pipe would stop the publishers during a restart.
    let (restart, requests) = channel();
    let reader = std::thread::spawn(move || read_results(output, &restart));
    let mut restarts = 0;
    while requests.recv().is_ok() {
        servers.node(1).terminate();
        servers.start(1);
        servers.ready_within(READY_WITHIN);
        restarts += 1;
    }

    let results = reader.join().expect("the output can be read");
    let status = suite.wait().expect("go can be waited for");
    // `go test` also succeeds if no test has the name.
    let has_passed = results.iter().any(|line| line.starts_with(&format!("--- PASS: {test} ")));
    assert!(status.success() && has_passed, "{test}: {status}\n{}", results.join("\n"));
    assert_eq!(restarts, expected_restarts);
}

fn go_test(servers: &Servers, test: &str) -> Command {
    let mut command = Command::new("go");
    command.current_dir(repository().join("tests/clients/watermill"));
    command.args(["test", "-short", "-v", "-parallel=4", "-timeout=30m", &format!("-run=^{test}$")]);
    command.env("FLOTILLA_BOOTSTRAP", servers.bootstrap()).env("FLOTILLA_RF", "3");
    command.env("FLOTILLA_AMQP", servers.amqp()).env("FLOTILLA_REDIS", servers.addresses(Server::redis));
    command.env("FLOTILLA_NATS", servers.addresses(Server::nats));
    command.env("FLOTILLA_RESTART", format!("echo {RESTART_REQUEST}"));
    command
}

/// Shows the output and passes on the requests for a restart. Returns the test's result, and the lines of failures.
fn read_results(output: ChildStdout, restart: &Sender<()>) -> Vec<String> {
    let mut results = Vec::new();
    // The suite prints "publishing message" ten thousand times.
    for line in BufReader::new(output).lines().map_while(Result::ok).filter(|line| line != "publishing message") {
        println!("{line}");
        if line == RESTART_REQUEST {
            restart.send(()).expect("the test waits for requests");
        } else if line.starts_with("--- ") || line.starts_with("panic: ") || line.contains("--- FAIL: ") {
            results.push(line);
        }
    }
    results
}

#[test]
#[ignore = "test-long: needs go"]
fn watermill_passes_its_suite_over_kafka() {
    passes("TestKafka", 0);
}

#[test]
#[ignore = "test-long: needs go"]
fn watermill_passes_its_suite_over_amqp() {
    passes("TestAMQP", 2);
}

#[test]
#[ignore = "test-long: needs go"]
fn watermill_passes_its_suite_over_redis() {
    passes("TestRedis", 0);
}

#[test]
#[ignore = "test-long: needs go"]
fn watermill_passes_its_suite_over_jetstream() {
    passes("TestJetStream", 2);
}
