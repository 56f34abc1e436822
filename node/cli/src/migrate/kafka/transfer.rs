//! Appends the records of one partition to the other side as an ordinary producer: the copy back, and late records.
//!
//! Each direction has an idempotent producer, whose id is stored before its first write. The id tells copies from the
//! records of applications, and lets the broker reject a batch that a killed command has already sent. A record counts
//! as copied only after it was read back and compared, so resuming is the same step as verifying. If the comparison
//! fails, the producer is given up: its unverified records then count as an application's, and may be repeated.

use std::time::Duration;

use anyhow::anyhow;
use node_core::migrations::NoteChange;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use wire::kafka::ErrorCode;
use wire::kafka::batch::{Batch, BatchBuilder};

use super::pairs::{Layout, Pair, Pairs};
use super::reader::{Backlog, BatchReader};
use super::sides::{Sides, fault_at, key};
use crate::client::Error;
use crate::migrate::ledger::Ledger;
use crate::migrate::source::{Bounds, Fault, Moved, Partition, Side, records_of};
use crate::migrate::{notes, verify};
use crate::output::warn;

/// A batch is closed at this size. Kafka's default limit is twice as much.
const BATCH_BYTES: usize = 512 << 10;
/// How long a partition is copied before its progress is stored.
const TURN: Duration = Duration::from_millis(500);
/// How long a batch that was sent earlier may take to become readable.
const REPLICATION_DELAY: Duration = Duration::from_secs(3);

/// What the cluster stores about a partition after its cutover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub pairs: Pairs,
    /// From Flotilla to the source.
    pub back: Flow,
    /// From the source to Flotilla.
    pub late: Flow,
    /// Both sides had new records, and the operator has chosen the source.
    pub keeps_source: bool,
    /// The log start of Flotilla that the source has followed.
    pub start: i64,
}

/// The progress in one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    /// The offset at the origin below which all records are verified at the destination.
    pub copied: i64,
    /// The offset at the destination below which all records were read back.
    pub checked: i64,
    pub writer: Option<Writer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writer {
    id: i64,
    epoch: i16,
    /// The sequence of the first record that is not verified.
    sequence: i32,
}

impl Checkpoint {
    /// Ignores the checkpoint of an earlier cutover.
    pub fn load(ledger: &Ledger, moved: &Moved) -> anyhow::Result<Self> {
        let end = moved.cutover_end;
        let stored = ledger.record().note(&notes::checkpoint_key(&moved.partition)).map(serde_json::from_str::<Self>);
        let stored = stored.transpose()?.filter(|stored| stored.pairs.cutover_end == end);
        let flow = Flow { copied: end, checked: end, writer: None };
        Ok(stored.unwrap_or(Self { pairs: Pairs::new(end), back: flow, late: flow, keeps_source: false, start: 0 }))
    }

    /// Adds a pair after the copy back has verified `records` more, if both sides have the same records up to there.
    fn add_pair(&mut self, records: i64) {
        let Flow { copied: flotilla, checked: source, .. } = self.back;
        let last = self.pairs.last();
        let is_among_late_records = flotilla < self.late.checked || source < self.late.copied;
        if self.keeps_source || is_among_late_records || (flotilla == last.flotilla && source == last.source) {
            return;
        }
        let layout = if last.source < self.late.copied {
            Layout::Reordered
        } else if flotilla - last.flotilla == records && source - last.source == records {
            Layout::Dense
        } else {
            Layout::Gapped
        };
        self.pairs.push(Pair { flotilla, source, layout });
    }
}

/// The caller stores `checkpoint` after each turn, also after one that has failed.
pub struct Transfer<'a> {
    pub sides: &'a Sides,
    pub ledger: &'a Ledger,
    pub partition: &'a Partition,
    pub to: Side,
    pub checkpoint: Checkpoint,
    /// The number of records that this transfer has verified.
    pub records: u64,
}

