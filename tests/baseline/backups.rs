//! A restored backup shows clients the same data as the stored folders, whether this build or an earlier one made it.

use std::path::Path;
use std::process::Command;
use std::sync::PoisonError;

use harness::{Servers, binary, clock, repository};

use crate::set::{NODES, Open, Set, succeeded, today};
use crate::{ONE_AT_A_TIME, READY_WITHIN};

#[test]
fn a_new_backup_and_a_stored_one_are_restored_whole() {
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let set = Set::new("8b48b01", "killed");
    let new = tempfile::tempdir().expect("a folder");
    let source = Open::copy(&set);
    run(Command::new(binary())
        .arg("backup")
        .arg(new.path())
        .args(["--admin", &source.servers.nodes[0].admin().to_string()]));
    drop(source);
    restore(new.path(), &set);

    let archive = repository().join("tests/baseline/backup-format-1.tar.xz");
    if std::env::var_os("REWRITE").is_some() && !archive.exists() {
        run(Command::new("tar").arg("-cJf").arg(&archive).arg("-C").arg(new.path()).arg("."));
    }
    let stored = tempfile::tempdir().expect("a folder");
    run(Command::new("tar").arg("-xJf").arg(&archive).arg("-C").arg(stored.path()));
    restore(stored.path(), &set);
}

fn restore(backup: &Path, set: &Set) {
    let mut told = set.told();
    let mut servers = Servers::new(NODES, &[]);
    run(Command::new(binary()).arg("restore").arg(backup).arg(servers.home.path()));
    let ids = servers.ids();
    clock::turn(&mut servers, &ids, told["day"].as_i64().expect("each page says its day") - today());
    servers.start_all();
    servers.ready_within(READY_WITHIN);
    let cluster = told["holds"]["cluster"].as_object_mut().expect("an object");
    cluster.retain(|name, _| !["id", "nodes", "operations", "reassignments"].contains(&name.as_str()));
    // An unfinished move is restored at its target.
    told["holds"]["topics"]["parked"]["partitions"][0]["replicas"] = serde_json::json!([3]);
    Open { servers }.await_same(&told["holds"]);
}

fn run(command: &mut Command) {
    succeeded(&format!("{command:?}"), &command.output().expect("the program starts"));
}
