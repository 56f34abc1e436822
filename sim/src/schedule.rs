//! The workloads and faults of one run. An act pairs a fault with its end, so removing or shortening an act leaves no
//! fault unhealed. A file has one JSON object per line: the setup, then the acts in order of time.
//! Invariant: an act ends after it begins.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::draw::{self, Workload, Workloads};
use crate::fault::{Fault, LastingFault, StoreFault};
use crate::lifecycle::action::Layout;
use crate::plan::{BEGIN_MS, HEAL_MS};

/// The assumed duration of a fault without an explicit end.
const AFTERMATH_MS: u64 = 3_000;

/// One fault, with its start and its end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Act {
    /// The scenario it belongs to.
    pub scenario: String,
    /// Simulated milliseconds at which it begins.
    pub at_ms: u64,
    /// Simulated milliseconds at which it ends; absent if nothing ends it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
    pub fault: Fault,
}

impl Act {
    /// When the fault stops affecting the cluster.
    pub fn over_ms(&self) -> u64 {
        let aftermath_ms = if matches!(self.fault, Fault::Backup { .. }) { 0 } else { AFTERMATH_MS };
        self.until_ms.unwrap_or(self.at_ms + aftermath_ms)
    }
}

/// What runs beside the faults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Setup {
    pub workloads: Workloads,
    /// An earlier time of healing than [`HEAL_MS`], which shortens the run by as much.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heal_ms: Option<u64>,
    /// Runs a forked majority instead of the clients and their faults.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fork: bool,
    /// Runs logins by token instead of the clients and their faults.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tokens: bool,
    /// Runs this fault with its own clients, instead of the workloads and acts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lasting: Option<LastingFault>,
    /// Applies only to a run with the workload `archive`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_fault: Option<StoreFault>,
    /// Runs the lifecycle simulation with this cluster, instead of the workloads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifecycle: Option<Layout>,
}

/// The setup and all acts of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schedule {
    pub setup: Setup,
    /// In order of their beginning.
    pub acts: Vec<Act>,
}

impl Schedule {
    /// Puts acts in order.
    pub fn new(mut acts: Vec<Act>) -> Self {
        acts.sort_by_key(|act| act.at_ms);
        Self { setup: Setup::default(), acts }
    }

    /// The schedule of a forked majority.
    pub fn fork() -> Self {
        Self { setup: Setup { fork: true, ..Setup::default() }, acts: Vec::new() }
    }

    /// The schedule of logins by token.
    pub fn tokens() -> Self {
        Self { setup: Setup { tokens: true, ..Setup::default() }, acts: Vec::new() }
    }

    /// The schedule of a lasting fault.
    pub fn lasting(fault: LastingFault) -> Self {
        Self { setup: Setup { lasting: Some(fault), ..Setup::default() }, acts: Vec::new() }
    }

    /// The same schedule with every act `by_ms` earlier.
    pub fn earlier(&self, by_ms: u64) -> Self {
        let mut schedule = self.clone();
        for act in &mut schedule.acts {
            act.at_ms = act.at_ms.saturating_sub(by_ms);
            act.until_ms = act.until_ms.map(|until_ms| until_ms.saturating_sub(by_ms));
        }
        schedule
    }

    pub fn has(&self, workload: Workload) -> bool {
        self.setup.workloads.contains(&workload)
    }

    /// The starts and ends of all faults in order of time. At the same moment, ends come first.
    pub fn steps(&self) -> Vec<(Duration, Fault)> {
        let mut steps = Vec::new();
        for act in &self.acts {
            steps.push((act.at_ms, true, act.fault.clone()));
            if let Some((until_ms, ending)) = act.until_ms.zip(act.fault.ending()) {
                steps.push((until_ms.max(act.at_ms + 1), false, ending));
            }
        }
        steps.sort_by_key(|(at_ms, begins, _)| (*at_ms, *begins));
        steps.into_iter().map(|(at_ms, _, fault)| (Duration::from_millis(at_ms), fault)).collect()
    }

    /// The node that is damaged for good, if one is.
    pub fn damaged(&self) -> Option<u32> {
        self.acts.iter().find_map(|act| act.fault.damages())
    }

    /// The node that stays damaged. A lost disk does not count, because the peers refill it.
    pub fn beyond_repair(&self) -> Option<u32> {
        let stays = |act: &&Act| !matches!(act.fault, Fault::DiskLoss { .. });
        self.acts.iter().filter(stays).find_map(|act| act.fault.damages())
    }

