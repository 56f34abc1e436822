//! Copies the positions of groups from their active side to the other side.
//!
//! Invariants: a position is never written beyond the copied end, and never over a commit that the migration did not
//! write. To recognize its own commits after a kill, the migration stores each one before it writes it.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use node_services::migrations::NoteChange;
use tokio::time::{Instant, sleep};

use crate::ledger::{Ledger, Stage};
use crate::notes::{self, Written};
use crate::plan::all_bounds;
use crate::session::Session;
use crate::source::{Bounds, Partition, Position, Positions, Side, Source};

const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(30);
/// Most transactions end sooner, so waiting for them is cheaper than looking behind them.
const TRANSACTION_DELAY: Duration = Duration::from_secs(5);

pub type Groups = BTreeMap<String, Positions>;

/// What to write for one group.
#[derive(Default)]
pub struct Update {
    /// The positions that the destination has.
    pub current: Positions,
    /// The positions that the destination should have.
    pub wanted: Positions,
    pub conflict: Option<String>,
    /// A partition whose position lies beyond the copied end.
    pub ahead: Option<Partition>,
}

impl Update {
    pub fn changes(&self) -> Positions {
        let mut changes = self.wanted.clone();
        changes.retain(|partition, position| self.current.get(partition) != Some(position));
        changes
    }
}

/// Positions that wait until the output of the work that they mark as done is copied. Any log can hold that output.
struct Waiting {
    groups: Groups,
    read_at: Instant,
    /// The bounds, just after the positions were read, of the partitions whose copy has yet to reach them.
    goals: Vec<(Partition, Bounds)>,
}

struct PositionCopy<'a, S> {
    session: &'a Session<'a, S>,
    from: Side,
    /// The last time at which the plan had all logs.
    surveyed_at: &'a Cell<Instant>,
    waiting: Option<Waiting>,
    /// The positions that were last copied, with the offsets of the active side.
    copied: Groups,
}

pub async fn run<S: Source>(session: &Session<'_, S>, from: Side, surveyed_at: &Cell<Instant>) -> Result<()> {
    let mut copy = PositionCopy { session, from, surveyed_at, waiting: None, copied: Groups::new() };
    loop {
        let began = Instant::now();
        let groups = Box::pin(copy.read_active()).await;
        // Reading thousands of groups must not keep the brokers busy.
        let pause = (began.elapsed() * 4).clamp(INTERVAL, INTERVAL_MAX);
        if let Err(error) = Box::pin(async { copy.advance(groups?).await }).await {
            session.board.wait_for(error.context(format!("positions are not copied to {}", from.other().in_words())));
        }
        sleep(pause).await;
    }
}

impl<S: Source> PositionCopy<'_, S> {
    /// Reads the groups whose positions are copied from this side, and publishes their lags.
    async fn read_active(&self) -> Result<Groups> {
        let Self { session, from, .. } = *self;
        let record = session.ledger.record();
        let is_claimed = record.note(notes::CLAIM).is_some();
        if !S::HAS_WAY_BACK || is_claimed || (from == Side::Flotilla && record.groups.is_empty()) {
            return Ok(Groups::new());
        }
        let forget_lags = |_: &_| drop(session.board.group_lags.borrow_mut().remove(&from));
        let mut groups = read(session, from).await.inspect_err(forget_lags)?;
        groups
            .retain(|group, _| Side::active_in(record.group_side(group)) == from && !notes::is_one_way(&record, group));

        let lag = |group: &str, positions: &Positions| {
            let copied = self.copied.get(group)?;
            positions.iter().map(|(partition, at)| Some(at.offset.abs_diff(copied.get(partition)?.offset))).sum()
        };
        let lags = groups.iter().map(|(group, positions)| (group.clone(), lag(group, positions)));
        session.board.group_lags.borrow_mut().insert(from, lags.filter(|(_, lag)| *lag != Some(0)).collect());
        Ok(groups)
    }

    /// Writes the waiting positions once their output is copied. `groups` then become the waiting positions.
    async fn advance(&mut self, groups: Groups) -> Result<()> {
        let Self { session, from, .. } = *self;
        let read_at = Instant::now();
        if groups.is_empty() {
            self.waiting = None;
            return Ok(());
        }
        if let Some((log, _)) = session.plan.behind.iter().find(|(_, side)| **side == from) {
            bail!("the copy of {log} has stopped");
        }

        let mut outcome = Ok(());
        if let Some(waiting) = &mut self.waiting {
            if self.surveyed_at.get() < waiting.read_at || !waiting.is_output_copied(session, from).await? {
                return Ok(());
            }
            let mut ready = std::mem::take(&mut waiting.groups);
            self.waiting = None;
            let updates = prepare(session, from.other(), &ready).await?;
            outcome = write(session, from.other(), &updates).await;
            if outcome.is_ok() {
                ready.retain(|group, _| updates[group].conflict.is_none() && updates[group].ahead.is_none());
                self.copied = ready;
            }
        }

        let partitions = session.plan.partitions(|planned| planned.is_copied_from(from));
        let bounds = all_bounds(session.source, from, &partitions).await?;
        self.waiting = Some(Waiting { groups, read_at, goals: partitions.into_iter().zip(bounds).collect() });
        outcome
    }
}

