//! Appends the records of one partition to the other side as an ordinary producer: the copy back, and late records.
//!
//! Each direction has an idempotent producer, whose id is stored before its first write. The id tells copies from the
//! records of applications, and lets the broker recognize a batch that is sent again. A record counts as copied only
//! after it was read back and compared, so resuming is the same step as verifying.
//!
//! A batch whose outcome is unknown can be in the leader's log without being readable yet. The broker then rejects any
//! other batch with its sequence, so exactly that batch is sent again. Only if the broker no longer knows the producer
//! does a new one take over, and the unverified records may then be repeated.

use std::time::Duration;

use anyhow::anyhow;
use node_client::Error;
use node_services::migrations::NoteChange;
use node_tools::output::warn;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use wire::kafka::ErrorCode;
use wire::kafka::batch::{Batch, BatchBuilder};

use super::pairs::{Layout, Pair, Pairs};
use super::reader::{Backlog, BatchReader};
use super::sides::fault_at;
use super::writer::Writer;
use crate::ledger::Ledger;
use crate::source::{Bounds, Fault, Moved, Partition, Side, records_of};
use crate::{notes, verify};

/// A batch is closed at this size. Kafka's default limit is twice as much.
const BATCH_BYTES: usize = 512 << 10;
/// How long a partition is copied before its progress is stored.
const TURN: Duration = Duration::from_millis(500);
/// Bounds the backlog that is read to verify a batch. One turn copies fewer records.
const REMOVED_COPIES_MAX: usize = 1 << 20;
/// A checkpoint must stay small. Few ids accumulate, because a producer is rarely replaced.
const EARLIER_PRODUCERS_MAX: usize = 16;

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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    /// The offset at the origin below which all records are verified at the destination.
    pub copied: i64,
    /// The offset at the destination below which all records were read back.
    pub checked: i64,
    #[serde(rename = "writer")]
    pub producer: Option<Producer>,
    /// The ids of the producers that were replaced, newest first.
    #[serde(default)]
    earlier: Vec<i64>,
}

