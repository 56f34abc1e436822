//! Runs the whole applications of `tests/scenarios/applications`. Each script starts its own cluster, kills a node and
//! a process of the application, restarts every node, and counts the application's output.

use std::process::Command;

use harness::{binary, free_ports, repository};

use crate::turn;

fn passes(application: &str) {
    let _turn = turn();
    let mut command = Command::new(repository().join("tests/scenarios/applications/run"));
    command.arg(application).arg(free_ports(14).to_string()).env("FLOTILLA_BIN", binary());
    let status = command.status().expect("tests/scenarios/applications/run starts");
    assert!(status.success(), "{application}: {status}");
}

#[test]
#[ignore = "test-long: needs java"]
fn flink_recovers_from_a_checkpoint_and_writes_exactly_once() {
    passes("flink");
}

#[test]
#[ignore = "test-long: needs java"]
fn kafka_streams_joins_exactly_once_and_promotes_standbys() {
    passes("streams");
}

#[test]
#[ignore = "test-long: needs java and postgres"]
fn debezium_feeds_a_celery_worker_from_an_outbox() {
    passes("outbox");
}