impl Waiting {
    async fn is_output_copied<S: Source>(&mut self, session: &Session<'_, S>, side: Side) -> Result<bool> {
        let copied = |partition: &Partition| session.board.progress(partition).map(|progress| progress.copied);
        self.goals.retain(|(partition, bounds)| copied(partition) < Some(bounds.end));

        // The records of a transaction that is still open are not the output of work that is done.
        for (partition, Bounds { stable_end, .. }) in &self.goals {
            if self.read_at.elapsed() < TRANSACTION_DELAY || copied(partition) != Some(*stable_end) {
                return Ok(false);
            }
            let bounds = all_bounds(session.source, side, std::slice::from_ref(partition)).await?[0];
            if bounds.stable_end != *stable_end {
                return Ok(false);
            }
            ensure!(
                !session.source.hides_records(side, partition).await?,
                "an open transaction at offset {stable_end} of {partition} hides committed records: let it end"
            );
        }
        Ok(true)
    }
}

/// Deletes the notes of groups that neither side has any longer, so that short-lived groups do not fill the record.
pub async fn forget_deleted_groups<S: Source>(source: &S, ledger: &Ledger) -> Result<()> {
    let record = ledger.record();
    if !S::HAS_WAY_BACK || record.note(notes::CLAIM).is_some() {
        return Ok(());
    }
    let logs = notes::logs(&record).into_keys().collect();
    let mut existing = source.positions(Side::Source, &logs).await?;
    existing.extend(source.positions(Side::Flotilla, &logs).await?);

    let mut keys = Vec::new();
    for log in &logs {
        for group in notes::readers(&record, log, Side::Source).iter().filter(|it| !existing.contains_key(*it)) {
            keys.extend([notes::written_key(log, group), notes::conflict_key(group)]);
        }
    }
    ledger.save(keys.into_iter().map(notes::unset).collect()).await
}

pub async fn read<S: Source>(session: &Session<'_, S>, side: Side) -> Result<Groups> {
    let logs = &session.plan.logs;
    let names = logs.iter().filter(|(_, planned)| planned.state.side != Stage::Returned).map(|(log, _)| log.clone());
    let mut groups = session.source.positions(side, &names.collect()).await?;
    for positions in groups.values_mut() {
        positions.retain(|it, _| logs.get(&it.log).is_some_and(|planned| it.index < planned.log.partitions));
    }
    Ok(groups)
}

