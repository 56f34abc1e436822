//! The archive under load from all four protocols, while its node and its store die and replicas move. Each point is
//! restored and read by real clients, once nothing is left of the cluster but the store and the key.

mod bucket;
mod faults;
mod histories;
mod objects;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use harness::program::Program;
use harness::{Servers, http, redis};
use serde_json::Value;
use tempfile::TempDir;

use crate::backup::{ok, page, python, records, run, started};
use crate::{READY_WITHIN, together, within};

const KEY: &str = "this key seals the archives of the tests";
const POINTS: usize = 10;
/// The load rests for these points, so that a full backup shows the same as they do.
const COMPARED: [usize; 2] = [3, POINTS - 1];

/// Where a scenario keeps its archive.
trait Store {
    /// The directory or the URL.
    fn place(&self) -> String;
    /// The settings `archive.*` beside `to` and `key_file`. Readers get them as options.
    fn settings(&self) -> Vec<(&'static str, String)>;
    fn kill(&mut self);
    /// Returns once the store serves again, with all that it had.
    fn start(&mut self);
    /// Whether the point after this mark is restored. Each takes two seconds.
    fn restores(&self, _mark: usize) -> bool {
        true
    }
}

/// A volume, which leaves an empty directory while it is not mounted.
struct Directory(TempDir);

impl Directory {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("vault")
    }
}

impl Store for Directory {
    fn place(&self) -> String {
        self.path().display().to_string()
    }

    fn settings(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    fn kill(&mut self) {
        fs::rename(self.path(), self.0.path().join("away")).unwrap();
        fs::create_dir(self.path()).unwrap();
    }

    fn start(&mut self) {
        fs::remove_dir(self.path()).expect("nothing is written to a folder that is not mounted");
        fs::rename(self.0.path().join("away"), self.path()).unwrap();
    }
}

/// What an operator keeps apart from the cluster: the way to the store, and a directory with the key.
struct Desk {
    directory: TempDir,
    settings: Vec<String>,
    /// The place and its options, for `ls`, `verify` and `fetch`.
    place: String,
}

impl Desk {
    fn new(store: &impl Store) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let key_file = directory.path().join("key");
        fs::write(&key_file, KEY).unwrap();

        let mut place = store.place();
        let mut settings = vec![format!("archive.to={place}"), "storage.retention_check=100ms".to_owned()];
        for (name, value) in store.settings().into_iter().chain([("key_file", key_file.display().to_string())]) {
            settings.push(format!("archive.{name}={value}"));
            place += &format!(" --{} {value}", name.replace('_', "-"));
        }
        Self { directory, settings, place }
    }

