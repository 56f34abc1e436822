//! Reads pages of a log that is led here, forwards and backwards. Removed records are left out.
use std::ops::Range;

use model::subject;

use super::StreamLeader;
use crate::delivery::page::{Fetched, PAGE_BYTES, PAGE_MAX};
use crate::delivery::proposals::Result;
use crate::delivery::served_log::seen;
use crate::delivery::subject_index::Matches;
use crate::delivery::{Page, RangeBound, ReadRange, ReadWatermark};
use crate::rpc::streams::CallError;

/// The records of one search. Each may lie far from the others, and cost a read of its own.
const FOUND_MAX: usize = 1_024;

impl StreamLeader {
    pub(crate) async fn read(&self, span: ReadRange) -> Result<Page> {
        if span.confirmed {
            self.log.confirm().await?;
        }
        // Whatever is appended from here on wakes the reader.
        let seen = self.log.machine(seen)?;
        let from = self.locate(span.from).await?;
        let to = self.end_as_seen(self.locate(span.to).await?, seen)?.max(from);

        let count = span.count.min(PAGE_MAX);
        let (entries, rest) = match span.backwards {
            false => {
                let Fetched { entries, stopped_at } = self.first_of(from..to, count).await?;
                (entries, stopped_at.unwrap_or(to)..to)
            }
            true => {
                let Fetched { entries, stopped_at } = self.last_of(from..to, count).await?;
                (entries, from..stopped_at.unwrap_or(from))
            }
        };

        if let Some(last) = entries.last() {
            self.cache.lock().note_end(last.position);
        }
        let left = self.log.machine(|machine| machine.stream().count(rest.start.max(machine.log_start()), rest.end))?;
        Ok(Page { entries, rest, left, seen })
    }

    pub(crate) async fn search(&self, span: ReadRange, pattern: &str) -> Result<Page> {
        if pattern == subject::REST {
            return self.read(span).await;
        }
        if span.confirmed {
            self.log.confirm().await?;
        }
        let seen = self.log.machine(seen)?;
        // The end is open, or a key whose record is just being replaced would seem to have none.
        let end = if span.to == RangeBound::END { i64::MAX } else { self.locate(span.to).await? };
        let within = self.locate(span.from).await?..self.end_as_seen(end, seen)?;
        let count = span.count.clamp(1, FOUND_MAX);
        let Matches { mut offsets, mut rest } =
            self.index.matching(&[pattern.to_owned()], within, count, span.backwards).await?;

        let mut fetched = self.log.entries(&offsets, PAGE_BYTES).await?;
        // The log can only be read forwards, so fewer records are tried until they fit into one page.
        while span.backwards && fetched.stopped_at.is_some() {
            offsets.drain(..offsets.len() - fetched.entries.len().min(offsets.len() / 2).max(1));
            rest.end = offsets[0];
            fetched = self.log.entries(&offsets, PAGE_BYTES).await?;
        }
        let Fetched { entries, stopped_at } = fetched;
        rest.start = stopped_at.unwrap_or(rest.start);

        // The successor of a key's record that was replaced during the read must not be missed.
        let misses_key = stopped_at.is_none() && entries.len() < offsets.len() && !subject::has_wildcard(pattern);
        if misses_key && self.log.machine(|machine| machine.stream().limits().is_indexed)? {
            return Err(CallError::Retry);
        }
        Ok(Page { entries, left: rest.end.abs_diff(rest.start), rest, seen })
    }

    /// A start behind an open transaction is located at the last stable offset. If that transaction ends during the
    /// read, the span must not reach the records before the start that was asked for.
    fn end_as_seen(&self, end: i64, seen: ReadWatermark) -> Result<i64> {
        self.log.machine(|machine| if machine.has_transactions() { end.min(seen.next) } else { end })
    }

    async fn first_of(&self, range: Range<i64>, count: usize) -> Result<Fetched> {
        let mut wanted: Vec<i64> = self.log.machine(|machine| {
            machine.stream().present(range.start, range.end).flat_map(|(from, to)| from..to).take(count + 1).collect()
        })?;
        let beyond = if wanted.len() > count { wanted.pop() } else { None };

        let fetched = self.log.entries(&wanted, PAGE_BYTES).await?;
        Ok(Fetched { stopped_at: fetched.stopped_at.or(beyond), ..fetched })
    }

    /// The records ascend, and the read stops at the offset of the earliest. The log can only be read forwards, so
    /// fewer records are tried until they fit into one page.
    async fn last_of(&self, range: Range<i64>, mut count: usize) -> Result<Fetched> {
        loop {
            let first = self
                .log
                .machine(|machine| machine.stream().back_from(range.end, count as u64, machine.stable_extent()))?;
            let first = first.clamp(range.start, range.end);
            let Fetched { entries, stopped_at } = self.first_of(first..range.end, count).await?;
            if stopped_at.is_none() {
                return Ok(Fetched { entries, stopped_at: Some(first) });
            }
            count = entries.len().min(count / 2).max(1);
        }
    }

    pub(crate) async fn fetch(&self, offsets: &[i64]) -> Result<Page> {
        let Fetched { entries, stopped_at } = self.log.entries(offsets, PAGE_BYTES).await?;
        Ok(Page { entries, rest: stopped_at.unwrap_or(i64::MAX)..i64::MAX, left: 0, seen: self.log.machine(seen)? })
    }
}
