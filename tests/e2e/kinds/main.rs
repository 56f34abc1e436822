//! What every verb of the four protocols, and every verb of an operator, does to every kind of log. `verbs.py`
//! declares the verbs, `rules.py` computes their results from the rules of ownership, and real clients check them.

use std::process::Command;

use harness::{binary, free_ports, repository};

/// Runs a script of this directory with the first of six free ports. It may import the modules of `tests/e2e/manual`.
fn passes(script: &str) {
    let tests = repository().join("tests");
    let work = tempfile::tempdir().expect("a temporary folder");
    let modules = tests.join("e2e/manual");

    let mut command = Command::new(tests.join("clients/run"));
    command.arg("--python").arg(tests.join("e2e/kinds").join(script)).arg(free_ports(6).to_string());
    command.env("PYTHONPATH", modules).env("FLOTILLA_BIN", binary()).env("FLOTILLA_WORK", work.path());
    assert!(command.status().expect("a process").success(), "{script} failed");
}

#[test]
fn every_verb_does_to_every_kind_what_the_rules_say() {
    // The script starts one node after another on its ports, since a restore makes a new cluster.
    passes("check.py");
}

#[test]
fn a_share_group_is_one_consumer_that_other_protocols_leave_alone_and_restores_keep() {
    passes("shares.py");
}
