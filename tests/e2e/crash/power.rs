//! Power loss: `harness::power` undoes all unsynced writes and nothing else, and the nodes lose no acknowledged record.

use std::process::{Command, Output};
use std::thread::sleep;
use std::time::Duration;

use harness::load::Load;
use harness::power::{Forgetting, lost, taken_back, told};
use harness::{Server, Servers, count};
use tempfile::TempDir;

use crate::nats::Publishers;
use crate::turn;

struct Disk {
    directory: TempDir,
    forgetting: Forgetting,
}

impl Disk {
    fn new() -> Self {
        let directory = TempDir::new().expect("a temporary folder");
        ["data", "journals"]
            .iter()
            .for_each(|name| std::fs::create_dir(directory.path().join(name)).expect("a folder"));
        let forgetting = Forgetting::build(directory.path());
        Self { directory, forgetting }
    }

    fn run(&self, script: &str, lose: bool) -> Output {
        let at = |name: &str| self.directory.path().join(name);
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(at("data")).env("LD_PRELOAD", &self.forgetting.library);
        command.env("FORGET_DATA", at("data")).env("FORGET_JOURNAL", at("journals"));
        if lose {
            command.env("FORGET_LOSE", "1");
        }
        command.output().expect("sh runs")
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.directory.path().join("data").join(file)).expect("the file is there")
    }
}

#[test]
fn the_forgetting_disk_forgets_what_was_not_synced_and_only_that() {
    let disk = Disk::new();
    // Overwritten in the middle, cut, and made longer, each after a sync; and a file that was never synced.
    for file in ["over", "cut", "longer", "new"] {
        disk.run(&format!("printf 0123456789 | dd of={file} conv=fsync"), false);
    }
    disk.run("printf ABC | dd of=synced conv=fsync; printf XY | dd of=synced bs=1 seek=1 conv=notrunc,fsync", false);
    disk.run("rm new; : > new; sync .", false);
    let killed = disk.run(
        "printf XYZ | dd of=over bs=1 seek=3 conv=notrunc; dd if=/dev/null of=cut bs=1 seek=4; \
         printf abc >> longer; printf new > new; kill -9 $$",
        false,
    );
    assert!(!killed.status.success(), "the program was not killed");
    let now = || ["over", "cut", "longer", "new", "synced"].map(|file| disk.read(file));
    assert_eq!(now(), ["012XYZ6789", "0123", "0123456789abc", "new", "AXY"]);
    disk.run("cat new", false);
    assert_eq!(disk.read("new"), "new", "a dead process loses nothing: the kernel has its pages");
    let log = disk.run("cat new", true);
    assert_eq!(now(), ["0123456789", "0123456789", "0123456789", "", "AXY"]);
    assert!(taken_back(&String::from_utf8_lossy(&log.stderr)).0 >= 4, "{log:?}");
}

/// A synced file is lost if its directory entry was not synced.
#[test]
fn the_forgetting_disk_forgets_names_whose_directory_was_not_synced() {
    let disk = Disk::new();
    let make = |file: &str| disk.run(&format!("printf {file} | dd of={file} conv=fsync"), false);
    let names = || {
        let files = std::fs::read_dir(disk.directory.path().join("data")).expect("the folder");
        let mut names: Vec<_> =
            files.map(|file| file.expect("a file").file_name().into_string().expect("text")).collect();
        names.sort();
        names
    };
    ["kept", "replaced", "moved"].into_iter().for_each(|file| drop(make(file)));
    disk.run("sync .", false);
    make("new");
    disk.run(
        "mv -T kept name; mv -T moved replaced; mkdir folder; printf x | dd of=folder/in conv=fsync; sync folder",
        false,
    );
    assert_eq!(names(), ["folder", "name", "new", "replaced"]);
    disk.run("true", false);
    assert_eq!(names(), ["folder", "name", "new", "replaced"], "a dead process loses nothing");
    disk.run("true", true);
    assert_eq!(names(), ["kept", "moved", "replaced"]);
    assert_eq!(["kept", "moved", "replaced"].map(|file| disk.read(file)), ["kept", "moved", "replaced"]);
    disk.run("mv -T moved replaced; sync .", false);
    disk.run("true", true);
    assert_eq!((names(), disk.read("replaced")), (vec!["kept".to_owned(), "replaced".to_owned()], "moved".to_owned()));
}

/// The time between two power losses.
const POWERED: Duration = Duration::from_secs(2);

/// Kafka's producers and NATS' publishers write side by side.
#[test]
fn all_nodes_without_power_lose_no_acknowledged_record() {
    let _turn = turn();
    let mut servers = Servers::new(3, &["storage.memtable_bytes=1MiB"]).with_nats();
    let forgetting = Forgetting::build(servers.home.path());
    servers.nodes.iter_mut().for_each(|node| forgetting.prepare(node));
    servers.start_all();
    servers.ready_within(Duration::from_secs(60));
    let load = Load::start(&servers.bootstrap(), Duration::ZERO);
    let publishers = Publishers::start(&servers);
    let (mut all, mut logs) = (0, 0);
    for _ in 0..count(3, 20) {
        sleep(POWERED);
        publishers.await_further_ack();
        servers.nodes.iter_mut().for_each(Server::kill);
        let from: Vec<u64> = servers.nodes.iter().map(Server::log_bytes).collect();
        servers.nodes.iter_mut().for_each(|node| lost(node, true));
        servers.start_all();
        for (node, from) in servers.nodes.iter().zip(from) {
            let lost = told(node, from);
            (all, logs) = (all + lost.0, logs + lost.1);
        }
        servers.ready_within(Duration::from_secs(count(30, 10) as u64));
    }
    sleep(POWERED);
    publishers.finish();
    load.finish();
    println!("unsynced writes lost: {all}, of them in write-ahead logs: {logs}");
    assert!(all > 0, "nothing was lost: this proved nothing");
}
