//! Kafka transactions that write to queues, with confluent-kafka and pika on one node, which is killed once.

use harness::program::Program;
use harness::{Cluster, Options, binary};

use crate::order::python;
use crate::turn;

#[test]
fn queues_deliver_count_and_drop_only_what_transactions_commit() {
    let _turn = turn();
    let mut cluster = Cluster::start(Options { nodes: 1, ..Options::default() });
    let mut command = python(&cluster, "transaction_queues.py");
    let mut program = Program::start(command.arg(binary()).args(["--admin", &cluster.nodes[0].admin]));
    assert_eq!(program.line().as_deref(), Some("restart"));

    let node = cluster.nodes[0].id;
    cluster.kill(node);
    cluster.restart(node);
    assert_eq!(program.ask("restarted"), "passed");
    program.finish();
    cluster.stop();
}
