//! The workload of the compacted topic: producers write and delete keys, one reader keeps the newest value of each key,
//! and one reads everything at the end. The readers check that offsets rise and records never change;
//! `checker::compacted_newest` decides which records may be missing.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use wire::compression::Compression;
use wire::kafka::batch::{BatchBuilder, Record, read_batches};

use super::client::Client;
use super::produce::{PRODUCE_VERSION, outcome, request};
use super::racks::RackRouter;
use super::read::{EARLIEST, LIST_OFFSETS_VERSION, fetch_request, offsets_request};
use super::{PAUSE, SharedHistory, now};
use crate::history::table::{Entry, Table};
use crate::history::{Partition, Place};
use crate::plan::{TABLE, TOMBSTONE_MS};

/// Keys that are written again and again; others are written once.
const KEYS: u32 = 9;
/// One record in so many has a key of its own.
const LONELY_EVERY: u64 = 12;
/// One record in so many is a tombstone.
const TOMBSTONE_EVERY: u32 = 6;
/// Records in a batch: 1 to this.
const BATCH_RECORDS_MAX: u64 = 4;
/// Bytes of a value, about.
const VALUE_BYTES: usize = 300;

/// Segments are small enough for a compaction every second or two.
pub fn configs() -> Vec<(&'static str, String)> {
    let configs = [
        // Nothing is too old, but DeleteRecords is allowed.
        ("cleanup.policy", "compact,delete".to_owned()),
        ("retention.ms", "-1".to_owned()),
        ("segment.bytes", "4096".to_owned()),
        ("delete.retention.ms", TOMBSTONE_MS.to_string()),
        ("min.cleanable.dirty.ratio", "0.3".to_owned()),
    ];
    configs.into()
}

/// The partitions of the topic.
pub fn partitions() -> impl Iterator<Item = Partition> {
    (0..TABLE.partitions).map(|index| Partition { topic: TABLE.name, index })
}

/// Writes until `until`, each batch once.
pub async fn write(nodes: u32, history: SharedHistory, mut rng: SmallRng, until: Duration) {
    let mut client = Client::new(nodes, 2);
    history.borrow_mut().table.writers += 1;
    while now() < until {
        tokio::time::sleep(PAUSE * rng.random_range(1..4)).await;
        let partition = Partition { topic: TABLE.name, index: rng.random_range(0..TABLE.partitions) };
        let Ok(leader) = client.leader(partition).await else { continue };
        let count = rng.random_range(1..=BATCH_RECORDS_MAX);
        let entries: Vec<Entry> = (0..count).map(|_| next_entry(&mut history.borrow_mut().table, &mut rng)).collect();
        let mut builder = BatchBuilder::new(Compression::ALL[rng.random_range(0..Compression::ALL.len())]);
        for entry in &entries {
            let value = entry.number.map(|number| format!("{number}:{}", ".".repeat(VALUE_BYTES)));
            builder.push(1, Some(entry.key.as_bytes()), value.as_ref().map(String::as_bytes));
        }
        let Ok(batch) = builder.build() else { continue };
        let answer = client.call_leader(leader, PRODUCE_VERSION, &request(partition, batch)).await;
        match answer.map(|answer| outcome(&answer)) {
            Ok((0, base)) => {
                let placed = (base..).zip(entries).map(|(offset, entry)| (Place { partition, offset }, (entry, now())));
                history.borrow_mut().table.acknowledged.extend(placed);
            }
            _ => {
                client.forget_leaders();
                let gone = entries.into_iter().filter(|entry| entry.number.is_none());
                history.borrow_mut().table.unknown.extend(gone.map(|entry| (partition, entry.key)));
            }
        }
    }
    history.borrow_mut().table.writers -= 1;
}

fn next_entry(table: &mut Table, rng: &mut SmallRng) -> Entry {
    table.written += 1;
    if table.written.is_multiple_of(LONELY_EVERY) {
        return Entry { key: format!("lonely-{}", table.written), number: Some(table.written) };
    }
    let deletes = rng.random_range(0..TOMBSTONE_EVERY) == 0;
    Entry { key: format!("key-{}", rng.random_range(0..KEYS)), number: (!deletes).then_some(table.written) }
}

fn entry_of(record: &Record) -> Option<Entry> {
    let key = String::from_utf8(record.key.as_ref()?.to_vec()).ok()?;
    let number = match &record.value {
        Some(value) => Some(std::str::from_utf8(value).ok()?.split_once(':')?.0.parse().ok()?),
        None => None,
    };
    Some(Entry { key, number })
}

struct Reader {
    client: Client,
    router: RackRouter,
    history: SharedHistory,
}

