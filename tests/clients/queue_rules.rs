//! A queue's length limit and TTL for Kafka records, with confluent-kafka and pika on three nodes.

use harness::program::Program;
use harness::{Cluster, Options};

use crate::order::python;
use crate::turn;

#[test]
fn kafka_records_wait_for_room_in_order_and_expire_under_a_new_leader() {
    let _turn = turn();
    let mut cluster = Cluster::start(Options::default());
    let mut program = Program::start(&mut python(&cluster, "queue_rules.py"));
    let request = program.line().expect("the program asks for a kill");
    let leader = request.strip_prefix("kill ").and_then(|node| node.parse().ok());

    cluster.kill(leader.expect("a node"));
    assert_eq!(program.ask("killed"), "passed");
    program.finish();
    cluster.stop();
}
