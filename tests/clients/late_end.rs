//! A late EndTxn and an abandoned batch of confluent-kafka, through a proxy in front of one node.

use harness::{Cluster, Options, repository};

use crate::{runner, turn};

#[test]
fn a_late_end_or_an_abandoned_batch_does_not_corrupt_the_next_transaction() {
    let _turn = turn();
    let cluster = Cluster::start(Options { nodes: 1, ..Options::default() });
    let mut program = runner(&cluster, &["--python"]);
    program.arg(repository().join("tests/clients/python/late_end.py")).env("FLOTILLA_RF", "1");
    let status = program.status().expect("the program starts");
    assert!(status.success(), "{status}");
    cluster.stop();
}
