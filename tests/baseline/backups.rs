//! A restored backup shows clients the same data as the stored folders, whether this build or an earlier one made it.

use std::path::Path;
use std::process::{Command, Output};
use std::sync::PoisonError;

use harness::{Server, Servers, binary, repository};
use serde_json::Value;
use tempfile::TempDir;

use crate::set::{NODES, Open, SECRET, Set, TOKEN, publish_issuer_keys, succeeded};
use crate::told::lacks;
use crate::{ONE_AT_A_TIME, READY_WITHIN};

/// Each stored backup, and the release whose killed nodes it copies.
const STORED: [(&str, &str); 5] = [
    ("backup-format-1.tar.xz", "8b48b01"),
    ("dcd32d8/backup.tar.xz", "dcd32d8"),
    ("95145a06/backup.tar.xz", "95145a06"),
    ("428b092b/backup.tar.xz", "428b092b"),
    ("dc570727/backup.tar.xz", "dc570727"),
];

#[test]
fn a_new_backup_is_restored_whole() {
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let set = Set::new("8b48b01", "killed");
    restore(take(&set).path(), set.told());
}

#[test]
fn stored_backups_are_restored_whole() {
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    for (archive, release) in STORED {
        let backup = unpack(archive);
        let set = Set::new(release, "killed");
        let open = restore(backup.path(), set.told());
        if set.level() == 4 {
            let warned = command(&open, "restore . --topic redis-in-log --as as-topic", backup.path());
            assert!(warned.contains("is restored as a plain topic") && warned.contains("finalize"), "{warned}");
        }
    }
}

#[test]
fn stored_streams_and_buckets_return_as_their_kinds_and_stay_so() {
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let set = Set::new("95145a06", "killed");
    let backup = unpack("95145a06/backup.tar.xz");
    let mut told = set.told()["holds"].take();
    let kinds = told.as_object_mut().expect("an object");
    kinds.retain(|kind, _| kind == "redis" || kind == "jetstream");

    let mut open = Open::start(Servers::new(NODES, &[]), set.day());
    for name in kinds.values().flat_map(|streams| streams.as_object().expect("an object").keys()) {
        command(&open, &format!("restore . --topic {name}"), backup.path());
    }

    let again = tempfile::tempdir().expect("a folder");
    command(&open, "backup copy", again.path());
    command(&open, "topic rm KV_in-log", again.path());
    command(&open, "restore copy --topic KV_in-log", again.path());

    open.servers.nodes.iter_mut().for_each(Server::kill);
    open.servers.start_all();
    open.servers.ready_within(READY_WITHIN);
    let read = serde_json::from_str(&open.run("restored_streams.py", &[])).expect("JSON");
    assert_eq!(lacks(&told, &read), Vec::<String>::new());
}

pub fn unpack(archive: &str) -> TempDir {
    let archive = repository().join("tests/baseline").join(archive);
    let backup = tempfile::tempdir().expect("a folder");
    run(Command::new("tar").arg("-xJf").arg(archive).arg("-C").arg(backup.path()));
    backup
}

/// Runs a command in `folder` as an administrator, and returns its warnings.
pub fn command(open: &Open, line: &str, folder: &Path) -> String {
    let output = attempt(open, line, folder);
    succeeded(line, &output);
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Like [`command`], for a command that may fail.
pub fn attempt(open: &Open, line: &str, folder: &Path) -> Output {
    let token = open.servers.home.path().join("token");
    std::fs::write(&token, TOKEN).expect("a file");
    let mut command = Command::new(binary());
    command.args(line.split(' ')).current_dir(folder).env("FLOTILLA_TOKEN_FILE", token);
    command.env("FLOTILLA_BOOTSTRAP", open.servers.bootstrap());
    command.env("FLOTILLA_ADMIN", open.servers.addresses(Server::admin));
    command.output().expect("the program starts")
}

/// Takes an administrator's backup of a cluster that runs on a copy of `set`.
pub fn take(set: &Set) -> TempDir {
    let backup = tempfile::tempdir().expect("a folder");
    command(&Open::copy(set), &format!("backup {}", backup.path().display()), backup.path());
    backup
}

/// Starts a cluster on a backup, and waits until clients read what a set has `told`.
pub fn restore(backup: &Path, mut told: Value) -> Open {
    // level6.py enforces authorization for a moment, which needs a secret.
    let has_level_6 = told["holds"].get("migrations").is_some();
    let settings: &[&str] = if has_level_6 { &[SECRET] } else { &[] };
    let servers = Servers::new(NODES, settings);
    publish_issuer_keys(&servers);
    run(Command::new(binary()).arg("restore").arg(backup).arg(servers.home.path()));
    let cluster = told["holds"]["cluster"].as_object_mut().expect("an object");
    cluster.retain(|name, _| !["id", "nodes", "operations", "reassignments"].contains(&name.as_str()));
    // An unfinished move is restored at its target.
    told["holds"]["topics"]["parked"]["partitions"][0]["replicas"] = serde_json::json!([3]);

    // A restore aborts open transactions. level5.py checks the result in the topics, queues and groups that they use.
    let has_transactions = told["holds"].get("transactions").is_some();
    if has_transactions {
        for section in ["transactions", "read_committed", "stable_offsets", "topics", "queues"] {
            told["holds"][section].as_object_mut().expect("an object").retain(|name, _| !name.contains("ongoing-"));
        }
    }

    let open = Open::start(servers, told["day"].as_i64().expect("a day"));
    open.await_same(&told["holds"]);
    if has_transactions {
        open.run("level5.py", &["restored"]);
    }
    if has_level_6 {
        open.run("level6.py", &["restored"]);
    }
    open
}

pub fn run(command: &mut Command) {
    succeeded(&format!("{command:?}"), &command.output().expect("the program starts"));
}
