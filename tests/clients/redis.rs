//! Redis' clients against the Redis port, beside Kafka's and AMQP's, and while the leader of their keys is killed.

use harness::program::{Program, field};
use harness::{Cluster, Options, repository};

use crate::{all_pass_on, all_pass_with_kills, assert_all_pass, runner, turn};

fn with_hasty_retention() -> Options {
    Options { redis: true, settings: &["storage.retention_check=200ms"], ..Options::default() }
}

/// Kills the leader that the program names, and returns its id.
fn goes_on_after_a_kill(cluster: &mut Cluster, program: &str) -> u32 {
    let program = repository().join("tests/clients/python").join(program);
    let admins = cluster.nodes.iter().map(|node| &node.admin);
    let mut clients = Program::start(runner(cluster, &["--python"]).arg(program).args(admins));
    let line = clients.line().expect("the clients work");
    let leader = field(&line, "leader=").parse().expect("a node");
    cluster.kill(leader);
    assert_eq!(clients.ask("killed"), "ok");
    clients.finish();
    leader
}

#[test]
fn redis_py_works_with_streams() {
    all_pass_on(with_hasty_retention(), &["--streams", "redis-py"]);
}

#[test]
fn redis_py_and_redis_cli_work_with_streams_and_go_on_after_a_kill() {
    let _turn = turn();
    let mut cluster = Cluster::start(Options { nats: true, ..with_hasty_retention() });
    assert_all_pass(&cluster, &["--streams", "redis-cli", "redis-keys", "redis-doors", "redis-channels"]);
    let transactions = repository().join("tests/clients/python/transaction_streams.py");
    assert_all_pass(&cluster, &["--python", transactions.to_str().expect("the path is UTF-8")]);

    let killed = goes_on_after_a_kill(&mut cluster, "redis_locks.py");
    cluster.restart(killed);
    goes_on_after_a_kill(&mut cluster, "redis_failover.py");
    cluster.stop();
}

#[test]
#[ignore = "test-all: needs go and node"]
fn every_other_client_works_with_streams_and_whole_programs_go_on_after_a_kill() {
    all_pass_with_kills(&["go-redis", "ioredis", "node-redis", "socket.io", "faststream"]);
}

#[test]
#[ignore = "test-all: needs go and java"]
fn kafka_clients_skip_deleted_entries_and_reach_the_end() {
    all_pass_on(Options { nodes: 1, redis: true, ..Options::default() }, &["deleted"]);
}

#[test]
#[ignore = "test-long: needs redis-server-8.8"]
fn seeded_sequences_give_the_same_replies_as_on_redis() {
    let program = repository().join("tests/clients/python/redis_sequences.py");
    let program = program.to_str().expect("the path is UTF-8");
    all_pass_on(Options { redis: true, ..Options::default() }, &["--python", program, "redis-server-8.8", "200"]);
}

#[test]
#[ignore = "test-long: slow"]
fn reads_and_groups_cross_the_gaps_that_xdel_and_compaction_leave() {
    all_pass_on(with_hasty_retention(), &["--streams", "redis-gaps"]);
}

#[test]
#[ignore = "test-long: slow"]
fn the_bounds_of_groups_are_rejected_in_words_and_a_full_group_drains() {
    let options = Options { nodes: 1, redis: true, settings: &["limits.cursors_max=1030"], ..Options::default() };
    all_pass_on(options, &["--streams", "redis-bounds"]);
}
