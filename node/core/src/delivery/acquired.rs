//! What a share group's consumer gets: batches as the log has them, and the ranges of offsets that it holds in them.
//! Never copies or decodes a batch, unless little of it is acquired.
use bytes::Bytes;
use model::stream::LeasedRange;
use wire::kafka::batch::{Batch, Record};

use crate::log::StoredBatch;

/// A batch is cut if at most 1/`CUT_PART` of its records are acquired. Otherwise sending it is cheaper.
const CUT_PART: usize = 4;
/// A batch that decompresses to more than so many times its size is sent whole, which bounds the work of a request.
const GROWTH_MAX: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acquired {
    /// Ascending, as a read of the log returns them. They may also hold records that are not acquired.
    pub batches: Vec<StoredBatch>,
    /// Ascending. Each offset has a record.
    pub ranges: Vec<AcquiredRange>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcquiredRange {
    /// Both ends are included.
    pub first: i64,
    pub last: i64,
    /// Which delivery of its records this is, from 1 on.
    pub deliveries: u64,
}

impl Acquired {
    /// Joins the ascending ranges that follow each other and have the same count of deliveries.
    pub(crate) fn of(batches: Vec<StoredBatch>, leased: impl Iterator<Item = LeasedRange>) -> Self {
        let mut ranges: Vec<AcquiredRange> = Vec::new();
        for LeasedRange { from, to, deliveries, .. } in leased {
            match ranges.last_mut() {
                Some(range) if range.last + 1 == from && range.deliveries == deliveries => range.last = to - 1,
                _ => ranges.push(AcquiredRange { first: from, last: to - 1, deliveries }),
            }
        }
        Self { batches, ranges }
    }

    /// The number of acquired records.
    pub fn count(&self) -> usize {
        count_within(&self.ranges, 0, i64::MAX)
    }

    /// Drops the batches of which nothing is acquired, and cuts those of which little is.
    pub(crate) fn cut(mut self) -> Self {
        self.batches.retain_mut(|stored| {
            let count = count_within(&self.ranges, stored.base_offset, stored.next_offset);
            let is_little = (count * CUT_PART) as u64 <= stored.next_offset.abs_diff(stored.base_offset);
            if count > 0
                && is_little
                && let Some(bytes) = thinned(stored, &self.ranges)
            {
                stored.bytes = bytes;
            }
            count > 0
        });
        self
    }
}

fn thinned(stored: &StoredBatch, ranges: &[AcquiredRange]) -> Option<Bytes> {
    let batch = Batch::take(&mut stored.bytes.clone()).ok()?;
    let is_acquired = |record: &Record| count_within(ranges, record.offset, record.offset + 1) > 0;
    batch.thin(stored.base_offset, stored.leader_epoch, GROWTH_MAX * stored.bytes.len(), is_acquired).ok()?
}

/// How many offsets of `from..to` lie in the ranges.
fn count_within(ranges: &[AcquiredRange], from: i64, to: i64) -> usize {
    let reaching = ranges[ranges.partition_point(|range| range.last < from)..].iter();
    let within = reaching.take_while(|range| range.first < to);
    within.map(|range| (to.min(range.last + 1) - from.max(range.first)) as usize).sum()
}

#[cfg(test)]
pub(crate) mod tests {
    use model::record::{BatchKind, NO_HORIZON};
    use wire::compression::Compression;
    use wire::kafka::batch::BatchBuilder;

    use super::*;
    use crate::log::placed;
    use crate::message::view;

    /// A batch of ten offsets, with the records that compaction has left.
    pub(crate) fn batch(base_offset: i64, codec: Compression, is_left: fn(i64) -> bool) -> StoredBatch {
        let mut builder = BatchBuilder::new(codec);
        for _ in 0..10 {
            builder.push_with_headers(1_000, None, Some(b"job".as_slice()), &[]);
        }
        let whole = Batch::take(&mut builder.build().unwrap()).unwrap();
        let bytes = whole.thin(base_offset, 1, 1 << 20, |record| is_left(record.offset)).unwrap().unwrap();
        let next_offset = base_offset + 10;
        StoredBatch { base_offset, next_offset, leader_epoch: 1, bytes, horizon_ms: NO_HORIZON, kind: BatchKind::Data }
    }

    #[test]
    fn only_a_batch_of_which_little_is_acquired_is_cut() {
        for codec in Compression::ALL {
            let batches = [0, 10, 20, 30].map(|base| batch(base, codec, |_| true)).to_vec();
            let ranges = [(7, 7), (9, 12), (39, 39)].map(|(first, last)| AcquiredRange { first, last, deliveries: 1 });
            let cut = Acquired { batches: batches.clone(), ranges: ranges.to_vec() }.cut();

            let offsets = |stored: &StoredBatch| -> Vec<i64> {
                view::records(placed(stored)).unwrap().map(|record| record.unwrap().offset).collect()
            };
            let sent: Vec<Vec<i64>> = cut.batches.iter().map(offsets).collect();
            assert_eq!(sent, [vec![7, 9], (10..20).collect(), vec![39]]);
            assert_eq!(cut.batches[1].bytes.as_ptr(), batches[1].bytes.as_ptr());
            assert_eq!(cut.count(), 6);
        }
    }
}
