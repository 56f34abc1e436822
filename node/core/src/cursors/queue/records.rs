//! Reads single records of a log by their offsets, for queues: neighbours in one go, others one by one.
use std::collections::BTreeMap;

use bytes::Bytes;

use crate::base::Error;
use crate::cursors::Cursors;
use crate::log::{Step, StoredBatch, bounds, placed};
use crate::router::LocalPartition;

/// A scan reads through gaps of up to this many records rather than start again.
const GAP_MAX: i64 = 64;

#[derive(Debug)]
pub(in crate::cursors) struct Found {
    /// By offset: the base offset of its batch, and the batch as clients get it.
    pub(in crate::cursors) batches: BTreeMap<i64, (i64, Bytes)>,
    /// Offsets that the log does not have.
    pub(in crate::cursors) missing: Vec<i64>,
    /// Offsets from here on exceeded the byte limit and were not read.
    pub(in crate::cursors) upto: i64,
}

/// As [`Found`], with the batches as the log has them.
#[derive(Default)]
pub(in crate::cursors) struct Located<'a> {
    /// Ascending, each with the wanted offsets that it holds.
    pub(in crate::cursors) batches: Vec<(&'a [i64], StoredBatch)>,
    missing: Vec<i64>,
    pub(in crate::cursors) upto: i64,
}

struct Reading<'a> {
    wanted: &'a [i64],
    /// The index of the next offset in `wanted`.
    at: usize,
    bytes: usize,
    bytes_max: usize,
    found: Located<'a>,
}

impl Reading<'_> {
    fn take(&mut self, batch: StoredBatch) -> Step {
        while self.wanted.get(self.at).is_some_and(|offset| *offset < batch.base_offset) {
            self.miss();
        }
        let Some(next) = self.wanted.get(self.at).copied() else { return Step::Stop };
        if next >= batch.next_offset {
            return if next - batch.next_offset > GAP_MAX { Step::Stop } else { Step::Next };
        }
        if self.bytes > 0 && self.bytes + batch.bytes.len() > self.bytes_max {
            self.bytes = self.bytes_max;
            return Step::Stop;
        }
        self.bytes += batch.bytes.len();
        let left = &self.wanted[self.at..];
        let held = left.iter().take_while(|offset| **offset < batch.next_offset).count();
        let is_next_far = left.get(held).is_some_and(|next| next - batch.next_offset > GAP_MAX);
        self.found.batches.push((&left[..held], batch));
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

impl Cursors {
    /// Reads the batches that hold these ascending offsets: about `bytes_max` bytes, and at least one batch.
    ///
    /// # Errors
    /// The log cannot be read, possibly only for the moment.
    pub(in crate::cursors) async fn records(
        &self,
        local: &LocalPartition,
        wanted: &[i64],
        bytes_max: usize,
    ) -> Result<Found, Error> {
        let located = self.stored_batches(local, wanted, bytes_max).await?;
        let mut batches = BTreeMap::new();
        for (offsets, stored) in located.batches {
            let batch = placed(&stored);
            batches.extend(offsets.iter().map(|offset| (*offset, (stored.base_offset, batch.clone()))));
        }
        Ok(Found { batches, missing: located.missing, upto: located.upto })
    }

    /// As [`Self::records`], without a copy.
    pub(in crate::cursors) async fn stored_batches<'a>(
        &self,
        local: &LocalPartition,
        wanted: &'a [i64],
        bytes_max: usize,
    ) -> Result<Located<'a>, Error> {
        let mut reading = Reading { wanted, at: 0, bytes: 0, bytes_max, found: Located::default() };
        while !reading.is_full() {
            let bounds = bounds(local)?;
            let from = wanted[reading.at];
            if from < bounds.log_start {
                reading.miss();
                continue;
            }
            if from >= bounds.high_watermark {
                return Err(Error::OffsetNotAvailable);
            }
            let before = reading.at;
            let near = from..reading.last_near(from).saturating_add(1);
            let scan = self.0.log.scan_offsets(local, near, bounds.applied, bytes_max, |batch| reading.take(batch));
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
