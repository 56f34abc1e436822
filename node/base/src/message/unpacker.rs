//! Reads messages out of batches for one request of an operator, and counts what that costs in memory. Stored bytes say
//! nothing about it: a batch of 4 KiB can decompress to 128 MiB.
//! Invariant: a request that stops once its budget is spent has decompressed at most the budget and one more batch.

use std::iter::Peekable;

use bytes::Bytes;
use wire::kafka::batch::{Record, Records};

use super::{BATCH_BYTES_MAX, view};

/// The budget of one request.
const BUDGET_BYTES: usize = 16 << 20;
/// Properties count this many times, since they grow as JSON values.
const PROPERTIES_WEIGHT: usize = 8;

#[derive(Default)]
pub struct Unpacker {
    /// The batch that was read last, and its records from offset `next` on.
    batch: Bytes,
    records: Option<Peekable<Records>>,
    next: i64,
    spent: usize,
}

impl Unpacker {
    /// The record at `offset`; `None` if it is compacted away or unreadable. Ascending offsets of one batch decompress
    /// it once.
    pub fn record(&mut self, batch: &Bytes, offset: i64) -> Option<Record> {
        if offset < self.next || (batch.as_ptr() != self.batch.as_ptr() && *batch != self.batch) {
            // Frees the previous batch before the next one is decompressed.
            self.records = None;
            let records = view::records(batch.clone()).ok();
            self.spent += records.as_ref().map_or(BATCH_BYTES_MAX, Records::bytes);
            self.records = records.map(Iterator::peekable);
            self.batch = batch.clone();
        }

        self.next = offset + 1;
        let records = self.records.as_mut()?;
        while let Some(record) = records.next_if(|record| record.as_ref().is_ok_and(|record| record.offset <= offset)) {
            if record.as_ref().is_ok_and(|record| record.offset == offset) {
                return record.ok();
            }
        }
        None
    }

    /// Counts the properties of a message that the response shows as JSON.
    pub fn count_shown(&mut self, properties: &[u8]) {
        self.spent += properties.len() * PROPERTIES_WEIGHT;
    }

    pub fn is_spent(&self) -> bool {
        self.spent >= BUDGET_BYTES
    }
}
