//! Interrupted rewrites: kills and power cuts on a full disk, and a damaged file.
//!
//! Each round fills a small disk with logs that share their files. A child process deletes two fifths of the entries,
//! and keeps appending to another log. The test kills the child when it sees the rewrite copy entries or remove a file.
//! For a power cut, `tests/harness/forget.c` then undoes every write that was not synced. The store must open on the
//! full disk, hold exactly the surviving entries, and finish the rewrite by itself.
//!
//! A round counts only if the files prove that the rewrite had begun and had not finished when the child died.
#![allow(clippy::disallowed_methods, reason = "kills a real process at a real moment")]

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::ops::Range;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;
use model::GroupId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use storage::engine::rocks::{RocksEngine, RocksOptions, wait_closed};
use storage::{Engine, Op, ScanLimit, Table, keys};
use tempfile::TempDir;

use super::kill::{await_stillness, listing, rounds};
use super::small_disk::SmallDisk;
use crate::support::rocks::CLOSED_WITHIN;

const STORE_VARIABLE: &str = "FORGET_DATA";
const ENTRY_BYTES_VARIABLE: &str = "FLOTILLA_REWRITE_ENTRY_BYTES";
const SIZE_DIVISOR: u64 = 32;
const DISK_MIB: u32 = 128;
/// A node's default reserve of 256 MiB divided by `SIZE_DIVISOR`, plus the 4 MiB that RocksDB preallocates for each of
/// two manifests. A copy of all surviving entries does not fit.
const FREE_KIB: u64 = 16 << 10;
const STORE_BYTES: u64 = 32_000_000;
/// The log that the child appends to.
const ACTIVE_LOG: u32 = 1_000;
/// The child is killed after this many bytes were copied. Its own appends stay below the lower bound.
const COPIED_BYTES: Range<u64> = 1_000_000..6_000_000;
const TIMEOUT: Duration = Duration::from_secs(60);
const SIGKILL: i32 = 9;

/// File sizes by name.
type Files = BTreeMap<OsString, u64>;

/// The content of a store, which the test and its child both derive from the entry size.
#[derive(Clone, Copy)]
struct Content {
    entry_bytes: usize,
}

impl Content {
    /// Tables are sorted by log, so only logs that are smaller than a table share all their files.
    fn logs(self) -> u32 {
        if self.entry_bytes < 512 { 200 } else { 40 }
    }

    fn entries_per_log(self) -> u64 {
        STORE_BYTES / u64::from(self.logs()) / self.entry_bytes as u64
    }

    /// Of every five logs, one is deleted and two lose their older half.
    fn survivors(self, log: u32) -> Range<u64> {
        let end = self.entries_per_log();
        match log % 5 {
            1 => end..end,
            3 | 4 => end / 2..end,
            _ => 0..end,
        }
    }

    fn row(self, log: u32, index: u64) -> (Bytes, Bytes) {
        // The active log starts one file of the tested kind. Its other entries are too small to pass for copies.
        let bytes = if log == ACTIVE_LOG && index > 0 { 16 } else { self.entry_bytes };
        let mut value = ((u64::from(log) << 32) | index).to_be_bytes().repeat(bytes.div_ceil(8));
        value.truncate(bytes);
        (keys::log(GroupId(log), index, 1), value.into())
    }

    fn put(self, log: u32, index: u64) -> Op {
        let (key, value) = self.row(log, index);
        Op::Put { table: Table::Log, key, parts: vec![value] }
    }

    fn write(self, engine: &RocksEngine) {
        for index in 0..self.entries_per_log() {
            let ops: Vec<Op> = (0..self.logs()).map(|log| self.put(log, index)).collect();
            // Five entries of 12 KB are too few for the value log.
            for batch in ops.chunks(5) {
                engine.write(batch, false).expect("write");
            }
        }
        engine.sync().expect("sync");
        engine.flush().expect("flush");
    }

