//! The node's cache of excerpts, which spares a consumer of single messages the read and the decompression of their
//! batch. The unit is a *chunk*, a run of records of one batch. Chunks are much smaller than batches, so that many
//! consumers fit into the cache at once, and a batch that is larger than the cache is still decoded only a few times.
//!
//! Invariants: the chunks take at most `bytes_max`, and the least recently used one is evicted first. A chunk is found
//! only until its log is compacted or its replica is replaced.
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use model::GroupId;
use node_base::router::LocalPartition;
use node_cluster::log::{StoredBatch, placed};
use parking_lot::Mutex;
use wire::kafka::batch::{Batch, HEADER_BYTES, Records};

use super::excerpt;

/// A chunk has this size, or 1/`CHUNK_PART` of its decompressed batch if that is more.
const CHUNK_BYTES: usize = 256 << 10;
const CHUNK_PART: usize = 16;
/// The memory that a cached excerpt takes besides its bytes: its list entry, its reference count and their allocations.
const ENTRY_BYTES: usize = 96;

/// Identifies the records that a log has at its offsets. Only compaction and a recovery change a committed record.
#[derive(Clone)]
pub(crate) struct LogVersion {
    group: GroupId,
    replica: Weak<LocalPartition>,
    /// The number of relocations that compaction has made.
    relocations: u64,
}

impl LogVersion {
    pub(crate) fn of(local: &Arc<LocalPartition>) -> Self {
        let relocations = local.raft().partition(|machine| machine.clean().moves).unwrap_or_default();
        Self { group: local.group(), replica: Arc::downgrade(local), relocations }
    }
}

/// The excerpts for a range of offsets in one batch.
pub(crate) struct Chunk {
    pub(crate) offsets: Range<i64>,
    /// The batch, without its bytes.
    source: StoredBatch,
    /// The excerpts with their offsets, ascending. Compaction may have left holes.
    excerpts: Vec<(i64, Bytes)>,
    bytes: usize,
}

impl Chunk {
    /// Returns the excerpt for `offset`, or `None` if the batch has no such record.
    pub(crate) fn excerpt(&self, offset: i64) -> Option<StoredBatch> {
        let index = self.excerpts.binary_search_by_key(&offset, |(offset, _)| *offset).ok()?;
        Some(StoredBatch { bytes: self.excerpts[index].1.clone(), ..self.source })
    }
}

/// Decodes a batch, and divides it into chunks. The boundaries do not depend on the wanted offsets, so chunks never
/// overlap, and serve a backward read as well as a forward one.
pub(crate) struct Chunker {
    /// The batch with its base offset in its header.
    batch: StoredBatch,
    /// The records from the offset `next` on.
    records: Records,
    next: i64,
    chunk_bytes: usize,
}

impl Chunker {
    /// Returns `None` if the batch cannot be decompressed into `unpacked_max` bytes.
    pub(crate) fn new(stored: &StoredBatch, unpacked_max: usize, cache: &ExcerptCache) -> Option<Self> {
        let batch = StoredBatch { bytes: placed(stored), ..*stored };
        let records = Batch::take(&mut batch.bytes.clone()).ok()?.records(unpacked_max).ok()?;
        let chunk_bytes = CHUNK_BYTES.max(records.bytes() / CHUNK_PART).min(cache.bytes_max / 4 + 1);
        Some(Self { batch, records, next: stored.base_offset, chunk_bytes })
    }

    /// The decompressed size of the records that remain to be divided.
    pub(crate) fn bytes(&self) -> usize {
        self.records.bytes()
    }

    /// Returns the chunk of `offset`, which must lie in the batch, behind the previous chunk. Returns `None` if a
    /// record cannot be read or has an impossible offset, because the chunk would report other records as missing.
    pub(crate) fn chunk_at(&mut self, offset: i64) -> Option<Chunk> {
        let mut start = self.next;
        let mut records = Vec::new();
        while self.next <= offset {
            start = self.next;
            records.clear();
            let mut bytes = 0;
            while bytes < self.chunk_bytes && self.records.bytes() > 0 {
                let record = self.records.next()?.ok()?;
                if !(self.next..self.batch.next_offset).contains(&record.offset) {
                    return None;
                }
                bytes += record.content_bytes() + HEADER_BYTES + ENTRY_BYTES;
                self.next = record.offset + 1;
                records.push(record);
            }
            if self.records.bytes() == 0 {
                self.next = self.batch.next_offset;
            }
        }

        let excerpts: Vec<(i64, Bytes)> =
            records.iter().map(|record| (record.offset, excerpt(&self.batch.bytes, record))).collect();
        let bytes = size_of::<Chunk>() + excerpts.iter().map(|(_, bytes)| bytes.len() + ENTRY_BYTES).sum::<usize>();
        let source = StoredBatch { bytes: Bytes::new(), ..self.batch };
        Some(Chunk { offsets: start..self.next, source, excerpts, bytes })
    }
}

