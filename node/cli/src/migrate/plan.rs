//! Finds out which logs can be copied, and creates the logs and partitions that one side lacks.
//! Invariants: the deletion of a log is never copied, and a log outside the migration is never changed.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, stream};
use node_core::migrations::{JoiningTopic, MigratedTopic, MigrationAction, PartitionStep};
use node_core::mirrors::MirrorStep;

use super::args::is_selected;
use super::ledger::{Ledger, Stage};
use super::notes::{self, LogEntry, StopCause};
use super::source::{Bounds, Log, Partition, Side, Source};

const CONCURRENT_DEFINITIONS: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedLog {
    pub log: Log,
    pub entry: LogEntry,
    pub state: MigratedTopic,
}

impl PlannedLog {
    pub fn step(&self, partition: &Partition, step: MirrorStep) -> PartitionStep {
        PartitionStep { topic: self.entry.topic.clone(), partition: partition.index, step }
    }

    pub fn is_copied_from(&self, side: Side) -> bool {
        match self.state.side {
            Stage::Source => side == Side::Source,
            Stage::Flotilla | Stage::Returning => side == Side::Flotilla && self.state.copies_back,
            Stage::Returned | Stage::Released => false,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub logs: BTreeMap<String, PlannedLog>,
    /// Why each of the other logs cannot be copied.
    pub stopped: BTreeMap<String, String>,
    /// The stopped logs that may have uncopied records, with the side of those records.
    pub behind: BTreeMap<String, Side>,
}

impl Plan {
    pub fn partitions(&self, keep: impl Fn(&PlannedLog) -> bool) -> Vec<Partition> {
        self.logs.values().filter(|planned| keep(planned)).flat_map(|planned| partitions(&planned.log)).collect()
    }

    /// Keeps only `logs`, and fails if one of them has stopped.
    pub fn narrowed(mut self, logs: &BTreeSet<String>) -> Result<Self> {
        if let Some((log, reason)) = self.stopped.iter().find(|(log, _)| logs.contains(*log)) {
            anyhow::bail!("the copy of {log} has stopped: {reason}");
        }
        self.logs.retain(|log, _| logs.contains(log));
        Ok(Self { logs: self.logs, ..Self::default() })
    }
}

fn partitions(log: &Log) -> impl Iterator<Item = Partition> {
    (0..log.partitions).map(|index| Partition { log: log.name.clone(), index })
}

/// Fails unless the bounds of every partition are known.
pub async fn all_bounds(source: &impl Source, side: Side, partitions: &[Partition]) -> Result<Vec<Bounds>> {
    let mut found = source.bounds(side, partitions).await;
    let bounds = partitions.iter().map(|partition| {
        let unknown = || format!("{} does not report the end of {partition}", side.in_words());
        found.remove(partition).with_context(unknown)?.with_context(unknown)
    });
    bounds.collect()
}

/// The logs of both sides at one time.
pub struct Survey<'a, S> {
    source: &'a S,
    ledger: &'a Ledger,
    entries: BTreeMap<String, LogEntry>,
    at_source: BTreeMap<String, Log>,
    in_flotilla: BTreeMap<String, Log>,
}

impl<'a, S: Source> Survey<'a, S> {
    pub async fn take(source: &'a S, ledger: &'a Ledger) -> Result<Self> {
        let record = ledger.record();
        let identity = source.identity().await?;
        let expected = &record.source.identity;
        ensure!(
            identity == *expected,
            "the source is the cluster '{identity}', but the migration is from '{expected}'"
        );

        let entries = notes::logs(&record);
        let is_same_vhost = entries.iter().all(|(log, entry)| source.topic_name(log) == entry.topic);
        ensure!(is_same_vhost, "the migration uses another virtual host: give each command the same --vhost");
        // A log stays in the migration when a later `run` has other patterns.
        let mut only = record.source.only.clone();
        only.extend(entries.keys().filter(|log| !is_selected(&record.source.only, log)).cloned());
        let by_name = |logs: Vec<Log>| logs.into_iter().map(|log| (log.name.clone(), log)).collect();
        let at_source = by_name(source.logs(Side::Source, &only).await?);
        let in_flotilla = by_name(source.logs(Side::Flotilla, &only).await?);
        Ok(Self { source, ledger, entries, at_source, in_flotilla })
    }

