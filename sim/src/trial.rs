//! One run in a process of its own: process-global state would leak from run to run. Used by every command that runs
//! many. A trial that hangs is ended after `DEADLINE`; its outcome is then a failure like any other.

use std::io;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use model::planted::Bug;
use tokio::process::Command;

use crate::report::{HOST_FAILED, PROVES_NOTHING, Report};
use crate::schedule::Schedule;

/// Real time that a run may take, on a machine that is busy with others.
const DEADLINE: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, Default)]
pub struct Trial {
    pub seed: u64,
    /// A schedule instead of the seed's own.
    pub schedule: Option<PathBuf>,
    /// Where the events go.
    pub events: Option<PathBuf>,
    /// The run's `RUST_LOG`.
    pub log: Option<&'static str>,
    /// Further arguments of `sim seed`.
    pub options: Vec<String>,
    /// Takes the place of [`DEADLINE`].
    pub timeout: Option<Duration>,
}

pub enum Outcome {
    Ended(Report),
    /// The simulation itself failed, for this reason.
    Broken(String),
}

impl Trial {
    /// The run of `seed` with nothing changed.
    pub fn of(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    /// Plants `bug` in the run.
    pub fn planted(mut self, bug: Option<Bug>) -> Self {
        self.options.extend(bug.into_iter().flat_map(|bug| ["--planted".to_owned(), bug.name().to_owned()]));
        self
    }

    /// Ends the run at its first violation.
    pub fn fail_fast(mut self) -> Self {
        self.options.push("--fail-fast".to_owned());
        self
    }

    /// Runs `schedule`, by way of a temporary file.
    pub async fn run_with(mut self, schedule: &Schedule) -> Outcome {
        static FILES: AtomicU64 = AtomicU64::new(0);
        let name = format!("flotilla-trial-{}-{}.jsonl", std::process::id(), FILES.fetch_add(1, Ordering::Relaxed));
        let path = std::env::temp_dir().join(name);
        if let Err(error) = schedule.write(&path) {
            panic!("a trial needs its schedule: {error:#}");
        }

        self.schedule = Some(path.clone());
        let outcome = self.run().await;
        drop(std::fs::remove_file(&path));
        outcome
    }

    pub async fn run(&self) -> Outcome {
        let own = std::env::current_exe().expect("a process knows its own path");
        let mut command = Command::new(own);
        command.args(["seed", &self.seed.to_string(), "--json"]).args(&self.options);
        command.envs(self.log.map(|filter| ("RUST_LOG", filter)));
        for (option, path) in [("--schedule", &self.schedule), ("--events", &self.events)] {
            if let Some(path) = path {
                command.arg(option).arg(path);
            }
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let timeout = self.timeout.unwrap_or(DEADLINE);
        match output_within(command, timeout).await {
            Ok(Some(output)) => match serde_json::from_slice(&output.stdout) {
                Ok(report) => Outcome::Ended(report),
                Err(_) => Outcome::Broken(format!("{}: {}", output.status, first_panic(&output.stderr))),
            },
            Err(error) => Outcome::Broken(format!("cannot be run: {error}")),
            Ok(None) => Outcome::Broken(format!("no verdict within {} s", timeout.as_secs())),
        }
    }
}

/// Runs a command, and returns `None` if it takes longer than `timeout`. The time for which the process waits for a
/// core does not count, because `make test-rest` runs the simulation at the lowest priority.
async fn output_within(mut command: Command, timeout: Duration) -> io::Result<Option<Output>> {
    let started = tokio::time::Instant::now();
    let child = command.spawn()?;
    let pid = child.id();
    let mut output = std::pin::pin!(child.wait_with_output());

    while started.elapsed() < timeout + pid.and_then(scheduling_delay).unwrap_or_default() {
        if let Ok(output) = tokio::time::timeout(Duration::from_secs(1), &mut output).await {
            return output.map(Some);
        }
    }
    Ok(None)
}

/// How long the main thread of a process has waited for a core in total.
fn scheduling_delay(pid: u32) -> Option<Duration> {
    let statistics = std::fs::read_to_string(format!("/proc/{pid}/schedstat")).ok()?;
    statistics.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}

impl Outcome {
    /// The report of a run in which a checker names a broken promise. A failure of the simulation itself is none.
    pub fn into_finding(self) -> Option<Report> {
        let Outcome::Ended(report) = self else { return None };
        let first = report.violations.first()?;
        let is_void = first.starts_with(HOST_FAILED) || first.ends_with(PROVES_NOTHING);
        if is_void { None } else { Some(report) }
    }

    /// The name of the first broken promise, if any.
    pub fn promise(&self) -> Option<&str> {
        match self {
            Outcome::Ended(report) => report.promise(),
            Outcome::Broken(_) => Some("no verdict"),
        }
    }
}

/// The first panic names the cause; later ones follow from it.
fn first_panic(stderr: &[u8]) -> String {
    let text = String::from_utf8_lossy(stderr);
    let from = text.find("panicked at").unwrap_or_default();
    text[from..].lines().take(4).collect::<Vec<_>>().join(" | ")
}

/// How many processes run well at a time here.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}
