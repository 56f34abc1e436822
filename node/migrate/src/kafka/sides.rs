//! The clients of the two clusters, and what the copy loop reads through either: bounds and batches.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use futures::future::join_all;
use node_client::{Client, Error, FetchLimits, Fetched, Position, TopicPartition};
use wire::kafka::batch::{Batch, BatchHeader, Marker, NO_PRODUCER};
use wire::kafka::{BatchError, ErrorCode};

use crate::rename::Renames;
use crate::source::{Bounds, Chunk, Fault, Outcomes, Partition, Side};

/// A fetch of many partitions still has room for a batch of the usual maximum size in each.
const PARTITION_BYTES_MIN: usize = 2 << 20;
/// A larger open transaction is assumed to hide committed records.
const TRANSACTION_BYTES_MAX: i32 = 16 << 20;

pub struct Sides {
    pub source: Client,
    pub flotilla: Client,
    pub renames: Renames,
}

impl Sides {
    pub fn client(&self, side: Side) -> &Client {
        if side == Side::Source { &self.source } else { &self.flotilla }
    }

    /// The name of the log's topic on `side`.
    pub fn topic<'a>(&'a self, side: Side, log: &'a str) -> &'a str {
        self.renames.name_on(side, log)
    }

    pub fn key(&self, side: Side, partition: &Partition) -> TopicPartition {
        (self.topic(side, &partition.log).to_owned(), partition.index)
    }

    pub fn position(&self, side: Side, partition: &Partition, offset: i64) -> Position {
        Position { topic: self.topic(side, &partition.log).to_owned(), partition: partition.index, offset }
    }

    pub async fn extent(&self, side: Side, partition: &Partition) -> Result<Bounds, Error> {
        self.client(side).extent(&self.key(side, partition)).await
    }
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        Self::Retry(error.into())
    }
}

/// The fault for an error in reading or writing the record at `offset`.
pub fn fault_at(offset: i64, error: Error) -> Fault {
    use ErrorCode::{CorruptMessage, InvalidRecord, InvalidTimestamp, MessageTooLarge, RecordListTooLarge};
    match error {
        Error::Batch(BatchError::OldMagic { magic }) => {
            Fault::Record { offset, reason: format!("it has message format v{magic}, which predates Kafka 0.11") }
        }
        Error::Batch(_)
        | Error::Code {
            code: CorruptMessage | InvalidRecord | InvalidTimestamp | MessageTooLarge | RecordListTooLarge,
            ..
        } => Fault::Record { offset, reason: error.to_string() },
        other => other.into(),
    }
}

pub async fn bounds(sides: &Sides, side: Side, partitions: &[Partition]) -> Outcomes<Bounds> {
    let key = |partition: &Partition| sides.key(side, partition);
    let extents = sides.client(side).extents(&Vec::from_iter(partitions.iter().map(key))).await;
    let outcome = |partition: &Partition| match extents.as_ref().map(|extents| extents.get(&key(partition))) {
        Ok(Some(bounds)) => Ok(*bounds),
        Ok(None) => Err(Fault::Retry(anyhow!("no leader reports the offsets of {partition}"))),
        Err(error) => Err(Fault::Retry(anyhow!("{error}"))),
    };
    partitions.iter().map(|partition| (partition.clone(), outcome(partition))).collect()
}

/// Sends one fetch to each leader.
pub async fn read(sides: &Sides, side: Side, ranges: &[(Partition, Range<i64>)], bytes_max: usize) -> Outcomes<Chunk> {
    let client = sides.client(side);
    let mut outcomes = Outcomes::new();
    let mut by_leader = BTreeMap::<String, Vec<Position>>::new();
    for (partition, range) in ranges {
        match client.leader_address(sides.topic(side, &partition.log), partition.index).await {
            Ok(address) => by_leader.entry(address).or_default().push(sides.position(side, partition, range.start)),
            Err(error) => {
                let is_cluster_away = !matches!(error, Error::NoLeader);
                outcomes.insert(partition.clone(), Err(error.into()));
                if is_cluster_away {
                    break;
                }
            }
        }
    }

    let bytes = bytes_max / by_leader.len().max(1);
    let reads = by_leader.into_iter().map(|(address, positions)| read_from(sides, side, address, positions, bytes));
    outcomes.extend(join_all(reads).await.into_iter().flatten());
    outcomes
}

async fn read_from(
    sides: &Sides,
    side: Side,
    address: String,
    positions: Vec<Position>,
    bytes: usize,
) -> Outcomes<Chunk> {
    let limit = |bytes: usize| i32::try_from(bytes.max(1)).unwrap_or(i32::MAX);
    let partition_bytes = limit((bytes / positions.len()).max(PARTITION_BYTES_MIN));
    let limits = FetchLimits { wait: Duration::ZERO, bytes: limit(bytes), partition_bytes, is_committed: true };
    let mut answers = sides.client(side).fetch_from(&address, &positions, limits).await.map(BTreeMap::from_iter);

    let mut outcomes = Outcomes::new();
    for mut position in positions {
        let log = sides.renames.log_on(side, &position.topic).unwrap_or_default().to_owned();
        let partition = Partition { log, index: position.partition };
        let outcome = match &mut answers {
            Ok(answers) => {
                let fetched = answers.remove(&sides.key(side, &partition)).unwrap_or(Err(Error::NoLeader));
                let chunk = fetched.and_then(|fetched| chunk(&fetched, &mut position));
                chunk.map_err(|error| match error {
                    Error::Code { code: ErrorCode::ThrottlingQuotaExceeded, .. } => Fault::Throttled(side),
                    error => fault_at(position.offset, error),
                })
            }
            Err(error) => Err(Fault::Retry(anyhow!("{error}"))),
        };
        outcomes.insert(partition, outcome);
    }
    outcomes
}

fn chunk(fetched: &Fetched, position: &mut Position) -> Result<Chunk, Error> {
    let batches = fetched.committed_batches(position)?.into_iter().filter(|batch| batch.header().record_count > 0);
    Ok(Chunk { batches: batches.map(without_producer).collect::<Result<_, _>>()?, next: position.offset })
}

/// Whether anything but the records of open or aborted transactions lies beyond the last stable offset.
pub async fn hides_records(sides: &Sides, side: Side, partition: &Partition) -> Result<bool, Error> {
    let Bounds { stable_end, end, .. } = sides.extent(side, partition).await?;
    let position = sides.position(side, partition, stable_end);
    let fetched = sides.client(side).fetch_partition(&position, TRANSACTION_BYTES_MAX, false).await?;
    let batches = fetched.all_batches()?;
    let read_to = batches.last().map_or(stable_end, |batch| batch.header().last_offset() + 1);
    let commits =
        |batch: &Batch| !batch.header().is_transactional() || Marker::read(batch).is_some_and(|it| it.is_commit);
    Ok(read_to < end || batches.iter().any(commits))
}

/// A producer id is valid in only one cluster.
fn without_producer(batch: Batch) -> Result<Batch, BatchError> {
    let header = BatchHeader { producer_id: NO_PRODUCER, producer_epoch: -1, base_sequence: -1, ..*batch.header() };
    if header == *batch.header() {
        return Ok(batch);
    }
    let mut bytes = Bytes::from([&header.to_bytes()[..], &batch.body()[..]].concat());
    // The last step also renews the CRC.
    Ok(Batch::take(&mut bytes)?.without_transaction())
}