    /// Treats a log that has stopped for the cause `ignored` as running.
    pub fn plan(&self, ignored: Option<StopCause>) -> Plan {
        let record = self.ledger.record();
        let mut plan = Plan::default();
        for (name, entry) in &self.entries {
            let Some(state) = record.topics.get(&entry.topic) else { continue };
            let stop = notes::stop(&record, name).filter(|stop| Some(stop.cause) != ignored);
            let reason = match (stop, self.at_source.get(name), self.in_flotilla.get(name)) {
                (Some(stop), ..) => stop.reason,
                (_, None, _) => "the source does not list the log".to_owned(),
                (_, _, None) => "Flotilla does not list the log".to_owned(),
                (_, Some(log), _) if entry.identity.as_ref().is_some_and(|known| *known != log.identity) => {
                    format!("the source's log was created again. {}", StopCause::Mismatch.remedy(name))
                }
                (_, Some(log), Some(ours)) if lacking_side(state, log, ours).is_some() => {
                    format!("the source has {} partitions, and Flotilla has {}", log.partitions, ours.partitions)
                }
                (_, Some(log), Some(ours)) => {
                    let log = Log { partitions: log.partitions.min(ours.partitions), ..log.clone() };
                    plan.logs.insert(name.clone(), PlannedLog { log, entry: entry.clone(), state: state.clone() });
                    continue;
                }
            };
            plan.stopped.insert(name.clone(), reason);
            if state.side == Stage::Source && self.at_source.contains_key(name) {
                plan.behind.insert(name.clone(), Side::Source);
            } else if state.copies_back && state.side != Stage::Returned && self.in_flotilla.contains_key(name) {
                plan.behind.insert(name.clone(), Side::Flotilla);
            }
        }
        plan
    }

    /// Creates what is missing of the logs that `keep` accepts, and returns the plan after that.
    pub async fn reconcile(self, keep: impl Fn(&str) -> bool) -> Result<Plan> {
        let earlier: Option<BTreeSet<String>> = self.ledger.note(notes::EARLIER_LOGS);
        let has_way_back = self.ledger.record().topics.values().any(|it| it.side == Stage::Flotilla && it.copies_back);
        let is_new = |name: &String| has_way_back && earlier.as_ref().is_some_and(|logs| !logs.contains(name));
        let ours = self.in_flotilla.keys().filter(|name| self.entries.contains_key(*name) || is_new(name));
        let names: BTreeSet<&String> = self.at_source.keys().chain(ours).filter(|name| keep(name)).collect();

        let attempts = stream::iter(&names).map(|name| self.reconcile_log(name));
        let outcomes: Vec<_> = attempts.buffered(CONCURRENT_DEFINITIONS).collect().await;
        let has_changed = outcomes.iter().any(|outcome| !matches!(outcome, Ok(false)));
        let mut plan =
            if has_changed { Self::take(self.source, self.ledger).await?.plan(None) } else { self.plan(None) };
        for (name, outcome) in names.into_iter().zip(outcomes) {
            if let Err(error) = outcome {
                plan.logs.remove(name);
                plan.stopped.insert(name.clone(), format!("{error:#}"));
            }
        }
        Ok(plan)
    }

    /// Returns whether anything has changed.
    async fn reconcile_log(&self, name: &str) -> Result<bool> {
        let record = self.ledger.record();
        match (self.entries.get(name), self.at_source.get(name), self.in_flotilla.get(name)) {
            (None, Some(log), ours) => {
                if ours.is_none() {
                    self.source.define(Side::Flotilla, log).await?;
                }
                self.add(log, Stage::Source).await?;
                // Only now is it certain that the existing log was unused.
                if ours.is_some() {
                    self.source.define(Side::Flotilla, log).await?;
                }
            }
            (None, None, Some(ours)) => self.add(ours, Stage::Flotilla).await?,
            (Some(LogEntry { identity: None, .. }), None, Some(ours)) => self.source.define(Side::Source, ours).await?,
            (Some(entry), Some(log), _) if entry.identity.as_ref() != Some(&log.identity) => {
                if entry.identity.is_some() && !self.source.is_same_log(name).await? {
                    return Ok(false);
                }
                let entry = LogEntry { identity: Some(log.identity.clone()), ..entry.clone() };
                self.ledger.save(vec![notes::set(notes::entry_key(name), &entry)]).await?;
            }
            (Some(entry), Some(log), Some(ours)) => {
                match record.topics.get(&entry.topic).and_then(|state| lacking_side(state, log, ours)) {
                    Some(Side::Flotilla) => self.source.define(Side::Flotilla, log).await?,
                    Some(Side::Source) => self.source.define(Side::Source, ours).await?,
                    None => return Ok(false),
                }
                self.ledger.act(MigrationAction::Align, Vec::new()).await?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    async fn add(&self, log: &Log, side: Stage) -> Result<()> {
        let mut entry = LogEntry { topic: self.source.topic_name(&log.name), identity: None, starts: Vec::new() };
        if side == Stage::Source {
            let bounds = all_bounds(self.source, Side::Source, &Vec::from_iter(partitions(log))).await?;
            entry.starts = bounds.iter().map(|bounds| bounds.start).collect();
            entry.identity = Some(log.identity.clone());
        }
        let note = notes::set(notes::entry_key(&log.name), &entry);
        let joining = JoiningTopic { name: entry.topic, side };
        self.ledger.act(MigrationAction::Add(vec![joining]), vec![note]).await.map(drop)
    }
}

/// The side that needs more partitions.
fn lacking_side(state: &MigratedTopic, at_source: &Log, ours: &Log) -> Option<Side> {
    if ours.partitions < at_source.partitions && state.side != Stage::Returned {
        return Some(Side::Flotilla);
    }
    (ours.partitions > at_source.partitions && state.copies_back).then_some(Side::Source)
}
