//! Runs `tests/scenarios/lifecycle`, which starts its own clusters in network namespaces.

use std::process::Command;

use harness::{binary, repository};

use crate::turn;

fn passes(script: &str, scenario: &str) {
    let _turn = turn();
    let mut command = Command::new(repository().join("tests/scenarios/lifecycle/run"));
    command.args([script, scenario]).env("FLOTILLA_BIN", binary());
    assert!(command.status().expect("the script starts").success());
}

#[test]
#[ignore = "test-long: needs root"]
fn five_nodes_keep_their_messages_through_new_disks_a_recovery_and_a_shrink() {
    passes("changes", "two_of_five");
}

#[test]
#[ignore = "test-long: needs root"]
fn the_last_of_three_nodes_recovers_with_the_messages_on_its_disk() {
    passes("changes", "two_of_three");
}

#[test]
#[ignore = "test-long: needs root"]
fn automation_copies_nothing_in_a_rolling_restart() {
    passes("automation", "rolling_restart");
}

#[test]
#[ignore = "test-long: needs root"]
fn automation_copies_nothing_for_a_flapping_node() {
    passes("automation", "flapping_node");
}

#[test]
#[ignore = "test-long: needs root"]
fn automation_copies_nothing_in_a_network_split() {
    passes("automation", "network_split");
}

#[test]
#[ignore = "test-long: needs root"]
fn automation_fills_new_nodes_and_repairs_lost_ones() {
    passes("automation", "cluster_grows");
}

#[test]
#[ignore = "test-long: needs root"]
fn automation_yields_to_a_script_of_the_previous_release() {
    passes("automation", "script_of_0_4_0");
}
