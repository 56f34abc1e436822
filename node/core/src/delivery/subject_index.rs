//! Finds a log's records by their subjects (ADR 029). Each replica of a JetStream stream keeps an index on its disk;
//! what lies beyond the index, and every other log, is scanned.
//! Invariants: the index changes no result, only its cost; every result is checked against the records present.
mod build;
mod lookup;
mod query;
mod rows;
mod scan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use model::partition::PartitionMachine;
use model::stream::{StreamRefusal, StreamView};

use self::query::{Hits, Query, Subjects, WANTED_MAX};
use crate::config::log_targets;
use crate::delivery::page::PAGE_MAX;
use crate::delivery::proposals::Result;
use crate::delivery::served_log::ServedLog;
use crate::rpc::streams::{CallError, SubjectCount, SubjectCounts};

/// The looks of one call that does bounded work.
const LOOKS_MAX: usize = 8;
/// The memory for the subjects of one call, each with `SUBJECT_BYTES` besides its name: about a million.
const SUBJECTS_BYTES_MAX: usize = 64 << 20;
const SUBJECT_BYTES: usize = 48;
/// The records of a stream whose subjects are counted for each description of it.
const TOTALLED_MAX: u64 = 16 << 10;
/// How often a count follows records that are replaced while it runs.
const RECOUNTS_MAX: usize = 8;

pub(crate) struct Matches {
    /// Ascending.
    pub offsets: Vec<i64>,
    /// The part of the span that was not looked at. It lies within the log.
    pub rest: Range<i64>,
}

/// Builds and searches the subject index of one replica.
pub(crate) struct SubjectIndex {
    log: Arc<ServedLog>,
    /// The offset below which this replica's index of subjects has every record.
    index_reach: AtomicI64,
}

impl SubjectIndex {
    pub(crate) fn new(log: Arc<ServedLog>) -> Self {
        Self { log, index_reach: AtomicI64::new(0) }
    }

    /// The first or the last `count` committed records of `span` that match one of the patterns; without patterns all
    /// match. The work is bounded, so there may be fewer, or none, although some are left.
    pub(crate) async fn matching(
        &self,
        patterns: &[String],
        span: Range<i64>,
        count: usize,
        backwards: bool,
    ) -> Result<Matches> {
        let mut query = Query { patterns: patterns.into(), span, wanted: count.clamp(1, WANTED_MAX), backwards };
        // Only a read of the log tells markers and aborted records from messages.
        let is_plain =
            self.log.machine(|machine| machine.markers_end() <= query.span.start.max(machine.log_start()))?;
        if query.matches_all() && is_plain {
            let offsets = self.log.machine(|machine| query.take_present(machine, count))?;
            return Ok(Matches { offsets, rest: query.span });
        }

        let mut offsets: Vec<i64> = Vec::new();
        for _ in 0..LOOKS_MAX {
            let subjects = self.look_once(&mut query).await?;
            offsets.extend(subjects.into_iter().flat_map(|(_, offsets)| offsets));
            if offsets.len() >= count || query.span.is_empty() {
                break;
            }
            query.widen();
        }

        offsets.sort_unstable();
        let mut rest = query.span;
        let surplus = offsets.len().saturating_sub(count);
        if surplus > 0 && backwards {
            rest.end = offsets[surplus - 1] + 1;
            offsets.drain(..surplus);
        } else if surplus > 0 {
            rest.start = offsets[count];
            offsets.truncate(count);
        }
        Ok(Matches { offsets, rest })
    }

    /// How many records of `span` match. Where that is costly, an upper bound that is 0 exactly if none does.
    pub(crate) async fn count_matching(&self, patterns: &[String], span: Range<i64>) -> Result<u64> {
        let mut query = Query { patterns: patterns.into(), span, wanted: WANTED_MAX, backwards: false };
        let mut count = 0;
        let mut looks = 0;
        while !query.matches_all() && !query.span.is_empty() && (count == 0 || looks < LOOKS_MAX) {
            let subjects = self.look_once(&mut query).await?;
            count += subjects.iter().map(|(_, offsets)| offsets.len() as u64).sum::<u64>();
            looks += 1;
        }
        self.log.machine(|machine| {
            query.clamp(machine);
            count + machine.stream().count(query.span.start, query.span.end)
        })
    }

