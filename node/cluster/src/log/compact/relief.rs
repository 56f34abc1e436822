//! Compacts the logs that are short of space, so that deleting their data lets writes resume.
//!
//! Ordinary compaction waits for a full segment and for much garbage, and a stopped log gets neither. Near a disk quota
//! or during a disk alarm, a pass therefore reaches the end of the log, and `pressure` says how much it must free. The
//! smallest logs go first, because a pass over a large log takes hours.
//!
//! Invariant: a log is read again only if it has changed, if its tombstones have expired, if the pressure allows a
//! larger pass, or if the last pass was interrupted. A new leader knows no earlier pass, and reads the log once more.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::GroupId;
use model::compaction::{self, Work};
use model::limits::SPARSE_BYTES;
use model::partition::{Mark, PartitionMachine};
use node_base::router::LocalPartition;
use tokio::time::Instant;

use super::pass::Outcome;
use super::pressure::{Cause, Pressure, Shortage};
use super::selection::Task;
use super::{Job, may_compact, share_pins_for};
use crate::log::Log;

/// A log is tried again once the bytes that a pass may leave have grown by this part of the log.
const GROWTH_PART: u64 = 16;

/// A pass that may free enough.
struct Plan {
    work: Work,
    /// A number that changes whenever the pass could drop further records.
    deletions: i64,
}

/// The last pass over a log, whether or not it moved anything.
struct Attempt {
    deletions: i64,
    /// The most bytes that the pass was allowed to leave, or the fewer bytes that it left.
    left_max: u64,
    /// A pass that did not finish is followed by a pause of the same length.
    paused_until: Instant,
    /// When all tombstones that had a horizon after the pass have expired, unless the pass has seen that time.
    expiry_ms: Option<i64>,
}

impl Attempt {
    fn is_outdated(&self, plan: &Plan, pressure: Pressure, now_ms: i64) -> bool {
        let bytes = plan.work.bytes();
        let has_grown = pressure.left_max(bytes) > self.left_max + bytes / GROWTH_PART;
        let has_new_garbage = plan.deletions != self.deletions || self.has_expired(now_ms);
        Instant::now() >= self.paused_until && (has_grown || (has_new_garbage && pressure.cause.stops_writes()))
    }

    fn has_expired(&self, now_ms: i64) -> bool {
        self.expiry_ms.is_some_and(|expiry_ms| expiry_ms <= now_ms)
    }
}

/// A log can need two kinds of pass: one for the records that cursors hold back, and one for the others.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct AttemptKey {
    group: GroupId,
    is_held_back: bool,
}

#[derive(Default)]
pub(super) struct Relief {
    attempts: BTreeMap<AttemptKey, Attempt>,
}

impl Relief {
    /// Runs the passes that are due. `trims` has the offset of each trim that unsettled messages have stopped.
    pub(super) async fn run(&mut self, log: &Log, trims: &BTreeMap<GroupId, i64>) {
        let mut shortage = Shortage::now(log);
        if shortage.is_empty() && self.attempts.is_empty() {
            return;
        }
        let mut locals = log.router.locals();
        locals.retain(|local| may_compact(local));
        let led: BTreeSet<GroupId> = locals.iter().map(|local| local.group()).collect();
        self.attempts.retain(|key, _| led.contains(&key.group));

        locals.sort_by_cached_key(|local| local.raft().partition(|machine| machine.size_bytes()));
        for local in locals {
            let Some(pressure) = shortage.pressure_on(log, &local) else { continue };
            let tasks = match log.compaction_of(&local) {
                Some(rules) => vec![Task::Newest(rules)],
                None => vec![Task::Needed, Task::Present],
            };
            for task in tasks {
                let trimmed = trims.get(&local.group()).copied();
                if let Some(plan) = plan_pass(log, &local, task, pressure, trimmed)
                    && self.attempt(log, &local, task, pressure, plan).await
                {
                    shortage = Shortage::now(log);
                }
            }
        }
    }

    /// Call this after an ordinary pass has changed the log.
    pub(super) fn forget(&mut self, group: GroupId) {
        for is_held_back in [true, false] {
            self.attempts.remove(&AttemptKey { group, is_held_back });
        }
    }