    /// Nodes that all have the place, and are not started.
    fn servers(&self, count: u16) -> Servers {
        Servers::new(count, &self.settings.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// The listed points, oldest first.
    fn points(&self, servers: &Servers) -> Vec<Value> {
        let listing = json(servers, &format!("archive ls {}", self.place));
        let generations = listing["generations"].as_array().unwrap().iter();
        generations.flat_map(|generation| generation["points"].as_array().unwrap().clone()).collect()
    }

    /// Makes a whole point through the last node, and returns its time. An election may spoil an attempt.
    fn point(&self, servers: &Servers) -> String {
        let now = format!("archive now --admin {}", servers.nodes.last().unwrap().admin());
        within(READY_WITHIN, || match run(servers, &now, "") {
            done if done.code == 0 => Ok(()),
            done => Err(done.output + &done.errors),
        });
        self.points(servers).last().unwrap()["time"].as_str().unwrap().to_owned()
    }

    fn backup(&self, mark: usize) -> PathBuf {
        self.directory.path().join(format!("backup-{mark}"))
    }
}

#[test]
fn ten_points_under_load_return_from_a_directory() {
    let _room = together();
    points_under_load(&mut Directory::new());
}

fn points_under_load(store: &mut impl Store) {
    let desk = Desk::new(store);
    let mut source = started(desk.servers(3).with_redis().with_nats());
    ok(&source, "archive on --every 1h", "");
    let [amqp, redis, nats] = protocols(&source);
    let mut load = python("archive.py", &source);
    let mut clients =
        Program::start(load.envs([("FLOTILLA_AMQP", amqp), ("FLOTILLA_REDIS", redis), ("FLOTILLA_NATS", nats)]));

    let mut times = Vec::new();
    for mark in 0..POINTS {
        cause_fault(mark, &mut source, store, &mut clients);
        assert_eq!(clients.ask("mark"), "ok");
        if COMPARED.contains(&mark) {
            assert_eq!(clients.ask("rest"), "ok");
            ok(&source, &format!("backup {} --admin {}", desk.backup(mark).display(), source.nodes[2].admin()), "");
        }
        times.push(desk.point(&source));
    }
    a_deleted_topic_returns(&desk, &source, &times[POINTS - 1]);
    each_kind_of_log_returns_alone(&desk, &source);
    ok(&source, &format!("archive verify {}", desk.place), "");
    drop(source);

    for (mark, time) in times.iter().enumerate().filter(|(mark, _)| store.restores(*mark)) {
        let restored = Servers::new(if mark == POINTS - 1 { 3 } else { 1 }, &[]);
        ok(&restored, &format!("archive fetch {} fetched --at {time}", desk.place), "");
        let digest = check(&mut clients, mark, restored, Path::new("fetched"));
        if COMPARED.contains(&mark) {
            let of_backup = check(&mut clients, mark, Servers::new(1, &[]), &desk.backup(mark));
            assert_eq!(digest, of_backup, "point {mark} differs from a full backup");
        }
    }
    clients.finish();
}

/// What happens before a mark. Node 1 is the archiver while it lives.
fn cause_fault(mark: usize, source: &mut Servers, store: &mut impl Store, clients: &mut Program) {
    match mark {
        2 => source.node(1).kill(),
        4 => {
            source.start(1);
            source.ready_within(READY_WITHIN);
        }
        5 => drop(ok(source, "partition move keyed 0 --to 3 --watch", "")),
        6 => {
            store.kill();
            refused(source, "archive now", &[]);
            assert_eq!(clients.ask("advance"), "ok");
            store.start();
        }
        8 => drop(ok(source, "partition move brief 0 --to 1 --watch", "")),
        _ => {}
    }
}

fn a_deleted_topic_returns(desk: &Desk, source: &Servers, time_before: &str) {
    let held = records(source, "numbers");
    ok(source, "topic rm numbers", "");
    desk.point(source);

    let fetch = format!("archive fetch {} --topic numbers", desk.place);
    refused(source, &format!("{fetch} after"), &["numbers", "--at"]);
    ok(source, &format!("{fetch} before --at {time_before}"), "");
    ok(source, "restore before --topic numbers", "");
    assert!(records(source, "numbers") == held, "the records differ");
}

/// From the newest point into an empty cluster, while the load rests.
fn each_kind_of_log_returns_alone(desk: &Desk, source: &Servers) {
    let target = started(Servers::new(1, &[]).with_redis().with_nats());
    let restore = |name: &str| {
        ok(&target, &format!("archive fetch {} only-{name} --topic {name}", desk.place), "");
        json(&target, &format!("restore only-{name} --topic {name}"))
    };

    let drafts = restore("drafts");
    assert!(drafts["records"] == POINTS - 1 && drafts["aborted_transactions"] == 1, "{drafts}");
    let rounds = records(source, "tasks").len();
    assert_eq!(restore("tasks")["records"], rounds);
    assert_eq!(page(&target, "/v1/groups/workers")["partitions"][0]["topic"], "tasks");

    for (name, kind, count) in [
        ("SHOP", "jetstream_stream", rounds),
        ("KV_prices", "bucket", 1),
        ("events", "redis_stream", rounds),
        ("redis:strings", "redis_strings", 1),
    ] {
        let report = restore(name);
        assert!(report["kind"] == kind && report["records"] == count, "{report}");
    }
    let shown = |servers: &Servers| {
        redis::run(servers.nodes[0].redis(), "XRANGE events - +; XPENDING events readers; GET newest")
    };
    assert_eq!(shown(&target), shown(source));
}

/// Starts `servers` on a backup, lets the clients judge it, and returns the digest of what they have read.
fn check(clients: &mut Program, mark: usize, servers: Servers, backup: &Path) -> String {
    let said = ok(&servers, &format!("restore {} . --nodes {}", backup.display(), servers.nodes.len()), "");
    assert!(said.contains("open, aborted"), "{said}");
    let servers = started(servers.with_redis().with_nats());
    clients.ask(&format!("check {mark} {} {}", servers.bootstrap(), protocols(&servers).join(" ")))
}

/// The last node's addresses for AMQP, Redis and NATS.
fn protocols(servers: &Servers) -> [String; 3] {
    let node = servers.nodes.last().unwrap();
    [format!("amqp://{}", node.amqp()), node.redis().to_string(), node.nats().to_string()]
}

fn json(servers: &Servers, line: &str) -> Value {
    serde_json::from_str(&ok(servers, &format!("{line} -o json"), "")).unwrap()
}

/// Runs a command that must exit with 1, and name all of `words` but not the key.
fn refused(servers: &Servers, line: &str, words: &[&str]) {
    let done = run(servers, line, "");
    let is_named = words.iter().all(|word| done.errors.contains(word));
    assert!(done.code == 1 && is_named && !done.errors.contains(KEY), "{line}: {}{}", done.output, done.errors);
}

/// Waits until the first node has a finding of this kind, and is ready all the same.
fn await_finding(servers: &Servers, kind: &str) {
    within(2 * READY_WITHIN, || {
        let ask = |path| http::ask(servers.nodes[0].admin(), path);
        let is_found = ask("/metrics").1.lines().any(|line| line.contains(kind) && line.ends_with("} 1"));
        if is_found && ask("/readyz").0 == 200 { Ok(()) } else { Err(ask("/v1/health").1) }
    });
}

/// The names of the objects in a directory.
fn files(directory: &Path) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    // Pruning may remove a directory meanwhile.
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name().into_string().unwrap();
        if entry.path().is_dir() {
            names.extend(files(&entry.path()).iter().map(|below| format!("{name}/{below}")));
        } else {
            names.insert(name);
        }
    }
    names
}
