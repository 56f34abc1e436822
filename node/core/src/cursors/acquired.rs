//! What a share group's consumer gets: batches as the log has them, and the ranges of offsets that it holds in them.
//! Never copies or decodes a batch, unless little of it is acquired.
use model::stream::Position;
use wire::kafka::batch::Batch;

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

impl AcquiredRange {
    /// Joins ascending messages that follow each other and have the same count of deliveries.
    pub(super) fn of(messages: &[Position], deliveries_of: impl Fn(i64) -> u64) -> Vec<Self> {
        let mut ranges: Vec<Self> = Vec::new();
        for &Position { offset, .. } in messages {
            let deliveries = deliveries_of(offset);
            match ranges.last_mut() {
                Some(range) if range.last + 1 == offset && range.deliveries == deliveries => range.last = offset,
                _ => ranges.push(Self { first: offset, last: offset, deliveries }),
            }
        }
        ranges
    }
}

impl Acquired {
    /// The number of acquired records.
    pub fn count(&self) -> usize {
        count_within(&self.ranges, 0, i64::MAX)
    }

    /// Drops the batches of which nothing is acquired, and cuts those of which little is.
    pub(super) fn cut(mut self) -> Self {
        self.batches.retain_mut(|stored| {
            let count = count_within(&self.ranges, stored.base_offset, stored.next_offset);
            if count > 0
                && (count * CUT_PART) as u64 <= stored.next_offset.abs_diff(stored.base_offset)
                && let Ok(batch) = Batch::take(&mut stored.bytes.clone())
                && let Ok(Some(thinned)) =
                    batch.thin(stored.base_offset, stored.leader_epoch, GROWTH_MAX * stored.bytes.len(), |record| {
                        count_within(&self.ranges, record.offset, record.offset + 1) > 0
                    })
            {
                stored.bytes = thinned;
            }
            count > 0
        });
        self
    }
}

/// How many offsets of `from..to` lie in the ranges.
fn count_within(ranges: &[AcquiredRange], from: i64, to: i64) -> usize {
    let reaching = ranges[ranges.partition_point(|range| range.last < from)..].iter();
    let within = reaching.take_while(|range| range.first < to);
    within.map(|range| (to.min(range.last + 1) - from.max(range.first)) as usize).sum()
}
