//! Reads single records of a log by their offsets, for queues: neighbours in one go, others one by one.
//! Markers and aborted records count as missing. Invariant: a record of an open transaction never does, because
//! callers settle missing offsets for good.
use std::collections::BTreeMap;

use bytes::Bytes;
use model::planted::{self, Bug};
use model::record::BatchKind;
use model::stream::Cursor;

use crate::base::Error;
use crate::log::{Log, Step, StoredBatch, bounds, placed};
use crate::router::LocalPartition;

/// A scan reads through gaps of up to this many records rather than start again.
const GAP_MAX: i64 = 64;

/// The batches that a read finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Visibility {
    /// Plain and committed batches below the last stable offset: all that a consumer may get.
    Committed,
    /// Plain, committed and open batches below the high watermark.
    Unaborted,
    /// Aborted batches too.
    Uncommitted,
    /// Markers too.
    All,
}

impl Visibility {
    /// What the consumers of a named cursor may get.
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
    /// By offset: the base offset of its batch, and the batch as clients get it.
    pub(crate) batches: BTreeMap<i64, (i64, Bytes)>,
    /// Offsets that the log does not have, or whose batches are not [`Visibility`].
    pub(crate) missing: Vec<i64>,
    /// Offsets from here on exceeded the byte limit and were not read.
    pub(crate) upto: i64,
}

/// As [`Found`], with the batches as the log has them.
#[derive(Default)]
pub(crate) struct Located<'a> {
    /// Ascending, each with the wanted offsets that it holds.
    pub(crate) batches: Vec<(&'a [i64], StoredBatch)>,
    pub(crate) missing: Vec<i64>,
    pub(crate) upto: i64,
}

struct Reading<'a> {
    wanted: &'a [i64],
    /// The index of the next offset in `wanted`.
    at: usize,
    visible: Visibility,
    /// The scan under way says nothing about the offsets from here on.
    end: i64,
    bytes: usize,
    bytes_max: usize,
    found: Located<'a>,
}

impl<'a> Reading<'a> {
    fn new(wanted: &'a [i64], bytes_max: usize, visible: Visibility) -> Self {
        Self { wanted, at: 0, visible, end: 0, bytes: 0, bytes_max, found: Located::default() }
    }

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

    /// The last wanted offset that a scan from `from` reaches without a wide gap.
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
}

impl RecordFetcher {
    pub(super) fn new(log: Log) -> Self {
        Self { log }
    }

    /// Reads the committed batches that hold these ascending offsets: about `bytes_max` bytes, and at least one batch.
    ///
    /// # Errors
    /// The log cannot be read, possibly only for the moment; or the read reaches the last stable offset.
    pub(crate) async fn records(
        &self,
        local: &LocalPartition,
        wanted: &[i64],
        bytes_max: usize,
    ) -> Result<Found, Error> {
        self.records_among(Visibility::Committed, local, wanted, bytes_max).await
    }

    /// As [`Self::records`], for a caller that also needs batches which no consumer may get.
    pub(crate) async fn records_among(
        &self,
        visible: Visibility,
        local: &LocalPartition,
        wanted: &[i64],
        bytes_max: usize,
    ) -> Result<Found, Error> {
        let located = self.read_wanted(local, Reading::new(wanted, bytes_max, visible)).await?;
        let mut batches = BTreeMap::new();
        for (offsets, stored) in located.batches {
            let batch = placed(&stored);
            batches.extend(offsets.iter().map(|offset| (*offset, (stored.base_offset, batch.clone()))));
        }
        Ok(Found { batches, missing: located.missing, upto: located.upto })
    }

    /// As [`Self::records_among`], without a copy.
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
                // The next round misses the records that were deleted during the scan.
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

    /// Reads offsets 0 to 5 of a log with one record in each batch. Returns those found, and those missing.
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