    fn delete(self, engine: &RocksEngine) {
        let mut ranges = Vec::new();
        for log in (0..self.logs()).filter(|log| self.survivors(*log).start > 0) {
            let group = GroupId(log);
            let survivors = self.survivors(log);
            let to = if survivors.is_empty() { keys::log_end(group) } else { keys::log_from(group, survivors.start) };
            ranges.push((keys::log_from(group, 0), to));
        }

        let ops = ranges.iter().cloned().map(|(from, to)| Op::DeleteRange { table: Table::Log, from, to });
        engine.write(&ops.collect::<Vec<_>>(), true).expect("delete");
        for (from, to) in ranges {
            engine.reclaim(Table::Log, from, to);
        }
    }

    /// Compares every log with its expected content. The active log may hold one entry that was not confirmed.
    fn verify(self, engine: &RocksEngine, confirmed: u64) {
        let all = ScanLimit { bytes: usize::MAX, rows: usize::MAX };
        for log in (0..self.logs()).chain([ACTIVE_LOG]) {
            let from = keys::log_from(GroupId(log), 0);
            let rows = engine.scan(Table::Log, &from, &keys::log_end(GroupId(log)), all, false).expect("scan");
            let count = rows.len() as u64;
            let expected = match log {
                ACTIVE_LOG => 0..count.clamp(confirmed, confirmed + 1),
                _ => self.survivors(log),
            };
            assert_eq!(count, expected.end - expected.start, "the number of entries in log {log}");
            for (row, index) in rows.into_iter().zip(expected) {
                assert!(row == self.row(log, index), "entry {index} of log {log} has changed");
            }
        }
    }
}

fn open(store: &Path) -> Arc<RocksEngine> {
    let options = RocksOptions {
        size_divisor: SIZE_DIVISOR,
        scarce_bytes: u64::from(DISK_MIB) << 20,
        reclaim_delay: Duration::from_millis(50),
        ..RocksOptions::default()
    };
    RocksEngine::open(store, options).expect("the store opens")
}

#[test]
#[ignore = "not a test: the tests below run it as a child process"]
fn delete_and_append_until_killed() {
    let variable = |name: &str| std::env::var(name).expect("the parent sets the variable");
    let content = Content { entry_bytes: variable(ENTRY_BYTES_VARIABLE).parse().expect("a size") };
    let engine = open(Path::new(&variable(STORE_VARIABLE)));
    content.delete(&engine);
    for index in 0..u64::MAX {
        engine.write(&[content.put(ACTIVE_LOG, index)], true).expect("the rewrite leaves space for writes");
        // This panics once the parent has closed the pipe, so the child does not outlive a failed test.
        println!("confirmed");
        // Frequent syncs would hide a sync that the rewrite omits.
        sleep(Duration::from_millis(20));
    }
}

/// One store on its own full disk.
struct Round {
    disk: SmallDisk,
    /// Holds the mount point and the journals of `forget.c`.
    home: TempDir,
    library: PathBuf,
    content: Content,
    /// The extension of the files that hold the entries.
    extension: &'static str,
    /// Those files before the deletion.
    original: Files,
}

impl Round {
    fn new(library: &Path, content: Content, extension: &'static str) -> Self {
        let home = TempDir::new().expect("a directory");
        for name in ["disk", "journals"] {
            std::fs::create_dir(home.path().join(name)).expect("a directory");
        }
        let disk = SmallDisk::new(&home.path().join("disk"), DISK_MIB);
        let mut round = Round { disk, home, library: library.to_owned(), content, extension, original: Files::new() };

        let engine = open(&round.store());
        content.write(&engine);
        await_stillness(&round.store());
        drop(engine);
        assert!(wait_closed(&round.store(), CLOSED_WITHIN));

        round.original = round.files();
        let stored = total(&round.original);
        assert!(stored > STORE_BYTES * 9 / 10, "the .{extension} files hold only {stored} bytes");
        round.disk.fill(FREE_KIB);
        round
    }

    fn store(&self) -> PathBuf {
        self.disk.root().join("store")
    }

    fn files(&self) -> Files {
        let mut files = listing(&self.store());
        files.retain(|name, _| Path::new(name).extension().is_some_and(|extension| extension == self.extension));
        files
    }