/// Translates the positions for side `to`, and looks for conflicts there.
pub async fn prepare<S: Source>(
    session: &Session<'_, S>,
    to: Side,
    groups: &Groups,
) -> Result<BTreeMap<String, Update>> {
    let Session { source, ledger, board, plan, .. } = session;
    let partitions: BTreeSet<&Partition> = groups.values().flat_map(Positions::keys).collect();
    let mut partitions: Vec<Partition> = partitions.into_iter().cloned().collect();
    let mut existing = read(session, to).await?;
    let bounds = all_bounds(*source, to, &partitions).await?;
    let bounds: BTreeMap<_, _> = partitions.iter().cloned().zip(bounds).collect();
    partitions.retain(|partition| plan.logs[&partition.log].state.was_writable);
    let statuses = session.statuses(&partitions).await?;

    let mut updates = BTreeMap::new();
    for (group, positions) in groups {
        let mut update = Update { current: existing.remove(group).unwrap_or_default(), ..Update::default() };
        for (partition, position) in positions {
            let planned = &plan.logs[&partition.log];
            let mut offset = position.offset;
            let is_copied =
                !planned.is_copied_from(to.other()) || board.progress(partition).is_some_and(|it| it.copied >= offset);
            if is_copied && planned.state.copies_back {
                let moved = session.moved(partition, statuses.get(partition))?;
                offset = source.translate(ledger, to, &moved, offset).await?;
            } else if planned.state.was_writable {
                let opened_at = statuses.get(partition).and_then(|status| status.mirror?.opened_at);
                offset = offset.min(opened_at.with_context(|| format!("{partition} is unavailable"))?);
            }
            if is_copied && offset <= bounds[partition].end {
                update.wanted.insert(partition.clone(), Position { offset, ..position.clone() });
            } else {
                update.ahead = Some(partition.clone());
            }
        }

        let mut written: BTreeMap<&str, Written> = BTreeMap::new();
        for (partition, Position { offset, .. }) in &update.current {
            let load = || ledger.note(&notes::written_key(&partition.log, group)).unwrap_or_default();
            let own = written.entry(&partition.log).or_insert_with(load).get(&partition.index);
            // The position of a share group follows the start of the log.
            let start = bounds.get(partition).map_or(0, |bounds| bounds.start);
            let is_own = own.is_some_and(|own| own.iter().any(|own| own == offset || start.max(*own) == *offset));
            if !is_own && update.wanted.get(partition).is_none_or(|wanted| wanted.offset != *offset) {
                update.conflict = Some(format!(
                    "group {group} has also committed in {}, at offset {offset} of {partition}: move it with \
                     --keep-positions source or --keep-positions flotilla",
                    to.in_words()
                ));
            }
        }
        updates.insert(group.clone(), update);
    }
    Ok(updates)
}

/// A group with a conflict keeps its positions. A group that fails does not hold up the others.
pub async fn write<S: Source>(session: &Session<'_, S>, to: Side, updates: &BTreeMap<String, Update>) -> Result<()> {
    let mut changes = Vec::new();
    for (group, update) in updates {
        if let Some(conflict) = &update.conflict {
            changes.push(notes::set(notes::conflict_key(group), conflict));
        } else {
            changes.push(notes::unset(notes::conflict_key(group)));
            changes.extend(written_notes(group, &update.current, &update.wanted));
        }
    }
    session.ledger.save_changed(changes).await?;

    let mut outcome = Ok(());
    for (group, update) in updates.iter().filter(|(_, update)| update.conflict.is_none()) {
        let positions = update.changes();
        let attempt = async {
            ensure!(!session.source.has_members(to, group).await?, "it has members in {}", to.in_words());
            session.source.write_positions(session.ledger, to, group, &positions).await
        };
        if !positions.is_empty() {
            outcome = outcome.and(attempt.await.with_context(|| format!("group {group}")));
        }
    }
    outcome
}

/// Marks both sets of positions as the migration's own.
pub fn written_notes(group: &str, before: &Positions, after: &Positions) -> Vec<NoteChange> {
    let mut logs: BTreeMap<&str, Written> = BTreeMap::new();
    for (partition, Position { offset, .. }) in before.iter().chain(after) {
        logs.entry(&partition.log).or_default().entry(partition.index).or_insert([*offset; 2])[1] = *offset;
    }
    logs.iter().map(|(log, written)| notes::set(notes::written_key(log, group), written)).collect()
}
