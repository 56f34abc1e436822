//! Browses and searches topics. A partition's leader scans in bounded steps and keeps nothing between them, so
//! a search can stop anywhere and go on through any node. Markers of transactions are no records here.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use model::controller::Topic;
use model::record::BatchKind;
use node_base::config::units::{SeekTo, StartPosition};
use node_base::message::view;
use node_base::message::view::RecordView;
use node_peer::peer::rejection::RemoteError;
use node_peer::rpc::requests;
use node_peer::rpc::tools::{LabelledRecord, RawRecord, RecordFilter, Scan, Scanned, Uncommitted};
use tokio::time::Instant;
use wire::kafka::batch::Record;

use super::read::{bounds, placed};
use super::removed::{Remaining, next_present};
use super::scan::read_batches;
use super::{Isolation, Log};
use crate::PeerCallError;
use crate::access::{Permit, Read};

/// The records of one response.
pub(super) const RECORDS_MAX: usize = 50;
/// A scan ends with the batch that exceeds this many bytes, stored or decompressed.
pub(super) const SCAN_BYTES: usize = 1 << 20;
/// A search reports its progress after this time.
const SEARCH_TIME: Duration = Duration::from_millis(150);
/// Keeps a scan within the size of a request.
const FILTER_BYTES_MAX: usize = 4 << 10;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("there is no partition {partition} in topic {topic}")]
pub struct NoPartition {
    topic: String,
    partition: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SearchError {
    #[error(transparent)]
    NoPartition(#[from] NoPartition),
    #[error("there is no record at offset {0}")]
    NoRecord(i64),
    #[error("the search filters must be at most {FILTER_BYTES_MAX} bytes long in total")]
    LongFilter,
    #[error("invalid resume token \"{0}\": pass the value from the previous response unchanged")]
    BadToken(String),
    #[error(transparent)]
    Leader(#[from] PeerCallError),
}

/// A search that goes through partitions in order.
pub struct Search {
    topic: Permit<Read, Arc<Topic>>,
    partitions: Range<usize>,
    /// Where the search begins in each partition.
    from: StartPosition,
    filter: RecordFilter,
    /// The partition that is searched next.
    partition: usize,
    /// Where the search goes on in that partition; `None` if it has not begun there.
    offset: Option<i64>,
    /// The part of that partition that lies behind the search, from 0 to 1.
    part_searched: f64,
}

impl Search {
    /// A search of one partition or all. `token` is empty, or a [`Self::resume_token`] of the same search.
    pub fn new(
        topic: Permit<Read, Arc<Topic>>,
        partition: Option<usize>,
        from: StartPosition,
        filter: RecordFilter,
        token: &str,
    ) -> Result<Self, SearchError> {
        let partitions = chosen_partitions(&topic, partition)?;
        if filter.key.len() + filter.header.len() + filter.value.len() > FILTER_BYTES_MAX {
            return Err(SearchError::LongFilter);
        }

        let (partition, offset) = match read_token(token)?[..] {
            [] => (partitions.start, None),
            [partition] => (partition as usize, None),
            [partition, offset] => (partition as usize, Some(offset)),
            _ => return Err(SearchError::BadToken(token.to_owned())),
        };
        if !partitions.contains(&partition) {
            return Err(SearchError::BadToken(token.to_owned()));
        }
        Ok(Self { topic, partitions, from, filter, partition, offset, part_searched: 0.0 })
    }

    /// Where the search goes on; `None` once it is complete.
    pub fn resume_token(&self) -> Option<String> {
        match self.offset {
            _ if self.is_complete() => None,
            None => Some(self.partition.to_string()),
            Some(offset) => Some(format!("{},{offset}", self.partition)),
        }
    }

    /// The part of the partitions that lies behind the search, from 0 to 1.
    pub fn progress(&self) -> f64 {
        ((self.partition - self.partitions.start) as f64 + self.part_searched) / self.partitions.len() as f64
    }

    pub fn is_complete(&self) -> bool {
        self.partition >= self.partitions.end
    }

    pub fn filter(&self) -> &RecordFilter {
        &self.filter
    }

    /// The next records that match, or that may match once their binary data is decoded. The search must not be
    /// complete. Call [`Self::advance`] after examining the records.
    pub async fn candidates(&self, log: &Log) -> Result<Scanned<RawRecord>, SearchError> {
        let scan = self.next_scan(log, usize::MAX).await?;
        Ok(log.call_leader(scan.log, requests::RawScan { scan }).await?)
    }

    /// Continues at `scanned.next`, or in the next partition.
    pub fn advance<R>(&mut self, scanned: &Scanned<R>) {
        let Scanned { start, next, end, .. } = *scanned;
        if next < end {
            self.offset = Some(next);
            self.part_searched = (next - start) as f64 / (end - start) as f64;
        } else {
            self.partition += 1;
            self.offset = None;
            self.part_searched = 0.0;
        }
    }

    async fn next_scan(&self, log: &Log, count: usize) -> Result<Scan, SearchError> {
        let group = self.topic.partitions[self.partition].group;
        let from = match (self.offset, self.from) {
            (Some(offset), _) => SeekTo::Offset(offset),
            (None, StartPosition::At(position)) => position,
            (None, StartPosition::Last(last)) => {
                let state = log.state(group, StartPosition::At(SeekTo::End)).await?;
                SeekTo::Offset(state.gaps.back_from(state.end, i64::from(last)))
            }
        };
        Ok(Scan { log: group, from, filter: self.filter.clone(), count, in_detail: false })
    }
}

/// A token consists of numbers with commas between them.
pub(super) fn read_token(token: &str) -> Result<Vec<i64>, SearchError> {
    let numbers: Result<Vec<i64>, _> = token.split_terminator(',').map(str::parse).collect();
    numbers.map_err(|_| SearchError::BadToken(token.to_owned()))
}

/// The numbers of a topic's partitions: the chosen one, or all.
pub fn chosen_partitions(topic: &Topic, chosen: Option<usize>) -> Result<Range<usize>, NoPartition> {
    match chosen {
        None => Ok(0..topic.partitions.len()),
        Some(partition) if partition < topic.partitions.len() => Ok(partition..partition + 1),
        Some(partition) => Err(NoPartition { topic: topic.name.clone(), partition }),
    }
}

impl Log {
    /// Advances a search for a short time, or until it has found `count` records.
    pub async fn search(&self, search: &mut Search, count: usize) -> Result<Vec<LabelledRecord>, SearchError> {
        let until = Instant::now() + SEARCH_TIME;
        let mut found = Vec::new();
        while !search.is_complete() && found.len() < count && Instant::now() < until {
            let scan = search.next_scan(self, count - found.len()).await?;
            let scanned = self.request_scan(scan).await?;
            search.advance(&scanned);
            found.extend(scanned.records);
        }
        Ok(found)
    }

    /// One record in detail.
    pub async fn record(
        &self,
        topic: &Permit<Read, Arc<Topic>>,
        partition: usize,
        offset: i64,
    ) -> Result<LabelledRecord, SearchError> {
        chosen_partitions(topic, Some(partition))?;
        let log = topic.partitions[partition].group;
        let scan =
            Scan { log, from: SeekTo::Offset(offset), filter: RecordFilter::default(), count: 1, in_detail: true };
        match self.request_scan(scan).await?.records.pop() {
            Some(record) if record.view.offset == offset => Ok(record),
            _ => Err(SearchError::NoRecord(offset)),
        }
    }

    pub(super) async fn request_scan(&self, scan: Scan) -> Result<Scanned<LabelledRecord>, PeerCallError> {
        self.call_leader(scan.log, requests::LabelledScan { scan }).await
    }

    /// One step of a search, in a log that this node leads.
    #[doc(hidden)]
    pub async fn scan_here(&self, scan: Scan) -> Result<Scanned<LabelledRecord>, RemoteError> {
        Ok(scan_records(self, &scan, RECORDS_MAX, matches).await?.map(|(labelled, _)| labelled))
    }
}

/// The wanted records of one step, each as text and as stored. This node must lead the log.
pub(super) async fn scan_records(
    log: &Log,
    scan: &Scan,
    count_max: usize,
    is_wanted: fn(&RecordFilter, &Record) -> bool,
) -> Result<Scanned<(LabelledRecord, Record)>, RemoteError> {
    let local = log.partition_led_here(scan.log)?;
    let from = log.offset_for(&local, scan.from, Isolation::Uncommitted).await.map_err(RemoteError::failed)?;
    let bounds = bounds(&local).map_err(RemoteError::failed)?;
    let end = bounds.high_watermark;

    let from = next_present(&local, from).map_err(RemoteError::failed)?;
    let mut batches = Vec::new();
    if from < end {
        let read = Box::pin(read_batches(log, &local, from, bounds.applied, SCAN_BYTES));
        batches = read.await.map_err(RemoteError::failed)?;
    }
    let remaining = if bounds.can_remove {
        Remaining::of(&local, batches).map_err(RemoteError::failed)?
    } else {
        Remaining::all(batches)
    };

    let image = log.image();
    let placement = local.placement();
    let queue = image.queue_of_topic(placement.id).map_or(&*placement.topic, |queue| &queue.name);
    let count = scan.count.min(if scan.in_detail { 1 } else { count_max });

    let next = remaining.end.unwrap_or(end);
    let mut scanned = Scanned { records: Vec::new(), start: bounds.log_start, next, end };
    let mut unpacked = 0;
    for batch in remaining.batches {
        scanned.next = batch.next_offset;
        let transaction = match batch.kind {
            BatchKind::Data => None,
            BatchKind::Open => Some(Uncommitted::Open),
            BatchKind::Aborted => Some(Uncommitted::Aborted),
            BatchKind::Marker => continue,
        };
        let records = view::records(placed(&batch)).map_err(RemoteError::failed)?;
        unpacked += records.bytes();
        for record in records {
            let record = record.map_err(RemoteError::failed)?;
            unpacked += size_of::<Record>();
            if record.offset < from || !is_wanted(&scan.filter, &record) {
                continue;
            }
            let shown = if scan.in_detail { view::detailed(&record, queue) } else { view::brief(&record) };
            let view = RecordView { partition: placement.index.0, ..shown };
            let next = record.offset + 1;
            scanned.records.push((LabelledRecord { view, transaction }, record));
            if scanned.records.len() >= count {
                return Ok(Scanned { next, ..scanned });
            }
        }
        if unpacked >= SCAN_BYTES {
            break;
        }
    }
    Ok(scanned)
}

fn matches(filter: &RecordFilter, record: &Record) -> bool {
    contains(record.key.as_deref(), &filter.key)
        && matches_header(filter, record)
        && contains(record.value.as_deref(), &filter.value)
}

pub(super) fn matches_header(filter: &RecordFilter, record: &Record) -> bool {
    if filter.header.is_empty() {
        return true;
    }
    let (name, text) = filter.header.split_once('=').unwrap_or((&filter.header, ""));
    record.headers.clone().any(|header| header.key == name.as_bytes() && contains(header.value.as_deref(), text))
}

pub(super) fn contains(bytes: Option<&[u8]>, text: &str) -> bool {
    text.is_empty() || bytes.unwrap_or_default().utf8_chunks().any(|chunk| chunk.valid().contains(text))
}