    fn copied_bytes(&self, files: &Files) -> u64 {
        files.iter().filter(|(name, _)| !self.original.contains_key(*name)).map(|(_, bytes)| bytes).sum()
    }

    /// Whether four fifths of the deleted 40% have come back. A store this small may keep a few files of garbage.
    fn is_reclaimed(&self, files: &Files) -> bool {
        total(files) <= total(&self.original) * 68 / 100
    }

    /// An `env` command in the disk's mount namespace, which preloads `forget.c` into the program that follows.
    fn launcher(&self) -> Command {
        let words = self.disk.launcher();
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).arg("env").arg(format!("LD_PRELOAD={}", self.library.display()));
        command.env(STORE_VARIABLE, self.home.path().join("disk/store"));
        command.env("FORGET_JOURNAL", self.home.path().join("journals"));
        command
    }

    /// Runs the child until `wait` returns. Returns the number of its confirmed appends.
    fn run_and_kill(&self, wait: impl FnOnce()) -> u64 {
        let mut command = self.launcher();
        command.arg(std::env::current_exe().expect("this program"));
        command.args(["--exact", "rocks::rewrite::delete_and_append_until_killed", "--ignored", "--nocapture"]);
        command.env(ENTRY_BYTES_VARIABLE, self.content.entry_bytes.to_string());
        let mut child = command.stdout(Stdio::piped()).spawn().expect("the child starts");
        let output = BufReader::new(child.stdout.take().expect("a pipe"));
        let mut confirmations = output.lines().map_while(Result::ok).filter(|line| line.ends_with("confirmed"));

        confirmations.next().expect("the child deletes entries");
        wait();
        child.kill().expect("kill");
        let status = child.wait().expect("wait");
        assert_eq!(status.signal(), Some(SIGKILL), "the child failed before it was killed");
        1 + confirmations.count() as u64
    }

    /// Waits until the rewrite has copied `bytes`, and with `until_removal` until it then removes a file. Also returns
    /// if the rewrite finishes first.
    fn await_progress(&self, bytes: u64, until_removal: bool) {
        let deadline = Instant::now() + TIMEOUT;
        let mut previous = self.files();
        loop {
            let files = self.files();
            let copied = self.copied_bytes(&files);
            let has_removed = previous.keys().any(|name| !files.contains_key(name));
            if copied >= bytes && (has_removed || !until_removal) {
                return;
            }
            // A listing is not atomic, so a single one can miss both a file and its copy.
            if self.is_reclaimed(&previous) && self.is_reclaimed(&files) {
                return;
            }
            assert!(Instant::now() < deadline, "the rewrite stalls after copying {copied} bytes");
            previous = files;
            sleep(Duration::from_micros(200));
        }
    }

    /// Whether the dead child left both copies and garbage.
    fn is_interrupted(&self) -> bool {
        let files = self.files();
        let copied = self.copied_bytes(&files);
        println!("{} of {} bytes remain, {copied} in new files", total(&files), total(&self.original));
        copied >= COPIED_BYTES.start && !self.is_reclaimed(&files)
    }

    fn cut_power(&self) {
        let output = self.launcher().args(["FORGET_LOSE=1", "true"]).output().expect("env runs");
        let report = String::from_utf8_lossy(&output.stderr);
        print!("{report}");
        // The engine never syncs the file SYNCED, so every power cut loses some writes.
        assert!(output.status.success() && report.contains("forget: lost writes="), "the power cut had no effect");
    }

    fn recover(&self, confirmed: u64) {
        let engine = open(&self.store());
        self.content.verify(&engine, confirmed);

        await_that("the rewrite finishes", || self.is_reclaimed(&self.files()));
        engine.write(&[self.content.put(ACTIVE_LOG, confirmed)], true).expect("the store accepts writes");
        self.content.verify(&engine, confirmed + 1);
        drop(engine);
        assert!(wait_closed(&self.store(), CLOSED_WITHIN));
    }
}

fn await_that(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        sleep(Duration::from_millis(20));
    }
}

fn total(files: &Files) -> u64 {
    files.values().sum()
}

