//! A deterministic simulation of a whole cluster in one process: the seed decides the run.
//! `sim seed N` runs one seed and prints its story; the other commands run many, each in its own process.
//! The product's node runs unchanged; only its platform (network, clock, disk) is simulated.
#![deny(unsafe_code)]

mod administrator;
mod archiving;
mod archivist;
mod checker;
mod clock;
mod cluster;
mod coverage;
mod determinism;
mod disk;
mod draw;
mod entropy;
mod excuse;
mod fault;
mod history;
mod issuers;
mod kernel;
mod lifecycle;
mod lookout;
mod mutants;
mod nemesis;
mod net;
mod objects;
mod operator;
mod panics;
mod plan;
mod probe;
mod process;
mod report;
mod schedule;
mod seed;
mod shrink;
mod sweep;
mod trial;
mod workload;
mod world;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Runs the cluster in a simulated world.
#[derive(Parser)]
#[command(name = "sim")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs one seed and tells what happened; the last line is the verdict, the seed and the hash of the history.
    Seed(seed::Options),
    /// Runs a range of seeds, each in a process of its own.
    Run(sweep::Options),
    /// Makes the fault schedule of a failing seed as short as it can be.
    Shrink(shrink::Options),
    /// Runs the kept schedule of each planted bug, or searches for a new one. Needs the feature `planted`.
    Mutants(mutants::Options),
    /// Lists the scenarios of the nemesis with the cases of docs/internals/simulation.md that they show.
    Scenarios,
    /// Lists the workloads that each seed draws.
    Workloads {
        /// First and last seed: `1..14`.
        #[arg(long, value_parser = sweep::parse_range)]
        seeds: (u64, u64),
    },
    /// Runs each seed twice, in two processes, and names the first event that differs.
    Determinism {
        /// First and last seed: `1..3`.
        #[arg(long, value_parser = sweep::parse_range)]
        seeds: (u64, u64),
        #[command(flatten)]
        draw: draw::DrawOptions,
    },
}

fn main() -> anyhow::Result<ExitCode> {
    match Arguments::parse().command {
        Command::Seed(options) => seed::run(&options),
        Command::Run(options) => many(async { Ok(sweep::run(options).await) }),
        Command::Shrink(options) => many(shrink::run(options)),
        Command::Mutants(options) => many(mutants::run(options)),
        Command::Scenarios => {
            nemesis::every().for_each(|scenario| println!("{:<40} {:?}", scenario.name, scenario.cases));
            Ok(ExitCode::SUCCESS)
        }
        Command::Workloads { seeds: (first, last) } => {
            (first..=last).for_each(|seed| println!("{seed} {}", draw::names(&draw::of(seed))));
            Ok(ExitCode::SUCCESS)
        }
        Command::Determinism { seeds: (first, last), draw } => {
            many(async { Ok(determinism::run(first..=last, &draw).await) })
        }
    }
}

/// For the commands that only start processes and wait for them.
fn many(work: impl Future<Output = anyhow::Result<ExitCode>>) -> anyhow::Result<ExitCode> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}
