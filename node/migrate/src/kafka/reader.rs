//! Reads a range of one partition in order, as committed batches or as records.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use node_base::retry::Retry;
use node_client::{Client, Position};
use wire::compression::Compression;
use wire::kafka::batch::{Batch, Record};

use super::sides::{Sides, fault_at};
use crate::source::{Fault, Partition, Side, records_of};

const FETCH_BYTES: i32 = 1 << 20;
/// How long a reader waits for an open transaction inside its range.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(2);

pub struct BatchReader<'a> {
    client: &'a Client,
    position: Position,
    end: i64,
    fetched: VecDeque<Batch>,
}

impl<'a> BatchReader<'a> {
    pub fn new(sides: &'a Sides, side: Side, partition: &Partition, range: Range<i64>) -> Self {
        let position = sides.position(side, partition, range.start);
        Self { client: sides.client(side), position, end: range.end, fetched: VecDeque::new() }
    }

    /// The next batch that has records and overlaps the range.
    pub async fn next(&mut self) -> Result<Option<Batch>, Fault> {
        let mut retry = Retry::KAFKA_CLIENT.within(TRANSACTION_TIMEOUT);
        while self.fetched.is_empty() && self.position.offset < self.end {
            let from = self.position.offset;
            let fetched = self.client.fetch_partition(&self.position, FETCH_BYTES, true).await;
            let batches = fetched.and_then(|fetched| fetched.committed_batches(&mut self.position));
            self.fetched = batches.map_err(|error| fault_at(from, error))?.into();
            self.fetched.retain(|batch| batch.header().record_count > 0 && batch.header().base_offset < self.end);
            if self.position.offset == from && !retry.again().await {
                return Err(anyhow::anyhow!("a transaction is open at offset {from} of {}", self.position.topic).into());
            }
        }
        Ok(self.fetched.pop_front())
    }
}

/// The records of a range that the other side still lacks.
pub struct Backlog<'a> {
    batches: BatchReader<'a>,
    /// The producers whose batches came from the other side.
    skipped: Vec<i64>,
    /// The records below this offset are in `records`, or were taken.
    decoded: i64,
    records: VecDeque<(Record, Compression)>,
}

impl<'a> Backlog<'a> {
    pub fn new(batches: BatchReader<'a>, skipped: Vec<i64>) -> Self {
        Self { decoded: batches.position.offset, batches, skipped, records: VecDeque::new() }
    }

    /// The record at `index` among those that were not taken, with the compression of its batch.
    pub async fn get(&mut self, index: usize) -> Result<Option<&(Record, Compression)>, Fault> {
        while self.records.len() <= index {
            let Some(batch) = self.batches.next().await? else {
                self.decoded = self.decoded.max(self.batches.end);
                break;
            };
            let header = batch.header();
            if !self.skipped.contains(&header.producer_id) {
                let compression = header.compression().unwrap_or(Compression::None);
                let new = records_of(&batch)?.into_iter().filter(|record| record.offset >= self.decoded);
                self.records.extend(new.map(|record| (record, compression)));
            }
            self.decoded = self.decoded.max(header.last_offset() + 1);
        }
        Ok(self.records.get(index))
    }

    pub fn take(&mut self, count: usize) {
        self.records.drain(..count);
    }

    /// All records below this offset were taken.
    pub fn offset(&self) -> i64 {
        self.records.front().map_or(self.decoded, |(record, _)| record.offset)
    }
}
