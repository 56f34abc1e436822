//! Browses, searches and follows topics. A partition's leader scans in bounded steps and keeps nothing between them, so
//! a search can stop anywhere and go on through any node.

use std::ops::Range;
use std::time::Duration;

use futures::future::join_all;
use model::GroupId;
use model::controller::Topic;
use tokio::time::Instant;
use wire::kafka::batch::Record;

use super::{Tools, record, words};
use crate::log::{Step, StoredBatch, bounds};
use crate::peer::requests;
use crate::peer::tools::{Filter, LogState, RecordView, Scan, Scanned};
use crate::queues::{SeekTo, placed};

/// The partitions whose newest records are read together.
pub const FOLLOWED_MAX: usize = 64;
/// The records of one response.
const RECORDS_MAX: usize = 50;
/// A scan ends with the batch that exceeds this many bytes, stored or decompressed.
const SCAN_BYTES: usize = 1 << 20;
/// The scans for the newest records of one partition.
const SCANS_MAX: usize = 4;
/// A search reports its progress after this time.
const SEARCH_TIME: Duration = Duration::from_millis(150);
/// Keeps a scan within the size of a question.
const FILTER_BYTES_MAX: usize = 4 << 10;

/// A search that goes through partitions in order.
pub struct Search {
    /// The partitions that are left.
    pub partitions: Range<usize>,
    /// Where the search begins in each partition.
    pub from: SeekTo,
    /// Where the search goes on in the first partition.
    pub resume: Option<i64>,
    pub filter: Filter,
    /// The part of the first partition that lies behind the search, from 0 to 1.
    pub progress: f64,
}

impl Tools {
    /// Advances a search for a short time, or until it has found `count` records.
    pub async fn search(&self, topic: &Topic, search: &mut Search, count: usize) -> Result<Vec<RecordView>, String> {
        let until = Instant::now() + SEARCH_TIME;
        let mut found = Vec::new();
        while !search.partitions.is_empty() && found.len() < count && Instant::now() < until {
            let log = topic.partitions.get(search.partitions.start).ok_or("there is no such partition")?.group;
            let from = search.resume.map_or(search.from, SeekTo::Offset);
            let scan = Scan { log, from, filter: search.filter.clone(), count: count - found.len(), in_detail: false };
            let Scanned { records, start, next, end } = self.scan(scan).await?;
            found.extend(records);
            if next < end {
                search.resume = Some(next);
                search.progress = (next - start) as f64 / (end - start) as f64;
            } else {
                search.partitions.start += 1;
                search.resume = None;
                search.progress = 0.0;
            }
        }
        Ok(found)
    }

    /// The newest records from the offsets in `seen` on, newest first. Advances `seen`, which has an offset for each
    /// log, and skips what does not fit one response. A log whose leader does not answer is left for the next call.
    pub async fn newest(&self, logs: &[GroupId], seen: &mut [i64]) -> Vec<RecordView> {
        let states = self.logs(logs.to_vec(), SeekTo::End).await;
        let mut reads = Vec::new();
        for (log, seen) in logs.iter().zip(seen) {
            if let Some(state) = states.get(log) {
                reads.push(self.newest_of(state, seen));
            }
        }
        let mut records = join_all(reads).await.concat();
        records.sort_unstable_by_key(|record| std::cmp::Reverse((record.timestamp_ms, record.offset)));
        records.truncate(RECORDS_MAX);
        records
    }

    async fn newest_of(&self, state: &LogState, seen: &mut i64) -> Vec<RecordView> {
        let mean_bytes = state.bytes / (state.end - state.start).max(1).unsigned_abs();
        let count = (SCAN_BYTES / mean_bytes.max(1) as usize).clamp(SCANS_MAX, RECORDS_MAX);
        *seen = (state.end - count as i64).max(*seen);
        let mut records = Vec::new();
        for _ in 0..SCANS_MAX {
            if *seen >= state.end {
                break;
            }
            let from = SeekTo::Offset(*seen);
            let scan = Scan { log: state.log, from, filter: Filter::default(), count, in_detail: false };
            let Ok(scanned) = self.scan(scan).await else { break };
            records.extend(scanned.records);
            *seen = scanned.next;
        }
        records
    }

    /// One record in detail, if the log has it.
    pub async fn record(&self, log: GroupId, offset: i64) -> Result<Option<RecordView>, String> {
        let scan = Scan { log, from: SeekTo::Offset(offset), filter: Filter::default(), count: 1, in_detail: true };
        Ok(self.scan(scan).await?.records.pop().filter(|record| record.offset == offset))
    }

    async fn scan(&self, scan: Scan) -> Result<Scanned, String> {
        let Filter { key, header, value } = &scan.filter;
        if key.len() + header.len() + value.len() > FILTER_BYTES_MAX {
            return Err(format!("the texts of a search may have {FILTER_BYTES_MAX} bytes together"));
        }
        self.ask_leader(scan.log, requests::Scan { scan }).await.map_err(words)
    }

    pub(crate) async fn scan_here(&self, scan: Scan) -> Result<Scanned, String> {
        let local = self.led(scan.log)?;
        let from = self.queues.offset_of(&local, scan.from).await.map_err(words)?;
        let bounds = bounds(&local).map_err(words)?;
        let end = bounds.high_watermark;
        // The visitor blocks the replica's applies, so it only collects.
        let mut batches = Vec::new();
        let mut stored = 0;
        let collect = |batch: StoredBatch| {
            stored += batch.bytes.len();
            batches.push(batch);
            if stored < SCAN_BYTES { Step::Next } else { Step::StopAfter }
        };
        if from < end {
            self.log.scan_kept(&local, from, bounds.applied, SCAN_BYTES, collect).await.map_err(words)?;
        }
        let image = self.image();
        let placement = local.placement();
        let queue = image.queue_of_topic(placement.id).map_or(&*placement.topic, |queue| &queue.name);
        let count = scan.count.min(if scan.in_detail { 1 } else { RECORDS_MAX });
        let mut scanned = Scanned { records: Vec::new(), start: bounds.log_start, next: end, end };
        let mut unpacked = 0;
        for batch in batches {
            for record in record::records(placed(&batch)).map_err(words)? {
                let record = record.map_err(words)?;
                unpacked += size_of::<Record>() + record.value.as_ref().map_or(0, |value| value.len());
                if record.offset < from || !matches(&scan.filter, &record) {
                    continue;
                }
                let view = if scan.in_detail { record::detailed(&record, queue) } else { record::brief(&record) };
                scanned.records.push(RecordView { partition: placement.index.0, ..view });
                if scanned.records.len() >= count {
                    return Ok(Scanned { next: record.offset + 1, ..scanned });
                }
            }
            scanned.next = batch.next_offset;
            if unpacked >= SCAN_BYTES {
                break;
            }
        }
        Ok(scanned)
    }
}

fn matches(filter: &Filter, record: &Record) -> bool {
    let contains = |bytes: Option<&[u8]>, text: &str| {
        text.is_empty() || bytes.unwrap_or_default().utf8_chunks().any(|chunk| chunk.valid().contains(text))
    };
    let has_header = || {
        let (name, text) = filter.header.split_once('=').unwrap_or((&filter.header, ""));
        record.headers.clone().any(|header| header.key == name.as_bytes() && contains(header.value.as_deref(), text))
    };
    contains(record.key.as_deref(), &filter.key)
        && (filter.header.is_empty() || has_header())
        && contains(record.value.as_deref(), &filter.value)
}
