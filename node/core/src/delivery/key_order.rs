//! The look-ahead of order by key, for queues and named cursors alike: reads records, and hashes their keys for a
//! window. Bounded: the windows of a node share `KEY_WINDOWS_MAX` and `KEY_EXEMPT_MAX`; each reads a page at a time.
pub(crate) mod windows;

use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use model::GroupId;
use model::controller::topology::Queue;
use model::cursor::ackset::keys::{HotLine, Read, Wanted, Window};
use model::limits::{KEY_EXEMPT_MAX, KEY_WINDOWS_MAX};
use model::stream::{CursorRef, OrderedBy};
use tokio::time::Instant;
use wire::kafka::batch::Record;

use super::page::PAGE_BYTES;
use super::records::Visible;
use super::served_log::FullWindows;
use super::{Cursors, Handle};
use crate::base::Error;
use crate::message::unpacker::Unpacker;
use crate::message::{REDIS_VALUE, ROUTING_KEY, view};
use crate::peer::refusal::RemoteError;
use crate::rpc::requests;
use crate::rpc::tools::HotKey;

/// The least time between two counts of a full window's keys, since a count looks at every place.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

/// The places in all windows of a node, and the further ones for delayed messages.
#[derive(Default)]
pub(crate) struct KeyPlaces {
    known: Arc<AtomicUsize>,
    exempt: Arc<AtomicUsize>,
}

/// One window's share of the node's budgets, and its entry among its log's full windows, until it is dropped.
pub(crate) struct Share {
    places: Portion,
    exempt: Portion,
    cursor: Option<CursorRef>,
    full_windows: FullWindows,
    hot_lines: Vec<HotLine>,
    counted_at: Option<Instant>,
}

impl Share {
    /// Counts `messages` for this window, and returns how many the node has left.
    pub(crate) fn count(&mut self, messages: usize) -> usize {
        self.places.count(messages)
    }

    /// Makes room in the window for the cursor's `delayed` messages, as far as the node has any.
    pub(crate) fn exempt(&mut self, window: &mut Window, delayed: usize) {
        let spare = self.exempt.count(self.exempt.own);
        self.exempt.count(window.exempt(delayed, spare));
    }

    /// Tells operators whether the window is full, in a log that ends at `end`.
    pub(crate) fn show(&mut self, window: &Window, end: i64) {
        if !window.is_full(end) {
            self.full_windows.lock().remove(&self.cursor);
            return;
        }
        if self.counted_at.is_none_or(|at| at.elapsed() >= COUNT_INTERVAL) {
            self.hot_lines = window.hot_lines();
            self.counted_at = Some(Instant::now());
        }
        self.full_windows.lock().insert(self.cursor, self.hot_lines.clone());
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.full_windows.lock().remove(&self.cursor);
    }
}

/// What one window takes of a budget of `max` places.
struct Portion {
    all: Arc<AtomicUsize>,
    own: usize,
    max: usize,
}

impl Portion {
    /// Returns how many places are left.
    fn count(&mut self, messages: usize) -> usize {
        self.all.fetch_add(messages, Ordering::Relaxed);
        let all = self.all.fetch_sub(self.own, Ordering::Relaxed) - self.own;
        self.own = messages;
        self.max.saturating_sub(all)
    }
}

impl Drop for Portion {
    fn drop(&mut self) {
        self.count(0);
    }
}

impl Cursors {
    /// The share of a named cursor's window, or without `cursor` of the queue's.
    pub(crate) fn key_share(&self, handle: &Handle, cursor: Option<CursorRef>) -> Share {
        Share {
            places: Portion { all: self.0.key_places.known.clone(), own: 0, max: KEY_WINDOWS_MAX },
            exempt: Portion { all: self.0.key_places.exempt.clone(), own: 0, max: KEY_EXEMPT_MAX },
            cursor,
            full_windows: handle.full_windows.clone(),
            hot_lines: Vec::new(),
            counted_at: None,
        }
    }

    /// Reads the keys of the first wanted records. A record that is gone or unreadable has no key.
    pub(crate) async fn read_keys(
        &self,
        visible: Visible,
        handle: &Handle,
        by: &OrderedBy,
        wanted: Wanted,
    ) -> Result<Read, Error> {
        let found = self.records_among(visible, &handle.local, &wanted.offsets, PAGE_BYTES).await?;
        let mut unpacker = Unpacker::default();
        let mut last_base = None;

        let mut keys = Vec::new();
        for offset in wanted.offsets {
            let batch = found.batches.get(&offset);
            let begins_batch = batch.is_some_and(|(base, _)| last_base.replace(*base) != Some(*base));
            if offset >= found.upto || (begins_batch && unpacker.is_spent()) {
                return Ok(Read { keys, upto: wanted.upto.min(offset) });
            }
            let key = batch.and_then(|(_, batch)| key_of(unpacker.record(batch, offset)?, by, &handle.queue));
            keys.push((offset, key.as_deref().map(hash)));
        }
        Ok(Read { keys, upto: wanted.upto })
    }

    /// The hottest key of an ordered queue's full window, if its leader answers and knows of one.
    pub async fn hot_key(&self, queue: &Queue) -> Option<HotKey> {
        queue.spec.ordered_by()?;
        self.ask_leader(queue.partition_group, requests::HotKey { queue: queue.partition_group }).await.ok()?
    }

    pub(crate) async fn hot_key_here(&self, queue: GroupId) -> Result<Option<HotKey>, RemoteError> {
        let handle = self.0.leaders.lock().get(&queue).cloned().ok_or(RemoteError::NotLeader)?;
        let Some(by) = handle.queue.spec.ordered_by() else { return Ok(None) };
        let hottest = handle.full_windows.lock().get(&None).and_then(|lines| lines.first().copied());
        Ok(self.hot_keys(&handle, &by, hottest.as_slice()).await.pop())
    }

    /// Reads the names of the lines' keys. A key whose record cannot be read is left out.
    pub(crate) async fn hot_keys(&self, handle: &Handle, by: &OrderedBy, lines: &[HotLine]) -> Vec<HotKey> {
        let mut keys = Vec::new();
        for line in lines {
            let Ok(fetched) = self.entries(&handle.local, &[line.last], PAGE_BYTES).await else { continue };
            if let Some(key) = fetched.entries.into_iter().find_map(|entry| key_of(entry.record, by, &handle.queue)) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_share_one_budget_and_give_it_back() {
        let all = Arc::new(AtomicUsize::new(0));
        let [mut one, mut other] = [0, 0].map(|own| Portion { all: all.clone(), own, max: KEY_WINDOWS_MAX });
        assert_eq!(one.count(KEY_WINDOWS_MAX - 10), 10);
        assert_eq!([other.count(64), other.count(4)], [0, 6]);
        drop(one);
        assert_eq!(other.count(4), KEY_WINDOWS_MAX - 4);
    }
}
