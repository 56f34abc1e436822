//! Reads individual records of a log by offset, for delivery. Nearby offsets share one scan of the log, and distant
//! offsets each start a new scan. Transaction markers and aborted records normally count as missing. A batch that is
//! mostly unwanted is replaced with excerpts of the wanted records (`cutting`).
//!
//! Invariant: a record of an open transaction is never reported as missing, because callers settle missing offsets
//! permanently.
mod cutting;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use model::planted::{self, Bug};
use model::record::BatchKind;
use model::stream::Cursor;
use node_base::router::LocalPartition;
use node_cluster::Error;
use node_cluster::log::{Log, Step, StoredBatch, bounds, placed};

use self::cutting::Cutting;
use crate::excerpts::cache::{ExcerptCache, LogVersion};

/// A scan reads through a gap of up to this many unwanted records. After a wider gap, a new scan starts.
const GAP_MAX: i64 = 64;
/// The cache of excerpts has this fraction of the size of the tail cache, which follows the node's memory.
const CACHE_PART: usize = 2;

/// Selects which batches a read returns, by their transaction state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Visibility {
    /// Non-transactional and committed batches below the last stable offset, like Kafka's `read_committed`.
    Committed,
    /// Non-transactional batches, and those of committed or open transactions, below the high watermark.
    Unaborted,
    /// All data batches below the high watermark, including those of aborted transactions.
    Uncommitted,
    /// All batches below the high watermark, including transaction markers.
    All,
}

impl Visibility {
    /// Returns the visibility for the consumers of `cursor`. Only a share group can read uncommitted records.
    pub(crate) fn of(cursor: &Cursor) -> Self {
        if cursor.share().is_some_and(|share| share.reads_uncommitted) { Self::Uncommitted } else { Self::Committed }
    }

