//! Order by key with real clients: each rule on one node, and twenty failing workers while leaders are killed.

use std::process::Command;
use std::time::Instant;

use harness::program::{Program, field};
use harness::{Cluster, Options, binary, count, healed_within, repository};
use serde_json::Value;

use crate::{runner, turn};

pub fn python(cluster: &Cluster, program: &str) -> Command {
    let mut command = runner(cluster, &["--python"]);
    command.arg(repository().join("tests/clients/python").join(program));
    command
}

#[test]
fn queues_and_groups_keep_each_rule_of_order_by_key() {
    let _turn = turn();
    let cluster = Cluster::start(Options { nodes: 1, redis: true, ..Options::default() });
    let mut rules = python(&cluster, "order_rules.py");
    let status = rules.arg(binary()).args(["--admin", &cluster.nodes[0].admin]).status().expect("the program starts");
    assert!(status.success(), "{status}");
    cluster.stop();
}

#[test]
#[ignore = "test-all: slow"]
fn no_key_is_out_of_order_while_workers_fail_and_leaders_die() {
    let _turn = turn();
    let mut cluster = Cluster::start(Options::default());
    let mut workers = Program::start(&mut python(&cluster, "order_workers.py"));
    let (rounds, per_key) = (count(1, 20), count(2, 5));
    let mut last = String::new();
    let mut killed = None;
    for _ in 0..rounds {
        if let Some(node) = killed {
            cluster.restart(node);
        }
        workers.ask(&format!("round {per_key}"));
        let leader = leader(&cluster);
        workers.ask(&format!("doom {leader}"));
        cluster.kill(leader);
        last = workers.ask("drain");
        killed = Some(leader);
    }

    let figure = |name| field(&last, name).parse::<usize>().expect("a number");
    assert_eq!(figure("done="), rounds * per_key * 1_000);
    assert!(figure("failures=") > 0 && figure("busiest=") > 1, "{last}");
    workers.finish();
    cluster.stop();
}

fn leader(cluster: &Cluster) -> u32 {
    let mut describe = Command::new(binary());
    describe.args(["queue", "describe", "ordered", "-o", "json", "--admin", &cluster.nodes[0].admin]);
    let deadline = Instant::now() + healed_within();
    loop {
        let described: Value = serde_json::from_slice(&describe.output().expect("it runs").stdout).expect("JSON");
        if let Some(leader) = described["queue"]["leader"].as_u64() {
            return leader as u32;
        }
        assert!(Instant::now() < deadline, "the queue has no leader: {described}");
    }
}
