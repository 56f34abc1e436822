//! Three readers: one follows the topics during the faults, one replays them repeatedly, and one reads everything at
//! the end. They check what a client may rely on: the high watermark and the log start never go back, a record once
//! read never changes, and the end offset covers everything acknowledged before the request.
//! A fourth reader fetches from followers, whose bounds may be late.

use std::collections::BTreeMap;
use std::time::Duration;

use wire::kafka::ErrorCode;
use wire::kafka::batch::split_batches;
use wire::kafka::messages::fetch::{FetchPartition, FetchTopic, PartitionData};
use wire::kafka::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use wire::kafka::messages::offset_for_leader_epoch::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use wire::kafka::messages::{FetchRequest, FetchResponse, ListOffsetsRequest, OffsetForLeaderEpochRequest};

use super::client::Client;
use super::process::Process;
use super::racks::RackRouter;
use super::{PAUSE, SharedHistory, now};
use crate::checker::end_linearizable::Known;
use crate::history::operation::Action;
use crate::history::{Partition, Place, Serial, partitions};
use crate::plan::{GRACE, LEDGER, heal_time};

pub mod follow;

/// The version of Fetch that the readers send.
pub const FETCH_VERSION: i16 = 11;
/// The versions of ListOffsets and OffsetForLeaderEpoch that the readers send.
pub const LIST_OFFSETS_VERSION: i16 = 5;
pub const EPOCH_END_VERSION: i16 = 4;
/// How long a fetch may wait for records: usually, and in a long poll.
const WAIT_MS: i32 = 100;
const NEWS_WAIT_MS: i32 = 1_500;
/// How long after its acknowledgement a record may reach a long poll.
const NEWS_LATE: Duration = Duration::from_millis(700);
/// ListOffsets: the log start, the high watermark.
pub const EARLIEST: i64 = -2;
pub const LATEST: i64 = -1;
/// Largest answer for one partition, bytes: small, so that long logs take several reads.
const FETCH_BYTES: i32 = 64 << 10;
/// Pause between two rounds of a reader.
const PAUSES: u32 = 2;
const REPLAY_PAUSES: u32 = 5;
/// The reader in the racks seeks to the beginning after this many rounds.
const REWIND_ROUNDS: u32 = 7;

/// The result of one fetch of one partition.
enum Fetched {
    Records { high_watermark: i64, records: Vec<(i64, Serial)> },
    OutOfRange,
}

/// The bounds of a partition in its last fetch response.
#[derive(Clone, Copy, Default)]
struct Bounds {
    pub high_watermark: i64,
    pub log_start: i64,
}

struct Reader {
    client: Client,
    process: Process,
    history: SharedHistory,
    bounds: BTreeMap<Partition, Bounds>,
    /// The next offset of each partition.
    next: BTreeMap<Partition, i64>,
    /// First and last offset of each leader epoch that was read.
    epochs: BTreeMap<(Partition, i32), (i64, i64)>,
}

impl Reader {
    fn new(number: u32, nodes: u32, history: SharedHistory) -> Self {
        let process = Process::new(100 + number, history.clone());
        let (bounds, next) = (BTreeMap::new(), BTreeMap::new());
        let epochs = BTreeMap::new();
        Self { client: Client::new(nodes, number), process, history, bounds, next, epochs }
    }

    fn violate(&self, violation: String) {
        self.history.borrow_mut().violate(now(), violation);
    }

    /// Reads on in `partition`. Returns the number of records.
    async fn read(&mut self, partition: Partition) -> anyhow::Result<usize> {
        let from = self.next.get(&partition).copied().unwrap_or(0);
        let fetched = self.fetch(partition, from).await?;
        self.go_on(partition, from, fetched).await
    }

    async fn read_in_rack(&mut self, router: &mut RackRouter, partition: Partition) -> anyhow::Result<usize> {
        let from = self.next.get(&partition).copied().unwrap_or(0);
        let answer = router.fetch(&mut self.client, partition, |epoch| fetch_request(partition, from, epoch)).await?;
        // The previous response may have come from a replica that is further ahead.
        self.bounds.remove(&partition);
        let fetched = self.fetched(partition, from, 0, answer)?;
        self.go_on(partition, from, fetched).await
    }

    /// Records a fetch from `from` and advances the position. Returns the number of records.
    async fn go_on(&mut self, partition: Partition, from: i64, fetched: Fetched) -> anyhow::Result<usize> {
        match fetched {
            Fetched::OutOfRange => {
                self.history.borrow_mut().count("reader fell behind the log start");
                let start = self.offset(partition, EARLIEST).await?;
                if start <= from {
                    self.violate(format!(
                        "S5 OffsetsDense: {from} of {partition} is out of range, which begins at {start}"
                    ));
                }
                self.next.insert(partition, start);
                Ok(0)
            }
            Fetched::Records { records, .. } => {
                let mut history = self.history.borrow_mut();
                for (offset, serial) in &records {
                    history.see(now(), Place { partition, offset: *offset }, *serial);
                }
                let next = records.last().map_or(from, |(offset, _)| offset + 1);
                self.next.insert(partition, next);
                Ok(records.len())
            }
        }
    }

