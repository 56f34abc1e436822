//! Makes the folders of a release; tests/baseline/make starts it with the release's own binary.

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use harness::{PORTS, Server, Servers};
use serde_json::{Value, json};

use crate::set::{
    NODES, Open, SECRET, SOURCE, Set, prepare, publish_issuer_keys, run, run_with_source, succeeded, today,
};
use crate::told::common;
use crate::{READY_WITHIN, archives, backups, expiry, init};

/// Outside the ports of other tests, because the nodes of a copy first dial each other at these stored addresses.
const FIRST_PORT: u16 = 31_100;
/// Linux gives the ports from 32,768 on to outgoing connections.
const _: () = assert!(FIRST_PORT + PORTS * (NODES + 1) < 32_768);
/// Small stores and frequent retention checks.
const SETTINGS: [&str; 4] = [
    "storage.memtable_bytes=1MiB",
    "storage.retention_check=200ms",
    "limits.tail_cache_bytes=1MiB",
    "limits.shard_offsets_max=500000",
];
/// The clock difference between the two openings of an archive.
const LATER_SECONDS: i64 = 1_000;
/// The cluster counts as idle when two readings this far apart are equal.
const CALM: Duration = Duration::from_secs(4);

#[test]
#[ignore = "not a test: tests/baseline/make runs it"]
fn write_the_folders_of_a_release() {
    let previous = std::env::var("FLOTILLA_PREVIOUS_RELEASE").expect("FLOTILLA_PREVIOUS_RELEASE names the one before");
    let [stopped, killed, unfinalized] = ["stopped", "killed", "unfinalized"].map(new_set);
    let folder = stopped.archive().with_file_name("");

    store(&stopped, fill(Server::terminate));
    store(&killed, fill(Server::kill));
    store(&unfinalized, upgrade_without_finalizing(&Set::new(&previous, "stopped")));

    let backup = backups::take(&killed);
    let mut tar = Command::new("tar");
    let packed = tar.arg("-cJf").arg(folder.join("backup.tar.xz")).arg("-C").arg(backup.path()).arg(".").output();
    succeeded("tar", &packed.expect("tar runs"));

    archives::write(&killed, &folder.join("archive.tar.xz"));
}

#[test]
#[ignore = "not a test: tests/baseline/make runs it"]
fn write_a_node_of_flotilla_init() {
    store_single_node(&new_set("init"), &init::fill());
}

#[test]
#[ignore = "not a test: tests/baseline/make runs it"]
fn write_a_node_with_expired_ids() {
    store_single_node(&new_set("expiry"), &expiry::fill());
}

fn new_set(kind: &str) -> Set {
    let release = std::env::var("FLOTILLA_RELEASE").expect("FLOTILLA_RELEASE names the release");
    let set = Set::new(&release, kind);
    assert!(!set.archive().exists(), "{} exists, and what is stored is never changed", set.name);
    std::fs::create_dir_all(set.archive().with_file_name("")).expect("a directory");
    set
}

/// The test of such a node knows what the node holds, so the page has only the day.
fn store_single_node(set: &Set, servers: &Servers) {
    pack(servers, set);
    write_page(set, &json!({ "day": day_of(servers) }));
}

/// The time of the nodes' clocks, in seconds since 1970.
fn day_of(servers: &Servers) -> i64 {
    let shift: i64 = servers.nodes[0].environment["CLOCK_SHIFT"].parse().expect("a number of seconds");
    today() + shift
}

/// Archives the folders of stopped nodes, and records what clients can read from them.
fn store(set: &Set, servers: Servers) {
    pack(&servers, set);
    let day = day_of(&servers);

    // Records written after the folders are opened carry the time and the leader epoch of that opening.
    let [one, other] = [0, LATER_SECONDS].map(|later| calm(&Open::copy_on(&set.archive(), day + later)));
    let mut dropped = Vec::new();
    let mut holds = common(one, &other, "", &mut dropped);
    forget_epochs(&mut holds);
    println!("left out, since it differs from run to run:\n{}", dropped.join("\n"));
    write_page(set, &json!({ "day": day, "holds": holds }));
}

fn write_page(set: &Set, page: &Value) {
    let text = serde_json::to_string_pretty(page).expect("JSON");
    let uncompressed = set.page().with_extension("");
    std::fs::write(&uncompressed, text + "\n").expect("the page is written");
    backups::run(Command::new("xz").arg("-9e").arg(uncompressed));
}

