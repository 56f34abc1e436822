//! A sealed archive that an earlier build wrote is verified, fetched and restored whole.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::PoisonError;

use harness::{Servers, binary, feed};

use crate::ONE_AT_A_TIME;
use crate::backups::{command, restore, run, unpack};
use crate::set::{NODES, Open, SETTINGS, Set, succeeded};

/// Each stored archive, and the release whose killed nodes it copies.
const STORED: [(&str, &str); 3] = [
    ("archive-format-1.tar.xz", "95145a06"),
    ("428b092b/archive.tar.xz", "428b092b"),
    ("dc570727/archive.tar.xz", "dc570727"),
];
const KEY: &str = "this key seals the stored archives, and is no secret";
/// A point follows each of these records of the topic `joined`, so that its log lies in several packs.
const RECORDS: [&str; 3] = ["first\n", "second\n", "third\n"];

#[test]
fn stored_archives_are_restored_whole() {
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    for (archive, release) in STORED {
        let desk = unpack(archive);
        fs::write(desk.path().join("key"), KEY).expect("a file");
        for line in ["archive verify vault --key-file key", "archive fetch vault fetched --key-file key"] {
            run(Command::new(binary()).args(line.split(' ')).current_dir(desk.path()));
        }

        let set = Set::new(release, "killed");
        let mut told = set.told();
        if set.level() < 5 {
            // The cluster was finalized first, because the archive needs storage level 5.
            told["holds"]["cluster"].as_object_mut().expect("an object").remove("features");
        }
        let open = restore(&desk.path().join("fetched"), told);
        assert_eq!(topic(&open, "consume joined --exit", ""), RECORDS.concat());
    }
}

/// Writes an encrypted archive of a cluster that runs on a copy of `set`, and packs it into the file `archive`.
pub fn write(set: &Set, archive: &Path) {
    let desk = tempfile::tempdir().expect("a folder");
    fs::write(desk.path().join("key"), KEY).expect("a file");
    let place = format!("archive.to={}/vault", desk.path().display());
    let key_file = format!("archive.key_file={}/key", desk.path().display());
    let servers = Servers::new(NODES, &[SETTINGS, &[place.as_str(), key_file.as_str()]].concat());
    let open = Open::unpack(servers, &set.archive(), set.day());
    open.await_same(&set.told()["holds"]);

    topic(&open, "create joined --partitions 1", "");
    command(&open, "archive on --every 1h", desk.path());
    for record in RECORDS {
        topic(&open, "produce joined", record);
        command(&open, "archive now", desk.path());
    }
    drop(open);
    let mut tar = Command::new("tar");
    run(tar.arg("-cJf").arg(archive).args(["--sort=name", "--owner=0", "--group=0", "vault"]).current_dir(desk.path()));
}

/// Runs `flotilla topic`, and returns its output.
fn topic(open: &Open, line: &str, input: &str) -> String {
    let mut command = Command::new(binary());
    command.arg("topic").args(line.split(' ')).env("FLOTILLA_BOOTSTRAP", open.servers.bootstrap());
    // A record's time must be near the nodes' turned clocks.
    let output = feed(command.envs(&open.servers.nodes[0].environment), input);
    succeeded(line, &output);
    String::from_utf8(output.stdout).expect("text")
}
