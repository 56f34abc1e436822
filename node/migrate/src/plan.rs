//! Finds out which logs can be copied, and creates the logs and partitions that one side lacks.
//! Invariants: a log is identified by its id on both sides, and its deletion is never copied. A log outside the
//! migration is changed only if it is empty, clashes in no other way, and becomes a mirror.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use futures::{StreamExt, stream};
use model::controller::topology::LogKind;
use model::mirror::MirrorRejection;
use node_delivery::mirrors::MirrorStep;
use node_services::migrations::{JoiningTopic, MigratedTopic, Migration, MigrationAction, NoteChange, PartitionStep};
use node_tools::output;

use crate::args::is_selected;
use crate::clash::{Arrival, Clash, Clashes, Target};
use crate::ledger::{Ledger, Stage, Topics};
use crate::notes::{self, LogEntry, StopCause};
use crate::rename::Renames;
use crate::source::{Bounds, Log, Partition, Selection, Side, Source};

const CONCURRENT_DEFINITIONS: usize = 8;
/// A log that began in Flotilla joins the migration, is created at the source, and then gets its identity.
const RECONCILE_STEPS_MAX: usize = 3;
/// Every node holds the sentence about omitted logs in its metadata.
const OMITTED_NAMES_MAX: usize = 100;
const OFFLINE: &str = "the log is offline";
const JOINING: &str = "the log began in Flotilla, and `flotilla migrate run` has yet to set it up at the source";
const WAIT: &str = "`flotilla migrate run` adds the missing partitions";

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
    /// The stopped logs that only wait for the next [`Survey::reconcile`], and need nothing from the operator.
    pub pending: BTreeSet<String>,
    /// The stopped logs that may have uncopied records, with the side of those records.
    pub behind: BTreeMap<String, Side>,
    /// The logs that should be in the migration and are not, with the side that has them.
    pub unjoined: BTreeMap<String, Side>,
    /// The stopped logs that clash with what the cluster has, each with its reason.
    pub clashes: BTreeMap<String, String>,
}

impl Plan {
    pub fn partitions(&self, keep: impl Fn(&PlannedLog) -> bool) -> Vec<Partition> {
        self.logs.values().filter(|planned| keep(planned)).flat_map(|planned| partitions(&planned.log)).collect()
    }

