//! The simulation as every test run sees it: a sweep of seeds, every seed that ever failed, and the proof that a seed
//! decides everything. Runs the commands that a person would; `make test-long` sweeps more.
#![forbid(unsafe_code)]

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

/// These seeds run twice, which also checks their promises.
const REPEATED_SEEDS: u64 = 4;
const FIRST_SEEDS: u64 = 14;
const LAST_SEED: u64 = 600;
const FIRST_LIFECYCLE_SEEDS: u64 = 60;
const LAST_LIFECYCLE_SEED: u64 = 2_000;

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
    let seeds = format!("1..{REPEATED_SEEDS}");
    assert!(succeeds(&["determinism", "--seeds", &seeds]), "a seed fails, or does not decide everything");
}

#[test]
fn the_first_seeds_keep_every_promise() {
    sweep(&format!("{}..{FIRST_SEEDS}", REPEATED_SEEDS + 1));
}

#[test]
#[ignore = "test-long: slow"]
fn further_seeds_keep_every_promise() {
    sweep(&format!("{}..{LAST_SEED}", FIRST_SEEDS + 1));
}

#[test]
fn a_lifecycle_seed_decides_everything() {
    assert!(succeeds(&["determinism", "--lifecycle", "--seeds", "1..1"]), "the seed fails, or its two runs differ");
}

#[test]
fn the_first_lifecycle_seeds_pass() {
    sweep_lifecycle(1, FIRST_LIFECYCLE_SEEDS);
}

#[test]
#[ignore = "test-long: slow"]
fn further_lifecycle_seeds_pass() {
    sweep_lifecycle(FIRST_LIFECYCLE_SEEDS + 1, LAST_LIFECYCLE_SEED);
}

#[test]
fn every_pair_of_workloads_meets_in_the_first_seeds() {
    let seeds = format!("1..{LAST_SEED}");
    let output = Command::new(env!("CARGO_BIN_EXE_sim")).args(["workloads", "--seeds", &seeds]).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let draws: Vec<BTreeSet<&str>> = text.lines().map(|line| line.split([' ', ',']).skip(1).collect()).collect();
    let all: BTreeSet<&str> = draws.iter().flatten().copied().collect();
    assert!(all.len() >= 10, "the seeds draw only {all:?}");

    for one in &all {
        for other in &all {
            let meet = draws[..FIRST_SEEDS as usize].iter().any(|draw| draw.contains(one) && draw.contains(other));
            assert!(meet, "{one} never meets {other}: choose another SALT in sim/src/draw.rs");
        }
    }
}

#[test]
fn a_forked_majority_is_named_and_the_newer_node_keeps_its_logs() {
    let seeds = if std::env::var_os("FLOTILLA_LONG").is_some() { 8 } else { 3 };
    for seed in 1..=seeds {
        assert!(succeeds(&["seed", &seed.to_string(), "--fork"]), "the fork of seed {seed} fails");
    }
}

#[test]
fn a_disk_quota_stops_only_its_tenant_and_loses_nothing() {
    let seeds = if std::env::var_os("FLOTILLA_LONG").is_some() { 12 } else { 2 };
    for seed in 1..=seeds {
        assert!(succeeds(&["seed", &seed.to_string(), "--workloads", "disk-quota"]), "seed {seed} fails");
    }
}

#[test]
fn operations_take_no_more_round_trips_than_the_manual_says() {
    assert!(succeeds(&["seed", "1", "--round-trips"]), "an operation takes too many round trips");
}

#[test]
fn clients_leave_an_isolated_node() {
    assert!(succeeds(&["seed", "1", "--lasting", "isolation"]), "the lasting isolation of seed 1 fails");
}

#[test]
#[ignore = "test-long: slow"]
fn clients_make_progress_during_every_lasting_fault() {
    let network = ["isolation", "blocked-port", "refused-port", "blocked-outbound", "large-packets"];
    let faults = network.into_iter().chain(["hung-disk", "starvation", "lost-rack", "backlog"]);
    let failed: Vec<&str> =
        faults.filter(|&fault| !succeeds(&["run", "--seeds", "1..6", "--lasting", fault])).collect();
    assert!(failed.is_empty(), "these lasting faults fail: {failed:?}");
}

/// All of them in `make test-long`, and otherwise those that fit into five minutes. The command prints its table
/// itself; the last line says how many bugs were left out.
#[test]
#[ignore = "test-all: slow"]
fn planted_bugs_are_found() {
    let limit: &[&str] = if std::env::var_os("FLOTILLA_LONG").is_some() { &[] } else { &["--seconds", "300"] };
    let status = Command::new(env!("CARGO_BIN_EXE_sim")).arg("mutants").args(limit).status();
    assert!(status.expect("the simulation starts").success(), "a planted bug is not found");
}

fn sweep(seeds: &str) {
    assert!(succeeds(&["run", "--seeds", seeds]), "make sim-seed SEED=N tells the story of a failed seed");
}

fn sweep_lifecycle(first: u64, last: u64) {
    let passed = succeeds(&["run", "--lifecycle", "--seeds", &format!("{first}..{last}")]);
    assert!(passed, "make sim-seed SEED=N ARGS=--lifecycle tells the story of a failed seed");
}

/// A line begins with the seed, and then names its schedule or a planted bug; `make sim-mutants` runs those.
/// A seed without its schedule drifts with the code and is as good as any other, so only `make test-long` runs it.
#[test]
#[ignore = "test-all: slow"]
fn seeds_that_once_failed_pass() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds");
    let list = include_str!("../seeds/failed.txt");
    let lines = list.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split(',').next());
    for line in lines {
        let (seed, file) = line.trim().split_once(' ').unwrap_or((line.trim(), ""));
        let file = directory.join(file).display().to_string();
        let has_schedule = file.ends_with(".jsonl");
        let schedule = if has_schedule { vec!["--schedule", &file] } else { vec!["--old-draw"] };
        if !has_schedule && std::env::var_os("FLOTILLA_LONG").is_none() {
            continue;
        }
        assert!(succeeds(&[&["seed", seed], schedule.as_slice()].concat()), "{line} fails again");
    }
}
