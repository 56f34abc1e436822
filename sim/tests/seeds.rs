//! The simulation as every test run sees it: a sweep of seeds, every seed that ever failed, and the proof that a seed
//! decides everything. Runs the commands that a person would; `make test-long` sweeps more.
#![forbid(unsafe_code)]

use std::path::Path;
use std::process::Command;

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
    assert!(succeeds(&["determinism", "--seeds", "1..3"]), "a seed does not decide everything");
}

#[test]
fn the_first_seeds_keep_every_promise() {
    sweep("1..20");
}

#[test]
#[ignore = "test-all: slow"]
fn further_seeds_keep_every_promise() {
    sweep(if std::env::var_os("FLOTILLA_LONG").is_some() { "21..500" } else { "21..60" });
}

#[test]
fn a_forked_majority_is_named_and_the_newer_node_keeps_its_logs() {
    for seed in 1..=8 {
        assert!(succeeds(&["seed", &seed.to_string(), "--fork"]), "the fork of seed {seed} fails");
    }
}

fn sweep(seeds: &str) {
    assert!(succeeds(&["run", "--seeds", seeds]), "make sim-seed SEED=N tells the story of a failed seed");
}

/// A line begins with the seed, and then names its schedule or a planted bug; `make sim-mutants` runs those.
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
        assert!(succeeds(&[&["seed", seed], schedule.as_slice()].concat()), "{line} fails again");
    }
}
