//! Whether a seed decides everything: each runs twice, in two processes, and the logs of all events must be equal.
//! One of the two has the nodes' logs on, which must change nothing.
//! A difference is named by its first event, with what came before it; everything after is its consequence.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::draw::DrawOptions;
use crate::report::Report;
use crate::trial::{Outcome, Trial};

/// Events shown before the first that differs.
const BEFORE: usize = 5;

/// Runs each seed twice; fails if two runs differ, or break a promise.
pub async fn run(seeds: RangeInclusive<u64>, draw: &DrawOptions) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for seed in seeds {
        let logs = ["a", "b"].map(|run| log_path(seed, run));
        let base = Trial { options: Vec::from_iter(draw.argument()), ..Trial::of(seed) };
        match run_twice(&base, &logs).await {
            Ok(()) => println!("seed {seed}: two runs, the same events"),
            Err(error) => {
                code = ExitCode::FAILURE;
                println!("seed {seed}: {error:#}");
            }
        }
        logs.iter().for_each(|log| drop(std::fs::remove_file(log)));
    }
    code
}

async fn run_twice(base: &Trial, logs: &[PathBuf; 2]) -> anyhow::Result<()> {
    let (one, other) = tokio::join!(trial(base, &logs[0], None), trial(base, &logs[1], Some("info")));
    let (one, other) = (one?, other?);
    if let Some(difference) = first_difference(&logs[0], &logs[1])? {
        anyhow::bail!("two runs differ\n{difference}");
    }
    anyhow::ensure!(one.hash == other.hash, "two runs differ\nhashes {} and {}", one.hash, other.hash);
    anyhow::ensure!(one.violations.is_empty(), "both runs fail\n{}", one.violations.join("\n"));
    Ok(())
}

fn log_path(seed: u64, run: &str) -> PathBuf {
    std::env::temp_dir().join(format!("flotilla-events-{}-{seed}-{run}", std::process::id()))
}

async fn trial(base: &Trial, events: &Path, log: Option<&'static str>) -> anyhow::Result<Report> {
    match (Trial { events: Some(events.to_owned()), log, ..base.clone() }).run().await {
        Outcome::Ended(report) => Ok(report),
        Outcome::Broken(words) => anyhow::bail!("no verdict: {words}"),
    }
}

/// The first line that differs between two files, in words.
fn first_difference(one: &Path, other: &Path) -> anyhow::Result<Option<String>> {
    let lines = |path| anyhow::Ok(BufReader::new(File::open(path)?).lines());
    let (mut one, mut other) = (lines(one)?, lines(other)?);
    let mut before: Vec<String> = Vec::new();
    for number in 1_u64.. {
        let (left, right) = (one.next().transpose()?, other.next().transpose()?);
        if left == right {
            let Some(line) = left else { return Ok(None) };
            before.push(line);
            if before.len() > BEFORE {
                before.remove(0);
            }
            continue;
        }
        let ended = || "(the run had ended)".to_owned();
        let (left, right) = (left.unwrap_or_else(ended), right.unwrap_or_else(ended));
        let before = before.iter().map(|line| format!("  both: {line}\n")).collect::<String>();
        return Ok(Some(format!("{before}first different event, number {number}:\n  one:   {left}\n  other: {right}")));
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_difference_is_named() {
        let paths = ["x", "y"].map(|run| log_path(0, run));
        let compare = |one: &str, other: &str| {
            std::fs::write(&paths[0], one).unwrap();
            std::fs::write(&paths[1], other).unwrap();
            first_difference(&paths[0], &paths[1]).unwrap()
        };
        assert_eq!(compare("a\nb\n", "a\nb\n"), None);
        let text = compare("a\nb\nc\n", "a\nd\nc\n").unwrap();
        assert!(text.contains("number 2") && text.contains("one:   b") && text.contains("other: d"), "{text}");
        assert!(compare("a\n", "a\nb\n").unwrap().contains("the run had ended"));
        paths.iter().for_each(|path| std::fs::remove_file(path).unwrap());
    }
}
