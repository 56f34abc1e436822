//! `cutover` and `rollback`: moves a set of logs and groups to the other side.
//!
//! The command claims the logs and runs the copy itself, so it works with or without `run`. It waits until the
//! application has stopped and the tail is verified, writes the positions, and records one decision for the whole set.
//! Every step before the decision can be repeated, and repeating the decision completes it.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use node_base::retry::Retry;
use node_groups::ConsumerGroup;
use node_services::migrations::{MigrationAction, NoteChange};
use node_tools::output;
use serde_json::json;
use tokio::time::Instant;

use crate::args::{Move, is_selected};
use crate::ledger::{Ledger, Stage};
use crate::notes::{self, LogEntry, StopCause};
use crate::plan::{Plan, Survey, all_bounds};
use crate::positions::{self, Groups, Update};
use crate::session::{Board, Session};
use crate::source::{Fault, Partition, Side, Source};
use crate::{Context, claim, copy, late, moved, select_logs};

/// How long ends and positions must stay the same.
const QUIET_PERIOD: Duration = Duration::from_secs(5);

pub struct Request<'a> {
    pub to: Side,
    pub set: &'a Move,
    pub copies_back: bool,
    pub accepts_gaps: bool,
}

struct Switch<'a, S> {
    source: &'a S,
    ledger: &'a Ledger,
    rate: Option<u64>,
    request: Request<'a>,
    board: Board,
    logs: BTreeMap<String, LogEntry>,
    /// The logs of the set, and the other logs that its groups read.
    claimed: BTreeSet<String>,
}

/// What must not change while the set moves.
#[derive(PartialEq)]
struct Snapshot {
    groups: Groups,
    ends: Vec<i64>,
}

pub async fn run<S: Source>(source: &S, ledger: &Ledger, context: &Context, request: Request<'_>) -> Result<ExitCode> {
    let Request { to, set, .. } = request;
    ensure!(!set.topics.is_empty() || !set.groups.is_empty(), "name what moves, with --topic, --stream or --group");
    ensure!(set.strings.is_empty(), "--strings applies only to Redis");
    if !S::HAS_WAY_BACK {
        ensure!(set.groups.is_empty(), "a consumer moves with its stream: omit --group");
        ensure!(to == Side::Flotilla, "nothing is copied back to this source, so there is no rollback");
    }
    let logs = if set.topics.is_empty() { BTreeMap::new() } else { select_logs(&ledger.record(), &set.topics)? };
    let claimed = logs.keys().cloned().collect();
    let mut switch = Switch { source, ledger, rate: context.rate, request, board: Board::default(), logs, claimed };
    if set.dry_run {
        let plan = switch.late_plan().await?;
        let session = switch.session(&plan);
        let ranges = switch.retry(async || late::find(&session, to, &late::partitions(&session).await?).await).await?;
        return late::print(&ranges, to, context.format);
    }
    switch.claimed.extend(Box::pin(switch.logs_of_groups()).await?);
    claim::holding(ledger, switch.claimed.clone(), Box::pin(switch.perform())).await?;

    let moved = json!({"side": to, "logs": Vec::from_iter(switch.logs.keys()), "groups": set.groups});
    output::print(context.format, &moved, |_| {
        let logs = switch.logs.keys().map(|log| source.renames().label(log));
        let names = logs.chain(set.groups.iter().map(|group| format!("group {group}")));
        format!("moved to {}: {}\nStart the application there.\n", to.in_words(), Vec::from_iter(names).join(", "))
    })?;
    let record = ledger.record();
    if to == Side::Flotilla && !claim::is_running(&record, ledger.now_ms()) {
        output::warn("start `flotilla migrate run`: without it, nothing is copied and the source is not watched");
    }
    Ok(ExitCode::SUCCESS)
}