/// With `FLOTILLA_LONG=1`, the three tests together interrupt 54 rewrites, half of them by a power cut.
fn interrupt_rewrites(entry_bytes: usize, extension: &'static str) {
    let directory = TempDir::new().expect("a directory");
    let library = directory.path().join("forget.so");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/harness/forget.c");
    let status = Command::new("cc").args(["-O1", "-shared", "-fPIC", "-pthread", source, "-o"]).arg(&library).status();
    assert!(status.expect("cc runs").success(), "forget.c does not compile");

    let wanted = rounds(1, 18);
    let mut random = StdRng::seed_from_u64(entry_bytes as u64);
    let mut interrupted = 0u64;
    let mut missed = 0;
    while interrupted < wanted {
        let is_power_cut = interrupted.is_multiple_of(2);
        let until_removal = interrupted % 4 >= 2;
        let bytes = random.random_range(COPIED_BYTES);
        println!("round {interrupted}: after {bytes} bytes, at a removal: {until_removal}, power cut: {is_power_cut}");

        let round = Round::new(&library, Content { entry_bytes }, extension);
        let confirmed = round.run_and_kill(|| round.await_progress(bytes, until_removal));
        if round.is_interrupted() {
            interrupted += 1;
        } else {
            missed += 1;
        }
        if is_power_cut {
            round.cut_power();
        }
        round.recover(confirmed);
        assert!(missed < wanted + 5, "{missed} kills missed the rewrite, and only {interrupted} interrupted it");
    }
}

#[test]
#[ignore = "test-all: needs root"]
fn an_interrupted_rewrite_of_the_value_log_loses_nothing() {
    interrupt_rewrites(200_000, "values");
}

#[test]
#[ignore = "test-all: needs root"]
fn an_interrupted_rewrite_of_blob_files_loses_nothing() {
    interrupt_rewrites(12_000, "blob");
}

#[test]
#[ignore = "test-all: needs root"]
fn an_interrupted_rewrite_of_tables_loses_nothing() {
    interrupt_rewrites(100, "sst");
}

#[test]
fn a_damaged_blob_stops_the_rewrite_and_writes_resume_after_a_restart() {
    let directory = TempDir::new().expect("a directory");
    let store = directory.path();
    let content = Content { entry_bytes: 12_000 };
    content.write(&open(store));
    assert!(wait_closed(store, CLOSED_WITHIN));

    // The oldest file starts with entries of log 0, which survive and must be copied.
    let oldest = listing(store).into_keys().find(|name| name.as_encoded_bytes().ends_with(b".blob"));
    let path = store.join(oldest.expect("a blob file"));
    let mut bytes = std::fs::read(&path).expect("read");
    bytes[content.entry_bytes * 3 / 2] ^= 1;
    std::fs::write(&path, bytes).expect("write");

    let append = |engine: &RocksEngine| engine.write(&[content.put(ACTIVE_LOG, 1)], true);
    let engine = open(store);
    content.delete(&engine);
    await_that("the rewrite finds the damage", || append(&engine).is_err());
    drop(engine);
    assert!(wait_closed(store, CLOSED_WITHIN));
    assert!(store.join("DAMAGED_BLOB").exists());

    let engine = open(store);
    await_that("the reclaimer gives up", || !engine.disk_usage().expect("the usage").is_reclaiming);
    append(&engine).expect("the store accepts writes");
    let damaged_log = GroupId(0);
    let is_reported = |key: &Vec<u8>| key.starts_with(&damaged_log.0.to_be_bytes());
    await_that("the damaged log is reported", || engine.take_suspect_keys().iter().any(is_reported));

    // Rebuilding the replica deletes its log.
    let from = keys::log_from(damaged_log, 0);
    let to = keys::log_end(damaged_log);
    engine.write(&[Op::DeleteRange { table: Table::Log, from, to }], true).expect("delete");
    drop(engine);
    assert!(wait_closed(store, CLOSED_WITHIN));
    let engine = open(store);
    await_that("the marker is removed", || !store.join("DAMAGED_BLOB").exists());
    drop(engine);
    assert!(wait_closed(store, CLOSED_WITHIN));
}
