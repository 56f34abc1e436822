//! The log that a migration copies. It has gaps between its batches, and often at both ends.
//! Invariant: a record's offset decides its time, key and value.

use std::ops::Range;

use anyhow::{Result, ensure};
use bytes::Bytes;
use node_delivery::mirrors::PlacedBatch;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use wire::compression::Compression;
use wire::kafka::batch::{Batch, BatchBuilder, Record};

use crate::clock::EPOCH_MS;
use crate::history::Partition;

const OFFSETS: i64 = 44;
/// Two hours before the run, so that no wrong clock sees a record in its future.
const TIME_MS: i64 = EPOCH_MS as i64 - 7_200_000;

#[derive(Debug, PartialEq, Eq)]
pub struct Message {
    pub offset: i64,
    pub time_ms: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
}

impl Message {
    pub fn read(record: Record) -> Self {
        Self { offset: record.offset, time_ms: record.timestamp_ms, key: record.key, value: record.value }
    }

    pub fn of_client(offset: i64) -> Self {
        let value = Some(Bytes::from(vec![b'c'; 2_500]));
        Self { offset, time_ms: TIME_MS, key: Some(Bytes::from("mirrored.client")), value }
    }

    fn of_source(offset: i64) -> Self {
        let key = Some(Bytes::from(format!("mirrored.{}", offset % 3)));
        Self { offset, time_ms: TIME_MS + offset % 1_000, key, value: Some(Bytes::from(format!("{offset:0>300}"))) }
    }
}

pub struct Source {
    pub start: i64,
    pub end: i64,
    batches: Vec<Range<i64>>,
}

impl Source {
    pub fn generate(seed: u64, batch_records_max: i64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x50CE);
        let starts: [i64; 3] = [0, 17, (1 << 32) + 5];
        let start = starts[rng.random_range(0..starts.len())];
        let mut batches = Vec::new();
        let mut end = start + rng.random_range(0..2_i64);
        while end < start + OFFSETS {
            let batch_end = end + rng.random_range(1..=batch_records_max);
            batches.push(end..batch_end);
            end = batch_end + rng.random_range(0..3_i64);
        }
        Self { start, end, batches }
    }

    /// The first offset from `offset` on at which a step can end.
    pub fn boundary(&self, offset: i64) -> i64 {
        self.batches.iter().find(|batch| batch.contains(&offset)).map_or(offset.min(self.end), |batch| batch.end)
    }

    pub fn batches(&self, from: i64, to: i64) -> Vec<PlacedBatch> {
        let mut placed = Vec::new();
        for offsets in self.batches.iter().filter(|batch| (from..to).contains(&batch.start)) {
            let mut encoded = encode(offsets.clone().map(Message::of_source));
            let bytes = Batch::take(&mut encoded).expect("the batch is whole").placed(offsets.start, -1);
            placed.push(PlacedBatch { bytes, ..PlacedBatch::default() });
        }
        placed
    }

    /// Deletes a batch from the middle, and returns its first offset.
    pub fn delete_one(&mut self) -> i64 {
        self.batches.remove(self.batches.len() / 2).start
    }

    /// Ignores records behind the copy: a client's write without a response may arrive after the cutover.
    pub fn compare(&self, log: Partition, found: &[Message]) -> Result<()> {
        let expected: Vec<i64> = self.batches.iter().cloned().flatten().collect();
        let copied: Vec<&Message> = found.iter().filter(|message| message.offset < self.end).collect();
        let offsets: Vec<i64> = copied.iter().map(|message| message.offset).collect();
        ensure!(offsets == expected, "{log} has the offsets {offsets:?}, and its source {expected:?}");
        for message in copied {
            ensure!(*message == Message::of_source(message.offset), "{log} has a changed record: {message:?}");
        }
        Ok(())
    }
}

pub fn client_batch() -> Bytes {
    encode(std::iter::once(Message::of_client(0)))
}

fn encode(messages: impl Iterator<Item = Message>) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for message in messages {
        builder.push(message.time_ms, message.key.as_deref(), message.value.as_deref());
    }
    builder.build().expect("the batch has a record")
}