    /// Keeps only `logs`, and fails if one of them has stopped.
    pub fn narrowed(mut self, logs: &BTreeSet<String>) -> Result<Self> {
        if let Some((log, reason)) = self.stopped.iter().find(|(log, _)| logs.contains(*log)) {
            bail!("the copy of {log} has stopped: {reason}");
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

async fn is_unused(source: &impl Source, side: Side, log: &Log) -> Result<bool> {
    let bounds = all_bounds(source, side, &Vec::from_iter(partitions(log))).await?;
    Ok(bounds.iter().all(|bounds| bounds.end == 0))
}

/// Checks a log of the source that is not in the migration.
async fn clash<S: Source>(source: &S, target: &Target, log: &Log) -> Result<Option<Clash>> {
    let arrival = Arrival { protocol: S::PROTOCOL, vhost: source.vhost(), log, renames: source.renames() };
    let occupant = target.occupant(arrival.vhost, arrival.renames.name_on(Side::Flotilla, &log.name));
    let ours = Log { partitions: occupant.map_or(0, |it| it.partitions), ..log.clone() };
    let has_records = async { anyhow::Ok(!is_unused(source, Side::Flotilla, &ours).await?) };
    Box::pin(target.check(&arrival, has_records)).await
}

/// What `run` would find for these logs, which are not in the migration.
pub async fn clashes(source: &impl Source, target: &Target, logs: &[Log]) -> Result<Clashes> {
    let mut clashes = Clashes::new();
    for log in logs {
        if let Some(clash) = Box::pin(clash(source, target, log)).await? {
            clashes.insert(log.name.clone(), clash);
        }
    }
    Ok(clashes)
}

/// Why the copy of a log has ended for good, if Flotilla no longer has the topic that joined the migration.
pub fn loss(topics: &Topics, log: &str, entry: &LogEntry, state: &MigratedTopic) -> Option<String> {
    let loss = topics.loss(&entry.topic, state.id)?;
    Some(format!(
        "{loss}, and the source's log stays as it is. To copy that again, delete any new log of this name in Flotilla, \
         roll back its groups, and run `flotilla migrate abort --topic {log}`"
    ))
}

/// The logs of both sides at one time.
pub struct Survey<'a, S> {
    source: &'a S,
    ledger: &'a Ledger,
    entries: BTreeMap<String, LogEntry>,
    at_source: BTreeMap<String, Log>,
    in_flotilla: BTreeMap<String, Log>,
    topics: Topics,
    /// The selected logs of the source that cannot be copied.
    omitted: BTreeMap<String, LogKind>,
}

impl<'a, S: Source> Survey<'a, S> {
    /// Lists the logs of both sides, and repeats that if a topic of the migration has changed meanwhile. The ledger's
    /// cached record can predate a cutover. A topic that has moved and gained partitions would then look like a mirror
    /// with too many partitions.
    pub async fn take(source: &'a S, ledger: &'a Ledger) -> Result<Self> {
        loop {
            let before = ledger.record();
            let survey = Self::list(source, ledger).await?;
            ledger.refresh().await?;
            if ledger.record().topics == before.topics {
                return Ok(survey);
            }
        }
    }

    async fn list(source: &'a S, ledger: &'a Ledger) -> Result<Self> {
        let record = ledger.record();
        let identity = source.identity().await?;
        let expected = &record.source.identity;
        ensure!(
            identity == *expected,
            "the source is the cluster '{identity}', but the migration is from '{expected}'"
        );

        let entries = notes::logs(&record);
        if let Some((log, entry)) = entries.iter().find(|(log, entry)| source.topic_name(log) != entry.topic) {
            bail!(
                "the migration uses another virtual host or name for {log}, whose topic is {}: give each command the \
                 same --vhost, or delete that mirror with `flotilla migrate abort --topic {log}`",
                entry.topic
            );
        }
        // A log stays in the migration when a later `run` has other patterns.
        let mut only = record.source.only.clone();
        only.extend(entries.keys().filter(|log| !is_selected(&record.source.only, log)).cloned());
        let by_name = |logs: Vec<Log>| logs.into_iter().map(|log| (log.name.clone(), log)).collect();
        let Selection { logs, mut omitted } = source.select(Side::Source, &only).await?;
        omitted.retain(|log, _| !entries.contains_key(log));
        let at_source = by_name(logs);
        let in_flotilla = by_name(source.select(Side::Flotilla, &only).await?.logs);
        // An id never returns, so a topic that still has its id is the one that was just listed.
        let topics = ledger.topics().await?;
        Ok(Self { source, ledger, entries, at_source, in_flotilla, topics, omitted })
    }

    /// The warning that names the omitted logs that match `patterns`.
    pub fn omission(&self, patterns: &[String]) -> Option<String> {
        let logs = self.omitted.iter().filter(|(log, _)| is_selected(patterns, log));
        let mut names = Vec::from_iter(logs.map(|(log, kind)| format!("{kind} {log}")));
        if names.len() > OMITTED_NAMES_MAX {
            let others = names.split_off(OMITTED_NAMES_MAX).len();
            names.push(format!("and {others} more that the dry run lists"));
        }
        let names = Some(names.join(", ")).filter(|names| !names.is_empty())?;
        Some(format!("only topics are copied, so this migration omits: {names}"))
    }

    /// Treats a log that has stopped for the cause `ignored` as running.
    pub fn plan(&self, ignored: Option<StopCause>) -> Plan {
        let record = self.ledger.record();
        let mut plan = Plan { unjoined: self.unjoined(), ..Plan::default() };
        for (name, entry) in &self.entries {
            let Some(state) = record.topics.get(&entry.topic) else { continue };
            let stop = notes::stop(&record, name).filter(|stop| Some(stop.cause) != ignored);
            let stop = loss(&self.topics, name, entry, state).or(stop.map(|stop| stop.reason));
            let readiness = match stop {
                Some(reason) => Readiness::Stopped(reason),
                None => judge(name, entry, state, self.at_source.get(name), self.in_flotilla.get(name)),
            };
            let reason = match readiness {
                Readiness::Ready(log) => {
                    plan.logs.insert(name.clone(), PlannedLog { log, entry: entry.clone(), state: state.clone() });
                    continue;
                }
                Readiness::Pending(reason) => {
                    plan.pending.insert(name.clone());
                    reason
                }
                Readiness::Stopped(reason) => reason,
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

    /// The selected logs of the source, and those that have appeared in Flotilla since the first cutover.
    fn unjoined(&self) -> BTreeMap<String, Side> {
        let earlier: Option<BTreeSet<String>> = self.ledger.note(notes::EARLIER_LOGS);
        let has_way_back = self.ledger.record().topics.values().any(|it| it.side == Stage::Flotilla && it.copies_back);
        let is_new = |name: &&String| has_way_back && earlier.as_ref().is_some_and(|logs| !logs.contains(*name));
        let ours = self.in_flotilla.keys().filter(is_new).filter(|name| !self.is_foreign(name));
        let ours = ours.map(|name| (name.clone(), Side::Flotilla));
        let logs = ours.chain(self.at_source.keys().map(|name| (name.clone(), Side::Source)));
        logs.filter(|(name, _)| !self.entries.contains_key(name)).collect()
    }

    /// Whether the log of this name in Flotilla belongs to another migration.
    fn is_foreign(&self, name: &str) -> bool {
        let topic = self.source.topic_name(name);
        let id = self.topics.id(&topic);
        self.ledger.others().iter().any(|other| other.topics.get(&topic).is_some_and(|it| Some(it.id) == id))
    }

    /// Counts the logs of other migrations as earlier logs, so that they are not created at this source after their
    /// migration has ended.
    pub fn note_foreign_logs(&self) -> Option<NoteChange> {
        let mut earlier: BTreeSet<String> = self.ledger.note(notes::EARLIER_LOGS)?;
        let count = earlier.len();
        earlier.extend(self.in_flotilla.keys().filter(|name| self.is_foreign(name)).cloned());
        (earlier.len() > count).then(|| notes::set(notes::EARLIER_LOGS, &earlier))
    }

    /// Creates what is missing of the logs that `keep` accepts, and returns the plan after that.
    pub async fn reconcile(mut self, keep: impl Fn(&str) -> bool) -> Result<Plan> {
        let mut failures = BTreeMap::new();
        let mut clashes = BTreeMap::new();
        for _ in 0..RECONCILE_STEPS_MAX {
            let names = self.unjoined().into_keys().chain(self.entries.keys().cloned());
            let names: Vec<String> = names.filter(|name| keep(name) && !failures.contains_key(name)).collect();
            let mut target = Target::default();
            if names.iter().any(|name| !self.entries.contains_key(name)) {
                target = Box::pin(Target::read(self.ledger.nodes(), S::PROTOCOL, &self.ledger.others())).await?;
            }
            let attempts = stream::iter(&names).map(|name| self.reconcile_log(name, &target));
            let outcomes: Vec<_> = attempts.buffered(CONCURRENT_DEFINITIONS).collect().await;
            if outcomes.iter().all(|outcome| matches!(outcome, Ok(false))) {
                break;
            }
            for (name, outcome) in names.into_iter().zip(outcomes) {
                let Err(error) = outcome else { continue };
                if error.is::<Clash>() {
                    clashes.insert(name.clone(), error.to_string());
                }
                failures.insert(name, format!("{error:#}"));
            }
            self = Self::take(self.source, self.ledger).await?;
        }

        let mut plan = self.plan(None);
        plan.logs.retain(|name, _| !failures.contains_key(name));
        plan.pending.retain(|name| !failures.contains_key(name));
        plan.stopped.extend(failures);
        plan.clashes = clashes;
        Ok(plan)
    }

    /// Returns whether anything has changed.
    async fn reconcile_log(&self, name: &str, target: &Target) -> Result<bool> {
        let Self { source, ledger, .. } = *self;
        let original = self.at_source.get(name);
        let ours = self.in_flotilla.get(name);
        let is_offline = original.into_iter().chain(ours).any(|log| log.partitions == 0);
        let Some(entry) = self.entries.get(name) else {
            ensure!(!is_offline, OFFLINE);
            match (original, ours) {
                (Some(log), ours) => Box::pin(self.add_mirror(log, ours, target)).await?,
                (None, Some(ours)) if self.may_become_foreign(ours).await? => return Ok(false),
                (None, Some(ours)) => self.add(ours, Stage::Flotilla).await?,
                (None, None) => return Ok(false),
            }
            return Ok(true);
        };

        let record = ledger.record();
        let state = record.topics.get(&entry.topic).filter(|it| self.topics.loss(&entry.topic, it.id).is_none());
        let (Some(state), Some(ours), false) = (state, ours, is_offline) else { return Ok(false) };
        match original {
            None if entry.identity.is_none() => source.create(ledger, Side::Source, ours).await?,
            Some(log) if entry.identity.as_ref() != Some(&log.identity) => {
                if entry.identity.is_none() {
                    // The migration has created this log, unless a client was faster.
                    // Release 0.4.0 began the copy back before it recorded the identity.
                    let has_copies = partitions(log).any(|it| record.note(&notes::checkpoint_key(&it)).is_some());
                    ensure!(
                        log.partitions <= ours.partitions
                            && (has_copies || is_unused(source, Side::Source, log).await?),
                        "a client has created it on both sides: delete one, or run `cutover --no-rollback` for it"
                    );
                } else if !source.is_same_log(name).await? {
                    return Ok(false);
                }
                let entry = LogEntry { identity: Some(log.identity.clone()), ..entry.clone() };
                ledger.save(vec![notes::set(notes::entry_key(name), &entry)]).await?;
            }
            Some(log) if ours.partitions < log.partitions && state.side != Stage::Returned => {
                source.grow(ledger, Side::Flotilla, log).await?;
                ledger.act(MigrationAction::Align, Vec::new()).await?;
            }
            Some(log) if ours.partitions > log.partitions && state.copies_back => {
                source.grow(ledger, Side::Source, ours).await?;
                ledger.act(MigrationAction::Align, Vec::new()).await?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// `existing` is a log that a client has created in Flotilla before the migration did.
    async fn add_mirror(&self, log: &Log, existing: Option<&Log>, target: &Target) -> Result<()> {
        let Self { source, ledger, .. } = *self;
        if let Some(clash) = Box::pin(clash(source, target, log)).await? {
            return Err(clash.into());
        }
        if let Some(ours) = existing {
            // `target` can come from a node that has yet to learn of the log.
            ensure!(is_unused(source, Side::Flotilla, ours).await?, MirrorRejection::Used);
            source.configure(ledger, Side::Flotilla, log).await?;
            if ours.partitions < log.partitions {
                source.grow(ledger, Side::Flotilla, log).await?;
            }
        } else {
            source.create(ledger, Side::Flotilla, log).await?;
        }
        self.add(log, Stage::Source).await
    }

    /// Another migration that selects this name may have just created the empty log, and be about to make it a mirror.
    async fn may_become_foreign(&self, ours: &Log) -> Result<bool> {
        let name = self.source.renames().name_on(Side::Flotilla, &ours.name);
        let is_rival = |other: &Migration| {
            let renames = Renames::stored(other);
            let log = renames.log_on(Side::Flotilla, name);
            other.source.url.starts_with(S::PROTOCOL.scheme())
                && log.is_some_and(|it| is_selected(&other.source.only, it))
        };
        let has_rival = self.ledger.others().iter().any(is_rival);
        Ok(has_rival && is_unused(self.source, Side::Flotilla, ours).await?)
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

enum Readiness {
    Ready(Log),
    /// A step of [`Survey::reconcile`] is missing. Clients can create or grow a log during its last step, a kill can
    /// interrupt it, and a claim suspends it.
    Pending(String),
    Stopped(String),
}

/// Compares what the two sides list under the name of a log.
fn judge(
    name: &str,
    entry: &LogEntry,
    state: &MigratedTopic,
    at_source: Option<&Log>,
    ours: Option<&Log>,
) -> Readiness {
    match (at_source, ours) {
        (Some(log), Some(ours)) if log.partitions.min(ours.partitions) == 0 => Readiness::Stopped(OFFLINE.to_owned()),
        (_, Some(ours)) if entry.identity.is_none() && ours.partitions > 0 => Readiness::Pending(JOINING.to_owned()),
        (None, _) => Readiness::Stopped("the source does not list the log".to_owned()),
        (_, None) => Readiness::Stopped("Flotilla does not list the log".to_owned()),
        (Some(log), _) if entry.identity.as_ref() != Some(&log.identity) => {
            Readiness::Stopped(format!("the source's log was created again. {}", StopCause::Mismatch.remedy(name)))
        }
        (Some(log), Some(ours)) if log.partitions != ours.partitions && must_be_equal(state, log, ours) => {
            let problem = different_partitions(log, ours);
            if state.side == Stage::Source && ours.partitions > log.partitions {
                Readiness::Stopped(format!("{problem}. {}", StopCause::Mismatch.remedy(name)))
            } else {
                Readiness::Pending(format!("{problem}. {WAIT}"))
            }
        }
        (Some(log), Some(ours)) => {
            Readiness::Ready(Log { partitions: log.partitions.min(ours.partitions), ..log.clone() })
        }
    }
}

/// With different numbers of partitions, a key would change its partition when the log changes sides.
fn must_be_equal(state: &MigratedTopic, at_source: &Log, ours: &Log) -> bool {
    if ours.partitions < at_source.partitions {
        state.side != Stage::Returned
    } else {
        state.side == Stage::Source || state.copies_back
    }
}

fn different_partitions(at_source: &Log, ours: &Log) -> String {
    let partitions = output::counted(at_source.partitions.unsigned_abs().into(), "partition");
    format!("the log has {partitions} at the source, and {} in Flotilla", ours.partitions)
}

#[cfg(test)]
mod tests {
    use model::ids::TopicId;

    use super::*;

    #[test]
    fn a_log_that_waits_to_be_created_or_grown_has_not_stopped() {
        let log = |partitions| Log { identity: "first".to_owned(), partitions, ..Log::default() };
        for (side, identity, at_source, ours, expected) in [
            (Stage::Flotilla, None, None, 2, "pending"),
            (Stage::Flotilla, None, Some(2), 2, "pending"),
            (Stage::Flotilla, Some("first"), Some(2), 2, "ready"),
            (Stage::Flotilla, Some("first"), Some(2), 7, "pending"),
            (Stage::Flotilla, Some("first"), None, 2, "stopped"),
            (Stage::Flotilla, Some("other"), Some(2), 2, "stopped"),
            (Stage::Source, Some("first"), Some(7), 2, "pending"),
            (Stage::Source, Some("first"), Some(2), 7, "stopped"),
            (Stage::Source, Some("first"), Some(0), 2, "stopped"),
        ] {
            let entry = LogEntry { topic: "a".to_owned(), identity: identity.map(str::to_owned), starts: Vec::new() };
            let has_moved = side == Stage::Flotilla;
            let state =
                MigratedTopic { id: TopicId([1; 16]), side, epoch: 1, copies_back: has_moved, was_writable: has_moved };
            let found = match judge("a", &entry, &state, at_source.map(log).as_ref(), Some(&log(ours))) {
                Readiness::Ready(_) => "ready",
                Readiness::Pending(_) => "pending",
                Readiness::Stopped(_) => "stopped",
            };
            assert_eq!(found, expected, "{side:?}, {identity:?}, {at_source:?} and {ours} partitions");
        }
    }
}
