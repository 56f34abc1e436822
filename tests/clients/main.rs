//! Runs the real Kafka, AMQP, Redis and NATS clients in `tests/clients/*` against three nodes.
//! One cluster at a time: two cores serve one cluster and one client well.

mod applications;
mod closed;
mod closing;
mod differential;
mod endurance;
mod idempotence;
mod late_end;
mod lifecycle;
mod messages;
mod migrate;
mod nats;
mod oauth;
mod order;
mod pipelining;
mod queue_rules;
mod quotas;
mod racks;
mod redis;
mod shares;
mod streams;
mod transaction_queues;
mod watermill;

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use harness::program::{Program, field};
use harness::{Cluster, Options, binary, repository};

/// How long a client may wait for an acknowledgement after a node is killed. tests/e2e/crash checks the exact limit.
const SILENCE_MS_MAX: u64 = 10_000;

static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

fn turn() -> MutexGuard<'static, ()> {
    ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner)
}

/// `tests/clients/run` aimed at a cluster.
fn runner(cluster: &Cluster, arguments: &[&str]) -> Command {
    let mut command = Command::new(repository().join("tests/clients/run"));
    command.args(arguments).env("FLOTILLA_BOOTSTRAP", cluster.bootstrap()).env("FLOTILLA_RF", "3");
    command.env("FLOTILLA_AMQP", cluster.amqp()).env("FLOTILLA_REDIS", cluster.redis());
    command.env("FLOTILLA_NATS", cluster.nats()).env("FLOTILLA_ADMIN", &cluster.nodes[0].admin);
    command
}

fn all_pass(arguments: &[&str]) {
    all_pass_on(Options::default(), arguments);
}

fn all_pass_on(options: Options, arguments: &[&str]) {
    let _turn = turn();
    let cluster = Cluster::start(options);
    assert_all_pass(&cluster, arguments);
    cluster.stop();
}

/// For the Kafka programs, which expect an automatically created topic to have 4 partitions, as on `peer-kafka`.
fn all_pass_with_four_partitions(options: Options, arguments: &[&str]) {
    let _turn = turn();
    let cluster = Cluster::start(options);
    let mut configure = Command::new(binary());
    configure.args(["cluster", "config", "set", "num.partitions=4", "--admin", &cluster.nodes[0].admin]);
    let configured = harness::feed(&mut configure, "");
    assert!(configured.status.success(), "{configured:?}");

    assert_all_pass(&cluster, arguments);
    cluster.stop();
}

/// Runs client programs and shows their output. The failure message repeats the lines that failed.
fn assert_all_pass(cluster: &Cluster, arguments: &[&str]) {
    let mut programs = runner(cluster, arguments).stdout(Stdio::piped()).spawn().expect("tests/clients/run starts");
    let output = BufReader::new(programs.stdout.take().expect("stdout is piped"));
    let mut failed = Vec::new();
    for line in output.lines().map_while(Result::ok) {
        println!("{line}");
        if line.starts_with("FAIL ") {
            failed.push(line);
        }
    }
    let status = programs.wait().expect("the programs can be waited for");
    assert!(status.success(), "tests/clients/run: {status}\n{}", failed.join("\n"));
}

/// Runs the programs on one cluster. Kills the node that a program asks for, and restarts it for the next program.
fn all_pass_with_kills(clients: &[&str]) {
    let _turn = turn();
    let mut cluster = Cluster::start(Options { nats: true, redis: true, ..Options::default() });
    let mut killed = None;
    for client in clients {
        if let Some(node) = killed.take() {
            cluster.restart(node);
        }

        let mut program = Program::start(runner(&cluster, &[client]).env("FLOTILLA_BIN", binary()));
        let mut lines = Vec::new();
        let mut next = program.line();
        while let Some(line) = next {
            next = match line.strip_prefix("kill ") {
                Some(node) => {
                    cluster.kill(*killed.insert(node.parse().expect("a node")));
                    Some(program.ask("killed"))
                }
                None => program.line(),
            };
            lines.push(line);
        }
        let summary = lines.pop().unwrap_or_default();
        lines.retain(|line| line.starts_with("FAIL "));
        assert!(summary.ends_with(" passed, 0 failed, 0 skipped"), "{client}: {summary}\n{}", lines.join("\n"));
    }
    cluster.stop();
}