    /// Runs the pass unless it would repeat the last attempt. Returns whether it ran.
    async fn attempt(
        &mut self,
        log: &Log,
        local: &Arc<LocalPartition>,
        task: Task,
        pressure: Pressure,
        plan: Plan,
    ) -> bool {
        let key = AttemptKey { group: local.group(), is_held_back: matches!(task, Task::Needed) };
        let began_ms = log.clock.wall_ms();
        if !may_compact(local)
            || self.attempts.get(&key).is_some_and(|last| !last.is_outdated(&plan, pressure, began_ms))
        {
            return false;
        }
        let Plan { work, deletions } = plan;
        let Some(log_bytes) = local.raft().partition(|machine| machine.state().log_bytes) else { return false };
        let job = Job { local: local.clone(), task, work, log_bytes, is_urgent: true };
        if key.is_held_back {
            let pins = share_pins_for(log, std::slice::from_ref(&job)).await;
            if !pins.are_in_place(&log.image(), local) {
                return false;
            }
        }

        let began = Instant::now();
        let outcome = log.pass(job, Some(pressure)).await;
        let had_expired = self.attempts.remove(&key).is_some_and(|last| last.has_expired(began_ms));
        let expiry_ms = match task {
            Task::Newest(rules) => Some(log.clock.stamp_ms().saturating_add(rules.tombstone_ms)),
            Task::Needed | Task::Present => None,
        };
        let left_max = pressure.left_max(work.bytes());
        let is_complete = local.raft().partition(|machine| machine.clean().end >= work.end) == Some(true);
        let paused_until = Instant::now() + began.elapsed();

        let attempt = match outcome {
            Outcome::NotWorth => {
                Attempt { deletions, left_max, paused_until, expiry_ms: expiry_ms.filter(|_| !had_expired) }
            }
            Outcome::Finished { moved, .. } if is_complete => {
                Attempt { deletions, left_max: left_max.min(moved), paused_until: Instant::now(), expiry_ms }
            }
            Outcome::Finished { .. } => return true,
            // These values make the attempt outdated after its pause.
            Outcome::Abandoned(_) => Attempt { deletions: -1, left_max: 0, paused_until, expiry_ms },
        };
        self.attempts.insert(key, attempt);
        true
    }
}

/// Plans a pass as if the segment were closed. `None` if the log's state shows that the pass cannot free enough.
fn plan_pass(log: &Log, local: &LocalPartition, task: Task, pressure: Pressure, trimmed: Option<i64>) -> Option<Plan> {
    let now_ms = log.clock.wall_ms();
    let retention = log.of_topic(local, |image, topic| log.policies.retention(image, topic, Some(log.node_id())))?;
    let planned = local.raft().with_marks(|machine, marks| {
        let end = Mark::of(machine.state(), now_ms);
        let closed = marks.iter().chain([&end]);
        match task {
            Task::Newest(rules) => {
                let work = rules.work(now_ms, machine, closed).or_else(|| compaction::compacted(machine))?;
                Some(Plan { work, deletions: work.end })
            }
            Task::Needed => {
                let expired = retention.expired(now_ms, machine, marks.iter()).max(trimmed)?;
                let (mark, left) = compaction::held_back(expired, machine, closed)?;
                let plan = plan_keeping(machine, &mark, machine.needed_in(machine.log_start(), mark.next_offset));
                (left <= pressure.left_max(plan.work.bytes())).then_some(plan)
            }
            Task::Present => {
                let (mark, left) = compaction::present(machine, closed)?;
                let present = machine.stream().count(machine.log_start(), mark.next_offset);
                let plan = plan_keeping(machine, &mark, present);
                // The estimate takes all records to be of one size, but a few removed records may be most of the bytes.
                let must_measure = pressure.cause.stops_writes() && plan.deletions > machine.log_start();
                (must_measure || left <= pressure.left_max(plan.work.bytes())).then_some(plan)
            }
        }
    });

    // A checkpoint can cost as much disk space as a tiny log frees, but it does not count toward a quota.
    planned.flatten().filter(|plan| plan.work.bytes() >= SPARSE_BYTES || pressure.cause == Cause::QuotaReached)
}

/// A pass up to `mark` that keeps `count` records. Its `deletions` are all other offsets, from 0 on.
fn plan_keeping(machine: &PartitionMachine, mark: &Mark, count: u64) -> Plan {
    Plan { work: compaction::retained_upto(machine, mark), deletions: mark.next_offset.saturating_sub_unsigned(count) }
}