/// Removes the leader epoch from records whose timestamp was dropped because it differed between the openings.
fn forget_epochs(holds: &mut Value) {
    let topics = holds["topics"].as_object_mut().expect("topics by name").values_mut();
    for partition in topics.flat_map(|topic| topic["partitions"].as_array_mut().expect("partitions")) {
        let records = partition["records"].as_array_mut().expect("records").iter_mut();
        let late: Vec<_> =
            records.filter_map(Value::as_object_mut).filter(|one| !one.contains_key("timestamp")).collect();
        if !late.is_empty() {
            late.into_iter().for_each(|record| drop(record.remove("epoch")));
            partition["epochs"] = json!({});
        }
    }
}

/// Fills three nodes and stops them with `end`.
fn fill(end: fn(&mut Server)) -> Servers {
    // fill.py enables the archive, which needs a destination. Only the archive's schedule becomes part of the fixture.
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let destination = format!("archive.to={}/vault", scratch.path().display());
    let mut settings: Vec<&str> = SETTINGS.to_vec();
    settings.extend([SECRET, destination.as_str()]);

    let mut servers = prepare(Servers::at(FIRST_PORT, NODES + 1, NODES, &settings), 0);
    publish_issuer_keys(&servers);
    (1..=3).for_each(|id| servers.start(id));
    let fourth = servers.nodes.pop().expect("the node that comes later");
    servers.ready_within(READY_WITHIN);
    begin(&servers);
    servers.nodes.push(fourth);
    come_and_go(&mut servers);

    run(&servers, "fill.py", &["pause"]);
    end(servers.node(3));
    println!("{}", run(&servers, "fill.py", &["last"]));
    end(servers.node(2));
    end(servers.node(1));
    servers
}

/// Runs the first step, which starts migrations, and keeps the data directory of their source.
fn begin(servers: &Servers) {
    let mut source = Open::start(Servers::new(1, &SETTINGS), today());
    run_with_source(servers, Some(&source), "fill.py", &["begin"]);

    let node = source.servers.node(1);
    node.terminate();
    std::fs::rename(&node.data, servers.home.path().join(SOURCE)).expect("the directory moves");
}

/// Runs on the folders of the previous release, adds to them, and stops in order.
fn upgrade_without_finalizing(previous: &Set) -> Servers {
    let servers = Servers::at(FIRST_PORT, NODES, NODES, &SETTINGS);
    let mut open = Open::unpack(servers, &previous.archive(), previous.day());
    open.await_same(&previous.told()["holds"]);

    open.run("fill.py", &["unfinalized"]);
    for node in &mut open.servers.nodes {
        node.terminate();
    }
    open.servers
}

/// The fourth node joins, comes back with an empty disk, and leaves for good.
fn come_and_go(servers: &mut Servers) {
    servers.start(4);
    servers.ready_within(READY_WITHIN);
    let lost = servers.node(4);
    lost.kill();
    std::fs::remove_dir_all(&lost.data).expect("the folder goes");
    std::fs::create_dir(&lost.data).expect("an empty folder");
    servers.start(4);
    servers.ready_within(READY_WITHIN);
    run(servers, "fill.py", &["leave"]);
    servers.node(4).terminate();
    servers.nodes.pop();
    run(servers, "fill.py", &["remove"]);
}

/// Archives all directories in the servers' home, without RocksDB's text logs.
fn pack(servers: &Servers, set: &Set) {
    let entries = std::fs::read_dir(servers.home.path()).expect("a directory").map(|entry| entry.expect("an entry"));
    let mut names: Vec<_> = entries.filter(|entry| entry.path().is_dir()).map(|entry| entry.file_name()).collect();
    names.sort_unstable();

    let mut tar = Command::new("tar");
    tar.env("XZ_OPT", "-9e").args(["-cJf"]).arg(set.archive()).arg("-C").arg(servers.home.path());
    tar.args(["--sparse", "--sort=name", "--owner=0", "--group=0", "--exclude=LOG", "--exclude=LOG.old.*"]);
    let packed = tar.args(names).output().expect("tar runs");
    succeeded("tar", &packed);
}

/// What clients read once the cluster is idle.
fn calm(open: &Open) -> Value {
    let mut before = Value::Null;
    loop {
        let told = open.read();
        if told == before {
            return told;
        }
        before = told;
        sleep(CALM);
    }
}
