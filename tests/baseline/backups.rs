//! A restored backup shows clients the same data as the stored folders, whether this build or an earlier one made it.

use std::path::Path;
use std::process::Command;
use std::sync::PoisonError;

use harness::{Servers, binary, repository};
use tempfile::TempDir;

use crate::ONE_AT_A_TIME;
use crate::set::{NODES, Open, Set, TOKEN, succeeded};

/// Each stored backup, and the release whose killed nodes it copies.
const STORED: [(&str, &str); 3] = [
    ("backup-format-1.tar.xz", "8b48b01"),
    ("dcd32d8/backup.tar.xz", "dcd32d8"),
    ("95145a06/backup.tar.xz", "95145a06"),
];

#[test]
fn a_new_backup_is_restored_whole() {
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let set = Set::new("8b48b01", "killed");
    restore(take(&set).path(), &set);
}

#[test]
fn stored_backups_are_restored_whole() {
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    for (archive, release) in STORED {
        let archive = repository().join("tests/baseline").join(archive);
        let backup = tempfile::tempdir().expect("a folder");
        run(Command::new("tar").arg("-xJf").arg(archive).arg("-C").arg(backup.path()));
        restore(backup.path(), &Set::new(release, "killed"));
    }
}

/// Takes an administrator's backup of a cluster that runs on a copy of `set`.
pub fn take(set: &Set) -> TempDir {
    let backup = tempfile::tempdir().expect("a folder");
    let source = Open::copy(set);
    let admin = source.servers.nodes[0].admin().to_string();
    let token = source.servers.home.path().join("token");
    std::fs::write(&token, TOKEN).expect("a file");
    run(Command::new(binary()).arg("backup").arg(backup.path()).args(["--admin", &admin, "--token-file"]).arg(token));
    backup
}

fn restore(backup: &Path, set: &Set) {
    let mut told = set.told();
    let servers = Servers::new(NODES, &[]);
    run(Command::new(binary()).arg("restore").arg(backup).arg(servers.home.path()));
    let cluster = told["holds"]["cluster"].as_object_mut().expect("an object");
    cluster.retain(|name, _| !["id", "nodes", "operations", "reassignments"].contains(&name.as_str()));
    // An unfinished move is restored at its target.
    told["holds"]["topics"]["parked"]["partitions"][0]["replicas"] = serde_json::json!([3]);
    Open::start(servers, set.day()).await_same(&told["holds"]);
}

fn run(command: &mut Command) {
    succeeded(&format!("{command:?}"), &command.output().expect("the program starts"));
}
