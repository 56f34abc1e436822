//! Runs `tests/pipelining`, which starts its own clusters with a delay between the nodes.

use std::process::Command;

use harness::{binary, repository};

use crate::turn;

#[test]
#[ignore = "test-long: slow"]
fn pipelined_publishes_are_stored_once_and_in_order_through_faults() {
    let _turn = turn();
    let status = Command::new(repository().join("tests/pipelining/run")).env("FLOTILLA_BIN", binary()).status();
    assert!(status.expect("tests/pipelining/run starts").success());
}
