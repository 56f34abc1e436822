//! Keeps the index of one replica up with its applied log: adds stretches, and drops what the log has dropped.
//! The only writer of the index. Proposes nothing, so a sleeping log stays asleep; an idle one costs no timer.
//! Invariant: the reach is published after its rows can be read, and never passes a present record that they lack.
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use model::planted::{self, Bug};
use storage::DerivedChange;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::query::{Hits, Query, Subjects, WANTED_MAX};
use super::{Result, SubjectIndex, rows};
use crate::rpc::streams::CallError;

/// The least time between two rounds, and the delay after a failed one.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The end of the log is indexed once it has so many offsets, or so many bytes. Until then each search scans it.
const TAIL_OFFSETS: i64 = 256;
const TAIL_BYTES: u64 = 1 << 20;

/// The work on one index. Each range holds the offsets that are left to do.
#[derive(Default)]
struct Progress {
    /// Begins at the reach.
    unindexed: Range<i64>,
    /// Below the log start.
    trimmed: Range<i64>,
    /// Below the end of the last compaction.
    compacted: Range<i64>,
    /// The Raft index at which the log had the end of `unindexed`.
    applied: u64,
    is_open: bool,
}

impl SubjectIndex {
    /// Never returns. `turns` is shared by the node's replicas, and bounds the stretches in its memory.
    pub(crate) async fn run_indexer(&self, turns: Arc<Semaphore>) {
        if !self.log.queue.kind().has_subjects() {
            return std::future::pending().await;
        }

        let mut news = self.log.local.news();
        let mut progress = Progress::default();
        loop {
            if Box::pin(self.index_round(&turns, &mut progress)).await.is_ok() {
                sleep(ROUND_INTERVAL).await;
                let _open_while_the_handle_lives = news.changed().await;
            } else {
                sleep(RETRY_DELAY).await;
            }
        }
    }

    async fn index_round(&self, turns: &Semaphore, progress: &mut Progress) -> Result<()> {
        if !progress.is_open {
            progress.unindexed.start = self.open_index().await?;
            progress.is_open = true;
        }
        self.plan_index(progress)?;

        let Progress { unindexed, trimmed, compacted, .. } = progress;
        while !(Range::is_empty(unindexed) && Range::is_empty(trimmed) && Range::is_empty(compacted)) {
            let _turn = turns.acquire().await;
            self.prune_chunk(trimmed).await?;
            self.prune_chunk(compacted).await?;
            self.add_chunk(unindexed).await?;
        }
        Ok(())
    }

    /// Returns how far the stored index reaches, after deleting that of an earlier replica.
    async fn open_index(&self) -> Result<i64> {
        // The loop before this one may have left a write in the queue.
        self.change_index(DerivedChange::Rows(Vec::new())).await?;

        let replica = self.log.local.raft().replica();
        let stored =
            self.log.context.reader.derived(self.log.local.group(), move |stored| rows::reach(stored, replica)).await;
        let Some(reach) = stored.map_err(|_| CallError::Retry)? else {
            return self.change_index(DerivedChange::Clear).await.map(|()| 0);
        };
        self.index_reach.store(reach, Ordering::Release);
        Ok(reach)
    }

    fn plan_index(&self, progress: &mut Progress) -> Result<()> {
        let group = self.log.local.group();
        let indexed_bytes = self.log.context.reader.group_bytes_upto(group, progress.applied);
        let tail_bytes = self.log.context.reader.group_bytes(group).saturating_sub(indexed_bytes);
        let is_large = tail_bytes >= TAIL_BYTES.min(self.log.local.raft().segment().bytes);

        self.log.machine(|machine| {
            // A loading log gets its records later, under offsets that it has already.
            if machine.stream().is_loading() {
                return;
            }
            let reach = progress.unindexed.start;
            let tail = machine.next_offset() - reach.max(machine.log_start());
            if tail >= TAIL_OFFSETS || (tail > 0 && is_large) {
                progress.unindexed.end = machine.next_offset();
                progress.applied = machine.applied().0;
            }

            progress.trimmed.end = machine.log_start().min(reach);
            let clean_end = machine.clean().end.min(reach);
            if progress.compacted.is_empty() && progress.compacted.end < clean_end {
                progress.compacted = progress.trimmed.end..clean_end;
            }
        })
    }

    /// Indexes the beginning of `span`, and takes it off.
    async fn add_chunk(&self, span: &mut Range<i64>) -> Result<()> {
        if Range::is_empty(span) {
            return Ok(());
        }
        if self.log.context.is_disk_low() {
            return Err(CallError::Retry);
        }

        let query = Query { patterns: Arc::default(), span: span.clone(), wanted: WANTED_MAX, backwards: false };
        let mut hits = self.scan_hits(query).await?;
        let end = hits.seen.end;
        if planted::is(Bug::StretchCutShort) {
            hits.seen.end -= 1;
        }
        let subjects = self.log.machine(|machine| hits.present(machine))?;

        let mut added = rows::replace(end, &Subjects::new(), &subjects);
        added.push(rows::head(self.log.local.raft().replica(), end));
        self.change_index(DerivedChange::Rows(added)).await?;
        self.index_reach.store(end, Ordering::Release);
        span.start = end;
        Ok(())
    }

    /// Drops the removed records of the first stretch that ends in `span`, and takes it off.
    async fn prune_chunk(&self, span: &mut Range<i64>) -> Result<()> {
        if Range::is_empty(span) {
            return Ok(());
        }
        let left = span.clone();
        let storage = &self.log.context.reader;
        let first = storage.derived(self.log.local.group(), move |stored| rows::first_chunk(stored, left)).await;
        let Some((end, old)) = first.map_err(|_| CallError::Retry)? else {
            span.start = span.end;
            return Ok(());
        };

        let start = old.iter().filter_map(|(_, offsets)| offsets.first().copied()).min().unwrap_or(end);
        let kept = self.log.machine(|machine| Hits { subjects: old.clone(), seen: start..end }.present(machine))?;
        if kept != old {
            self.change_index(DerivedChange::Rows(rows::replace(end, &old, &kept))).await?;
        }
        span.start = end;
        Ok(())
    }

    /// A replica leaves the router before it is destroyed, and must get no row afterwards.
    async fn change_index(&self, change: DerivedChange) -> Result<()> {
        let routed = self.log.context.router.local(self.log.local.group());
        if !routed.is_some_and(|local| Arc::ptr_eq(&local, &self.log.local)) {
            return Err(CallError::Retry);
        }
        self.log.local.raft().change_derived(change).await.map_err(|_| CallError::Retry)
    }
}