impl<S: Source> Switch<'_, S> {
    fn origin(&self) -> Side {
        self.request.to.other()
    }

    fn logs_in(&self, stages: &[Stage]) -> BTreeSet<String> {
        let record = self.ledger.record();
        let is_in = |entry: &LogEntry| record.topics.get(&entry.topic).is_some_and(|it| stages.contains(&it.side));
        self.logs.iter().filter(|(_, entry)| is_in(entry)).map(|(log, _)| log.clone()).collect()
    }

    /// The logs of the set that have not moved yet.
    fn pending_logs(&self) -> BTreeSet<String> {
        match self.request.to {
            Side::Flotilla => self.logs_in(&[Stage::Source]),
            Side::Source => self.logs_in(&[Stage::Flotilla, Stage::Returning]),
        }
    }

    fn pending_groups(&self) -> BTreeSet<String> {
        let record = self.ledger.record();
        let groups = self.request.set.groups.iter();
        groups.filter(|group| Side::active_in(record.group_side(group)) == self.origin()).cloned().collect()
    }

    fn session<'a>(&'a self, plan: &'a Plan) -> Session<'a, S> {
        Session { source: self.source, ledger: self.ledger, board: &self.board, plan, rate: self.rate }
    }

    /// Repeats `attempt` until it succeeds, finds a record that cannot be copied, or `--timeout` has passed.
    async fn retry<T>(&self, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
        let mut retry = Retry::SLOW.within(self.request.set.timeout);
        loop {
            match Box::pin(attempt()).await {
                Err(error) if matches!(error.downcast_ref(), Some(Fault::Record { .. })) => return Err(error),
                Err(error) => retry.again_or(error).await?,
                outcome => return outcome,
            }
        }
    }

    async fn logs_of_groups(&self) -> Result<BTreeSet<String>> {
        let mut logs = BTreeSet::new();
        let returning = if self.request.to == Side::Source { self.pending_logs() } else { BTreeSet::new() };
        if self.request.set.groups.is_empty() && returning.is_empty() {
            return Ok(logs);
        }
        let record = self.ledger.record();
        let migrated = notes::logs(&record);
        let mut all: BTreeSet<String> = migrated.keys().cloned().collect();
        if self.request.to == Side::Flotilla && !self.pending_groups().is_empty() {
            let listed = self.retry(async || self.source.select(Side::Source, &[]).await).await?;
            all.extend(listed.logs.into_iter().map(|log| log.name).chain(listed.omitted.into_keys()));
        }
        let theirs = self.retry(async || self.source.positions(Side::Source, &all).await).await?;
        let ours = self.retry(async || self.source.positions(Side::Flotilla, &all).await).await?;
        self.check_readers(&returning, &ours).await?;
        for group in &self.request.set.groups {
            let partitions = Vec::from_iter(theirs.get(group).into_iter().chain(ours.get(group)).flatten());
            // The position would never be copied, so the group would reset if the log joined later.
            for Partition { log, .. } in theirs.get(group).into_iter().flat_map(BTreeMap::keys) {
                ensure!(
                    migrated.contains_key(log),
                    "group {group} also reads {log}, which is not in the migration: add the topic to --only, or \
                     delete the group's offsets of that topic at the source"
                );
            }
            let has_moved = record.groups.contains_key(group);
            ensure!(has_moved || !partitions.is_empty(), "group {group} has no position in a log of the migration");
            ensure!(
                has_moved || theirs.contains_key(group) || self.request.to == Side::Flotilla,
                "group {group} began in Flotilla: add it with `flotilla migrate cutover --group {group}` first"
            );
            logs.extend(partitions.into_iter().map(|(partition, _)| partition.log.clone()));
        }

        // A group that returns keeps its last copied position in a log that Flotilla has lost.
        let topics = self.ledger.topics().await?;
        let is_lost = |LogEntry { topic, .. }: &LogEntry| topics.loss(topic, record.topics[topic].id).is_some();
        logs.retain(|log| self.request.to == Side::Flotilla || !migrated.get(log).is_some_and(is_lost));
        Ok(logs)
    }

    /// Finds a group that reads a returning log in Flotilla, and is not in the set.
    async fn check_readers(&self, returning: &BTreeSet<String>, in_flotilla: &Groups) -> Result<()> {
        let record = self.ledger.record();
        let stays = |group: &String| !returning.is_empty() && !self.request.set.groups.contains(group);
        for (group, positions) in in_flotilla.iter().filter(|(group, _)| stays(group)) {
            let Some(Partition { log, .. }) = positions.keys().find(|it| returning.contains(&it.log)) else { continue };
            if Side::active_in(record.group_side(group)) == Side::Flotilla {
                bail!("group {group} reads {log} in Flotilla, and would get no more records: add its --group");
            }
            ensure!(
                record.note(&notes::written_key(log, group)).is_some(),
                "group {group} began to read {log} in Flotilla, so the source lacks its offsets: run `flotilla migrate \
                 cutover --group {group}` and add that --group here, or delete the group in Flotilla"
            );
        }

        // A member need not have committed yet.
        let topics = BTreeSet::from_iter(returning.iter().map(|log| self.source.topic_name(log)));
        for ConsumerGroup { group, partitions, .. } in self.ledger.groups().await?.iter().filter(|it| stays(&it.group))
        {
            if let Some(row) = partitions.iter().find(|row| row.owner.is_some() && topics.contains(&row.topic)) {
                bail!("group {group} has members that read {} in Flotilla: stop them", row.topic);
            }
        }
        Ok(())
    }

    async fn perform(&self) -> Result<()> {
        self.check()?;
        // Completes an interrupted decision. An unavailable log outside the set must not block the command.
        if let Err(error) = self.ledger.act(MigrationAction::Align, Vec::new()).await {
            self.board.wait_for(error);
        }
        if self.request.set.late {
            Box::pin(self.append_late()).await?;
        }

        let mut changes = Vec::new();
        if !self.pending_logs().is_empty() || !self.pending_groups().is_empty() {
            let plan = self.plan().await?;
            let session = self.session(&plan);
            changes = tokio::select! {
                changes = Box::pin(self.hand_over(&session)) => changes?,
                Err(error) = Box::pin(copy::run(&session)) => return Err(error),
                Err(error) = Box::pin(moved::run(&session)) => return Err(error),
            };
        } else if self.request.copies_back
            || self.logs.keys().any(|log| notes::has_diverged(&self.ledger.record(), log))
        {
            // A repeated command fails for a stopped log. But `--no-rollback` must be able to end a broken copy back.
            self.plan().await?;
        } else {
            self.survey().await?;
        }

        let Request { to, set, copies_back, .. } = self.request;
        for group in &set.groups {
            changes.push(notes::set(notes::one_way_key(group), &!copies_back));
        }
        match to {
            Side::Flotilla => self.decide(&self.logs.keys().cloned().collect(), Stage::Flotilla, Some(changes)).await,
            Side::Source => self.decide(&self.pending_logs(), Stage::Returned, Some(changes)).await,
        }
    }

    /// Rejects what the record alone shows to be unsafe.
    fn check(&self) -> Result<()> {
        let record = self.ledger.record();
        let Request { to, set, copies_back, accepts_gaps } = self.request;
        for (log, entry) in notes::logs(&record).iter().filter(|(log, _)| self.claimed.contains(*log)) {
            let state = &record.topics[&entry.topic];
            let is_moving = self.logs.contains_key(log);
            let staying = notes::readers(&record, log, to.other()).into_iter().find(|it| !set.groups.contains(it));
            match (to, state.side) {
                (Side::Flotilla, Stage::Returned) => {
                    bail!("{log} was rolled back: copy it again with `flotilla migrate abort --topic {log}`")
                }
                (Side::Flotilla, Stage::Source) => {
                    if let Some(gap) = notes::gaps(&record, log).first().filter(|_| !accepts_gaps) {
                        bail!("{log}: {gap}. To continue without those records, use --accept-gaps");
                    }
                    ensure!(
                        S::HAS_WAY_BACK || !copies_back,
                        "nothing is copied back to this source, so the cutover is final: confirm with --no-rollback"
                    );
                }
                (Side::Source, Stage::Flotilla | Stage::Returning) => {
                    ensure!(state.copies_back, "{log} has moved with --no-rollback, so the source lacks its records");
                    if let Some(group) = staying.filter(|_| is_moving) {
                        bail!("group {group} reads {log} in Flotilla, and would get no more records: add its --group");
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    async fn plan(&self) -> Result<Plan> {
        self.survey().await?.narrowed(&self.claimed)
    }

    /// Fails if the set's patterns match a log that would stay behind.
    async fn survey(&self) -> Result<Plan> {
        let patterns = &self.request.set.topics;
        let survey = async || {
            let survey = Survey::take(self.source, self.ledger).await?;
            let omission = survey.omission(patterns);
            anyhow::Ok((survey.reconcile(|it| self.claimed.contains(it)).await?, omission))
        };
        let (plan, omission) = self.retry(survey).await?;
        if patterns.is_empty() {
            return Ok(plan);
        }

        if let Some(omission) = omission.filter(|_| self.request.to == Side::Flotilla) {
            bail!("{omission}. Use a --topic or an --only that matches none of them");
        }
        let mut unjoined = plan.unjoined.iter().filter(|(log, _)| is_selected(patterns, log));
        if let Some((log, _)) = unjoined.find(|(_, side)| **side == self.origin()) {
            let clash = notes::clashes(&self.ledger.record()).remove(log);
            let remedy = clash.as_deref().unwrap_or("start `flotilla migrate run`, and check `status`");
            bail!("{log} matches, but is not in the migration: {remedy}");
        }
        // `run` can add a log until it has seen this command's claim.
        let is_new = |log: &String| is_selected(patterns, log) && !self.logs.contains_key(log);
        if let Some(log) = notes::logs(&self.ledger.record()).into_keys().find(is_new) {
            bail!("{log} matches, and has just joined the migration: repeat the command");
        }
        Ok(plan)
    }

    /// With `changes`, the decision is the final one and includes the groups.
    async fn decide(&self, logs: &BTreeSet<String>, side: Stage, changes: Option<Vec<NoteChange>>) -> Result<()> {
        let topics = logs.iter().map(|log| self.logs[log].topic.clone()).collect();
        let groups = if changes.is_some() { self.request.set.groups.clone() } else { Vec::new() };
        let action = MigrationAction::Decide { topics, groups, side, copies_back: self.request.copies_back };
        self.ledger.act(action, changes.unwrap_or_default()).await.map(drop)
    }

    /// Does everything before the decision, and returns the notes that go with it.
    async fn hand_over(&self, session: &Session<'_, S>) -> Result<Vec<NoteChange>> {
        let logs = self.pending_logs();
        let partitions = session.plan.partitions(|planned| logs.contains(&planned.log.name));
        let mut changes = Vec::new();
        output::note("waiting until the application has stopped and its records are verified");
        let snapshot = if self.request.to == Side::Flotilla {
            changes.extend(self.prepare_cutover(session.plan).await?);
            self.await_quiet(session, &partitions, QUIET_PERIOD).await?
        } else {
            // Whatever can reject the rollback comes before the logs become read-only.
            let snapshot = self.await_quiet(session, &[], QUIET_PERIOD).await?;
            self.resolve(
                self.retry(async || positions::prepare(session, Side::Source, &snapshot.groups).await).await?,
            )?;
            self.decide(&logs, Stage::Returning, None).await?;
            self.await_quiet(session, &partitions, Duration::ZERO).await?
        };
        self.check()?;

        if S::HAS_WAY_BACK {
            self.move_positions(session, &snapshot.groups).await?;
            changes.extend(snapshot.groups.iter().flat_map(|(group, at)| positions::written_notes(group, at, at)));
        }
        if self.request.to == Side::Flotilla {
            for partition in &partitions {
                self.retry(async || copy::follow_deletions(session, partition).await).await?;
            }
            for planned in session.plan.logs.values().filter(|planned| logs.contains(&planned.log.name)) {
                Box::pin(self.source.before_cutover(&planned.log)).await?;
            }
        } else {
            self.warn_of_offsets(session, &partitions, &snapshot.ends).await?;
        }

        let is_same = self.plan().await?.partitions(|_| true) == session.plan.partitions(|_| true)
            && self.retry(async || self.snapshot(session, &partitions).await).await? == snapshot;
        ensure!(is_same, "a client is still active in {}: stop it, and repeat the command", self.origin().in_words());
        Ok(changes)
    }

    async fn prepare_cutover(&self, plan: &Plan) -> Result<Option<NoteChange>> {
        let logs = self.pending_logs();
        let groups = self.pending_groups();
        for planned in plan.logs.values().filter(|planned| logs.contains(&planned.log.name)) {
            self.retry(async || self.source.configure(self.ledger, Side::Flotilla, &planned.log).await).await?;
        }
        if !self.request.copies_back {
            for log in &logs {
                let readers = notes::readers(&self.ledger.record(), log, Side::Source);
                for group in readers.iter().filter(|group| !groups.contains(*group)) {
                    output::warn(format!("group {group} stays at the source, where {log} gets no more records"));
                }
            }
            return Ok(None);
        }

        Box::pin(self.source.prepare_way_back(&logs, &groups)).await?;
        if self.ledger.record().note(notes::EARLIER_LOGS).is_some() {
            return Ok(None);
        }
        let earlier = self.retry(async || self.source.select(Side::Flotilla, &[]).await).await?.logs;
        Ok(Some(notes::set(notes::EARLIER_LOGS, &Vec::from_iter(earlier.iter().map(|log| &log.name)))))
    }

    async fn snapshot(&self, session: &Session<'_, S>, partitions: &[Partition]) -> Result<Snapshot> {
        let side = self.origin();
        let mut names = self.pending_groups();
        let mut groups = Groups::new();
        if !S::HAS_WAY_BACK {
            groups = self.source.positions(side, &self.pending_logs()).await?;
            names.extend(groups.keys().cloned());
        } else if !names.is_empty() {
            groups = positions::read(session, side).await?;
            groups.retain(|group, _| names.contains(group));
        }
        for group in &names {
            let has_members = self.source.has_members(side, group).await?;
            ensure!(!has_members, "group {group} still has members in {}: stop them", side.in_words());
        }

        let mut ends = Vec::new();
        for (partition, bounds) in partitions.iter().zip(all_bounds(self.source, side, partitions).await?) {
            let offset = bounds.stable_end;
            ensure!(offset == bounds.end, "{partition} has an open transaction from offset {offset}: let it end");
            ends.push(bounds.end);
        }
        Ok(Snapshot { groups, ends })
    }

    /// Waits until nothing has changed for `period`, and `partitions` are copied and verified.
    async fn await_quiet(
        &self,
        session: &Session<'_, S>,
        partitions: &[Partition],
        period: Duration,
    ) -> Result<Snapshot> {
        let timeout = self.request.set.timeout + period;
        let mut retry = Retry::SLOW.within(timeout);
        let mut quiet: Option<(Instant, Snapshot)> = None;
        let mut least_lag = u64::MAX;
        loop {
            let obstacle = match (Box::pin(self.snapshot(session, partitions)).await, &quiet) {
                (Ok(snapshot), Some((since, earlier))) if snapshot == *earlier && since.elapsed() >= period => {
                    let progress = |it| self.board.progress(it).filter(|progress| progress.observed_at >= *since);
                    let lag: Option<u64> = partitions.iter().map(|it| Some(progress(it)?.lag)).sum();
                    match lag {
                        Some(0) => return Ok(snapshot),
                        Some(lag) if lag < least_lag => {
                            least_lag = lag;
                            retry = Retry::SLOW.within(timeout);
                        }
                        _ => {}
                    }
                    self.board.obstacle().unwrap_or_else(|| "the copy makes no progress".to_owned())
                }
                (Ok(snapshot), _) => {
                    quiet = quiet.filter(|(_, earlier)| *earlier == snapshot).or(Some((Instant::now(), snapshot)));
                    format!("clients still write or consume in {}: stop them", self.origin().in_words())
                }
                (Err(error), _) => {
                    quiet = None;
                    format!("{error:#}")
                }
            };
            ensure!(retry.again().await, "{obstacle}");
        }
    }

    /// Settles conflicts as `--keep-positions` says.
    fn resolve(&self, mut updates: BTreeMap<String, Update>) -> Result<BTreeMap<String, Update>> {
        for (group, update) in &mut updates {
            let Some(conflict) = update.conflict.take() else { continue };
            if self.request.set.keep_positions.context(conflict)? == self.request.to {
                update.wanted.extend(update.current.clone());
            }
            if let Some(partition) = update.current.keys().find(|it| !update.wanted.contains_key(it)) {
                ensure!(
                    update.ahead.is_some(),
                    "group {group} has no position for {partition} in {}: commit one there",
                    self.origin().in_words()
                );
            }
        }
        Ok(updates)
    }

    async fn move_positions(&self, session: &Session<'_, S>, groups: &Groups) -> Result<()> {
        let to = self.request.to;
        let prepare = async || {
            let updates = positions::prepare(session, to, groups).await?;
            if let Some((group, partition)) = updates.iter().find_map(|(group, it)| Some((group, it.ahead.as_ref()?))) {
                bail!("the position of group {group} lies beyond the copied end of {partition}");
            }
            Ok(updates)
        };
        let updates = self.resolve(self.retry(prepare).await?)?;
        self.retry(async || {
            positions::write(session, to, &updates).await?;
            let stored = positions::read(session, to).await?;
            for (group, update) in &updates {
                for (partition, position) in update.changes() {
                    let offset = stored.get(group).and_then(|stored| Some(stored.get(&partition)?.offset));
                    ensure!(offset == Some(position.offset), "the position of {group} in {partition} was not stored");
                }
            }
            Ok(())
        })
        .await
    }

    async fn warn_of_offsets(&self, session: &Session<'_, S>, partitions: &[Partition], ends: &[i64]) -> Result<()> {
        let bounds = self.retry(async || all_bounds(session.source, Side::Source, partitions).await).await?;
        let shifted = partitions.iter().zip(bounds).zip(ends).filter(|((_, bounds), end)| bounds.end != **end);
        for log in BTreeSet::from_iter(shifted.map(|((partition, _), _)| &partition.log)) {
            output::warn(format!(
                "the offsets of {log} differ at the source: reset offsets that are kept outside Kafka"
            ));
        }
        Ok(())
    }

    /// The logs of the set that can have records on both sides.
    async fn late_plan(&self) -> Result<Plan> {
        let survey = self.retry(async || Survey::take(self.source, self.ledger).await).await?;
        survey.plan(Some(StopCause::Diverged)).narrowed(&self.logs_in(&[Stage::Flotilla, Stage::Returning]))
    }

    /// Gives the chosen side the records that only the other side has, and lets the copy continue.
    async fn append_late(&self) -> Result<()> {
        let to = self.request.to;
        let plan = self.late_plan().await?;
        let logs: BTreeSet<String> = plan.logs.keys().cloned().collect();
        match to {
            Side::Flotilla => self.decide(&self.logs_in(&[Stage::Returning]), Stage::Flotilla, None).await?,
            Side::Source => self.decide(&logs, Stage::Returning, None).await?,
        }

        let session = self.session(&plan);
        self.retry(async || self.snapshot(&session, &plan.partitions(|_| true)).await).await?;
        let moved = self.retry(async || late::partitions(&session).await).await?;
        for range in self.retry(async || late::find(&session, to, &moved).await).await? {
            range.announce(to);
        }
        late::append(&session, to, &moved).await?;
        self.ledger.save(logs.iter().map(|log| notes::unset(notes::stop_key(log))).collect()).await
    }
}