impl Transfer<'_> {
    pub fn flow(&mut self) -> &mut Flow {
        if self.to == Side::Source { &mut self.checkpoint.back } else { &mut self.checkpoint.late }
    }

    /// The change that stores the checkpoint.
    pub fn note(&self) -> NoteChange {
        notes::set(notes::checkpoint_key(self.partition), &self.checkpoint)
    }

    /// Copies for one turn. The caller reads `destination` first, so that `origin` covers all that was copied there.
    pub async fn turn(&mut self, origin: Bounds, destination: Bounds) -> Result<(), Fault> {
        let flow = *self.flow();
        if origin.end < flow.copied || destination.end < flow.checked {
            let reason = "one side has lost records that were already copied: it was truncated or restored";
            return Err(Fault::Mismatch { offset: flow.copied, reason });
        }
        self.flow().checked = flow.checked.max(destination.start);
        let reverse = if self.to == Side::Source { self.checkpoint.late } else { self.checkpoint.back };
        let range = flow.copied.max(origin.start)..origin.stable_end;
        let batches = BatchReader::new(self.sides.client(self.to.other()), self.partition, range);
        let mut backlog = Backlog::new(batches, reverse.writer.map(|writer| writer.id));
        self.read_back(&mut backlog, destination.end).await?;

        let deadline = Instant::now() + TURN;
        let mut records_max = usize::MAX;
        while Instant::now() < deadline && backlog.get(0).await?.is_some() {
            let end = self.append(&mut backlog, &mut records_max).await?;
            self.read_back(&mut backlog, end).await?;
        }
        self.advance(&backlog, 0);
        Ok(())
    }

    fn advance(&mut self, backlog: &Backlog<'_>, records: i32) {
        self.records += u64::from(records.unsigned_abs());
        let flow = self.flow();
        flow.copied = backlog.offset();
        if let Some(writer) = &mut flow.writer {
            writer.sequence = writer.sequence.wrapping_add(records) & i32::MAX;
        }
        if self.to == Side::Source {
            self.checkpoint.add_pair(records.into());
        }
    }

    /// Reads the destination up to `end`, and takes the records that have arrived there off the backlog.
    async fn read_back(&mut self, backlog: &mut Backlog<'_>, end: i64) -> Result<(), Fault> {
        let from = self.flow().checked;
        let mut batches = BatchReader::new(self.sides.client(self.to), self.partition, from..end);
        while let Some(batch) = batches.next().await? {
            let header = *batch.header();
            if let Some(writer) = self.flow().writer.filter(|writer| writer.id == header.producer_id) {
                if header.base_sequence == writer.sequence && take_if_equal(backlog, &batch).await? {
                    self.flow().checked = header.last_offset() + 1;
                    self.advance(backlog, header.record_count);
                    continue;
                }
                if self.to == Side::Source {
                    // `cutover --late` may have skipped this batch as a copy, although a restored Flotilla lacks it.
                    self.checkpoint.late.copied = self.checkpoint.late.copied.min(header.base_offset);
                }
                return Err(self.give_up_writer());
            }

            let accepted = self.checkpoint.late.copied;
            if self.to == Side::Source && !self.checkpoint.keeps_source && header.last_offset() >= accepted {
                return Err(Fault::Diverged { offset: header.base_offset.max(accepted) });
            }
            self.flow().checked = header.last_offset() + 1;
        }
        self.flow().checked = self.flow().checked.max(end);
        Ok(())
    }

    fn give_up_writer(&mut self) -> Fault {
        self.flow().writer = None;
        let offset = self.flow().copied;
        let problem = format!("cannot verify the copy of {} from offset {offset}", self.partition);
        warn(format!("{problem}: these records may be repeated"));
        Fault::Retry(anyhow!(problem))
    }

    /// Sends one batch, and returns the offset after it. Lowers `records_max` until the destination takes the size.
    async fn append(&mut self, backlog: &mut Backlog<'_>, records_max: &mut usize) -> Result<i64, Fault> {
        use ErrorCode::{MessageTooLarge, OutOfOrderSequenceNumber, RecordListTooLarge, UnknownProducerId};
        let client = self.sides.client(self.to);
        let writer = self.writer().await?;
        loop {
            let batch = next_batch(backlog, *records_max).await?.producer(writer.id, writer.epoch, writer.sequence);
            let records = batch.len();
            let bytes = batch.build().map_err(|error| fault_at(backlog.offset(), error.into()))?;
            match client.produce(&self.partition.log, self.partition.index, -1, bytes).await {
                Ok(offset) if offset >= self.flow().checked => return Ok(offset + records as i64),
                Err(Error::Code { code: MessageTooLarge | RecordListTooLarge, .. }) if records > 1 => {
                    *records_max = records / 2;
                }
                Ok(_) | Err(Error::Code { code: OutOfOrderSequenceNumber | UnknownProducerId, .. }) => break,
                Err(error) => return Err(fault_at(backlog.offset(), error)),
            }
        }

        // The broker got a batch that was not read back. That batch is still being replicated, or was deleted.
        sleep(REPLICATION_DELAY).await;
        let end = client.extent(&key(self.partition)).await?.end;
        self.read_back(backlog, end).await?;
        if self.flow().writer == Some(writer) { Err(self.give_up_writer()) } else { Ok(end) }
    }

    async fn writer(&mut self) -> Result<Writer, Fault> {
        if let Some(writer) = self.flow().writer {
            return Ok(writer);
        }
        let (id, epoch) = self.sides.client(self.to).new_producer_id().await?;
        let writer = Writer { id, epoch, sequence: 0 };
        self.flow().writer = Some(writer);
        self.ledger.save(vec![self.note()]).await.inspect_err(|_| self.flow().writer = None)?;
        Ok(writer)
    }
}

async fn next_batch(backlog: &mut Backlog<'_>, records_max: usize) -> Result<BatchBuilder, Fault> {
    let (_, compression) = backlog.get(0).await?.ok_or_else(|| anyhow!("there is no record to copy"))?;
    let mut batch = BatchBuilder::new(*compression);
    while batch.len() < records_max && batch.uncompressed_bytes() < BATCH_BYTES {
        let Some((record, _)) = backlog.get(batch.len()).await? else { break };
        let headers = Vec::from_iter(record.headers.clone());
        let headers = Vec::from_iter(headers.iter().map(|header| (&header.key[..], header.value.as_deref())));
        batch.push_with_headers(record.timestamp_ms, record.key.as_deref(), record.value.as_deref(), &headers);
    }
    Ok(batch)
}

/// Takes the records of `batch` off the backlog, if the backlog begins with them.
async fn take_if_equal(backlog: &mut Backlog<'_>, batch: &Batch) -> Result<bool, Fault> {
    let copies = records_of(batch)?;
    let count = copies.len();
    for (index, mut copy) in copies.into_iter().enumerate() {
        let Some((original, _)) = backlog.get(index).await? else { return Ok(false) };
        if batch.header().is_log_append_time() {
            copy.timestamp_ms = original.timestamp_ms;
        }
        if verify::difference(original.clone(), copy).is_some() {
            return Ok(false);
        }
    }
    backlog.take(count);
    Ok(true)
}
