//! The simulation as every test run sees it: a sweep of seeds, every seed that ever failed, and the proof that a seed
//! decides everything. Runs the commands that a person would; `make test-long` sweeps more.
#![forbid(unsafe_code)]

use std::path::Path;
use std::process::Command;

const FIRST_SEEDS: u64 = 12;
const LAST_SEED: u64 = 500;
/// The seeds with clients of NATS begin after this one.
const BEFORE_NATS: u64 = 1_000_000;

/// Runs a command of the simulation; its output is shown if it fails.
fn succeeds(arguments: &[&str]) -> bool {
    let run = Command::new(env!("CARGO_BIN_EXE_sim")).args(arguments).output();
    let output = run.expect("the simulation starts");
    if !output.status.success() {
        println!("sim {}", arguments.join(" "));
        println!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    }
    output.status.success()
}

#[test]
fn a_seed_decides_everything() {
    assert!(succeeds(&["determinism", "--seeds", "1..4"]), "a seed does not decide everything");
}

#[test]
fn the_first_seeds_keep_every_promise() {
    sweep(&format!("1..{FIRST_SEEDS}"));
}

#[test]
#[ignore = "test-long: slow"]
fn further_seeds_keep_every_promise() {
    sweep(&format!("{}..{LAST_SEED}", FIRST_SEEDS + 1));
}

#[test]
fn the_first_seeds_of_nats_keep_every_promise() {
    sweep(&format!("{}..{}", BEFORE_NATS + 1, BEFORE_NATS + 2));
}

#[test]
#[ignore = "test-long: slow"]
fn further_seeds_of_nats_keep_every_promise() {
    sweep(&format!("{}..{}", BEFORE_NATS + 3, BEFORE_NATS + 100));
}

#[test]
fn a_forked_majority_is_named_and_the_newer_node_keeps_its_logs() {
    let seeds = if std::env::var_os("FLOTILLA_LONG").is_some() { 8 } else { 3 };
    for seed in 1..=seeds {
        assert!(succeeds(&["seed", &seed.to_string(), "--fork"]), "the fork of seed {seed} fails");
    }
}

fn sweep(seeds: &str) {
    assert!(succeeds(&["run", "--seeds", seeds]), "make sim-seed SEED=N tells the story of a failed seed");
}

/// A line begins with the seed, and then names its schedule or a planted bug; `make sim-mutants` runs those.
/// A seed without its schedule drifts with the code and is as good as any other, so only `make test-long` runs it.
#[test]
#[ignore = "test-all: slow"]
fn seeds_that_once_failed_pass() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds");
    let list = include_str!("../seeds/failed.txt");
    let lines = list.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split(',').next());
    for line in lines {
        let (seed, file) = line.trim().split_once(' ').unwrap_or((line.trim(), ""));
        let file = folder.join(file).display().to_string();
        let schedule = if file.ends_with(".jsonl") { vec!["--schedule", &file] } else { Vec::new() };
        let is_swept = seed.parse().is_ok_and(|seed: u64| seed <= LAST_SEED);
        if schedule.is_empty() && (is_swept || std::env::var_os("FLOTILLA_LONG").is_none()) {
            continue;
        }
        assert!(succeeds(&[&["seed", seed], schedule.as_slice()].concat()), "{line} fails again");
    }
}