    async fn fetch(&mut self, partition: Partition, from: i64) -> anyhow::Result<Fetched> {
        self.fetch_within(partition, from, WAIT_MS).await
    }

    async fn fetch_within(&mut self, partition: Partition, from: i64, wait_ms: i32) -> anyhow::Result<Fetched> {
        let leader = self.client.leader(partition).await?;
        let request = fetch_request(partition, from, leader.epoch).with_max_wait_ms(wait_ms);
        let deleted = self.history.borrow().deleted.get(&partition).copied().unwrap_or_default();
        let answer = self.client.call_leader(leader, FETCH_VERSION, &request).await?;
        let answer = fetched_partition(answer)?;
        self.fetched(partition, from, deleted.known_to(leader.epoch), answer)
    }

    fn fetched(
        &mut self,
        partition: Partition,
        from: i64,
        deleted: i64,
        answer: PartitionData,
    ) -> anyhow::Result<Fetched> {
        if answer.error_code == ErrorCode::OffsetOutOfRange as i16 {
            return Ok(Fetched::OutOfRange);
        }
        if answer.error_code != 0 {
            self.client.forget_leaders();
            anyhow::bail!("fetch error {}", answer.error_code);
        }
        let bounds = Bounds { high_watermark: answer.high_watermark, log_start: answer.log_start_offset };
        let before = self.bounds.insert(partition, bounds).unwrap_or_default();
        if bounds.high_watermark < before.high_watermark {
            let (before, now) = (before.high_watermark, bounds.high_watermark);
            self.violate(format!("S5 OffsetsDense: the high watermark of {partition} went from {before} to {now}"));
        }
        if bounds.log_start < before.log_start.max(deleted) {
            let (before, now) = (before.log_start.max(deleted), bounds.log_start);
            self.violate(format!("S5 OffsetsDense: the log start of {partition} went from {before} to {now}"));
        }
        let (mut records, mut due) = (Vec::new(), from);
        let batches = split_batches(answer.records.unwrap_or_default());
        let batches =
            batches.inspect_err(|error| self.violate(format!("S4 RecordsIntact: {partition} at {from}: {error}")))?;
        for batch in batches {
            let header = batch.header();
            if header.base_offset + i64::from(header.last_offset_delta) < due {
                let base = header.base_offset;
                self.violate(format!("S5 OffsetsDense: {base} of {partition:?} was served again, {due} was due"));
            }
            for record in batch.records(1 << 20)? {
                let record = record?;
                // The first batch comes whole, and the client drops the records before its offset.
                if record.offset < from {
                    continue;
                }
                if record.offset != due {
                    let skipped = record.offset;
                    self.violate(format!("S5 OffsetsDense: {skipped} of {partition:?} was served, {due} was due"));
                }
                due = record.offset + 1;
                match Serial::of(record.key.as_deref(), record.value.as_deref()) {
                    Some(serial) => {
                        let epoch = self.epochs.entry((partition, header.leader_epoch));
                        epoch.or_insert((record.offset, record.offset)).1 = record.offset;
                        records.push((record.offset, serial));
                    }
                    None => self
                        .violate(format!("S4 RecordsIntact: nobody wrote what is at {} of {partition}", record.offset)),
                }
            }
        }
        if !records.is_empty() {
            let action = |records| Action::Poll { topic: partition.topic, partition: partition.index, from, records };
            self.process.invoke(action(Vec::new()));
            self.process.ok(action(records.clone()));
        }
        Ok(Fetched::Records { high_watermark: bounds.high_watermark, records })
    }

    /// The [`EARLIEST`] or [`LATEST`] offset of `partition`.
    async fn offset(&mut self, partition: Partition, position: i64) -> anyhow::Result<i64> {
        let leader = self.client.leader(partition).await?;
        let request = offsets_request([partition], position);
        let answer = self.client.call_leader(leader, LIST_OFFSETS_VERSION, &request).await?;
        let answer = answer.topics.into_iter().next().and_then(|topic| topic.partitions.into_iter().next());
        let answer = answer.ok_or_else(|| anyhow::anyhow!("offsets without the partition"))?;
        if answer.error_code != 0 {
            self.client.forget_leaders();
            anyhow::bail!("offsets error {}", answer.error_code);
        }
        Ok(answer.offset)
    }

