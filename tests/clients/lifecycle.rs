//! Runs `tests/scenarios/lifecycle`, which starts its own secure clusters with a delay between the nodes.

use std::process::Command;

use harness::{binary, repository};

use crate::turn;

fn passes(scenario: &str) {
    let _turn = turn();
    let mut command = Command::new(repository().join("tests/scenarios/lifecycle/run"));
    assert!(command.arg(scenario).env("FLOTILLA_BIN", binary()).status().expect("the script starts").success());
}

#[test]
#[ignore = "test-long: needs root"]
fn five_nodes_keep_their_messages_through_new_disks_a_recovery_and_a_shrink() {
    passes("two_of_five");
}

#[test]
#[ignore = "test-long: needs root"]
fn the_last_of_three_nodes_recovers_with_the_messages_on_its_disk() {
    passes("two_of_three");
}
