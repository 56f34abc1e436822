//! The control batch that ends a transaction in a partition (KIP-98): one record, whose key holds the outcome and whose
//! value holds the coordinator's epoch. Only brokers write it.

use bytes::Bytes;

use super::{Batch, BatchBuilder, BatchHeader};
use crate::compression::Compression;

/// Version 0, and the type of the control record.
const ABORT_KEY: [u8; 4] = [0, 0, 0, 0];
const COMMIT_KEY: [u8; 4] = [0, 0, 0, 1];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marker {
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub is_commit: bool,
    pub coordinator_epoch: i32,
}

impl Marker {
    /// Moves the positions of consumers over offsets without records. It belongs to no producer, and readers skip it.
    pub const GAP: Self = Self { producer_id: -1, producer_epoch: -1, is_commit: true, coordinator_epoch: 0 };

    /// The batch of [`Self::GAP`], extended over the `count` offsets that follow its record.
    #[must_use]
    pub fn before_gap(count: i32) -> Bytes {
        let batch = Batch::take(&mut Self::GAP.build(0)).expect("a marker is a whole batch");
        batch.with_header(BatchHeader { last_offset_delta: count, ..batch.header }).bytes
    }

    /// The batch, with base offset 0 and no leader epoch.
    #[must_use]
    pub fn build(&self, timestamp_ms: i64) -> Bytes {
        let key = if self.is_commit { COMMIT_KEY } else { ABORT_KEY };
        let [a, b, c, d] = self.coordinator_epoch.to_be_bytes();
        let value = [0, 0, a, b, c, d];

        let mut batch = BatchBuilder::new(Compression::None).producer(self.producer_id, self.producer_epoch, -1);
        batch.push(timestamp_ms, Some(&key[..]), Some(&value[..]));
        batch.control().build().expect("one small record without compression always makes a batch")
    }

    /// `None` if the batch is no marker.
    #[must_use]
    pub fn read(batch: &Batch) -> Option<Self> {
        let header = batch.header();
        if !header.is_control() {
            return None;
        }

        let record = batch.records(batch.bytes().len()).ok()?.next()?.ok()?;
        let is_commit = match *record.key?.first_chunk::<4>()? {
            ABORT_KEY => false,
            COMMIT_KEY => true,
            _ => return None,
        };
        let coordinator_epoch = i32::from_be_bytes(*record.value?.get(2..)?.first_chunk()?);
        let (producer_id, producer_epoch) = (header.producer_id, header.producer_epoch);
        Some(Marker { producer_id, producer_epoch, is_commit, coordinator_epoch })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka::batch::split_batches;

    const COMMIT: Marker = Marker { producer_id: 7, producer_epoch: 3, is_commit: true, coordinator_epoch: 5 };

    #[test]
    fn a_marker_has_the_bytes_that_kafka_writes() {
        let kafkas = "000000000000000000000042ffffffff02d42be58400300000000000000000000003e800000000000003e8\
                      00000000000000070003ffffffff000000012000000008000000010c00000000000500";
        let hex: String = COMMIT.build(1_000).iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, kafkas);
    }

    #[test]
    fn only_a_control_batch_reads_as_a_marker() {
        let read = |bytes| Marker::read(&split_batches(bytes).unwrap()[0]);
        for marker in [COMMIT, Marker { is_commit: false, coordinator_epoch: -1, ..COMMIT }] {
            assert_eq!(read(marker.build(0)), Some(marker));
        }

        let mut lookalike = BatchBuilder::new(Compression::None).producer(7, 3, 0).transactional();
        lookalike.push(0, Some(&COMMIT_KEY[..]), Some(&[0; 6][..]));
        assert_eq!(read(lookalike.build().unwrap()), None);
    }
}