    /// When the last act is over and only the cluster is left to recover.
    pub fn healed(&self) -> Duration {
        let ends = self.acts.iter().map(|act| act.until_ms.unwrap_or(act.at_ms));
        Duration::from_millis(ends.max().unwrap_or_default())
    }

    /// Describes the schedule in one line.
    pub fn summary(&self) -> String {
        if let Some(fault) = self.setup.lasting {
            return format!("schedule of the lasting fault {fault:?}");
        }
        if let Some(layout) = &self.setup.lifecycle {
            return format!("lifecycle schedule of {} acts, with {layout:?}", self.acts.len());
        }
        let damaged = self.damaged().map_or(String::new(), |node| format!(", node {node} damaged for good"));
        let workloads = draw::names(&self.setup.workloads);
        let over = self.healed().as_secs_f64();
        format!("schedule of {} acts, over at {over:.3}s{damaged}, with workloads [{workloads}]", self.acts.len())
    }

    /// Reads a file written by [`Schedule::write`] or by hand. A file without a setup, as release 0.2.0 writes it,
    /// gets the workloads that `seed` has there.
    ///
    /// # Errors
    /// No such file, a line that is no act, or a time of healing that does not fit.
    pub fn read(path: &Path, seed: u64) -> anyhow::Result<Self> {
        let text = fs::read_to_string(path).with_context(|| format!("schedule {}", path.display()))?;
        let mut setup = Setup { workloads: draw::old(seed), ..Setup::default() };
        let mut acts = Vec::new();
        for (number, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
            let place = || format!("{} line {}: {line}", path.display(), number + 1);
            if acts.is_empty() && line.contains(r#""workloads""#) {
                setup = serde_json::from_str(line).with_context(place)?;
            } else {
                acts.push(serde_json::from_str::<Act>(line).with_context(place)?);
            }
        }

        let schedule = Self { setup, ..Self::new(acts) };
        if let Some(heal_ms) = schedule.setup.heal_ms {
            let fits = (BEGIN_MS..=HEAL_MS).contains(&heal_ms) && schedule.healed() <= Duration::from_millis(heal_ms);
            anyhow::ensure!(fits, "{}: heal_ms must be from {BEGIN_MS} to {HEAL_MS}, after all faults", path.display());
        }
        Ok(schedule)
    }

    /// Writes the setup, and one line per act.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, path: &Path) -> anyhow::Result<()> {
        let mut lines = vec![serde_json::to_string(&self.setup)?];
        for act in &self.acts {
            lines.push(serde_json::to_string(act)?);
        }
        fs::write(path, lines.join("\n") + "\n").with_context(|| format!("schedule {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn act(at_ms: u64, until_ms: Option<u64>, fault: Fault) -> Act {
        Act { scenario: "test".to_owned(), at_ms, until_ms, fault }
    }

    #[test]
    fn faults_end_on_schedule_and_ends_come_before_starts_at_the_same_time() {
        let schedule = Schedule::new(vec![
            act(20, Some(30), Fault::Kill { node: 2 }),
            act(10, Some(20), Fault::Cut { from: 1, to: 2 }),
            act(15, None, Fault::SyncError { node: 1 }),
        ]);
        let ms = Duration::from_millis;
        let expected = [
            (ms(10), Fault::Cut { from: 1, to: 2 }),
            (ms(15), Fault::SyncError { node: 1 }),
            (ms(20), Fault::Heal { from: 1, to: 2 }),
            (ms(20), Fault::Kill { node: 2 }),
            (ms(30), Fault::Start { node: 2 }),
        ];
        assert_eq!(schedule.steps(), expected);
        assert_eq!(schedule.healed(), ms(30));
    }

    #[test]
    fn a_file_gives_back_what_was_written() {
        let slow = Fault::Slow { from: 3, to: 1, delay_ms: 500, loss: 20 };
        let mut schedule =
            Schedule::new(vec![act(5, Some(9), slow), act(7, None, Fault::ClockJump { node: 1, by_ms: -3 })]);
        schedule.setup.workloads = [Workload::Nats, Workload::Logins].into();
        schedule.setup.heal_ms = Some(BEGIN_MS);
        schedule.setup.store_fault = Some(StoreFault::Outage);
        let path = std::env::temp_dir().join(format!("flotilla-schedule-{}.jsonl", std::process::id()));
        schedule.write(&path).unwrap();
        let read = Schedule::read(&path, 1);
        fs::remove_file(&path).unwrap();
        assert_eq!(read.unwrap(), schedule);
    }
}
