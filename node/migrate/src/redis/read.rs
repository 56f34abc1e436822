//! Reads a stream, its groups and its entries from either side. Only one page of entries is in memory at a time.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use anyhow::Result;
use bytes::Bytes;
use model::stream::Id;
use redis::Value;

use super::client::{Client, PAGE};
use super::replies::ValueExt;
use super::server::Command;
use crate::source::Side;

const PAGE_BYTES: usize = 1 << 20;
const FIRST_PAGE: usize = 16;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct StreamInfo {
    pub length: i64,
    pub first: Option<Id>,
    /// The last id that was ever used.
    pub last: Id,
    /// `None` before Redis 7.
    pub added: Option<i64>,
    pub last_deleted: Id,
    pub groups: BTreeMap<Bytes, GroupInfo>,
}

impl StreamInfo {
    /// No entry after this id was trimmed or deleted.
    pub fn last_removed(&self) -> Id {
        self.first.and_then(Id::previous).unwrap_or(self.last).max(self.last_deleted)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct GroupInfo {
    pub position: Id,
    pub read: Option<i64>,
    pub pending: i64,
}

#[derive(PartialEq, Eq)]
pub struct Entry {
    pub id: Id,
    pub fields: Vec<Bytes>,
}

impl Entry {
    pub fn size(&self) -> usize {
        self.fields.iter().map(Bytes::len).sum()
    }

    pub fn add(&self, key: &str, id: impl ToString) -> Command {
        self.fields.iter().fold(Command::new("XADD").arg(key).text(id), Command::arg)
    }
}

#[derive(PartialEq, Eq)]
pub struct Delivery {
    pub consumer: Bytes,
    pub idle_seconds: i64,
    pub count: i64,
}

/// `None` if the key does not exist.
pub async fn describe(client: &mut Client, key: &str) -> Result<Option<StreamInfo>> {
    let mut exists = client.call(Command::new("EXISTS").arg(key)).await?.integer()? > 0;
    // In Flotilla, EXISTS ignores the log of another protocol, but a copy would be written to that log.
    if !exists && client.side == Side::Flotilla {
        exists = client.call(Command::new("XLEN").arg(key)).await?.integer()? > 0;
    }
    if !exists {
        return Ok(None);
    }

    let stream = client.call(Command::new("XINFO STREAM").arg(key)).await?;
    let mut groups = BTreeMap::new();
    for group in client.call(Command::new("XINFO GROUPS").arg(key)).await?.list()? {
        let info = GroupInfo {
            position: group.field("last-delivered-id")?.id()?,
            read: group.field("entries-read").and_then(Value::integer).ok(),
            pending: group.field("pending")?.integer()?,
        };
        groups.insert(group.field("name")?.bytes()?, info);
    }
    Ok(Some(StreamInfo {
        length: stream.field("length")?.integer()?,
        first: stream.field("first-entry")?.at(0).and_then(Value::id).ok(),
        last: stream.field("last-generated-id")?.id()?,
        added: stream.field("entries-added").and_then(Value::integer).ok(),
        last_deleted: stream.field("max-deleted-entry-id").and_then(Value::id).unwrap_or_default(),
        groups,
    }))
}

/// The idle time of each consumer, in milliseconds.
pub async fn consumers(client: &mut Client, key: &str, group: &[u8]) -> Result<BTreeMap<Bytes, i64>> {
    let reply = client.call(Command::new("XINFO CONSUMERS").arg(key).arg(group)).await?;
    reply.list()?.iter().map(|one| Ok((one.field("name")?.bytes()?, one.field("idle")?.integer()?))).collect()
}

pub async fn pending(client: &mut Client, key: &str, group: &[u8]) -> Result<BTreeMap<Id, Delivery>> {
    let mut pending = BTreeMap::new();
    let mut next = Some(Id::ZERO);
    while let Some(start) = next.take() {
        let reply = client.call(Command::new("XPENDING").arg(key).arg(group).text(start).arg("+").text(PAGE)).await?;
        for row in reply.list()? {
            let id = row.at(0)?.id()?;
            // An entry that XNACK has released has a negative idle time, and can be claimed at once.
            let idle_ms = row.at(2)?.integer()?;
            let idle_seconds = if idle_ms < 0 { i64::from(i32::MAX) } else { idle_ms } / 1_000;
            pending.insert(id, Delivery { consumer: row.at(1)?.bytes()?, idle_seconds, count: row.at(3)?.integer()? });
            next = id.next();
        }
    }
    Ok(pending)
}

/// A hash of the entries up to `last`. A build with another hash function only sees a change where there is none.
pub async fn fingerprint(client: &mut Client, key: &str, last: Id) -> Result<u64> {
    let mut hasher = DefaultHasher::new();
    let mut entries = Entries::after(key, Id::ZERO);
    while let Some(id) = entries.peek(client).await?.filter(|id| *id <= last) {
        let fields = entries.take(client, id).await?.map(|entry| entry.fields);
        (id.ms, id.seq, fields).hash(&mut hasher);
    }
    Ok(hasher.finish())
}

/// The entries of a stream in order.
pub struct Entries<'a> {
    key: &'a str,
    next: Option<Id>,
    count: usize,
    buffered: VecDeque<Entry>,
}

impl<'a> Entries<'a> {
    pub fn after(key: &'a str, id: Id) -> Self {
        Self { key, next: id.next(), count: FIRST_PAGE, buffered: VecDeque::new() }
    }

    /// Empty at the end of the stream.
    pub async fn page(&mut self, client: &mut Client) -> Result<VecDeque<Entry>> {
        self.peek(client).await?;
        Ok(std::mem::take(&mut self.buffered))
    }

    /// The id of the next entry.
    pub async fn peek(&mut self, client: &mut Client) -> Result<Option<Id>> {
        if let Some(start) = self.next.filter(|_| self.buffered.is_empty()) {
            let range = Command::new("XRANGE").arg(self.key).text(start).arg("+").arg("COUNT").text(self.count);
            for row in client.call(range).await?.list()? {
                self.buffered.push_back(Entry { id: row.at(0)?.id()?, fields: row.at(1)?.strings()? });
            }
            self.next = self.buffered.back().and_then(|entry| entry.id.next());
            let size: usize = self.buffered.iter().map(Entry::size).sum();
            self.count = (PAGE_BYTES * self.count / size.max(1)).clamp(1, PAGE.min(4 * self.count));
        }
        Ok(self.buffered.front().map(|entry| entry.id))
    }

    /// Skips all entries before `id`, and takes the entry with that id if it exists.
    pub async fn take(&mut self, client: &mut Client, id: Id) -> Result<Option<Entry>> {
        while let Some(next) = self.peek(client).await?.filter(|next| *next <= id) {
            let entry = self.buffered.pop_front();
            if next == id {
                return Ok(entry);
            }
        }
        Ok(None)
    }
}
