//! Searches for schedules that find planted bugs: one attempt for each bug in turn, so that a rare bug holds up no
//! other. Writes each find at once, and counts the failed attempts in a file beside the binary, so that the next search
//! goes on from there.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use model::planted::Bug;
use tokio::time::Instant;

use super::kept::KeptRun;
use super::recipe;
use crate::nemesis::rules;
use crate::report::Report;
use crate::schedule::Schedule;
use crate::trial::Trial;

/// A bug may make a node spin, which finds nothing.
const PLANTED_TIMEOUT: Duration = Duration::from_secs(60);
/// A schedule of so few acts is not shrunk: with several chances to meet its bug, it drifts less.
const FEW_ACTS: usize = 8;
/// How much earlier the acts of a drifted schedule are tried again.
const SHIFTS_MS: [u64; 2] = [7, 23];

pub struct Search {
    pub seeds_max: u64,
    pub shrinks_max: usize,
    pub jobs: usize,
}

impl Search {
    /// Tries a drifted schedule with slightly different timing, since its seed and faults are known to suit its bug.
    /// Returns whether that has found the bug and replaced the schedule.
    pub async fn renew(&self, kept: &KeptRun) -> anyhow::Result<bool> {
        if kept.schedule.acts.is_empty() {
            return Ok(false);
        }
        let without_shrinking = Self { shrinks_max: 0, ..*self };
        for shift_ms in SHIFTS_MS {
            let run = KeptRun { bug: kept.bug, seed: kept.seed, schedule: kept.schedule.earlier(shift_ms) };
            if without_shrinking.attempt(run).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Replaces the schedules of `bugs`, and returns the bugs that are left without one.
    pub async fn run(&self, mut bugs: Vec<Bug>, has_time: impl Fn() -> bool) -> anyhow::Result<Vec<Bug>> {
        bugs.iter().copied().try_for_each(KeptRun::remove)?;
        let path = beside_binary("mutants-attempts.json")?;
        let text = fs::read_to_string(&path).unwrap_or_default();
        let mut failed: BTreeMap<String, usize> = serde_json::from_str(&text).unwrap_or_default();

        let earlier = failed.clone();
        let mut started: BTreeMap<&str, usize> = BTreeMap::new();
        let mut running = FuturesUnordered::new();
        loop {
            // A free core takes the next attempt at once, even if another core is working on the same bug.
            while running.len() < self.jobs && has_time() {
                let count = |bug: Bug| started.get(bug.name()).copied().unwrap_or(0);
                let offset = |bug: Bug| earlier.get(bug.name()).copied().unwrap_or(0);
                let open = bugs.iter().copied().filter(|bug| (count(*bug) as u64) < self.seeds_max);
                let Some(bug) = open.min_by_key(|bug| (count(*bug), offset(*bug))) else { break };
                let number = offset(bug) + count(bug);
                *started.entry(bug.name()).or_default() += 1;
                running.push(async move { (bug, self.attempt(recipe::candidate(bug, number)).await) });
            }

            let Some((bug, is_found)) = running.next().await else { break };
            if is_found? {
                bugs.retain(|other| *other != bug);
                failed.remove(bug.name());
            } else if bugs.contains(&bug) {
                *failed.entry(bug.name().to_owned()).or_default() += 1;
            }
            fs::write(&path, serde_json::to_string(&failed)?)?;
        }
        Ok(bugs)
    }

    /// Returns whether the attempt has found the bug, and written its schedule.
    async fn attempt(&self, mut run: KeptRun) -> anyhow::Result<bool> {
        let started = Instant::now();
        let Some(report) = finding(&run, &run.schedule).await else { return Ok(false) };

        // Part of a scenario, such as half an upgrade, may fail without the bug.
        let mut schedules = vec![self.shrink(&run, &report).await, run.schedule.clone()];
        schedules.dedup();
        for schedule in schedules {
            run.schedule = schedule;
            let clean = Trial::of(run.seed).fail_fast().run_with(&run.schedule).await;
            let Some(promise) = clean.promise() else {
                // A parallel attempt may have found the bug too.
                KeptRun::remove(run.bug)?;
                run.write()?;
                run.print_row(report.promise().unwrap_or_default(), started);
                return Ok(true);
            };

            let path = beside_binary(&run.file_name())?;
            run.schedule.write(&path)?;
            println!("{promise} without any bug: sim seed {} --schedule {}", run.seed, path.display());
        }
        Ok(false)
    }

    /// Drops the later or else the earlier half of the acts, for as long as the same promise breaks.
    async fn shrink(&self, run: &KeptRun, report: &Report) -> Schedule {
        let mut best = run.schedule.clone();
        let mut keeps_earlier = true;
        for _ in 0..self.shrinks_max {
            if best.acts.len() <= FEW_ACTS {
                break;
            }
            // Acts after the violation cannot have caused it, so they go first.
            let before = best.acts.partition_point(|act| act.at_ms <= report.simulated_ms);
            let (earlier, later) = best.acts.split_at(if before < best.acts.len() { before } else { before / 2 });
            let acts = if keeps_earlier { earlier } else { later };
            let fewer = Schedule { setup: best.setup.clone(), acts: acts.to_vec() };

            let is_valid = rules::check(&fewer).is_ok();
            if is_valid && finding(run, &fewer).await.is_some_and(|again| again.promise() == report.promise()) {
                best = fewer;
                keeps_earlier = true;
            } else if keeps_earlier {
                keeps_earlier = false;
            } else {
                break;
            }
        }
        best
    }
}

/// Runs `schedule` with the seed and the bug of `run`.
async fn finding(run: &KeptRun, schedule: &Schedule) -> Option<Report> {
    let trial = Trial { timeout: Some(PLANTED_TIMEOUT), ..Trial::of(run.seed) };
    trial.planted(Some(run.bug)).fail_fast().run_with(schedule).await.into_finding()
}

fn beside_binary(name: &str) -> anyhow::Result<PathBuf> {
    Ok(std::env::current_exe()?.with_file_name(name))
}
