//! The look-ahead of order by key, for queues and named cursors alike: reads records, and hashes their keys for a
//! window. Bounded: the windows of a node share `KEY_WINDOWS_MAX` and `KEY_EXEMPT_MAX`; each reads a page at a time.
pub(crate) mod budget;
pub(crate) mod windows;

use std::hash::{DefaultHasher, Hasher};

use bytes::Bytes;
use model::controller::topology::Queue;
use model::cursor::ackset::keys::{HotLine, Read, Wanted};
use model::stream::{CursorRef, OrderedBy};
use wire::kafka::batch::Record;

use self::budget::WindowBudget;
use super::page::PAGE_BYTES;
use super::records::Visibility;
use super::served_log::ServedLog;
use crate::base::Error;
use crate::message::unpacker::Unpacker;
use crate::message::{REDIS_VALUE, ROUTING_KEY, view};
use crate::rpc::tools::HotKey;

impl ServedLog {
    /// The share of a named cursor's window, or without `cursor` of the queue's.
    pub(crate) fn window_budget(&self, cursor: Option<CursorRef>) -> WindowBudget {
        self.context.key_budget().for_window(self.full_windows.clone(), cursor)
    }

    /// Reads the keys of the first wanted records. A record that is gone or unreadable has no key.
    pub(crate) async fn read_keys(&self, visible: Visibility, by: &OrderedBy, wanted: Wanted) -> Result<Read, Error> {
        let found = self.context.records().records_among(visible, &self.local, &wanted.offsets, PAGE_BYTES).await?;
        let mut unpacker = Unpacker::default();
        let mut last_base = None;

        let mut keys = Vec::new();
        for offset in wanted.offsets {
            let batch = found.batches.get(&offset);
            let begins_batch = batch.is_some_and(|(base, _)| last_base.replace(*base) != Some(*base));
            if offset >= found.upto || (begins_batch && unpacker.is_spent()) {
                return Ok(Read { keys, upto: wanted.upto.min(offset) });
            }
            let key = batch.and_then(|(_, batch)| key_of(unpacker.record(batch, offset)?, by, &self.queue));
            keys.push((offset, key.as_deref().map(hash)));
        }
        Ok(Read { keys, upto: wanted.upto })
    }

    /// Reads the names of the lines' keys. A key whose record cannot be read is left out.
    pub(crate) async fn hot_keys(&self, by: &OrderedBy, lines: &[HotLine]) -> Vec<HotKey> {
        let mut keys = Vec::new();
        for line in lines {
            let Ok(fetched) = self.entries(&[line.last], PAGE_BYTES).await else { continue };
            if let Some(key) = fetched.entries.into_iter().find_map(|entry| key_of(entry.record, by, &self.queue)) {
                keys.push(HotKey { key: view::brief_text(&key), messages: line.messages as u64 });
            }
        }
        keys
    }
}

fn key_of(record: Record, by: &OrderedBy, queue: &Queue) -> Option<Bytes> {
    let header = |name: &[u8]| record.headers.clone().find(|header| header.key == name)?.value;
    match by {
        // The subject of a message that came over AMQP is its routing key.
        OrderedBy::Key if record.key.is_none() && queue.kind().has_subjects() => header(ROUTING_KEY),
        OrderedBy::Key => record.key,
        OrderedBy::RoutingKey => header(ROUTING_KEY),
        OrderedBy::Header(name) => match header(name.as_bytes()) {
            None if header(REDIS_VALUE)? == name.as_bytes() => record.value,
            key => key,
        },
    }
}

/// A collision only makes two keys wait for each other.
fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}
