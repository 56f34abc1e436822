//! Damaged files: a node is killed, one of its files gets a flipped byte or loses its second half, and the node
//! restarts. It must report the damage, and either exit or quarantine the damaged replicas and rebuild them from
//! their peers. The other two nodes keep serving everything. Then the test undoes the damage.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use harness::{count, healed_within, http, power};
use tempfile::TempDir;

use crate::chaos::World;
use crate::turn;

const NOTICED_WITHIN: Duration = Duration::from_secs(60);
/// A node that reports damage and then neither exits nor becomes ready within this time counts as quarantined.
const SETTLED: Duration = Duration::from_secs(5);
/// What a node logs when it finds damage.
const DAMAGE_SAID: &str = "corrupt store";
/// What a node prints when its storage fails after the start.
const FAILURE_SAID: &str = "node stopped because its storage failed";
/// Inside the first record of a write-ahead log.
const FIRST_RECORD: u64 = 40;

/// What is damaged, and how.
#[derive(Clone, Copy, Debug)]
struct Damage {
    /// Extension of the file.
    file: &'static str,
    cut: bool,
}

impl Damage {
    /// A flipped byte in a table or a value is found only when it is read: maybe never, or only when the node leads.
    fn is_met_at_the_start(self) -> bool {
        self.file == "log" || (self.file == "sst" && self.cut)
    }
}

const ALL: [Damage; 8] = [
    Damage { file: "log", cut: false },
    Damage { file: "sst", cut: true },
    Damage { file: "blob", cut: false },
    Damage { file: "values", cut: false },
    Damage { file: "values", cut: true },
    Damage { file: "blob", cut: true },
    Damage { file: "sst", cut: false },
    Damage { file: "log", cut: true },
];

/// How the node reacted to the damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The node did not start.
    Refused,
    /// The node started, and exited when a compaction or a write failed. Its peers may already know the new process.
    Stopped,
    Quarantined,
    /// The damaged replicas were quarantined and have been rebuilt.
    Rebuilt,
    /// The node is ready: nothing that it needs is damaged.
    NotMet,
}

#[test]
#[ignore = "test-all: slow"]
fn damaged_files_are_found_and_nothing_wrong_is_served() {
    let _turn = turn();
    let mut world = World::start(1);
    for damage in ALL.into_iter().take(count(3, ALL.len())) {
        let (outcome, story) = strike(&mut world, damage);
        let (ready, _) = world.healed(healed_within());
        println!("{story}; whole again, ready after {} ms", ready.as_millis());
        assert!(outcome != Outcome::NotMet || !damage.is_met_at_the_start(), "{damage:?} went unseen");
    }
}

/// A node on an old copy could vote twice, and lacks entries that it has acknowledged.
#[test]
#[ignore = "test-all: slow"]
fn an_old_copy_of_a_directory_is_rejected_and_marked() {
    let _turn = turn();
    let mut world = World::start(2);
    let id = 2;
    let directory = world.data(id).join("db");
    let (old, whole) = (aside(&mut world, id), {
        world.servers.start(id);
        world.healed(healed_within());
        aside(&mut world, id)
    });
    replace(&directory, old.path());
    power::replaced(world.servers.node(id));
    for start in ["the first start", "a later start"] {
        let from = world.servers.node(id).log_bytes();
        world.servers.start(id);
        await_rejection(&mut world, id, start);
        let said = world.servers.node(id).said(from);
        assert!(said.contains("its data directory is an old copy"), "{start}: {said}");
        world.servers.node(id).kill();
    }
    world.check_cargo();
    let probed = world.probe();
    assert!(probed.status.success(), "the two others do not serve: {probed:?}");
    replace(&directory, whole.path());
    power::replaced(world.servers.node(id));
    world.servers.start(id);
    let (ready, _) = world.healed(healed_within());
    println!("an old copy was refused; whole again, ready after {} ms", ready.as_millis());
}

