//! The schedules that find the planted bugs. Owns `sim/seeds/planted`, which has one file `BUG-SEED.jsonl` for each.

use std::fs;
use std::path::{Path, PathBuf};

use model::planted::Bug;
use tokio::time::Instant;

use crate::schedule::Schedule;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/seeds/planted");

/// A run that is meant to fail with its bug, and to pass without.
pub struct KeptRun {
    pub bug: Bug,
    pub seed: u64,
    pub schedule: Schedule,
}

impl KeptRun {
    pub fn read(bug: Bug) -> anyhow::Result<Option<Self>> {
        let Some((seed, path)) = locate(bug)? else { return Ok(None) };
        Ok(Some(Self { bug, seed, schedule: Schedule::read(&path, seed)? }))
    }

    /// Deletes the schedule of `bug`, if it has one.
    pub fn remove(bug: Bug) -> anyhow::Result<()> {
        while let Some((_, path)) = locate(bug)? {
            fs::remove_file(path)?;
        }
        Ok(())
    }

    pub fn write(&self) -> anyhow::Result<()> {
        fs::create_dir_all(DIRECTORY)?;
        self.schedule.write(&Path::new(DIRECTORY).join(self.file_name()))
    }

    pub fn file_name(&self) -> String {
        format!("{}-{}.jsonl", self.bug.name(), self.seed)
    }

    pub fn print_row(&self, verdict: &str, started: Instant) {
        println!("{:<24} {:>7}  {verdict:<32} {:>7.1}", self.bug.name(), self.seed, started.elapsed().as_secs_f64());
    }
}

/// The seed and the file of `bug`.
fn locate(bug: Bug) -> anyhow::Result<Option<(u64, PathBuf)>> {
    if !fs::exists(DIRECTORY)? {
        return Ok(None);
    }
    for entry in fs::read_dir(DIRECTORY)? {
        let path = entry?.path();
        if let Some(seed) = seed_in(&path, bug) {
            return Ok(Some((seed, path)));
        }
    }
    Ok(None)
}

fn seed_in(path: &Path, bug: Bug) -> Option<u64> {
    let name = path.file_name()?.to_str()?;
    name.strip_prefix(bug.name())?.strip_prefix('-')?.strip_suffix(".jsonl")?.parse().ok()
}