    fn includes(self, kind: BatchKind) -> bool {
        match kind {
            BatchKind::Data => true,
            BatchKind::Open => self != Self::Committed,
            BatchKind::Aborted => matches!(self, Self::Uncommitted | Self::All),
            BatchKind::Marker => self == Self::All,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Found {
    /// Maps each offset found to a batch or an excerpt with its record, and to the first offset that shares that batch.
    pub(crate) batches: BTreeMap<i64, (i64, Bytes)>,
    /// The requested offsets that are not in the log, or whose batches the read's `Visibility` excludes.
    pub(crate) missing: Vec<i64>,
    /// The first requested offset that was not read because of the byte limit, or `i64::MAX` if all were read.
    pub(crate) upto: i64,
}

/// The result of a read by offsets, like `Found`, but the headers of its batches may lack the base offset.
#[derive(Default)]
pub(crate) struct Located<'a> {
    /// The batches in offset order, each with the requested offsets that it contains.
    pub(crate) batches: Vec<(&'a [i64], StoredBatch)>,
    pub(crate) missing: Vec<i64>,
    pub(crate) upto: i64,
}

/// The progress of one read by offsets, which may take several scans of the log.
struct Reading<'a> {
    wanted: &'a [i64],
    /// The index in `wanted` of the next offset to find.
    at: usize,
    visible: Visibility,
    /// The last stable offset or the high watermark, depending on `visible`. The current scan cannot tell whether
    /// records from this offset on are missing.
    end: i64,
    bytes: usize,
    bytes_max: usize,
    found: Located<'a>,
}

impl<'a> Reading<'a> {
    fn new(wanted: &'a [i64], bytes_max: usize, visible: Visibility) -> Self {
        Self { wanted, at: 0, visible, end: 0, bytes: 0, bytes_max, found: Located::default() }
    }

    /// Classifies the wanted offsets up to the end of `batch` as found or missing, and tells the scan how to continue.
    fn take(&mut self, batch: StoredBatch) -> Step {
        while self.wanted.get(self.at).is_some_and(|offset| *offset < batch.base_offset) {
            self.miss();
        }
        let Some(next) = self.wanted.get(self.at).copied().filter(|next| *next < self.end) else { return Step::Stop };
        if next >= batch.next_offset {
            return if next - batch.next_offset > GAP_MAX { Step::Stop } else { Step::Next };
        }
        let is_visible = self.visible.includes(batch.kind);
        if is_visible && self.bytes > 0 && self.bytes + batch.bytes.len() > self.bytes_max {
            // The batch does not fit. Mark the read as full, so that no further scan starts.
            self.bytes = self.bytes_max;
            return Step::Stop;
        }

        let left = &self.wanted[self.at..];
        let held = left.iter().take_while(|offset| **offset < batch.next_offset).count();
        let is_next_far = left.get(held).is_some_and(|next| next - batch.next_offset > GAP_MAX);
        if is_visible {
            self.bytes += batch.bytes.len();
            self.found.batches.push((&left[..held], batch));
        } else {
            self.found.missing.extend_from_slice(&left[..held]);
        }
        self.at += held;
        if self.is_full() || is_next_far { Step::StopAfter } else { Step::Next }
    }

    /// Returns the last wanted offset that a scan starting at `from` reaches without a gap wider than `GAP_MAX`.
    fn last_near(&self, from: i64) -> i64 {
        let mut runs = self.wanted[self.at..].chunk_by(|earlier, later| later.abs_diff(*earlier) <= GAP_MAX as u64);
        runs.next().and_then(|run| run.last().copied()).unwrap_or(from)
    }

    fn miss(&mut self) {
        self.found.missing.extend(self.wanted.get(self.at));
        self.at += 1;
    }

    fn is_full(&self) -> bool {
        self.at >= self.wanted.len() || (self.bytes > 0 && self.bytes >= self.bytes_max)
    }
}

/// Reads records by offset from the replicas on this node.
pub(crate) struct RecordFetcher {
    log: Log,
    cache: ExcerptCache,
}

impl RecordFetcher {
    pub(crate) fn new(log: Log) -> Self {
        let cache = ExcerptCache::new(log.config().limits.tail_cache_bytes / CACHE_PART);
        Self { log, cache }
    }

    /// Reads the committed records at the ascending offsets `wanted`. Stops after about `bytes_max` bytes, but reads at
    /// least one record.
    ///
    /// # Errors
    /// Fails if the log cannot be read, which may be temporary, or if the read reaches the last stable offset.
    pub(crate) async fn records(
        &self,
        local: &Arc<LocalPartition>,
        wanted: &[i64],
        bytes_max: usize,
    ) -> Result<Found, Error> {
        self.records_among(Visibility::Committed, local, wanted, bytes_max).await
    }

    /// Reads like `records`, but lets the caller include uncommitted batches or transaction markers through `visible`.
    pub(crate) async fn records_among(
        &self,
        visible: Visibility,
        local: &Arc<LocalPartition>,
        wanted: &[i64],
        bytes_max: usize,
    ) -> Result<Found, Error> {
        let located = self.batches_or_excerpts(visible, local, wanted, bytes_max).await?;
        let mut batches = BTreeMap::new();
        for (offsets, stored) in located.batches {
            let batch = placed(&stored);
            batches.extend(offsets.iter().map(|offset| (*offset, (offsets[0], batch.clone()))));
        }
        Ok(Found { batches, missing: located.missing, upto: located.upto })
    }

    /// Reads like `records_among`, but does not copy the batches into the form for clients.
    pub(crate) async fn batches_or_excerpts<'a>(
        &self,
        visible: Visibility,
        local: &Arc<LocalPartition>,
        mut wanted: &'a [i64],
        bytes_max: usize,
    ) -> Result<Located<'a>, Error> {
        let mut cutting = Cutting::new(&self.cache, LogVersion::of(local), bytes_max);
        let stable = local.raft().partition(|machine| machine.log_start()..machine.last_stable_offset());
        let stable = stable.unwrap_or_default();
        // The cache does not know which records are trimmed, or lie behind an open transaction.
        if wanted.first().into_iter().chain(wanted.last()).all(|offset| stable.contains(offset)) {
            wanted = cutting.add_cached(wanted);
        }
        let rest = if cutting.is_full() {
            Located { upto: wanted.first().copied().unwrap_or(i64::MAX), ..Located::default() }
        } else {
            self.stored_batches(visible, local, wanted, cutting.room()).await?
        };
        Ok(cutting.finish(rest))
    }