#[test]
fn kcat_and_confluent_kafka_write_and_read() {
    all_pass_with_four_partitions(Options::default(), &["kcat", "confluent"]);
}

#[test]
fn pika_works_with_queues() {
    all_pass(&["--queues", "pika"]);
}

#[test]
#[ignore = "test-all: needs go, java and node"]
fn every_other_client_writes_and_reads() {
    all_pass_with_four_partitions(Options::default(), &["--except", "kcat confluent"]);
}

#[test]
#[ignore = "test-all: needs go, java and node"]
fn every_other_client_works_with_queues() {
    all_pass(&["--except", "pika", "--queues"]);
}

#[test]
#[ignore = "test-all: needs go, java and node"]
fn every_client_consumes_as_a_group() {
    all_pass(&["--group"]);
}

#[test]
#[ignore = "test-all: needs go"]
fn a_trace_continues_from_a_kafka_producer_to_an_amqp_consumer() {
    all_pass(&["opentelemetry"]);
}

/// FLOTILLA_LONG=1: twenty members, at the intervals that a cluster has by default.
#[test]
#[ignore = "test-all: slow"]
fn a_rolling_restart_moves_no_partition_for_nothing() {
    let (members, partitions) = (harness::count(4, 20), harness::count(12, 40));
    all_pass(&["--rolling", &members.to_string(), &partitions.to_string()]);
}

/// The suite compiles its own librdkafka. In CI, kcat and confluent-kafka cover that library.
#[test]
#[ignore = "test-long: slow"]
fn rdkafka_passes_its_own_tests() {
    // One of its tests reads records of 1970, which a check of retention would delete first.
    let options = Options { settings: &["storage.retention_check=1h"], ..Options::default() };
    all_pass_with_four_partitions(options, &["rdkafka"]);
}

#[test]
#[ignore = "test-all: needs go"]
fn kafka_go_goes_on_after_a_kill() {
    survives_a_kill("kafka-go");
}

#[test]
#[ignore = "test-all: needs go"]
fn franz_go_goes_on_after_a_kill() {
    survives_a_kill("franz-go");
}

#[test]
#[ignore = "test-all: needs go"]
fn sarama_goes_on_after_a_kill() {
    survives_a_kill("sarama");
}

/// Runs a script of the repository that starts its own servers.
fn script_passes(path: &str) {
    let _turn = turn();
    let status = Command::new(repository().join(path)).env("FLOTILLA_BIN", binary()).status();
    assert!(status.expect("the script starts").success(), "{path} failed");
}

/// Kills a node under the client's producers, brings it back, and lets the program check every acknowledged record.
fn survives_a_kill(client: &str) {
    let _turn = turn();
    let mut cluster = Cluster::start(Options::default());
    let mut program = runner(&cluster, &["--failover", client, "--seconds", "10"])
        .stdout(Stdio::piped())
        .spawn()
        .expect("tests/clients/run starts");
    let output = BufReader::new(program.stdout.take().expect("stdout is piped"));
    let mut last = String::new();
    for line in output.lines().map_while(Result::ok) {
        println!("{line}");
        if line.starts_with("producing ") {
            std::thread::sleep(Duration::from_secs(2));
            cluster.kill(2);
            std::thread::sleep(Duration::from_secs(4));
            cluster.restart(2);
        }
        last = line;
    }
    let status = program.wait().expect("the program can be waited for");
    assert!(status.success(), "{last}");
    let silence: u64 = field(&last, "gap_ms=").parse().expect("the longest silence is a number");
    assert!(silence <= SILENCE_MS_MAX, "{last}");
    cluster.stop();
}
