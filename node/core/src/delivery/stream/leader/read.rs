//! Reads pages of a log that is led here, forwards and backwards. Removed records are left out.
use std::ops::Range;

use model::subject;

use crate::delivery::dispatch::stream_calls::{Result, seen};
use crate::delivery::page::{Fetched, PAGE_BYTES, PAGE_MAX};
use crate::delivery::subject_index::Matches;
use crate::delivery::{Cursors, Handle, Page, RangeBound, ReadRange, ReadWatermark};
use crate::rpc::streams::CallError;

/// The records of one search. Each may lie far from the others, and cost a read of its own.
const FOUND_MAX: usize = 1_024;

impl Handle {
    /// A start behind an open transaction is located at the last stable offset. If that transaction ends during the
    /// read, the span must not reach the records before the start that was asked for.
    fn end_as_seen(&self, end: i64, seen: ReadWatermark) -> Result<i64> {
        self.machine(|machine| if machine.has_transactions() { end.min(seen.next) } else { end })
    }
}

impl Cursors {
    pub(crate) async fn read_here(&self, handle: &Handle, span: ReadRange) -> Result<Page> {
        if span.confirmed {
            handle.confirm().await?;
        }
        // Whatever is appended from here on wakes the reader.
        let seen = handle.machine(seen)?;
        let from = self.locate(handle, span.from).await?;
        let to = handle.end_as_seen(self.locate(handle, span.to).await?, seen)?.max(from);

        let count = span.count.min(PAGE_MAX);
        let (entries, rest) = match span.backwards {
            false => {
                let Fetched { entries, stopped_at } = self.first_of(handle, from..to, count).await?;
                (entries, stopped_at.unwrap_or(to)..to)
            }
            true => {
                let Fetched { entries, stopped_at } = self.last_of(handle, from..to, count).await?;
                (entries, from..stopped_at.unwrap_or(from))
            }
        };

        if let Some(last) = entries.last() {
            handle.of_named.cache().note_end(last.position);
        }
        let left = handle.machine(|machine| machine.stream().count(rest.start.max(machine.log_start()), rest.end))?;
        Ok(Page { entries, rest, left, seen })
    }

    pub(crate) async fn search_here(&self, handle: &Handle, span: ReadRange, pattern: &str) -> Result<Page> {
        if pattern == subject::REST {
            return self.read_here(handle, span).await;
        }
        if span.confirmed {
            handle.confirm().await?;
        }
        let seen = handle.machine(seen)?;
        // The end is open, or a key whose record is just being replaced would seem to have none.
        let end = if span.to == RangeBound::END { i64::MAX } else { self.locate(handle, span.to).await? };
        let within = self.locate(handle, span.from).await?..handle.end_as_seen(end, seen)?;
        let count = span.count.clamp(1, FOUND_MAX);
        let Matches { mut offsets, mut rest } =
            self.matching(handle, &[pattern.to_owned()], within, count, span.backwards).await?;

        let mut fetched = self.entries(&handle.local, &offsets, PAGE_BYTES).await?;
        // The log can only be read forwards, so fewer records are tried until they fit into one page.
        while span.backwards && fetched.stopped_at.is_some() {
            offsets.drain(..offsets.len() - fetched.entries.len().min(offsets.len() / 2).max(1));
            rest.end = offsets[0];
            fetched = self.entries(&handle.local, &offsets, PAGE_BYTES).await?;
        }
        let Fetched { entries, stopped_at } = fetched;
        rest.start = stopped_at.unwrap_or(rest.start);

        // The successor of a key's record that was replaced during the read must not be missed.
        let misses_key = stopped_at.is_none() && entries.len() < offsets.len() && !subject::has_wildcard(pattern);
        if misses_key && handle.machine(|machine| machine.stream().limits().is_indexed)? {
            return Err(CallError::Retry);
        }
        Ok(Page { entries, left: rest.end.abs_diff(rest.start), rest, seen })
    }

    async fn first_of(&self, handle: &Handle, range: Range<i64>, count: usize) -> Result<Fetched> {
        let mut wanted: Vec<i64> = handle.machine(|machine| {
            machine.stream().present(range.start, range.end).flat_map(|(from, to)| from..to).take(count + 1).collect()
        })?;
        let beyond = if wanted.len() > count { wanted.pop() } else { None };

        let fetched = self.entries(&handle.local, &wanted, PAGE_BYTES).await?;
        Ok(Fetched { stopped_at: fetched.stopped_at.or(beyond), ..fetched })
    }

    /// The records ascend, and the read stops at the offset of the earliest. The log can only be read forwards, so
    /// fewer records are tried until they fit into one page.
    async fn last_of(&self, handle: &Handle, range: Range<i64>, mut count: usize) -> Result<Fetched> {
        loop {
            let first = handle
                .machine(|machine| machine.stream().back_from(range.end, count as u64, machine.stable_extent()))?;
            let first = first.clamp(range.start, range.end);
            let Fetched { entries, stopped_at } = self.first_of(handle, first..range.end, count).await?;
            if stopped_at.is_none() {
                return Ok(Fetched { entries, stopped_at: Some(first) });
            }
            count = entries.len().min(count / 2).max(1);
        }
    }

    pub(crate) async fn fetch_here(&self, handle: &Handle, offsets: &[i64]) -> Result<Page> {
        let Fetched { entries, stopped_at } = self.entries(&handle.local, offsets, PAGE_BYTES).await?;
        Ok(Page { entries, rest: stopped_at.unwrap_or(i64::MAX)..i64::MAX, left: 0, seen: handle.machine(seen)? })
    }
}
