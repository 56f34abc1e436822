//! Collects the records of `topic produce` into batches and writes them, round by round.
//! Invariant: a round is acknowledged before the next is sent, so that an error can say which lines are written.

use std::collections::BTreeMap;

use anyhow::{Context, anyhow};
use node_base::platform::{Clock, SystemClock};
use node_client::{Client, Error, Producer};
use node_tools::output::{self, Format, counted};
use serde::Serialize;
use wire::compression::Compression;
use wire::kafka::ErrorCode;
use wire::kafka::batch::{BatchBuilder, HEADER_BYTES};
use wire::kafka::partitioner::partitions_of_record;

use super::Produce;

const LIMIT: &str = "max.message.bytes";
const CLEANUP_POLICY: &str = "cleanup.policy";
/// The most that lengths, time and offset add to a record, and lengths to a header.
const FRAMING_BYTES: usize = 36;

/// One record, and the line of the input that it comes from.
pub struct Record<'a> {
    pub line: u64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
}

/// Records that are sent together, one batch for each partition.
struct Round {
    batches: BTreeMap<i32, BatchBuilder>,
    /// The line and the partition of each record, in the order of the input.
    records: Vec<(u64, i32)>,
    bytes: usize,
}

/// Where an acknowledged record is stored; `--offsets` prints it.
#[derive(Serialize)]
struct Receipt {
    line: u64,
    partition: i32,
    offset: i64,
}

pub struct Writer<'a> {
    options: &'a Produce,
    format: Format,
    headers: Vec<(&'a [u8], Option<&'a [u8]>)>,
    client: Client,
    producer: Producer,
    partitions: Vec<i32>,
    /// Whether `partitions` was read after the last round.
    are_partitions_current: bool,
    /// Whether the topic is compacted; true if that is not known, so that no tombstone misses its key.
    is_compacted: bool,
    /// The topic's `max.message.bytes`; the largest number if it is not known.
    limit: usize,
    round: Option<Round>,
    /// The records without a key so far, which go to the partitions in turn.
    keyless: usize,
    /// The lines so far that have a key and a null value.
    tombstones: u64,
    clock: SystemClock,
    /// Records that are acknowledged.
    pub written: u64,
}

