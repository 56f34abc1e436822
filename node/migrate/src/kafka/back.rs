//! What happens to partitions after their cutover: the copy back, late records, and the translation of positions.
//! Invariant: an offset is reported as copied back only after its checkpoint is stored, since Flotilla may then delete
//! the records below it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Result, anyhow, ensure};
use futures::{StreamExt, stream};
use node_base::retry::Retry;
use node_client::{COMMAND_TIMEOUT, Client, Error, text};
use node_tools::output::warn;
use parking_lot::Mutex;
use wire::kafka::ErrorCode;
use wire::kafka::messages::MetadataRequest;
use wire::kafka::messages::metadata::MetadataRequestTopic;

use super::pairs::{self, Pair, Translation};
use super::reader::{Backlog, BatchReader};
use super::sides::Sides;
use super::transfer::{Checkpoint, Transfer};
use super::writer::Writer;
use crate::ledger::Ledger;
use crate::source::{Bounds, Fault, Moved, Outcomes, Partition, Side, push_range, records_of};
use crate::way_back;

const PARTITIONS_IN_FLIGHT: usize = 16;
const CACHED_RUNS_MAX: usize = 1 << 20;
const CACHED_RANGES_MAX: usize = 4096;
/// The bit of the operation Write among a topic's authorized operations (KIP-430).
const WRITE: i32 = 1 << 4;

pub async fn check_may_write(source: &Client, topics: &BTreeSet<String>) -> Result<()> {
    let named = |name: &String| MetadataRequestTopic { name: Some(text(name)), ..Default::default() };
    let request = MetadataRequest {
        topics: Some(topics.iter().map(named).collect()),
        allow_auto_topic_creation: false,
        include_topic_authorized_operations: true,
        ..Default::default()
    };
    for topic in source.call(&request, |_| ErrorCode::None).await?.topics {
        ensure!(
            topic.topic_authorized_operations & WRITE != 0,
            "the source's user may not write to topic {}: allow Write on the topic, or use --no-rollback",
            topic.name.unwrap_or_default()
        );
    }
    Ok(())
}

pub async fn copy(sides: &Sides, ledger: &Ledger, moved: &[Moved]) -> Result<Outcomes<i64>> {
    // A checkpoint that is newer than the bounds would look like a truncated log.
    let stored: Vec<_> = moved.iter().map(|moved| Checkpoint::load(ledger, moved)).collect::<Result<_>>()?;
    let keys = |side| Vec::from_iter(moved.iter().map(|moved| sides.key(side, &moved.partition)));
    let at_source = &sides.source.extents(&keys(Side::Source)).await?;
    let in_flotilla = &sides.flotilla.extents(&keys(Side::Flotilla)).await?;

    let turns = moved.iter().zip(stored).map(|(Moved { partition, .. }, stored)| async move {
        let writer = Writer { sides, ledger, to: Side::Source };
        let mut transfer = Transfer { writer, partition, checkpoint: stored.clone(), records: 0 };
        let origin = in_flotilla.get(&sides.key(Side::Flotilla, partition));
        let outcome = match origin.zip(at_source.get(&sides.key(Side::Source, partition))) {
            Some((origin, destination)) => Box::pin(copy_partition(&mut transfer, *origin, *destination)).await,
            None => Err(Error::NoLeader.into()),
        };
        let change = (transfer.checkpoint != stored).then(|| transfer.note());
        ((partition.clone(), outcome), change)
    });
    let (outcomes, changes): (_, Vec<_>) = stream::iter(turns).buffer_unordered(PARTITIONS_IN_FLIGHT).unzip().await;
    ledger.save(changes.into_iter().flatten().collect()).await?;
    Ok(outcomes)
}

