//! Does the simulation find bugs? Runs the kept schedule of each bug in `model::planted`, with the bug and without it.
//! Invariant: a bug counts as found only if a checker names a broken promise, and the same run is clean without it.

mod kept;
mod recipe;
mod search;

use std::process::ExitCode;

use futures::{StreamExt, stream};
use model::planted::Bug;
use tokio::time::Instant;

use crate::trial::{Trial, cores};
use kept::KeptRun;
use search::Search;

const SEEDS_MAX: u64 = 200;

/// Which bugs, and how long to look for each.
#[derive(clap::Args)]
pub struct Options {
    /// Searches for a schedule for each bug whose own is missing or has drifted, and writes it to sim/seeds/planted.
    #[arg(long)]
    find: bool,
    /// Leaves out the bugs that have a schedule, as when a search goes on.
    #[arg(long)]
    missing: bool,
    /// Seeds to try for each bug, at most; 200 by default. Implies `--find`.
    #[arg(long)]
    seeds_max: Option<u64>,
    /// Runs to spend on shrinking each new schedule, at most.
    #[arg(long, default_value_t = 3)]
    shrinks_max: usize,
    /// Turns to no further bug or seed after so many seconds.
    #[arg(long)]
    seconds: Option<u64>,
    /// Only these bugs.
    #[arg(long, value_parser = parse_bug)]
    only: Vec<Bug>,
    /// Processes at a time; as many as there are cores by default.
    #[arg(long, default_value_t = cores())]
    jobs: usize,
}

/// Reads the name of a bug.
///
/// # Errors
/// No such bug, or no bug can be planted in this build.
pub fn parse_bug(name: &str) -> Result<Bug, String> {
    if !cfg!(feature = "planted") {
        return Err("this build can plant no bugs: build it with --features planted".to_owned());
    }
    Bug::named(name).ok_or_else(|| {
        let names: Vec<_> = Bug::ALL.iter().map(|bug| bug.name()).collect();
        format!("no bug has this name; there are {}", names.join(", "))
    })
}

/// Plants `bug` in this process.
pub fn plant(bug: Bug) {
    #[cfg(feature = "planted")]
    model::planted::plant(bug);
    #[cfg(not(feature = "planted"))]
    unreachable!("parse_bug lets no bug through, {} neither", bug.name());
}

/// What a kept schedule shows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Replay {
    Found,
    Drifted,
    /// The run fails without its bug. That may be a real one, so no search replaces the schedule.
    Unclean,
}

/// Runs the kept schedules, and searches if asked to. Fails if a bug is left without a schedule that finds it.
///
/// # Errors
/// This build can plant no bugs, or a file cannot be read or written.
pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    if !cfg!(feature = "planted") {
        anyhow::bail!("this build can plant no bugs: build it with --features planted");
    }
    let started = Instant::now();
    let has_time = || options.seconds.is_none_or(|seconds| started.elapsed().as_secs() < seconds);
    let jobs = options.jobs.max(1);

    let mut runs = Vec::new();
    let mut unfound = Vec::new();
    for bug in Bug::ALL.iter().copied().filter(|bug| options.only.is_empty() || options.only.contains(bug)) {
        match KeptRun::read(bug)? {
            Some(_) if options.missing => {}
            Some(kept) => runs.push(kept),
            None => unfound.push(bug),
        }
    }
    let total = runs.len() + unfound.len();

    println!("{:<24} {:>7}  {:<32} {:>7}", "bug", "seed", "found by", "seconds");
    let replays = runs.iter().take_while(|_| has_time()).map(|kept| async move { (kept.bug, replay(kept).await) });
    let replayed: Vec<(Bug, Replay)> = stream::iter(replays).buffer_unordered(jobs).collect().await;
    let left = runs.len() - replayed.len();
    let unclean = replayed.iter().filter(|(_, shown)| *shown == Replay::Unclean).count();
    unfound.extend(replayed.iter().filter(|(_, shown)| *shown == Replay::Drifted).map(|(bug, _)| *bug));

    if options.find || options.seeds_max.is_some() {
        let search =
            &Search { seeds_max: options.seeds_max.unwrap_or(SEEDS_MAX), shrinks_max: options.shrinks_max, jobs };
        let drifted = runs.iter().filter(|kept| replayed.contains(&(kept.bug, Replay::Drifted)));
        let renewals =
            drifted.take_while(|_| has_time()).map(|kept| async move { (kept.bug, search.renew(kept).await) });
        let mut renewals = stream::iter(renewals).buffer_unordered(jobs);
        while let Some((bug, is_renewed)) = renewals.next().await {
            if is_renewed? {
                unfound.retain(|other| *other != bug);
            }
        }
        unfound = search.run(unfound, has_time).await?;
    }

    if !unfound.is_empty() {
        println!("no schedule finds {unfound:?}: `make sim-mutants ARGS=--find` searches for new ones");
    }
    let failed = unfound.len() + unclean;
    println!("{} of {total} found, {left} left out for lack of time", total - left - failed);
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs a kept schedule and prints its row.
async fn replay(kept: &KeptRun) -> Replay {
    let started = Instant::now();
    let trial = Trial::of(kept.seed).fail_fast();
    let finding = trial.clone().planted(Some(kept.bug)).run_with(&kept.schedule).await.into_finding();
    let Some(report) = finding else {
        kept.print_row("NOBODY", started);
        return Replay::Drifted;
    };

    let clean = trial.run_with(&kept.schedule).await;
    if let Some(promise) = clean.promise() {
        kept.print_row(&format!("FAILS WITHOUT THE BUG: {promise}"), started);
        return Replay::Unclean;
    }
    kept.print_row(report.promise().unwrap_or_default(), started);
    Replay::Found
}