    /// Checks that the end offset covers every record acknowledged before the request.
    async fn ask_end(&mut self, partition: Partition) -> anyhow::Result<()> {
        let known = Known::of(&self.history.borrow(), partition, now());
        let end = self.offset(partition, LATEST).await?;
        let words = known.end(&self.history.borrow(), "its leader", end);
        words.into_iter().for_each(|words| self.violate(format!("S5 EndLinearizable: {words}")));
        Ok(())
    }

    /// Checks that each leader epoch ends after its last record and no later than the next epoch's first (KIP-279).
    async fn ask_epochs(&mut self, partition: Partition) -> anyhow::Result<()> {
        let read: Vec<_> = self.epochs.range((partition, 0)..=(partition, i32::MAX)).collect();
        let read: Vec<_> = read.into_iter().map(|((_, epoch), offsets)| (*epoch, *offsets)).collect();
        for (place, (epoch, (_, last))) in read.iter().enumerate() {
            let next = read.get(place + 1).map_or(i64::MAX, |(_, (first, _))| *first);
            let (found, end) = self.epoch_end(partition, *epoch).await?;
            if found != *epoch || end <= *last || end > next {
                let words = format!("epoch {epoch} of {partition} was read to {last}, the next from {next}");
                self.violate(format!("S5 OffsetsDense: {words}, but epoch {found} is said to end at {end}"));
            }
        }
        Ok(())
    }

    async fn epoch_end(&mut self, partition: Partition, epoch: i32) -> anyhow::Result<(i32, i64)> {
        let leader = self.client.leader(partition).await?;
        let request = epoch_request([(partition, epoch)], leader.epoch);
        let answer = self.client.call_leader(leader, EPOCH_END_VERSION, &request).await?;
        let answer = answer.topics.into_iter().next().and_then(|topic| topic.partitions.into_iter().next());
        let answer = answer.ok_or_else(|| anyhow::anyhow!("an epoch without the partition"))?;
        if answer.error_code != 0 {
            self.client.forget_leaders();
            anyhow::bail!("epoch error {}", answer.error_code);
        }
        Ok((answer.leader_epoch, answer.end_offset))
    }

    /// Checks that a long poll on a healed cluster returns when records arrive, and not at its timeout.
    async fn wait_for_news(&mut self, partition: Partition) -> anyhow::Result<()> {
        let from = self.next.get(&partition).copied().unwrap_or(0);
        let begun = now();
        let Fetched::Records { records, .. } = self.fetch_within(partition, from, NEWS_WAIT_MS).await? else {
            return Ok(());
        };
        let Some((offset, _)) = records.first() else { return Ok(()) };
        let acknowledged = self.history.borrow().times.get(&Place { partition, offset: *offset }).copied();
        let late = acknowledged.map_or(Duration::ZERO, |at| now().saturating_sub(at.max(begun)));
        if late > NEWS_LATE {
            self.violate(format!(
                "L2 OperationsEnd: {offset} of {partition} was served {late:?} after its acknowledgement"
            ));
        }
        Ok(())
    }