    /// Counts the matching records from an offset on; beyond a page of them, all records. A listing of keys ends at 0,
    /// so a record that is replaced during the count has its successor counted.
    pub(crate) async fn count_to_end(&self, patterns: &[String], mut from: i64) -> Result<u64> {
        for _ in 0..RECOUNTS_MAX {
            let present = |machine: &PartitionMachine, end: i64| {
                machine.stream().count(from.max(machine.log_start()).min(end), end)
            };
            let (extent, before) = self
                .log
                .machine(|machine| (machine.stable_extent(), present(machine, machine.last_stable_offset())))?;
            if before == 0 || (patterns.is_empty() && !self.log.machine(PartitionMachine::has_transactions)?) {
                return Ok(before);
            }

            let found = self.matching(patterns, from..extent.next, PAGE_MAX, false).await?;
            let further = self.count_matching(if found.offsets.is_empty() { patterns } else { &[] }, found.rest);
            let count = found.offsets.len() as u64 + further.await?;
            if count > 0 || self.log.machine(|machine| present(machine, extent.next))? == before {
                return Ok(count);
            }
            from = extent.next;
        }
        Ok(0)
    }

    /// The last offset below `end` of each subject that matches, ascending. Refuses more subjects than a cursor could
    /// hold messages.
    pub(crate) async fn last_of_subjects(&self, patterns: &[String], end: i64) -> Result<Vec<i64>> {
        let mut query = Query { patterns: patterns.into(), span: 0..end, wanted: 1, backwards: true };
        let mut lasts: BTreeMap<String, i64> = BTreeMap::new();
        let mut bytes = 0;
        while !query.span.is_empty() {
            for (subject, offsets) in self.look_once(&mut query).await? {
                let last = lasts.entry(subject).or_insert_with_key(|subject| {
                    bytes += SUBJECT_BYTES + subject.len();
                    0
                });
                *last = offsets.into_iter().fold(*last, i64::max);
            }
            if bytes > SUBJECTS_BYTES_MAX {
                return Err(StreamRefusal::CursorFull.into());
            }
            if query.is_literal() && patterns.iter().all(|pattern| lasts.contains_key(pattern)) {
                break;
            }
            query.widen();
        }

        let mut offsets: Vec<i64> = lasts.into_values().collect();
        offsets.sort_unstable();
        Ok(offsets)
    }

    /// Counts the matching subjects at the beginning of `span`.
    pub(crate) async fn count_subjects(&self, patterns: &[String], span: Range<i64>) -> Result<SubjectCounts> {
        let mut query = Query { patterns: patterns.into(), span, wanted: WANTED_MAX, backwards: false };
        let mut subjects: BTreeMap<String, SubjectCount> = BTreeMap::new();
        for (subject, offsets) in self.look_once(&mut query).await? {
            let found = SubjectCount { count: offsets.len() as u64, last: offsets.last().copied().unwrap_or(0) };
            subjects.entry(subject).or_default().merge(found);
        }
        Ok(SubjectCounts { subjects, rest: query.span })
    }

    /// The number of subjects in a JetStream stream, if that is cheap.
    pub(crate) async fn subject_total(&self, view: StreamView) -> Option<u64> {
        if view.length > TOTALLED_MAX || !self.log.queue.kind().has_subjects() {
            return None;
        }
        let span = view.start..view.next;
        let mut query = Query { patterns: Arc::default(), span, wanted: WANTED_MAX, backwards: false };
        let mut subjects = BTreeSet::new();
        for _ in 0..LOOKS_MAX {
            let found = self.look_once(&mut query).await.ok()?;
            subjects.extend(found.into_iter().map(|(subject, _)| subject));
            if query.span.is_empty() {
                return Some(subjects.len() as u64);
            }
        }
        None
    }

    /// Takes a bounded part off the query's span, and returns all matches in that part.
    async fn look_once(&self, query: &mut Query) -> Result<Subjects> {
        let in_memory = self.log.machine(|machine| {
            // A loading log gets its records later, under offsets that it has already.
            if machine.stream().is_loading() {
                return Err(CallError::Retry);
            }
            query.clamp(machine);
            Ok(query.in_memory(machine).map(|hits| query.advance(hits, machine)))
        })??;
        if let Some(subjects) = in_memory {
            return Ok(subjects);
        }

        let hits = Box::pin(self.read_hits(query.clone())).await?;
        self.log.machine(|machine| query.advance(hits, machine))
    }

    async fn read_hits(&self, mut query: Query) -> Result<Hits> {
        let reach = self.index_reach.load(Ordering::Acquire);
        let is_indexed = if query.backwards { query.span.end <= reach } else { query.span.start < reach };
        if !is_indexed {
            query.span.start = query.span.start.max(reach);
            return self.scan_hits(query).await;
        }

        query.span.end = query.span.end.min(reach);
        let replica = self.log.local.raft().replica();
        let asked = query.clone();
        let storage = &self.log.context.reader;
        match storage.derived(self.log.local.group(), move |stored| lookup::find(stored, replica, &asked)).await {
            Ok(hits) => Ok(hits),
            Err(error) => {
                let group = self.log.local.group().0;
                tracing::debug!(target: log_targets::SUBJECT_INDEX, group, %error, "failed to read the subject index");
                self.scan_hits(query).await
            }
        }
    }
}