/// A restored volume snapshot keeps the file that tells a copy from the original. The other nodes have newer data.
#[test]
#[ignore = "test-all: slow"]
fn an_old_volume_costs_nothing_though_all_nodes_had_stopped() {
    let _turn = turn();
    let mut world = World::start(3);
    let id = world.servers.leader().expect("a node leads");
    let directory = world.data(id).join("db");
    let aside = |world: &World| TempDir::new_in(world.servers.home.path()).expect("a folder");
    let (old, whole) = (aside(&world), aside(&world));
    stop_all(&mut world);
    copy(&directory, old.path());
    world.servers.start_all();
    world.healed(healed_within());
    let later: String = (0..2_000).map(|number| format!("{number:0>100}\n")).collect();
    world.ok(&["topic", "create", "later", "--partitions", "3", "--replication", "3"], "");
    world.ok(&["topic", "produce", "later", "--batch", "8KiB"], &later);
    stop_all(&mut world);
    copy(&directory, whole.path());
    put_back(&directory, old.path());
    power::replaced(world.servers.node(id));
    let from = world.servers.node(id).log_bytes();
    world.servers.start_all();
    await_rejection(&mut world, id, "the first start");
    let said = world.servers.node(id).said(from);
    assert!(said.contains("its data directory is an old copy"), "{said}");
    let read = world.ok(&["topic", "consume", "later", "--exit"], "");
    let mut read: Vec<&str> = read.lines().collect();
    read.sort_unstable();
    assert!(read.iter().copied().eq(later.lines()), "{} of 2000 records are there", read.len());
    world.check_cargo();
    world.servers.node(id).kill();
    put_back(&directory, whole.path());
    power::replaced(world.servers.node(id));
    world.servers.start(id);
    let (ready, _) = world.healed(healed_within());
    println!("an old volume was refused; whole again, ready after {} ms", ready.as_millis());
}

fn stop_all(world: &mut World) {
    for node in &mut world.servers.nodes {
        power::lost(node, false);
    }
    // Signals all nodes before waiting for any, so that no node hands over its leaderships.
    for node in &world.servers.nodes {
        let told = Command::new("kill").args(["-TERM", &node.pid().to_string()]).status().expect("kill runs");
        assert!(told.success(), "node {} cannot be told to stop", node.id);
    }
    world.servers.nodes.iter_mut().for_each(harness::Server::stop);
}

/// Replaces all files. `SYNCED` is overwritten in place, so that it stays the same file but gets the old contents.
fn put_back(directory: &Path, by: &Path) {
    let place = directory.join("SYNCED");
    let files = fs::read_dir(directory).expect("the folder").map(|file| file.expect("a file").path());
    files.filter(|path| *path != place).for_each(|path| fs::remove_file(path).expect("a file goes"));
    copy(by, directory);
}

/// Kills the node and copies its directory.
fn aside(world: &mut World, id: u32) -> TempDir {
    power::lost(world.servers.node(id), false);
    world.servers.node(id).kill();
    let aside = TempDir::new_in(world.servers.home.path()).expect("a folder");
    copy(&world.data(id).join("db"), aside.path());
    aside
}

/// Applies one randomly chosen kind of damage.
pub fn any(world: &mut World) -> String {
    let damage = world.dice.pick(&ALL);
    strike(world, damage).1
}

fn strike(world: &mut World, damage: Damage) -> (Outcome, String) {
    let id = world.dice.pick(&world.servers.ids());
    let directory = world.data(id).join("db");
    let aside = aside(world, id);
    let Some(path) = choose(&directory, damage.file) else {
        world.servers.start(id);
        return (Outcome::NotMet, format!("node {id} has no {} file", damage.file));
    };
    hurt(&path, damage);
    let from = world.servers.node(id).log_bytes();
    world.servers.start(id);
    let outcome = noticed(world, id, from);
    if outcome != Outcome::NotMet {
        let said = world.servers.node(id).said(from);
        assert!(
            said.contains(DAMAGE_SAID) || said.contains("has lost synced writes"),
            "node {id} {outcome:?} without saying why: {said}"
        );
        world.check_cargo();
        let probed = world.probe();
        assert!(probed.status.success(), "the two others do not serve: {probed:?}");
    }
    world.servers.node(id).kill();
    if restore(&directory, aside.path(), &path, outcome) {
        power::replaced(world.servers.node(id));
    }
    world.servers.start(id);
    (outcome, format!("{} of node {id} {}: {outcome:?}", damage.file, if damage.cut { "cut" } else { "flipped" }))
}

