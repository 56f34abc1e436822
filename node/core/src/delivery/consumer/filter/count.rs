//! Counts the unread messages that pass a cursor's filter, for reports. Writes nothing, so a sleeping log stays asleep.
//! The counts are remembered, so that a report reads only what has changed, or what the last one had no time for.
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use model::partition::{Extent, PartitionMachine};
use model::stream::{Cursor, CursorRef};
use tokio::time::Instant;

use super::{CursorFilters, needs_filtering};
use crate::delivery::page::PAGE_MAX;
use crate::delivery::proposals::Result;
use crate::delivery::subject_index::Matches;
use crate::rpc::streams::CallError;

/// The matches of one stretch, which is counted anew once one of its messages is taken.
const COUNTED_MAX: usize = 32 << 10;

/// What waits for a cursor with a filter.
pub(crate) struct MatchCount {
    /// The unread messages that are known to pass.
    pub count: u64,
    /// The unread messages for which there was no time.
    pub unfiltered: u64,
    /// The offset of the oldest message that is pending, or known to pass.
    pub oldest: Option<i64>,
}

/// The stretches of a cursor's unread messages that were compared with these patterns, by their first offsets.
pub(super) struct Counted {
    patterns: Vec<String>,
    chunks: BTreeMap<i64, CountedChunk>,
}

/// Some unread messages that follow each other. The count holds for as long as none of them is taken or removed.
#[derive(Clone, Copy)]
struct CountedChunk {
    /// The offset after the last of them.
    end: i64,
    unread: u64,
    matched: u64,
    first_match: Option<i64>,
}

impl CursorFilters {
    /// Takes the time of each read from `budget`, and begins none without.
    pub(crate) async fn count_matches(&self, name: &str, budget: &mut Duration) -> Result<MatchCount> {
        let found = self.log.machine(|machine| {
            let (which, cursor) = machine.stream().cursor(name)?;
            Some((which, cursor.filter().to_vec(), machine.last_stable_offset()))
        })?;
        let (which, patterns, end) = found.ok_or(CallError::Retry)?;
        let filtered = self.position(which).unwrap_or(0);
        let mut known = self.chunks(which, &patterns);

        let mut chunks = BTreeMap::new();
        let mut from = filtered;
        while let Some(first) = self.first_unread(which, from..end)? {
            let chunk = match known.get(&first).copied() {
                Some(chunk) if self.count_unread(which, first..chunk.end)? == chunk.unread => chunk,
                _ if budget.is_zero() => break,
                _ => {
                    let next = known.range(first + 1..).next().map_or(end, |(next, _)| end.min(*next));
                    let began = Instant::now();
                    let read = self.read_chunk(which, &patterns, first..next).await;
                    *budget = budget.saturating_sub(began.elapsed());
                    read?
                }
            };
            from = chunk.end;
            append(&mut chunks, first, chunk);
        }

        let beyond: u64 = chunks.values().map(|chunk| chunk.matched).sum();
        let oldest = [
            self.log.with_cursor(which, |cursor, machine| {
                cursor.oldest_pending(machine.stream(), machine.stable_extent())
            })?,
            self.first_unread(which, 0..filtered)?,
            chunks.values().find_map(|chunk| chunk.first_match),
        ];
        chunks.append(&mut known.split_off(&from));
        self.counted.lock().insert(which, Counted { patterns, chunks });

        Ok(MatchCount {
            count: self.count_unread(which, 0..filtered)? + beyond,
            unfiltered: self.count_unread(which, from..end)?,
            oldest: oldest.into_iter().flatten().min(),
        })
    }

    /// The first unread offsets from `from` on that pass the cursor's filter; `None` if all do.
    pub(crate) async fn peek_matches(&self, name: &str, from: i64, count: usize) -> Result<Option<Vec<i64>>> {
        let found = self.log.machine(|machine| {
            let (which, cursor) =
                machine.stream().cursor(name).filter(|(_, cursor)| needs_filtering(cursor, machine))?;
            Some((which, cursor.filter().to_vec(), machine.last_stable_offset()))
        })?;
        let Some((which, patterns, end)) = found else { return Ok(None) };

        let first = self.first_unread(which, from..end)?.unwrap_or(end);
        let mut offsets = self.index.matching(&patterns, first..end, count, false).await?.offsets;
        self.log.with_cursor(which, |cursor, machine| {
            offsets.retain(|offset| cursor.is_unread(*offset, machine.stable_extent()))
        })?;
        Ok(Some(offsets))
    }

    /// Counts the unread messages at the beginning of `span`.
    async fn read_chunk(&self, which: CursorRef, patterns: &[String], span: Range<i64>) -> Result<CountedChunk> {
        let Matches { mut offsets, rest } = self.index.matching(patterns, span.clone(), COUNTED_MAX, false).await?;
        let end = rest.start.min(span.end);
        self.log.with_cursor(which, |cursor, machine| {
            let extent = machine.stable_extent();
            offsets.retain(|offset| cursor.is_unread(*offset, extent) && machine.stream().has(*offset, extent));
            CountedChunk {
                end,
                unread: unread(cursor, machine, span.start..end).map(|(from, to)| to.abs_diff(from)).sum(),
                matched: offsets.len() as u64,
                first_match: offsets.first().copied(),
            }
        })
    }

    fn chunks(&self, which: CursorRef, patterns: &[String]) -> BTreeMap<i64, CountedChunk> {
        let cache = self.counted.lock();
        let counted = cache.get(&which).filter(|counted| counted.patterns == patterns);
        counted.map(|counted| counted.chunks.clone()).unwrap_or_default()
    }

    fn first_unread(&self, which: CursorRef, span: Range<i64>) -> Result<Option<i64>> {
        self.log.with_cursor(which, |cursor, machine| unread(cursor, machine, span).next().map(|(first, _)| first))
    }

    fn count_unread(&self, which: CursorRef, span: Range<i64>) -> Result<u64> {
        self.log.with_cursor(which, |cursor, machine| {
            unread(cursor, machine, span).map(|(from, to)| to.abs_diff(from)).sum()
        })
    }
}

/// The ranges of `span` that are unread and not removed.
fn unread<'a>(
    cursor: &'a Cursor,
    machine: &'a PartitionMachine,
    span: Range<i64>,
) -> impl Iterator<Item = (i64, i64)> + 'a {
    let within = Extent { start: span.start.max(machine.log_start()), next: span.end };
    cursor.unread(within).flat_map(move |(from, to)| machine.stream().present(from, to))
}

/// Joins short stretches, so that their number grows with the pages of a backlog, and not with the reports about it.
fn append(chunks: &mut BTreeMap<i64, CountedChunk>, first: i64, next: CountedChunk) {
    if let Some(last) = chunks.values_mut().next_back()
        && last.unread + next.unread <= PAGE_MAX as u64
    {
        last.end = next.end;
        last.unread += next.unread;
        last.matched += next.matched;
        last.first_match = last.first_match.or(next.first_match);
    } else {
        chunks.insert(first, next);
    }
}
