//! The result of a ShareFetch in one partition: record batches as stored in the log, and the offset ranges that the
//! consumer has acquired in them. A batch is copied or decoded only if a small part of it is acquired.
use bytes::Bytes;
use model::stream::LeasedRange;
use node_cluster::log::StoredBatch;

/// A batch is rewritten without its unacquired records if at most 1/`CUT_PART` of its offsets are acquired. Otherwise,
/// sending the whole batch is cheaper.
const CUT_PART: usize = 4;

/// The records that a ShareFetch has locked for its consumer in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acquired {
    /// The record batches in offset order. They may also contain records that the consumer has not acquired.
    pub batches: Vec<StoredBatch>,
    /// The acquired ranges in offset order. Every offset in them has a record, unless it was removed just now.
    pub ranges: Vec<AcquiredRange>,
}

/// Consecutive acquired offsets with the same delivery count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcquiredRange {
    /// The first offset of the inclusive range `first..=last`.
    pub first: i64,
    pub last: i64,
    /// The delivery count of the records, which is 1 on their first delivery.
    pub deliveries: u64,
}

impl Acquired {
    /// Builds the result from ascending leased ranges, merging adjacent ranges with the same delivery count.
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

    /// Drops the batches without acquired records, and reduces mostly unacquired batches to their acquired records.
    /// `thin` encodes a batch with only the given offsets, or returns `None` if the original is to be sent.
    pub(crate) fn cut(mut self, thin: impl Fn(&StoredBatch, &[i64]) -> Option<Bytes>) -> Self {
        self.batches.retain_mut(|stored| {
            let count = count_within(&self.ranges, stored.base_offset, stored.next_offset);
            let is_little = (count * CUT_PART) as u64 <= stored.next_offset.abs_diff(stored.base_offset);
            if count > 0
                && is_little
                && let Some(bytes) = thin(stored, &offsets_within(&self.ranges, stored))
            {
                stored.bytes = bytes;
            }
            count > 0
        });
        self
    }
}

/// Lists the offsets of `stored` that lie in the ascending `ranges`.
fn offsets_within(ranges: &[AcquiredRange], stored: &StoredBatch) -> Vec<i64> {
    let within = |range: &AcquiredRange| range.first.max(stored.base_offset)..stored.next_offset.min(range.last + 1);
    ranges.iter().flat_map(within).collect()
}

/// Counts the offsets of `from..to` that lie in the ascending `ranges`.
fn count_within(ranges: &[AcquiredRange], from: i64, to: i64) -> usize {
    let reaching = ranges[ranges.partition_point(|range| range.last < from)..].iter();
    let within = reaching.take_while(|range| range.first < to);
    within.map(|range| (to.min(range.last + 1) - from.max(range.first)) as usize).sum()
}

#[cfg(test)]
pub(crate) mod tests {
    use model::record::{BatchKind, NO_HORIZON};
    use node_base::message::view;
    use node_cluster::log::placed;
    use wire::compression::Compression;
    use wire::kafka::batch::{Batch, BatchBuilder};

    use super::*;

    /// Builds a compacted batch that spans ten offsets and keeps the records for which `is_left` is true.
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
            let cut = Acquired { batches: batches.clone(), ranges: ranges.to_vec() }.cut(|stored, offsets| {
                let whole = Batch::take(&mut stored.bytes.clone()).unwrap();
                whole.thin(stored.base_offset, 1, 1 << 20, |record| offsets.contains(&record.offset)).unwrap()
            });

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
