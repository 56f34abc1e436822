//! Finds and counts the records that a reader has yet to get.
use std::sync::Arc;

use model::partition::PartitionMachine;
use model::stream::ReaderRef;

use super::ReaderLeader;
use super::table::ReaderFilter;
use crate::delivery::page::PAGE_MAX;
use crate::delivery::proposals::Result;
use crate::rpc::streams::CallError;

/// The records that a reader has yet to get.
pub(super) struct ReaderBacklog {
    pub(super) selection: Arc<ReaderFilter>,
    /// The offsets of the last record of each subject, if some lie ahead.
    pub(super) lasts: Arc<[i64]>,
    pub(super) from: i64,
}

impl ReaderBacklog {
    pub(super) fn lasts(&self) -> &[i64] {
        &self.lasts[self.lasts.partition_point(|last| *last < self.from)..]
    }

    fn present_lasts(&self, machine: &PartitionMachine, count: usize) -> Vec<i64> {
        self.lasts()
            .iter()
            .copied()
            .filter(|last| machine.stream().has(*last, machine.stable_extent()))
            .take(count)
            .collect()
    }

    /// From this offset on, the reader gets every record that matches.
    pub(super) fn rest(&self) -> i64 {
        self.from.max(self.selection.lasts_below)
    }
}

impl ReaderLeader {
    pub(super) async fn unread(&self, which: &ReaderRef) -> Result<ReaderBacklog> {
        let known = self.with_reader(which, |live| (live.selection.clone(), live.next()))?;
        let (selection, from) = known.ok_or(CallError::Retry)?;
        let kept = self.table().lasts.get(which).cloned();
        let lasts: Arc<[i64]> = match kept {
            Some(lasts) => lasts,
            None if from >= selection.lasts_below => Vec::new().into(),
            None => {
                let lasts = self.index.last_of_subjects(&selection.patterns, selection.lasts_below).await?;
                let lasts: Arc<[i64]> = lasts.into();
                self.table().cache_lasts(which.clone(), lasts.clone());
                lasts
            }
        };
        Ok(ReaderBacklog { selection, lasts, from })
    }

    /// The next offsets, up to `count`, and the offset at which the search goes on.
    pub(super) async fn first_unread(&self, unread: &ReaderBacklog, count: usize) -> Result<(Vec<i64>, i64)> {
        let (lasts, extent) =
            self.log.machine(|machine| (unread.present_lasts(machine, count), machine.stable_extent()))?;
        if let Some(next) = lasts.last().map(|last| last + 1) {
            return Ok((lasts, next));
        }
        let span = unread.rest().clamp(extent.start, extent.next)..extent.next;
        let found = self.index.matching(&unread.selection.patterns, span, count, false).await?;
        Ok((found.offsets, if found.rest.is_empty() { extent.next } else { found.rest.start }))
    }

    pub(super) async fn count_unread(&self, unread: &ReaderBacklog) -> Result<u64> {
        let present = self.log.machine(|machine| unread.present_lasts(machine, PAGE_MAX).len())?;
        let lasts = if present < PAGE_MAX { present } else { unread.lasts().len() };
        Ok(lasts as u64 + self.index.count_to_end(&unread.selection.patterns, unread.rest()).await?)
    }
}
