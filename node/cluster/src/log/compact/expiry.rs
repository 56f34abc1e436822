//! Drops the expired tombstones of idle logs, which no write brings to another pass. A tombstone holds the erased key.
//!
//! The pass rewrites the whole log, so only a topic with `max.compaction.lag.ms` gets it. The pass starts half of that
//! lag after the first expiry, and so also drops the tombstones that expire meanwhile.
//!
//! Invariant: a leader rewrites an idle log at most once for each horizon, even if the pass cannot drop a tombstone.
//! The horizons are stored only with the batches, so a new leader reads the log once to find them.
use std::collections::BTreeMap;

use model::GroupId;
use model::compaction::{self, Rules, Work};
use model::partition::PartitionMachine;
use node_base::router::LocalPartition;
use tokio::time::Instant;

use super::copies::Copies;
use super::pass::{Outcome, Pass};
use super::selection::Task;
use super::{check_interval, may_compact, report, rules_with_lag};
use crate::log::Log;

/// The result of reading an idle log.
#[derive(Clone, Copy)]
struct Scan {
    /// The log's end offset.
    end: i64,
    /// When the next tombstone expires.
    horizon_ms: Option<i64>,
}

#[derive(Default)]
pub(super) struct Expiry {
    scans: BTreeMap<GroupId, Scan>,
}

impl Expiry {
    /// Runs the passes that are due. Starts none after one check interval, so that other passes get their turn.
    pub(super) async fn run(&mut self, log: &Log, copies: &mut Copies) {
        let until = Instant::now() + check_interval(log);
        let earlier = std::mem::take(&mut self.scans);
        for local in log.router.locals() {
            if !may_compact(&local) {
                continue;
            }
            let Some(rules) = rules_with_lag(log, &local, log.clock.wall_ms()) else { continue };
            let Some(work) = local.raft().partition(idle_work).flatten() else { continue };

            let mut scan = earlier.get(&local.group()).copied().filter(|scan| scan.end == work.end);
            if Instant::now() < until && !copies.delay_pass(log, &local) {
                scan = drop_if_due(log, &local, rules, work, scan).await;
            }
            if let Some(scan) = scan {
                self.scans.insert(local.group(), scan);
            }
        }
    }
}

/// The whole log, if all of it is compacted. Any other log gets an ordinary pass within the maximum lag.
fn idle_work(machine: &PartitionMachine) -> Option<Work> {
    compaction::compacted(machine).filter(|work| work.end == machine.next_offset())
}

/// Rewrites the log if a tombstone is due. Returns what is known of the log afterwards; `None` after a failed read.
async fn drop_if_due(log: &Log, local: &LocalPartition, rules: Rules, work: Work, known: Option<Scan>) -> Option<Scan> {
    let mut pass = Pass::new(log, local, Task::Newest(rules), work, None);
    let scan = match known {
        Some(scan) => scan,
        None => Scan { end: work.end, horizon_ms: pass.next_horizon(i64::MIN).await.ok()? },
    };

    let now_ms = log.clock.wall_ms();
    let is_due = scan.horizon_ms.is_some_and(|horizon_ms| now_ms.saturating_sub(horizon_ms) >= rules.lag_ms_max / 2);
    if !is_due || log.lacks_space(local).is_some() {
        return Some(scan);
    }

    let outcome = pass.drop_expired().await;
    report(log, local, work.end, &outcome);
    match outcome {
        Outcome::Finished { .. } => Some(Scan { end: work.end, horizon_ms: pass.next_horizon(now_ms).await.ok()? }),
        Outcome::NotWorth | Outcome::Abandoned(_) => Some(scan),
    }
}
