//! Advances idle cursors together. A cursor is *idle* if its filter is known to match none of the records that it has
//! yet to examine, so it can skip them without a search.
//!
//! Each skip rewrites its cursor's rows. If many cursors are idle, their skips are therefore deferred to a periodic
//! *sweep*. Invariant: a skip is never deferred if retention waits for it.
use std::collections::BTreeSet;
use std::time::Duration;

use model::cursor::ackset::Ranges;
use model::partition::{Extent, PartitionMachine};
use model::stream::{CursorRef, RetentionPolicy};
use tokio::time::Instant;

use super::CursorFilters;
use crate::page::PAGE_MAX;
use crate::proposals::Result;

/// Up to this many skips are cheap enough for every maintenance round.
const PROMPT_SKIPS_MAX: usize = 16;
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct IdleCursors {
    pub(crate) cursors: BTreeSet<CursorRef>,
    /// The time until the skips that were deferred or have failed are due.
    pub(crate) until_due: Option<Duration>,
}

struct IdleSkip {
    which: CursorRef,
    filter: Vec<String>,
    ranges: Ranges,
    pins: bool,
}

impl CursorFilters {
    /// Advances all idle cursors now, so that their numbers of unread messages omit the records of other subjects.
    pub(crate) async fn sweep_idle(&self) -> Result<()> {
        self.skip_idle(Duration::ZERO).await.map(drop)
    }

    /// Advances the idle cursors whose skips are due, and returns all idle cursors.
    pub(crate) async fn maintain_idle(&self) -> Result<IdleCursors> {
        let swept = *self.swept.lock().await;
        let delay = self.log.machine(|machine| swept.map_or(Duration::ZERO, |last| until_sweep(last, machine)))?;
        self.skip_idle(delay).await
    }

    /// Commits the skips of the idle cursors, except those that can wait for the sweep after `delay`.
    async fn skip_idle(&self, delay: Duration) -> Result<IdleCursors> {
        let mut swept = self.swept.lock().await;
        Box::pin(self.news.catch_up()).await;
        let (cursors, mut skips) = self.find_idle()?;
        let mut idle = IdleCursors { cursors, until_due: None };
        if skips.len() > PROMPT_SKIPS_MAX && !delay.is_zero() {
            skips.retain(|skip| skip.pins);
            idle.until_due = Some(delay);
        } else {
            *swept = Some(Instant::now());
        }

        // Interest retention is cheapest if cursors skip in the order of their numbers.
        skips.sort_unstable_by_key(|skip| skip.which);
        let mut commits = Vec::new();
        for IdleSkip { which, filter, ranges, .. } in skips {
            commits.push(self.log.proposals.queue_skip(which, filter, ranges));
        }

        for commit in commits {
            if commit.await.is_err() {
                idle.until_due = Some(Duration::ZERO);
            }
        }
        Ok(idle)
    }

    /// Returns the idle cursors, and the skips of those that are behind.
    fn find_idle(&self) -> Result<(BTreeSet<CursorRef>, Vec<IdleSkip>)> {
        let filtered = self.filtered.lock().clone();
        self.log.machine(|machine| {
            let mut idle = BTreeSet::new();
            let mut skips = Vec::new();
            for (which, cursor) in machine.stream().cursors() {
                let Some(unmatched) = self.news.unmatched(which, cursor, machine) else { continue };
                let start = filtered.get(&which).copied().unwrap_or(0).max(machine.log_start());
                if cursor.unread(Extent { start, next: unmatched.start }).next().is_some() {
                    continue;
                }

                idle.insert(which);
                let ranges = Ranges::of(cursor.unread(Extent { start, next: unmatched.end }).take(PAGE_MAX));
                if ranges != Ranges::default() {
                    skips.push(IdleSkip { which, filter: cursor.filter().to_vec(), ranges, pins: cursor.rules().pins });
                }
            }
            (idle, skips)
        })
    }
}

/// Returns the time until the next sweep, given the time of the last one.
fn until_sweep(last: Instant, machine: &PartitionMachine) -> Duration {
    let stream = machine.stream();
    // Without a ledger, a cursor counts every record that is deleted before its skip as lost.
    if stream.limits().retention == RetentionPolicy::Interest || !stream.ledger.head().is_started {
        return Duration::ZERO;
    }
    SWEEP_INTERVAL.saturating_sub(last.elapsed())
}
