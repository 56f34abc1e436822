//! Ordering by key, for queues and named cursors: messages with the same key are delivered one at a time, in log order,
//! while messages with different keys are delivered in parallel.
//!
//! The leader reads ahead, hashes the key of each unsettled message into a *window* (`model/cursor/ackset/keys`), and
//! delivers only the first message of each key. A message that may be delivered is *free*. A window is *full* when it
//! cannot grow, most of its messages are blocked, and more wait beyond it. Its *hot keys* have the most messages.
//!
//! `windows.rs` holds the windows of named cursors, and `queue/leader/look_ahead.rs` drives a queue's window. Both
//! reserve capacity in `budget.rs`, where a node's windows share `KEY_WINDOWS_MAX` and `KEY_EXEMPT_MAX`, and then read
//! keys through this file, one page at a time.
//!
//! Windows are not replicated. After a failover, the new leader reads the keys again, starting with the messages that
//! consumers hold.
pub(crate) mod budget;
pub(crate) mod windows;

use std::hash::{DefaultHasher, Hasher};

use bytes::Bytes;
use model::controller::topology::Queue;
use model::cursor::ackset::keys::{KeyBacklog, Read, Wanted};
use model::stream::{CursorRef, OrderedBy};
use node_base::message::unpacker::Unpacker;
use node_base::message::{REDIS_VALUE, ROUTING_KEY, view};
use node_cluster::Error;
use node_peer::rpc::tools::HotKey;
use wire::kafka::batch::Record;

use self::budget::WindowBudget;
use crate::page::PAGE_BYTES;
use crate::records::Visibility;
use crate::served_log::ServedLog;

impl ServedLog {
    /// Creates the budget for the key window of a named cursor, or of the queue itself if `cursor` is `None`.
    pub(crate) fn window_budget(&self, cursor: Option<CursorRef>) -> WindowBudget {
        self.context.key_budget().for_window(self.full_windows.clone(), cursor)
    }

    /// Reads and hashes the keys of the wanted records. Stops early at the read or decompression limit; `Read::upto`
    /// says where. A removed or unreadable record counts as having no key.
    pub(crate) async fn read_keys(&self, visible: Visibility, by: &OrderedBy, wanted: Wanted) -> Result<Read, Error> {
        let found = self.context.records().records_among(visible, &self.local, &wanted.offsets, PAGE_BYTES).await?;
        let mut unpacker = Unpacker::default();
        let mut last_batch = None;

        let mut keys = Vec::new();
        for offset in wanted.offsets {
            let batch = found.batches.get(&offset);
            let begins_batch = batch.is_some_and(|(first, _)| last_batch.replace(*first) != Some(*first));
            if offset >= found.upto || (begins_batch && unpacker.is_spent()) {
                return Ok(Read { keys, upto: wanted.upto.min(offset) });
            }
            let key = batch.and_then(|(_, batch)| key_of(unpacker.record(batch, offset)?, by, &self.queue));
            keys.push((offset, key.as_deref().map(hash)));
        }
        Ok(Read { keys, upto: wanted.upto })
    }

    /// Reads the text of each hot key from the log for operators, because a window stores only hashes. Omits a key
    /// whose record cannot be read.
    pub(crate) async fn hot_keys(&self, by: &OrderedBy, backlogs: &[KeyBacklog]) -> Vec<HotKey> {
        let mut keys = Vec::new();
        for backlog in backlogs {
            let Ok(fetched) = self.entries(&[backlog.last], PAGE_BYTES).await else { continue };
            if let Some(key) = fetched.entries.into_iter().find_map(|entry| key_of(entry.record, by, &self.queue)) {
                keys.push(HotKey { key: view::brief_text(&key), messages: backlog.messages as u64 });
            }
        }
        keys
    }
}

/// Extracts the record's ordering key, or returns `None` if the record has none.
fn key_of(record: Record, by: &OrderedBy, queue: &Queue) -> Option<Bytes> {
    let header = |name: &[u8]| record.headers.clone().find(|header| header.key == name)?.value;
    match by {
        // The subject of a message that came over AMQP is its routing key.
        OrderedBy::Key if record.key.is_none() && queue.kind().has_subjects() => header(ROUTING_KEY),
        OrderedBy::Key => record.key,
        OrderedBy::RoutingKey => header(ROUTING_KEY),
        OrderedBy::Header(name) => match header(name.as_bytes()) {
            // One field of a Redis stream entry may be stored as the record's value. `REDIS_VALUE` names that field.
            None if header(REDIS_VALUE)? == name.as_bytes() => record.value,
            key => key,
        },
    }
}

/// Hashes an ordering key. A collision is safe: it only makes the messages of two keys wait for each other.
fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}