async fn copy_partition(transfer: &mut Transfer<'_>, origin: Bounds, destination: Bounds) -> Result<i64, Fault> {
    if !transfer.checkpoint.keeps_source || transfer.checkpoint.back.copied < origin.end {
        transfer.turn(origin, destination).await?;
    }

    let Transfer { writer, partition, checkpoint, .. } = transfer;
    if origin.start > checkpoint.start && !checkpoint.keeps_source {
        let start = match checkpoint.pairs.translate(Side::Source, origin.start) {
            Translation::Exact(start) | Translation::AtLeast(start) => start,
            Translation::Between(pairs) => pairs.start.source,
        };
        if start > destination.start {
            match writer.delete_records(partition, start).await? {
                None => return Ok(checkpoint.back.copied),
                Some(Err(error)) if !error.is_retriable() => {
                    warn(format!("the source keeps the records of {partition} below offset {start}: {error}"));
                }
                Some(outcome) => outcome?,
            }
        } else {
            // The source's own retention may have caught up with a deletion that was left out.
            way_back::forget(writer.ledger, &partition.log, &partition.index.to_string()).await?;
        }
        checkpoint.start = origin.start;
    }
    Ok(checkpoint.back.copied)
}

/// The batches of the migration's own producers are not late, although they may not be verified yet.
pub async fn first_late_offset(sides: &Sides, ledger: &Ledger, moved: &Moved, end: i64) -> Result<Option<i64>, Fault> {
    let checkpoint = Checkpoint::load(ledger, moved)?;
    let from = checkpoint.late_start();
    if end <= from {
        return Ok(None);
    }
    let Bounds { start, stable_end, .. } = sides.extent(Side::Source, &moved.partition).await?;
    let own = checkpoint.back.producer_ids();
    if start > from && own.is_empty() {
        return Ok(Some(from));
    }
    let batches = BatchReader::new(sides, Side::Source, &moved.partition, from.max(start)..stable_end);
    let mut late = Backlog::new(batches, own);
    let first = late.get(0).await?.map(|(record, _)| record.offset);
    // The migration opens no transaction.
    Ok(first.or((stable_end < end).then_some(stable_end)))
}

pub async fn late_ranges(writer: Writer<'_>, moved: &Moved) -> Result<Runs> {
    let mut transfer = late_transfer(writer, moved)?;
    let (origin, destination) = begin_late_turn(&mut transfer).await?;
    transfer.checkpoint.keeps_source = true;
    let mut backlog = match Box::pin(transfer.resume(origin, destination)).await {
        // After a restore, the first attempt gives up the producer whose copies have lost their originals.
        Err(Fault::Retry(_)) => Box::pin(transfer.resume(origin, destination)).await?,
        backlog => backlog?,
    };
    let mut ranges = Runs::new();
    while let Some((record, _)) = backlog.get(0).await? {
        push_range(&mut ranges, record.offset..record.offset + 1);
        backlog.take(1);
    }
    Ok(ranges)
}

pub async fn append_late(writer: Writer<'_>, moved: &Moved) -> Result<u64> {
    let mut transfer = late_transfer(writer, moved)?;
    let mut goal = None;
    let mut retry = Retry::SLOW.within(COMMAND_TIMEOUT);
    loop {
        let outcome = Box::pin(async {
            let (origin, destination) = begin_late_turn(&mut transfer).await?;
            transfer.turn(origin, destination).await.map(|()| origin.end)
        });
        let outcome = outcome.await;
        writer.ledger.save(vec![transfer.note()]).await?;
        match outcome {
            Ok(end) if transfer.flow().copied >= *goal.get_or_insert(end) => return Ok(transfer.records),
            Ok(_) => retry = Retry::SLOW.within(COMMAND_TIMEOUT),
            Err(Fault::Diverged { .. }) => transfer.checkpoint.keeps_source = true,
            Err(Fault::Retry(_)) if retry.again().await => {}
            Err(fault) => return Err(anyhow!("cannot append the late records of {}: {fault}", moved.partition)),
        }
    }
}