    /// Restarts the final read after the log start has passed `next`. Returns the new log start.
    async fn begin_anew(&mut self, partition: Partition, next: i64) -> i64 {
        loop {
            match self.offset(partition, EARLIEST).await {
                Ok(start) if start > next => {
                    let mut history = self.history.borrow_mut();
                    history.read.found.retain(|(place, _)| place.partition != partition);
                    history.read.starts.insert(partition, start);
                    return start;
                }
                Ok(start) => {
                    let words = format!("{next} of {partition:?} is out of range, which begins at {start}");
                    self.violate(format!("S5 OffsetsDense: {words}"));
                    return start;
                }
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    }

    fn failed(&self) {
        self.history.borrow_mut().count("fetch errors");
    }
}

/// Follows all partitions until `until`.
pub async fn tail(nodes: u32, history: SharedHistory, until: Duration) {
    let mut reader = Reader::new(0, nodes, history);
    while now() < until {
        for partition in partitions() {
            if reader.read(partition).await.is_err() || reader.ask_end(partition).await.is_err() {
                reader.failed();
            }
            let news = now() >= heal_time() + GRACE && partition.topic == LEDGER;
            if news && reader.wait_for_news(partition).await.is_err() {
                reader.failed();
            }
        }
        tokio::time::sleep(PAUSES * PAUSE).await;
    }
}

/// Follows all partitions through the replicas in its rack, until healing. `ReadStays` finds an uncommitted record.
pub async fn in_racks(nodes: u32, history: SharedHistory) {
    let mut router = RackRouter::new(history.clone());
    let mut reader = Reader::new(5, nodes, history);
    let mut rounds: u32 = 0;
    while now() < heal_time() {
        for partition in partitions() {
            if reader.read_in_rack(&mut router, partition).await.is_err() {
                reader.failed();
            }
        }
        rounds += 1;
        if rounds.is_multiple_of(REWIND_ROUNDS) {
            reader.next.clear();
        }
        tokio::time::sleep(REPLAY_PAUSES * PAUSE).await;
    }
}

/// Between the times `from` and `until`, repeatedly reads all partitions from their log start to their end.
pub async fn replay(nodes: u32, history: SharedHistory, from: Duration, until: Duration) {
    tokio::time::sleep(from.saturating_sub(now())).await;
    let mut reader = Reader::new(1, nodes, history);
    while now() < until {
        let mut read = 0;
        for partition in partitions() {
            if reader.ask_end(partition).await.is_err() {
                reader.failed();
            }
            match reader.read(partition).await {
                Ok(records) => read += records,
                Err(_) => reader.failed(),
            }
        }
        if read == 0 {
            reader.next.clear();
        }
        tokio::time::sleep(REPLAY_PAUSES * PAUSE).await;
    }
}

/// Reads every partition from its log start to its high watermark. Retries until it succeeds.
pub async fn everything(nodes: u32, history: SharedHistory) {
    let mut reader = Reader::new(2, nodes, history.clone());
    for partition in partitions() {
        let start = loop {
            match reader.offset(partition, EARLIEST).await {
                Ok(start) => break start,
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        };
        history.borrow_mut().read.starts.insert(partition, start);
        let mut next = start;
        loop {
            let (high_watermark, records) = match reader.fetch(partition, next).await {
                Ok(Fetched::Records { high_watermark, records }) => (high_watermark, records),
                // Retention has moved the log start past the records read so far.
                Ok(Fetched::OutOfRange) => {
                    next = reader.begin_anew(partition, next).await;
                    continue;
                }
                Err(_) => {
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
            };
            next = records.last().map_or(next, |(offset, _)| offset + 1);
            let ended = records.is_empty();
            let found = records.into_iter().map(|(offset, serial)| (Place { partition, offset }, serial));
            history.borrow_mut().read.found.extend(found);
            if ended && next >= high_watermark {
                break;
            }
        }
        while partition.topic == LEDGER && reader.ask_epochs(partition).await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Asks one leader for one partition.
pub fn fetch_request(partition: Partition, from: i64, leader_epoch: i32) -> FetchRequest {
    let wanted = FetchPartition::default()
        .with_partition(partition.index)
        .with_fetch_offset(from)
        .with_current_leader_epoch(leader_epoch)
        .with_partition_max_bytes(FETCH_BYTES);
    let topic = FetchTopic::default().with_topic(partition.topic.to_owned().into()).with_partitions(vec![wanted]);
    FetchRequest::default()
        .with_max_wait_ms(WAIT_MS)
        .with_min_bytes(1)
        .with_max_bytes(FETCH_BYTES)
        .with_session_epoch(-1)
        .with_topics(vec![topic])
}

/// The only partition in the response to a [`fetch_request`].
pub fn fetched_partition(response: FetchResponse) -> anyhow::Result<PartitionData> {
    let partition = response.responses.into_iter().next().and_then(|topic| topic.partitions.into_iter().next());
    partition.ok_or_else(|| anyhow::anyhow!("fetch answer without the partition"))
}

/// Asks for the offset at a position of each of `partitions`, whatever epoch its leader has.
pub fn offsets_request(partitions: impl IntoIterator<Item = Partition>, position: i64) -> ListOffsetsRequest {
    let topics = partitions.into_iter().map(|Partition { topic, index }| {
        let wanted = ListOffsetsPartition::default().with_partition_index(index).with_timestamp(position);
        let wanted = vec![wanted.with_current_leader_epoch(-1)];
        ListOffsetsTopic::default().with_name(topic.to_owned().into()).with_partitions(wanted)
    });
    ListOffsetsRequest::default().with_replica_id(-1).with_topics(topics.collect())
}

/// Asks where each of `epochs` ends, of leaders in epoch `current`.
pub fn epoch_request(epochs: impl IntoIterator<Item = (Partition, i32)>, current: i32) -> OffsetForLeaderEpochRequest {
    let topics = epochs.into_iter().map(|(Partition { topic, index }, epoch)| {
        let wanted = OffsetForLeaderPartition::default().with_partition(index).with_leader_epoch(epoch);
        let wanted = vec![wanted.with_current_leader_epoch(current)];
        OffsetForLeaderTopic::default().with_topic(topic.to_owned().into()).with_partitions(wanted)
    });
    OffsetForLeaderEpochRequest::default().with_replica_id(-1).with_topics(topics.collect())
}
