//! Runs `tests/racks`, which starts its own clusters with a rack on each node.

use std::process::Command;

use harness::{binary, repository};

use crate::turn;

#[test]
#[ignore = "test-long: needs java"]
fn consumers_read_in_their_rack_through_kills_and_rebalances() {
    let _turn = turn();
    let status = Command::new(repository().join("tests/racks/run")).env("FLOTILLA_BIN", binary()).status();
    assert!(status.expect("tests/racks/run starts").success());
}