/// Waits until the node exits because of the damage that it found.
fn await_rejection(world: &mut World, id: u32, start: &str) {
    let started = Instant::now();
    loop {
        if let Some(status) = world.servers.node(id).ended() {
            return assert!(!status.success(), "{start}: node {id} ended as if all were well");
        }
        assert!(started.elapsed() < NOTICED_WITHIN, "{start}: node {id} goes on");
        sleep(Duration::from_millis(20));
    }
}

/// Waits until the node exits, becomes ready, or does neither for `SETTLED` after reporting damage, so that a slow node
/// does not count as quarantined. Reads the node's log from byte offset `from`.
fn noticed(world: &mut World, id: u32, from: u64) -> Outcome {
    let (started, mut met) = (Instant::now(), None::<Instant>);
    while started.elapsed() < NOTICED_WITHIN && met.is_none_or(|met| met.elapsed() < SETTLED) {
        let node = world.servers.node(id);
        if let Some(status) = node.ended() {
            assert!(!status.success(), "node {id} ended as if all were well");
            return if node.said(from).contains(FAILURE_SAID) { Outcome::Stopped } else { Outcome::Refused };
        }
        if matches!(http::get(node.admin(), "/readyz"), Some((200, _))) {
            return if node.said(from).contains(DAMAGE_SAID) { Outcome::Rebuilt } else { Outcome::NotMet };
        }
        if met.is_none() && node.said(from).contains(DAMAGE_SAID) {
            met = Some(Instant::now());
        }
        sleep(Duration::from_millis(20));
    }
    Outcome::Quarantined
}

/// The largest table or blob; the write-ahead log in use, the newest that is not empty.
fn choose(directory: &Path, extension: &str) -> Option<PathBuf> {
    let files = fs::read_dir(directory).expect("the data folder").map(|file| file.expect("a file").path());
    let size = |path: &PathBuf| fs::metadata(path).map_or(0, |metadata| metadata.len());
    let suited = files.filter(|path| path.extension().is_some_and(|found| found == extension) && size(path) > 0);
    suited.max_by_key(|path| if extension == "log" { (0, path.clone()) } else { (size(path), path.clone()) })
}

fn hurt(path: &Path, damage: Damage) {
    let file = OpenOptions::new().read(true).write(true).open(path).expect("the file opens");
    let length = file.metadata().expect("the file has a length").len();
    let middle = if damage.file == "log" { FIRST_RECORD.min(length / 2) } else { length / 2 };
    if damage.cut {
        return file.set_len(middle).expect("the file is cut");
    }
    let mut byte = [0];
    file.read_exact_at(&mut byte, middle).expect("a byte is there");
    file.write_all_at(&[byte[0] ^ 0x10], middle).expect("a byte flips");
}

/// Restores the whole directory if the node refused to start, since nothing ran on it. Otherwise restores only the
/// damaged file, if it still exists: an older copy of the rest would make the node forget its votes. Returns whether
/// the directory was replaced.
fn restore(directory: &Path, aside: &Path, path: &Path, outcome: Outcome) -> bool {
    let whole = outcome == Outcome::Refused;
    if whole {
        replace(directory, aside);
    } else if path.exists() {
        fs::copy(aside.join(path.file_name().expect("a name")), path).expect("the file comes back");
    }
    whole
}

fn replace(directory: &Path, by: &Path) {
    fs::remove_dir_all(directory).expect("the folder goes");
    fs::create_dir(directory).expect("a folder");
    copy(by, directory);
}

fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-a").arg(from.join(".")).arg(to).status().expect("cp runs");
    assert!(status.success(), "cp {from:?} {to:?}");
}
