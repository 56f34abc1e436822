//! Runs the scripts of `tests/scenarios/migrate`. Each starts a source and its own clusters, and moves
//! applications between them with `flotilla migrate`.

use std::process::Command;

use harness::{binary, repository};

use crate::turn;

fn passes(script: &str) {
    let _turn = turn();
    let mut command = Command::new(repository().join("tests/scenarios/migrate/run"));
    let status =
        command.arg(script).env("FLOTILLA_BIN", binary()).status().expect("tests/scenarios/migrate/run starts");
    assert!(status.success(), "{script}: {status}");
}

#[test]
#[ignore = "test-all: slow"]
fn a_migration_without_options_destroys_and_omits_nothing() {
    passes("flotilla_move");
}

#[test]
#[ignore = "test-all: slow"]
fn a_migration_names_clashes_and_renames_logs() {
    passes("flotilla_names");
}

#[test]
#[ignore = "test-long: needs java, rabbitmq, redis-server-8.8 and jq"]
fn three_brokers_with_one_name_move_into_one_cluster() {
    passes("three_brokers");
}

#[test]
#[ignore = "test-long: needs java and openssl"]
fn a_dry_run_assesses_kafka() {
    passes("kafka_assess");
}

#[test]
#[ignore = "test-long: needs java and openssl"]
fn applications_migrate_from_kafka() {
    passes("kafka_move");
}

#[test]
#[ignore = "test-long: needs java and openssl"]
fn a_migration_from_kafka_loses_nothing_after_a_fault() {
    passes("kafka_dangers");
}

#[test]
#[ignore = "test-long: needs java and openssl"]
fn a_migration_handles_many_partitions_and_a_lost_node() {
    passes("kafka_scale");
}

#[test]
#[ignore = "test-long: needs java and openssl"]
fn applications_roll_back_to_kafka() {
    passes("kafka_rollback");
}

#[test]
#[ignore = "test-long: needs java and openssl"]
fn records_and_positions_are_copied_back_to_kafka() {
    passes("kafka_copy_back");
}

#[test]
#[ignore = "test-long: needs java and openssl"]
fn a_migration_from_three_kafka_brokers_survives_kills_and_pauses() {
    passes("kafka_cluster");
}

#[test]
#[ignore = "test-long: needs java and openssl"]
fn kafka_gets_only_the_requests_that_a_migration_may_send() {
    passes("kafka_requests");
}

#[test]
#[ignore = "test-long: needs java and openssl"]
fn a_migration_from_kafka_catches_mistakes() {
    passes("kafka_mistakes");
}

#[test]
#[ignore = "test-long: needs redis-server-8.8 and openssl"]
fn a_migration_from_a_redis_cluster_or_replicas_survives_failovers() {
    passes("redis_cluster");
}

#[test]
#[ignore = "test-long: needs redis-server-8.8 and openssl"]
fn redis_gets_only_the_commands_that_a_migration_may_send() {
    passes("redis_requests");
}

#[test]
#[ignore = "test-long: needs nats-server-2.11 and openssl"]
fn a_migration_from_three_nats_servers_survives_kills_and_pauses() {
    passes("nats_cluster");
}

#[test]
#[ignore = "test-long: needs redis-server-8.8 and openssl"]
fn applications_migrate_from_redis() {
    passes("redis_move");
}

#[test]
#[ignore = "test-long: needs nats-server-2.11 and openssl"]
fn applications_migrate_from_nats() {
    passes("nats_move");
}

#[test]
#[ignore = "test-long: needs rabbitmq, jq and openssl"]
fn applications_migrate_from_rabbitmq() {
    passes("rabbitmq_move");
}
