//! What every verb of the four protocols, and every verb of an operator, does to every kind of log. `table.txt` says
//! it, real clients check it, and docs/reference/kinds.md is made from it.

use std::process::Command;

use harness::{binary, free_ports, repository};

/// Runs a script of this directory, which may import the modules of `tests/e2e/manual`.
fn passes(script: &str, arguments: &[String]) {
    let tests = repository().join("tests");
    let work = tempfile::tempdir().expect("a temporary folder");
    let modules = tests.join("e2e/manual");

    let mut command = Command::new(tests.join("clients/run"));
    command.arg("--python").arg(tests.join("e2e/kinds").join(script)).args(arguments);
    command.env("PYTHONPATH", modules).env("FLOTILLA_BIN", binary()).env("FLOTILLA_WORK", work.path());
    assert!(command.status().expect("a process").success(), "{script} failed");
}

#[test]
fn every_verb_does_to_every_kind_what_the_table_says() {
    // The script starts one node after another on these ports, since a restore makes a new cluster.
    passes("check.py", &[free_ports(6).to_string()]);
}

#[test]
fn a_share_group_is_one_consumer_that_other_protocols_leave_alone_and_restores_keep() {
    passes("shares.py", &[free_ports(6).to_string()]);
}

#[test]
fn the_manual_has_the_table_of_kinds() {
    passes("table.py", &[]);
}
