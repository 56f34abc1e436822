//! `flotilla init`, and how a cluster adopts its credentials. The scenarios are in `init.py`.

use std::process::Command;

use harness::{binary, free_ports, repository};

fn passes(scenario: &str) {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut script = Command::new("python3");
    script.arg(repository().join("tests/e2e/security/init.py")).arg(scenario).arg(free_ports(6).to_string());
    script
        .env("FLOTILLA_BIN", binary())
        .env("FLOTILLA_WORK", work.path())
        .env("PYTHONPATH", repository().join("tests"));
    assert!(script.status().expect("a process").success(), "the scenario {scenario} failed");
}

#[test]
fn init_writes_private_files_and_overwrites_nothing() {
    passes("files");
}

#[test]
fn a_node_has_a_certificate_for_its_host_name() {
    passes("host_name");
}

#[test]
fn the_initial_credentials_work_in_every_protocol_and_a_restart_does_not_restore_them() {
    passes("restart");
}

#[test]
#[ignore = "test-long: slow"]
fn the_initial_credentials_are_adopted_once_despite_crashes_a_lost_disk_and_a_restore() {
    passes("disasters");
}