    /// Returns one batch with only the records of `stored` at the ascending offsets `wanted`, or `None` if the original
    /// is to be sent. `version` must have been determined before `stored` was read.
    pub(crate) fn thinned(&self, version: &LogVersion, stored: &StoredBatch, wanted: &[i64]) -> Option<Bytes> {
        cutting::thinned(&self.cache, version.clone(), stored, wanted)
    }

    /// Reads the whole batches that contain the ascending offsets `wanted`, as they are stored. Stops after about
    /// `bytes_max` bytes, but reads at least one batch.
    pub(crate) async fn stored_batches<'a>(
        &self,
        visible: Visibility,
        local: &LocalPartition,
        wanted: &'a [i64],
        bytes_max: usize,
    ) -> Result<Located<'a>, Error> {
        self.read_wanted(local, Reading::new(wanted, bytes_max, visible)).await
    }

    async fn read_wanted<'a>(&self, local: &LocalPartition, mut reading: Reading<'a>) -> Result<Located<'a>, Error> {
        let Reading { wanted, bytes_max, visible, .. } = reading;
        while !reading.is_full() {
            let bounds = bounds(local)?;
            let from = wanted[reading.at];
            if from < bounds.log_start {
                reading.miss();
                continue;
            }
            let stops_early = visible == Visibility::Committed && !planted::is(Bug::OpenRecordMissing);
            reading.end = if stops_early { bounds.last_stable } else { bounds.high_watermark };
            if from >= reading.end {
                return Err(Error::OffsetNotAvailable);
            }
            let before = reading.at;
            let near = from..reading.last_near(from).saturating_add(1);
            let scan = self.log.scan_offsets(local, near, bounds.applied, bytes_max, |batch| reading.take(batch));
            let resume = match scan.await {
                // The log was trimmed during the scan. The next iteration reports the deleted records as missing.
                Err(Error::OffsetOutOfRange { log_start, .. }) if from < log_start => continue,
                scanned => scanned?,
            };
            if let Some(place) = resume {
                local.remember(place.offset, place.index);
            }
            if reading.at == before && !reading.is_full() {
                // The scan found nothing: the record was compacted away.
                reading.miss();
            }
        }
        reading.found.upto = wanted.get(reading.at).copied().unwrap_or(i64::MAX);
        Ok(reading.found)
    }
}

#[cfg(test)]
mod tests {
    use model::record::NO_HORIZON;

    use super::*;

    /// Reads offsets 0 to 5 of a log with one record per batch. Returns the offsets found and the offsets missing.
    fn read(visible: Visibility, end: i64) -> (Vec<i64>, Vec<i64>) {
        use BatchKind::{Aborted, Data, Marker, Open};
        let wanted = [0, 1, 2, 3, 4, 5];
        let mut reading = Reading { end, ..Reading::new(&wanted, 100, visible) };
        for (base_offset, kind) in (0..).zip([Aborted, Data, Marker, Open, Data, Marker]) {
            let (next_offset, bytes) = (base_offset + 1, Bytes::from_static(b"batch"));
            let batch = StoredBatch { base_offset, next_offset, leader_epoch: 0, bytes, horizon_ms: NO_HORIZON, kind };
            if !matches!(reading.take(batch), Step::Next) {
                break;
            }
        }
        (reading.found.batches.iter().map(|(_, batch)| batch.base_offset).collect(), reading.found.missing)
    }

    #[test]
    fn markers_and_aborted_records_are_missing_and_open_ones_never() {
        assert_eq!(read(Visibility::Committed, 3), (vec![1], vec![0, 2]));
        assert_eq!(read(Visibility::Unaborted, 6), (vec![1, 3, 4], vec![0, 2, 5]));
        assert_eq!(read(Visibility::Uncommitted, 6), (vec![0, 1, 3, 4], vec![2, 5]));
        assert_eq!(read(Visibility::All, 6), (vec![0, 1, 2, 3, 4, 5], vec![]));
    }
}