pub(crate) struct ExcerptCache {
    bytes_max: usize,
    table: Mutex<Table>,
}

/// A log, and the offset at which a chunk ends.
type Key = (GroupId, i64);

#[derive(Default)]
struct Table {
    chunks: BTreeMap<Key, Cached>,
    /// The keys by the number of their last use.
    by_use: BTreeMap<u64, Key>,
    uses: u64,
    bytes: usize,
}

struct Cached {
    chunk: Arc<Chunk>,
    version: LogVersion,
    last_use: u64,
}

impl ExcerptCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, table: Mutex::default() }
    }

    /// Returns the chunk that contains `offset`.
    pub(crate) fn get(&self, version: &LogVersion, offset: i64) -> Option<Arc<Chunk>> {
        let mut table = self.table.lock();
        loop {
            let mut later = table.chunks.range((version.group, offset.saturating_add(1))..=(version.group, i64::MAX));
            let (&key, cached) = later.next()?;
            let is_current =
                cached.version.relocations == version.relocations && cached.version.replica.ptr_eq(&version.replica);
            if is_current && offset < cached.chunk.offsets.start {
                return None;
            }

            // An outdated chunk stays removed, because it could hide a current one that ends later.
            let chunk = table.remove(key)?;
            if is_current {
                table.insert(version, chunk.clone());
                return Some(chunk);
            }
        }
    }

    /// Keeps a chunk of committed records. `version` must have been determined before the batch was read.
    pub(crate) fn insert(&self, version: &LogVersion, chunk: Chunk) {
        if chunk.bytes > self.bytes_max / 2 {
            return;
        }
        let mut table = self.table.lock();
        table.insert(version, Arc::new(chunk));
        while table.bytes > self.bytes_max
            && let Some((_, oldest)) = table.by_use.pop_first()
        {
            table.remove(oldest);
        }
    }
}

impl Table {
    fn insert(&mut self, version: &LogVersion, chunk: Arc<Chunk>) {
        let key = (version.group, chunk.offsets.end);
        self.remove(key);

        self.uses += 1;
        self.bytes += chunk.bytes;
        self.by_use.insert(self.uses, key);
        self.chunks.insert(key, Cached { chunk, version: version.clone(), last_use: self.uses });
    }

    fn remove(&mut self, key: Key) -> Option<Arc<Chunk>> {
        let cached = self.chunks.remove(&key)?;
        self.by_use.remove(&cached.last_use);
        self.bytes -= cached.chunk.bytes;
        Some(cached.chunk)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use wire::compression::Compression;

    use super::*;
    use crate::excerpts::tests::jobs;

    pub(crate) fn version(group: GroupId, relocations: u64) -> LogVersion {
        LogVersion { group, replica: Weak::new(), relocations }
    }

    /// Caches a whole batch of `count` jobs.
    fn keep(cache: &ExcerptCache, version: &LogVersion, count: i64) {
        let mut chunker = Chunker::new(&jobs(Compression::None, count, 100), 1 << 20, cache).unwrap();
        let chunk = chunker.chunk_at(1_000).unwrap();
        assert_eq!(chunk.offsets, 1_000..1_000 + count);
        cache.insert(version, chunk);
    }

    #[test]
    fn the_cache_stays_within_its_limit_and_keeps_what_is_in_use() {
        let cache = ExcerptCache::new(20_000);
        for group in 1..=50 {
            keep(&cache, &version(GroupId(group), 0), 10);
            assert!(cache.get(&version(GroupId(1), 0), 1_009).is_some());
            assert!(cache.table.lock().bytes <= 20_000);
        }
        let is_kept = |group: u32| cache.get(&version(GroupId(group), 0), 1_000).is_some();
        assert_eq!([2, 49, 50].map(is_kept), [false, true, true]);
        assert!([999, 1_010].iter().all(|offset| cache.get(&version(GroupId(50), 0), *offset).is_none()));
    }

    #[test]
    fn a_chunk_from_before_a_compaction_is_not_found_and_hides_no_other() {
        let cache = ExcerptCache::new(1 << 20);
        let [before, after] = [0, 1].map(|relocations| version(GroupId(1), relocations));
        keep(&cache, &before, 10);
        assert!(cache.get(&after, 1_000).is_none());

        keep(&cache, &before, 10);
        keep(&cache, &after, 20);
        assert_eq!(cache.get(&after, 1_000).unwrap().offsets, 1_000..1_020);
    }
}