fn late_transfer<'a>(writer: Writer<'a>, moved: &'a Moved) -> Result<Transfer<'a>> {
    Ok(Transfer {
        writer,
        partition: &moved.partition,
        checkpoint: Checkpoint::load(writer.ledger, moved)?,
        records: 0,
    })
}

/// Returns the bounds of the side that has the late records, and those of the chosen side.
async fn begin_late_turn(transfer: &mut Transfer<'_>) -> Result<(Bounds, Bounds), Fault> {
    let Transfer { writer: Writer { sides, to, .. }, partition, .. } = *transfer;
    let destination = sides.extent(to, partition).await?;
    let origin = sides.extent(to.other(), partition).await?;
    if origin.stable_end < origin.end {
        return Err(
            anyhow!("a producer is still writing, or has a transaction open, at offset {}", origin.stable_end).into()
        );
    }

    if to == Side::Flotilla {
        transfer.checkpoint.late.copied = transfer.checkpoint.late_start();
        let Checkpoint { pairs, late, keeps_source, .. } = &mut transfer.checkpoint;
        *keeps_source = false;
        if late.copied < origin.start {
            warn(format!("the source has already deleted any late records of {partition} below {}", origin.start));
        }
        // Only an interrupted command can have left records to read back, and the copy back has not passed those.
        if late.producer.is_none() {
            late.checked = destination.end;
        } else if pairs.last().flotilla > pairs.cutover_end {
            late.checked = late.checked.max(pairs.last().flotilla);
        }
    }
    Ok((origin, destination))
}

/// The offsets that have a record, as runs of consecutive offsets.
type Runs = Vec<Range<i64>>;

/// Translates positions. Caches what it has read between two pairs, since a slow group stays there for many commits.
#[derive(Default)]
pub struct Translator(Mutex<BTreeMap<(Partition, [i64; 2]), Runs>>);

impl Translator {
    pub fn forget(&self, log: &str) {
        self.0.lock().retain(|(partition, _), _| partition.log != log);
    }

    pub async fn translate(&self, sides: &Sides, ledger: &Ledger, to: Side, moved: &Moved, offset: i64) -> Result<i64> {
        let partition = &moved.partition;
        let at_least = match Checkpoint::load(ledger, moved)?.pairs.translate(to, offset) {
            Translation::Exact(offset) => return Ok(offset),
            Translation::AtLeast(offset) => offset,
            Translation::Between(between) => {
                let range = (partition.clone(), [between.start.flotilla, between.end.flotilla]);
                let cached = self.0.lock().remove(&range);
                let runs = match cached {
                    Some(runs) => runs,
                    None => read_runs(sides, partition, &between).await?,
                };
                let counted = pairs::count(&between, &runs, to, offset);

                let mut cache = self.0.lock();
                if cache.len() > CACHED_RANGES_MAX || cache.values().map(Vec::len).sum::<usize>() > CACHED_RUNS_MAX {
                    cache.clear();
                }
                cache.insert(range, runs);
                counted
            }
        };
        // A client with a position below the log start resets, by default to the end.
        Ok(at_least.max(sides.extent(to, partition).await?.start))
    }
}

/// Leaves out removed records. In a topic that began in Flotilla, the source may never have got them.
async fn read_runs(sides: &Sides, partition: &Partition, between: &Range<Pair>) -> Result<Runs> {
    let from = between.start.flotilla.max(sides.extent(Side::Flotilla, partition).await?.start);
    let mut batches = BatchReader::new(sides, Side::Flotilla, partition, from..between.end.flotilla);
    let mut runs = Runs::new();
    let mut add = |first: i64, last: i64| push_range(&mut runs, first.max(from)..(last + 1).min(between.end.flotilla));
    while let Some(batch) = batches.next().await? {
        let header = batch.header();
        if header.record_count > header.last_offset_delta {
            add(header.base_offset, header.last_offset());
        } else {
            records_of(&batch)?.iter().for_each(|record| add(record.offset, record.offset));
        }
    }
    Ok(runs)
}
