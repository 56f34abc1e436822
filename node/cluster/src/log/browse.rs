//! Turns the pages of a topic, towards older or newer records, from any node. The leaders keep nothing between pages.
//! Invariant: pages that follow each other neither skip nor repeat a record, whatever its timestamp.

use std::ops::Range;
use std::sync::Arc;

use futures::{StreamExt, stream};
use model::GroupId;
use model::controller::Topic;
use node_base::config::units::{SeekTo, StartPosition};
use node_peer::rpc::tools::{LabelledRecord, LogState, RecordFilter, Scan};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::Log;
use super::search::{SCAN_BYTES, SearchError, chosen_partitions, read_token};
use super::tail::{FOLLOWED_MAX, LOGS_AT_ONCE, READ_TIME};
use crate::PeerCallError;
use crate::access::{Permit, Read};

/// Which side of a place is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BrowseDirection {
    Older,
    Newer,
}

/// One page of a topic.
pub struct Browsed {
    /// Newest first.
    pub records: Vec<LabelledRecord>,
    /// The place before these records, unless nothing lies there.
    pub older: Option<String>,
    /// The place after these records, unless nothing lies there.
    pub newer: Option<String>,
    /// Why the records of a partition are missing.
    pub failure: Option<PeerCallError>,
}

/// All records of some offsets in one log, oldest first.
struct Span {
    offsets: Range<i64>,
    records: Vec<LabelledRecord>,
}

impl Span {
    fn empty(at: i64) -> Self {
        Self { offsets: at..at, records: Vec::new() }
    }
}

impl Log {
    /// Up to `count` records beside a place, in one partition or the first `FOLLOWED_MAX`. A place is an offset for
    /// each of these partitions, with commas between them. The empty place is the end.
    pub async fn browse(
        &self,
        topic: &Permit<Read, Arc<Topic>>,
        partition: Option<usize>,
        place: &str,
        towards: BrowseDirection,
        count: usize,
    ) -> Result<Browsed, SearchError> {
        let partitions = &topic.partitions[chosen_partitions(topic, partition)?];
        let logs: Vec<GroupId> = partitions.iter().take(FOLLOWED_MAX).map(|partition| partition.group).collect();
        let mut offsets = read_token(place)?;
        offsets.resize(logs.len(), i64::MAX);

        let states = self.states(logs.clone(), StartPosition::At(SeekTo::End)).await;
        let until = Instant::now() + READ_TIME;
        let mut reads = Vec::new();
        for (log, offset) in logs.iter().zip(&offsets) {
            reads.push(self.span(states.get(log), *offset, towards, count, until));
        }
        let reads: Vec<_> = stream::iter(reads).buffered(LOGS_AT_ONCE).collect().await;

        // A partition that cannot be read keeps its place.
        let failure = reads.iter().find_map(|read| read.as_ref().err().cloned());
        let spans = reads.into_iter().zip(offsets).map(|(read, offset)| read.unwrap_or(Span::empty(offset)));
        let (records, shown) = merge(spans.collect(), towards, count);

        let known = || logs.iter().zip(&shown).filter_map(|(log, shown)| Some((states.get(log)?, shown)));
        let has_older = known().any(|(state, shown)| state.start < shown.start);
        let has_newer = known().any(|(state, shown)| shown.end < state.end);
        let place = |edge: fn(&Range<i64>) -> i64| {
            shown.iter().map(|offsets| edge(offsets).to_string()).collect::<Vec<_>>().join(",")
        };
        let older = has_older.then(|| place(|offsets| offsets.start));
        let newer = has_newer.then(|| place(|offsets| offsets.end));
        Ok(Browsed { records, older, newer, failure })
    }

    /// About `count` records beside `offset`; fewer if they are large.
    async fn span(
        &self,
        state: Option<&LogState>,
        offset: i64,
        towards: BrowseDirection,
        count: usize,
        until: Instant,
    ) -> Result<Span, PeerCallError> {
        let state = state.ok_or(PeerCallError::NoLeader)?;
        let offset = offset.clamp(state.start, state.end);
        let mean_bytes = state.bytes / state.records().max(1);
        let count = (SCAN_BYTES / mean_bytes.max(1) as usize).max(4).min(count);
        if towards == BrowseDirection::Newer {
            return self.first_of(state.log, offset..state.end, count, until).await;
        }

        // A log is read forwards only, and compaction leaves gaps. So the window before the span grows while its
        // records are few, and shrinks when they are too many.
        let mut span = Span::empty(offset);
        let mut width = count as i64;
        while span.records.len() < count && state.start < span.offsets.start && Instant::now() < until {
            let window = (span.offsets.start - width).max(state.start)..span.offsets.start;
            let found = self.first_of(state.log, window.clone(), count + 1, until).await?;
            if found.offsets == window {
                span.offsets.start = window.start;
                span.records.splice(..0, found.records);
                width *= 2;
            } else {
                width = (width / 2).max(1);
            }
        }
        Ok(span)
    }

    /// The first records of `offsets`, until there are `count` or the time is over.
    async fn first_of(
        &self,
        log: GroupId,
        offsets: Range<i64>,
        count: usize,
        until: Instant,
    ) -> Result<Span, PeerCallError> {
        let mut span = Span::empty(offsets.start);
        while span.records.len() < count && span.offsets.end < offsets.end && Instant::now() < until {
            let from = SeekTo::Offset(span.offsets.end);
            let count = (count - span.records.len()).min((offsets.end - span.offsets.end) as usize);
            let scanned =
                self.request_scan(Scan { log, from, filter: RecordFilter::default(), count, in_detail: false }).await?;
            span.records.extend(scanned.records.into_iter().filter(|record| record.view.offset < offsets.end));
            span.offsets.end = scanned.next.min(offsets.end);
            yield_now().await;
        }
        Ok(span)
    }
}

/// The `count` records of all spans that are nearest to the place, newest first, and the offsets that they cover in
/// each span. Timestamps decide only between spans.
fn merge(mut spans: Vec<Span>, towards: BrowseDirection, count: usize) -> (Vec<LabelledRecord>, Vec<Range<i64>>) {
    if towards == BrowseDirection::Newer {
        spans.iter_mut().for_each(|span| span.records.reverse());
    }

    let mut records = Vec::new();
    while records.len() < count {
        let left = spans.iter_mut().filter_map(|span| Some((span.records.last()?.view.timestamp_ms, span)));
        let nearest = match towards {
            BrowseDirection::Older => left.max_by_key(|(time, _)| *time),
            BrowseDirection::Newer => left.min_by_key(|(time, _)| *time),
        };
        let Some((_, span)) = nearest else { break };
        records.extend(span.records.pop());
    }
    if towards == BrowseDirection::Newer {
        records.reverse();
    }

    let covered = |span: Span| match (span.records.last(), towards) {
        (None, _) => span.offsets,
        (Some(left), BrowseDirection::Older) => left.view.offset + 1..span.offsets.end,
        (Some(left), BrowseDirection::Newer) => span.offsets.start..left.view.offset,
    };
    (records, spans.into_iter().map(covered).collect())
}