impl Reader {
    /// Fetches from `from` on. Returns the records, the next offset and the high watermark.
    async fn read(&mut self, partition: Partition, from: i64) -> anyhow::Result<(BTreeMap<i64, Entry>, i64, i64)> {
        let request = |epoch| fetch_request(partition, from, epoch);
        let answer = self.router.fetch(&mut self.client, partition, request).await?;
        if answer.error_code != 0 {
            self.client.forget_leaders();
            anyhow::bail!("fetch error {}", answer.error_code);
        }
        let (mut entries, mut next) = (BTreeMap::new(), from);
        for batch in read_batches(answer.records.unwrap_or_default()) {
            let batch = batch.inspect_err(|error| self.violate(format!("{partition} at {next}: {error}")))?;
            let header = *batch.header();
            if header.last_offset() < next {
                self.violate(format!("{} of {partition} was served again, {next} was due", header.base_offset));
            }
            if header.base_offset > next || header.record_count <= header.last_offset_delta {
                self.history.borrow_mut().count("reader crossed moved records");
            }
            for record in batch.records(1 << 20)? {
                let record = record?;
                if record.offset < from {
                    continue;
                }
                let place = Place { partition, offset: record.offset };
                match entry_of(&record) {
                    Some(entry) => {
                        self.see(place, &entry);
                        entries.insert(record.offset, entry);
                    }
                    None => self.violate(format!("nobody wrote what is at {place}")),
                }
            }
            next = header.last_offset() + 1;
        }
        Ok((entries, next, answer.high_watermark))
    }

    fn see(&self, place: Place, entry: &Entry) {
        let mut history = self.history.borrow_mut();
        let acknowledged = history.table.acknowledged.get(&place).map(|(entry, _)| entry.clone());
        let before = history.table.seen.insert(place, entry.clone());
        for other in [acknowledged, before].into_iter().flatten().filter(|other| other != entry) {
            history.violate(now(), format!("S4 CompactedNewest: at {place} is {entry:?}, where {other:?} was"));
        }
    }

    fn violate(&self, words: String) {
        self.history.borrow_mut().violate(now(), format!("S4 CompactedNewest: {words}"));
    }

    async fn start(&mut self, partition: Partition) -> anyhow::Result<i64> {
        let leader = self.client.leader(partition).await?;
        let request = offsets_request([partition], EARLIEST);
        let answer = self.client.call_leader(leader, LIST_OFFSETS_VERSION, &request).await?;
        let answer = answer.topics.into_iter().next().and_then(|topic| topic.partitions.into_iter().next());
        let answer = answer.ok_or_else(|| anyhow::anyhow!("offsets without the partition"))?;
        anyhow::ensure!(answer.error_code == 0, "offsets error {}", answer.error_code);
        Ok(answer.offset)
    }
}

/// Follows the topic until the producers stop, and then to its end. Starts late, so that it reads relocated records.
pub async fn follow(nodes: u32, history: SharedHistory, from: Duration, until: Duration) {
    tokio::time::sleep(from.saturating_sub(now())).await;
    let mut reader =
        Reader { client: Client::new(nodes, 3), router: RackRouter::new(history.clone()), history: history.clone() };
    let mut next: BTreeMap<Partition, i64> = partitions().map(|partition| (partition, 0)).collect();
    let mut at_the_end = false;
    while !at_the_end {
        at_the_end = now() >= until && history.borrow().table.writers == 0;
        for partition in partitions() {
            match reader.read(partition, next[&partition]).await {
                Ok((entries, after, end)) => {
                    at_the_end &= after >= end;
                    next.insert(partition, after);
                    let places = entries.into_iter().map(|(at, entry)| ((partition, entry.key), (at, entry.number)));
                    history.borrow_mut().table.followed.extend(places);
                }
                Err(_) => {
                    at_the_end = false;
                    let start = reader.start(partition).await.unwrap_or_default();
                    next.entry(partition).and_modify(|next| *next = start.max(*next));
                }
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Reads every partition from its beginning again and again until `until`, and once more when all is over.
pub async fn everything(nodes: u32, history: SharedHistory, until: Duration) {
    let mut reader =
        Reader { client: Client::new(nodes, 4), router: RackRouter::new(history.clone()), history: history.clone() };
    loop {
        let last = now() >= until;
        for partition in partitions() {
            let mut next = reader.start(partition).await.unwrap_or_default();
            loop {
                match reader.read(partition, next).await {
                    Ok((entries, after, end)) => {
                        next = after;
                        if last {
                            let found = entries.into_iter().map(|(at, entry)| (Place { partition, offset: at }, entry));
                            history.borrow_mut().table.found.extend(found);
                        }
                        if after >= end {
                            break;
                        }
                    }
                    Err(_) if now() < until || last => {
                        tokio::time::sleep(PAUSE).await;
                        next = reader.start(partition).await.unwrap_or_default().max(next);
                    }
                    Err(_) => break,
                }
            }
        }
        if last {
            return;
        }
        tokio::time::sleep(10 * PAUSE).await;
    }
}