impl<'a> Writer<'a> {
    pub async fn new(client: Client, format: Format, options: &'a Produce) -> anyhow::Result<Self> {
        let known = client.metadata(Some(&[&options.name]), false).await;
        let is_new = known.is_ok_and(|known| known.topics.iter().all(|topic| topic.partitions.is_empty()));
        let partitions = client.chosen_partitions(&options.name, options.partition.as_slice(), true).await?;
        if is_new {
            output::warn(format!("topic {} did not exist, so it was created", options.name));
        }

        // A client may be allowed to write and not to read the configuration: then the broker alone checks sizes.
        let configs = client.topic_configs(&options.name).await.unwrap_or_default();
        let config = |name: &str| configs.iter().find(|entry| entry.name == name).and_then(|entry| entry.value.clone());
        let limit = config(LIMIT).and_then(|limit| limit.parse().ok());
        let is_compacted = config(CLEANUP_POLICY).is_none_or(|policy| policy.contains("compact"));
        let header = |text: &'a String| match text.split_once('=') {
            Some((name, value)) => (name.as_bytes(), Some(value.as_bytes())),
            None => (text.as_bytes(), None),
        };
        Ok(Self {
            options,
            format,
            headers: options.header.iter().map(header).collect(),
            producer: Producer::new(client.clone(), options.timeout).await?,
            client,
            partitions,
            are_partitions_current: true,
            is_compacted,
            limit: limit.unwrap_or(usize::MAX),
            round: None,
            keyless: 0,
            tombstones: 0,
            clock: SystemClock::new(),
            written: 0,
        })
    }

    /// Adds a record; first writes the round if the record does not fit into it.
    pub async fn push(&mut self, Record { line, key, value }: Record<'_>) -> anyhow::Result<()> {
        if key.is_some() && value.is_none() {
            self.tombstones += 1;
            self.refresh_partitions().await?;
        }
        let indexes = match key {
            Some(key) => partitions_of_record(key, value, self.is_compacted, self.partitions.len()),
            None => {
                let index = self.keyless % self.partitions.len();
                self.keyless += 1;
                index..index + 1
            }
        };

        let payload = key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len);
        let headers: usize = self.options.header.iter().map(|header| header.len() + FRAMING_BYTES).sum();
        let bytes = (payload + headers + FRAMING_BYTES) * indexes.len();
        let room = self.limit.min(self.options.batch.into());
        if self.round.as_ref().is_some_and(|round| round.bytes + bytes > room) {
            self.flush().await?;
        }
        if payload > self.limit && self.options.compression == Compression::None {
            return Err(self.too_large(line));
        }

        let round = self.round.get_or_insert_with(|| Round {
            batches: BTreeMap::new(),
            records: Vec::new(),
            bytes: HEADER_BYTES,
        });
        for &partition in &self.partitions[indexes] {
            let batch = round.batches.entry(partition).or_insert_with(|| BatchBuilder::new(self.options.compression));
            batch.push_with_headers(self.clock.wall_ms(), key, value, &self.headers);
            round.records.push((line, partition));
        }
        round.bytes += bytes;
        Ok(())
    }

    /// Lets a tombstone reach the partitions that were added while the command runs. Asks at most once for each round.
    async fn refresh_partitions(&mut self) -> anyhow::Result<()> {
        if self.is_compacted && self.options.partition.is_none() && !self.are_partitions_current {
            self.partitions = self.client.partitions(&self.options.name, false).await?;
            self.are_partitions_current = true;
        }
        Ok(())
    }

    /// Says on standard error where the tombstones went. Call it only if all records are written.
    pub fn report_tombstones(&self) {
        if self.tombstones == 0 {
            return;
        }
        let topic = &self.options.name;
        if !self.is_compacted {
            output::warn(format!("topic {topic} is not compacted, so a null value does not delete its key"));
        } else if self.partitions.len() > 1 {
            let tombstones = counted(self.tombstones, "tombstone");
            let partitions = self.partitions.len();
            eprintln!("wrote {tombstones} to each of the {partitions} partitions, because any of them can hold a key");
        }
    }

    /// Writes the records that wait.
    pub async fn flush(&mut self) -> anyhow::Result<()> {
        let Some(round) = self.round.take() else { return Ok(()) };
        let mut offsets = self.producer.send_all(&self.options.name, round.batches).await;
        self.are_partitions_current = false;

        for &(line, partition) in &round.records {
            if let Some(Ok(offset)) = offsets.get_mut(&partition) {
                self.note(&Receipt { line, partition, offset: *offset })?;
                *offset += 1;
            }
        }

        let (first, _) = round.records[0];
        let (last, _) = round.records[round.records.len() - 1];
        match offsets.into_values().find_map(Result::err) {
            None => Ok(()),
            Some(Error::Code { code: ErrorCode::MessageTooLarge, .. }) if first == last && self.limit < usize::MAX => {
                Err(self.too_large(first))
            }
            Some(error) if first == last => Err(error).context(format!("stopped at line {first}")),
            Some(error) => {
                Err(error).context(format!("stopped in lines {first} to {last}, some of which may have been written"))
            }
        }
    }

    /// Counts an acknowledged record, and prints its place if that was asked for.
    fn note(&mut self, receipt: &Receipt) -> anyhow::Result<()> {
        self.written += 1;
        if !self.options.offsets {
            return Ok(());
        }
        let text = match self.format {
            Format::Json => serde_json::to_string(receipt)?,
            Format::Table => format!("{} {} {}", receipt.line, receipt.partition, receipt.offset),
        };
        Ok(output::write((text + "\n").as_bytes())?)
    }

    fn too_large(&self, line: u64) -> anyhow::Error {
        let topic = &self.options.name;
        anyhow!(
            "line {line} is too large for topic {topic}, whose {LIMIT} is {}\n  \
            The lines before it were written. Continue from line {}, compress with -z zstd,\n  \
            or raise the limit: flotilla topic alter {topic} --set {LIMIT}=SIZE",
            self.limit,
            line + 1,
        )
    }
}