impl Flow {
    /// The producers whose batches at the destination are copies.
    pub fn producer_ids(&self) -> Vec<i64> {
        self.producer.iter().map(|producer| producer.id).chain(self.earlier.iter().copied()).collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Producer {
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
        let flow = Flow { copied: end, checked: end, producer: None, earlier: Vec::new() };
        let pairs = Pairs::new(end);
        Ok(stored.unwrap_or(Self { pairs, back: flow.clone(), late: flow, keeps_source: false, start: 0 }))
    }

    /// The offset at the source from which records can be late.
    pub fn late_start(&self) -> i64 {
        self.late.copied.max(self.pairs.last().source)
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
    pub writer: Writer<'a>,
    pub partition: &'a Partition,
    pub checkpoint: Checkpoint,
    /// The number of records that this transfer has verified.
    pub records: u64,
}

impl<'a> Transfer<'a> {
    pub fn flow(&mut self) -> &mut Flow {
        if self.writer.to == Side::Source { &mut self.checkpoint.back } else { &mut self.checkpoint.late }
    }

    /// The change that stores the checkpoint.
    pub fn note(&self) -> NoteChange {
        notes::set(notes::checkpoint_key(self.partition), &self.checkpoint)
    }

    /// Verifies what was sent earlier, and returns the records that the destination lacks. Writes nothing. The caller
    /// reads `destination` first, so that `origin` covers all that was copied there.
    pub async fn resume(&mut self, origin: Bounds, destination: Bounds) -> Result<Backlog<'a>, Fault> {
        let Flow { copied, checked, .. } = *self.flow();
        if origin.end < copied || destination.end < checked {
            let reason = "one side has lost records that were already copied: it was truncated or restored";
            return Err(Fault::Mismatch { offset: copied, reason });
        }
        self.flow().checked = checked.max(destination.start);

        let Writer { sides, to, .. } = self.writer;
        let reverse = if to == Side::Source { &self.checkpoint.late } else { &self.checkpoint.back };
        let range = copied.max(origin.start)..origin.stable_end;
        let batches = BatchReader::new(sides, to.other(), self.partition, range);
        let mut backlog = Backlog::new(batches, reverse.producer_ids());
        self.read_back(&mut backlog, destination.end).await?;
        Ok(backlog)
    }

    /// Copies for one turn.
    pub async fn turn(&mut self, origin: Bounds, destination: Bounds) -> Result<(), Fault> {
        let mut backlog = self.resume(origin, destination).await?;
        let deadline = Instant::now() + TURN;
        let mut records_max = usize::MAX;
        while Instant::now() < deadline && backlog.get(0).await?.is_some() {
            let end = self.append(&mut backlog, &mut records_max).await?;
            self.read_back(&mut backlog, end).await?;
        }
        self.advance(&backlog, 0);
        Ok(())
    }

    fn advance(&mut self, backlog: &Backlog<'_>, records: usize) {
        self.records += records as u64;
        let flow = self.flow();
        flow.copied = backlog.offset();
        if let Some(producer) = &mut flow.producer {
            producer.sequence = producer.sequence.wrapping_add(records as i32) & i32::MAX;
        }
        if self.writer.to == Side::Source {
            self.checkpoint.add_pair(records as i64);
        }
    }

    /// Reads the destination up to `end`, and takes the records that have arrived there off the backlog.
    async fn read_back(&mut self, backlog: &mut Backlog<'_>, end: i64) -> Result<(), Fault> {
        let is_to_source = self.writer.to == Side::Source;
        let from = self.flow().checked;
        let mut batches = BatchReader::new(self.writer.sides, self.writer.to, self.partition, from..end);
        while let Some(batch) = batches.next().await? {
            let header = *batch.header();
            if let Some(producer) = self.flow().producer.filter(|producer| producer.id == header.producer_id) {
                if let Some(records) = take_if_equal(backlog, &batch, producer).await? {
                    self.flow().checked = header.last_offset() + 1;
                    self.advance(backlog, records);
                    continue;
                }
                if is_to_source {
                    // Flotilla was restored, and lacks the originals. From now on, these copies count as late records.
                    self.checkpoint.late.copied = self.checkpoint.late.copied.min(header.base_offset);
                    self.checkpoint.back.producer = None;
                }
                return Err(self.replace_producer());
            }

            let accepted = self.checkpoint.late.copied;
            let is_late =
                header.last_offset() >= accepted && !self.checkpoint.back.earlier.contains(&header.producer_id);
            if is_to_source && is_late && !self.checkpoint.keeps_source {
                return Err(Fault::Diverged { offset: header.base_offset.max(accepted) });
            }
            self.flow().checked = header.last_offset() + 1;
        }
        self.flow().checked = self.flow().checked.max(end);
        Ok(())
    }

    fn replace_producer(&mut self) -> Fault {
        let flow = self.flow();
        flow.earlier = flow.producer_ids();
        flow.earlier.truncate(EARLIER_PRODUCERS_MAX);
        flow.producer = None;
        let offset = flow.copied;
        let problem = format!("cannot verify the copy of {} from offset {offset}", self.partition);
        warn(format!("{problem}: these records may be repeated"));
        Fault::Retry(anyhow!(problem))
    }

    /// Sends one batch, and returns the offset after it. Lowers `records_max` until the destination takes the size.
    async fn append(&mut self, backlog: &mut Backlog<'_>, records_max: &mut usize) -> Result<i64, Fault> {
        use ErrorCode::{MessageTooLarge, OutOfOrderSequenceNumber, RecordListTooLarge, UnknownProducerId};
        let Writer { sides, to, .. } = self.writer;
        let producer = self.producer().await?;
        let mut unconfirmed = None;
        loop {
            let batch = next_batch(backlog, unconfirmed.unwrap_or(*records_max)).await?;
            let batch = batch.producer(producer.id, producer.epoch, producer.sequence);
            let records = batch.len();
            let bytes = batch.build().map_err(|error| fault_at(backlog.offset(), error.into()))?;
            match Box::pin(self.writer.append(self.partition, bytes)).await? {
                Ok(offset) if offset >= self.flow().checked => return Ok(offset + records as i64),
                Err(Error::Code { code: MessageTooLarge | RecordListTooLarge, .. }) if records > 1 => {
                    *records_max = records / 2;
                    unconfirmed = None;
                }
                Err(Error::Code { code: OutOfOrderSequenceNumber, .. }) if unconfirmed.is_none() => {
                    let Partition { log, index } = self.partition;
                    let last = sides.client(to).last_sequence(sides.topic(to, log), *index, producer.id).await?;
                    let count = last.map(|last| producer.records_before(last.wrapping_add(1)));
                    let Some(count @ 1..) = count else { break };
                    unconfirmed = Some(count);
                }
                Ok(_) | Err(Error::Code { code: OutOfOrderSequenceNumber | UnknownProducerId, .. }) => break,
                Err(error) => return Err(fault_at(backlog.offset(), error)),
            }
        }

        // The broker has forgotten the producer, or has deleted its last batches, unless those have just arrived.
        let end = sides.extent(to, self.partition).await?.end;
        self.read_back(backlog, end).await?;
        if self.flow().producer == Some(producer) { Err(self.replace_producer()) } else { Ok(end) }
    }

    async fn producer(&mut self) -> Result<Producer, Fault> {
        if let Some(producer) = self.flow().producer {
            return Ok(producer);
        }
        let (id, epoch) = self.writer.new_producer().await?;
        let producer = Producer { id, epoch, sequence: 0 };
        self.flow().producer = Some(producer);
        self.writer.ledger.save(vec![self.note()]).await.inspect_err(|_| self.flow().producer = None)?;
        Ok(producer)
    }
}

impl Producer {
    /// The number of unverified records that precede `sequence`. Sequences wrap around.
    fn records_before(self, sequence: i32) -> usize {
        (sequence.wrapping_sub(self.sequence) & i32::MAX) as usize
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

/// Takes the records up to the end of `batch` off the backlog if the batch is their copy, and returns their number.
/// Compaction or retention may have removed some of the copies since, but the sequences show that they have arrived.
async fn take_if_equal(backlog: &mut Backlog<'_>, batch: &Batch, producer: Producer) -> Result<Option<usize>, Fault> {
    let header = batch.header();
    let first = producer.records_before(header.base_sequence);
    let count = first + header.last_offset_delta as usize + 1;
    if first > REMOVED_COPIES_MAX || backlog.get(count - 1).await?.is_none() {
        return Ok(None);
    }
    for mut copy in records_of(batch)? {
        let index = first + (copy.offset - header.base_offset) as usize;
        let Some((original, _)) = backlog.get(index).await? else { return Ok(None) };
        if header.is_log_append_time() {
            copy.timestamp_ms = original.timestamp_ms;
        }
        if verify::difference(original.clone(), copy).is_some() {
            return Ok(None);
        }
    }
    backlog.take(count);
    Ok(Some(count))
}
