//! The Kafka transactions that producers began, what they were told of them, and which records each reader got.
//! Invariant: a transaction's records are fixed when it begins, and its producer asks for the commit only once all of
//! them are acknowledged. So a transaction whose outcome is unknown is either whole or absent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::plan::{BALANCES, ORDERS, RECEIPTS, SHIPMENTS, TRANSACTION_TOPICS};

/// So many transactions in a row share a key of the compacted topic. No key returns, so no later write hides a loss.
const TRANSACTIONS_PER_KEY: usize = 6;
/// Fills a segment of the compacted topic every few seconds.
const PADDING_BYTES: usize = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordId {
    pub transaction: usize,
    pub index: usize,
}

#[derive(Clone, Debug)]
pub struct Record {
    pub topic: &'static str,
    /// The record that the copier has made this one from.
    pub input: Option<RecordId>,
    /// Every offset at which it was acknowledged or read.
    pub offsets: BTreeSet<i64>,
}

#[derive(Debug)]
pub struct Transaction {
    /// The transactional id.
    pub id: String,
    pub records: Vec<Record>,
    /// When its producer asked for the commit. `None` also if the producer was fenced by then, or rejected at once.
    pub may_commit: Option<Duration>,
    pub committed: Option<Proof>,
}

/// The first sign that a transaction is committed.
#[derive(Clone, Copy, Debug)]
pub struct Proof {
    pub at: Duration,
    /// The reader that got one of its records; `None` if the producer got a confirmation.
    pub reader: Option<Reader>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reader {
    /// Kafka's consumers with `read_committed`, amid the faults.
    Follower,
    /// Such a consumer that reads everything at the end.
    Replay,
    /// The consumer of the AMQP queue.
    Queue,
    /// The consumer of the Redis group.
    Cursor,
    /// The restored backup that began at this time.
    Backup(Duration),
    /// A restored point of the archive, which shows the cluster at `began` or later.
    Point { began: Duration, stored: Duration },
}

#[derive(Default)]
pub struct Reading {
    pub records: BTreeSet<RecordId>,
    /// The copier's committed offset at the same moment, for a reader that can tell.
    pub offset: Option<i64>,
}

#[derive(Default)]
pub struct Transactions {
    /// By number.
    pub all: Vec<Transaction>,
    pub readings: BTreeMap<Reader, Reading>,
    /// What readers have met that must not exist, in words.
    pub strays: Vec<String>,
    /// Whether every transaction has ended, so that the readers of the running cluster can get everything.
    pub have_ended: bool,
    /// What the clients wait for.
    pub awaited: Option<String>,
}

impl Record {
    pub fn new(topic: &'static str, input: Option<RecordId>) -> Self {
        Self { topic, input, offsets: BTreeSet::new() }
    }
}

impl Reader {
    pub fn topics(self) -> &'static [&'static str] {
        match self {
            Self::Follower => &[ORDERS, BALANCES, RECEIPTS],
            Self::Replay | Self::Backup(_) | Self::Point { .. } => &TRANSACTION_TOPICS,
            Self::Queue => &[SHIPMENTS],
            Self::Cursor => &[ORDERS],
        }
    }
}

impl Transactions {
    /// Returns the records of a new transaction, as batches: neighbours of one topic share a batch.
    pub fn begin(&mut self, id: &str, records: Vec<Record>) -> Vec<Vec<RecordId>> {
        let transaction = self.all.len();
        let ids: Vec<RecordId> = (0..records.len()).map(|index| RecordId { transaction, index }).collect();
        self.all.push(Transaction { id: id.to_owned(), records, may_commit: None, committed: None });
        ids.chunk_by(|one, other| self.record(*one).topic == self.record(*other).topic).map(Vec::from).collect()
    }

    pub fn record(&self, id: RecordId) -> &Record {
        &self.all[id.transaction].records[id.index]
    }

    /// Only the records of the compacted topic have a key.
    pub fn key(&self, id: RecordId) -> Option<String> {
        (self.record(id).topic == BALANCES).then(|| format!("key-{}", id.transaction / TRANSACTIONS_PER_KEY))
    }

    /// Names the record, its transaction and that transaction's size.
    pub fn value(&self, id: RecordId) -> String {
        let size = self.all[id.transaction].records.len();
        let padding = ".".repeat(if self.record(id).topic == BALANCES { PADDING_BYTES } else { 0 });
        format!("{}:{}:{size}:{padding}", id.transaction, id.index)
    }

    /// Notes that a record is stored at `offset`.
    pub fn place(&mut self, id: RecordId, offset: i64) {
        self.all[id.transaction].records[id.index].offsets.insert(offset);
    }

    /// Notes that a reader got a record of `topic`. AMQP tells no offset.
    pub fn see(
        &mut self,
        at: Duration,
        reader: Reader,
        topic: &str,
        offset: Option<i64>,
        value: &[u8],
    ) -> Option<RecordId> {
        let text = String::from_utf8_lossy(value);
        let Some(id) = self.identify(topic, &text) else {
            self.strays.push(format!("{reader:?} gets {text:?} at {offset:?} of {topic}, which nobody wrote there"));
            return None;
        };

        if let Some(offset) = offset {
            self.place(id, offset);
        }
        self.all[id.transaction].committed.get_or_insert(Proof { at, reader: Some(reader) });
        self.readings.entry(reader).or_default().records.insert(id);
        Some(id)
    }

    fn identify(&self, topic: &str, value: &str) -> Option<RecordId> {
        let mut numbers = value.split(':').map(str::parse::<usize>);
        let id = RecordId { transaction: numbers.next()?.ok()?, index: numbers.next()?.ok()? };
        let record = self.all.get(id.transaction)?.records.get(id.index)?;
        (record.topic == topic && self.value(id) == value).then_some(id)
    }

    /// Notes that every transaction has ended, with the copier's last offset.
    pub fn end(&mut self, offset: i64) {
        self.have_ended = true;
        self.awaited = None;
        for reader in [Reader::Follower, Reader::Queue, Reader::Cursor] {
            self.readings.entry(reader).or_default();
        }
        self.readings.entry(Reader::Replay).or_default().offset = Some(offset);
    }
}
