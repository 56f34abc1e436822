//! Every RocksDB option that differs from its default, each with its reason. Figures: docs/adr/002-rocksdb-options.md.
//! Memory of an idle store: a few MiB (memtables are touched as they fill); of a busy one: memtables x memtable_bytes.

use std::time::Duration;

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, BlockBasedTablePinningTier, Cache, DBCompressionType, LogLevel, Options,
};

use super::memtables::Size;

/// Gives about 1% false positives, each of which reads a block.
const BLOOM_BITS_PER_ROW: f64 = 10.0;

/// Values of at least this size go to blob files. Smaller values stay in the table.
const BLOB_BYTES_MIN: u64 = 512;

/// The size of a blob file or a value log file, which is deleted whole once all its values are dead. On a file system
/// mounted with `discard` the deletion delays every commit: 14 ms for 64 MiB.
const FILE_BYTES: u64 = 16 << 20;

/// The bounds of a compaction's size. Smaller compactions would need too many tables.
const COMPACTION_BYTES_MIN: u64 = 8 << 20;
const COMPACTION_BYTES_MAX: u64 = 64 << 20;

/// A start replays the manifest, which by default grows to 1 GiB. RocksDB raises this limit if the list of live files
/// alone comes close to it.
const MANIFEST_BYTES: usize = 16 << 20;

/// A memtable with this many range deletions is flushed. The first read after a deletion sorts all of them again, which
/// takes 0.1 ms at this count.
const DELETED_RANGES_MAX: u32 = 1_000;

/// The tunable options. The defaults measure best on two cores and one disk.
#[derive(Clone, Debug)]
pub struct RocksOptions {
    /// The largest size of a log memtable, used at a high write rate (see the module `memtables`).
    pub memtable_bytes: usize,
    /// Log memtables of that size before writers wait: the full ones flush while the next fills.
    pub memtables: i32,
    /// Write-ahead log files kept to be overwritten: appending to a file that has its blocks needs no inode update.
    pub recycled_wal_files: usize,
    /// Above this size RocksDB flushes memtables to free the oldest write-ahead log. About the size of all log
    /// memtables, so that the files freed at once can be recycled.
    pub wal_bytes_max: u64,
    /// Flush and compact with O_DIRECT, which keeps the page cache for reads; ignored where it does not work.
    pub direct_io: bool,
    /// Flushes and compactions write at most this much, bytes per second; 0: no limit. A limit below what is
    /// committed stalls commits.
    pub flush_bytes_per_second: i64,
    /// A batch uses the value log if its large values total this many bytes. Below that the extra sync costs more than
    /// it saves.
    pub value_log_bytes_min: usize,
    /// The cache of table blocks (keys, small rows, indexes and filters), in bytes.
    pub block_cache_bytes: usize,
    /// Read-ahead of long scans, bytes.
    pub read_ahead_bytes: usize,
    /// Threads for blocking reads.
    pub read_threads: usize,
    /// Deleted ranges are collected for at least this long before their space is reclaimed.
    pub reclaim_delay: Duration,
    /// With fewer free bytes, or less than 2% of the disk free, space is reclaimed at once and more thoroughly.
    pub scarce_bytes: u64,
    /// How many table files stay open. Keeping all tables of a large store open would take memory, and file descriptors
    /// that clients need.
    pub open_tables_max: i32,
    /// How many flushes and compactions can run at a time.
    pub background_jobs: i32,
    /// Divides the sizes of files, levels and memtables, so that a test with gigabytes has the files of terabytes.
    pub size_divisor: u64,
}

impl Default for RocksOptions {
    fn default() -> Self {
        RocksOptions {
            memtable_bytes: 32 << 20,
            memtables: 4,
            recycled_wal_files: 4,
            wal_bytes_max: 128 << 20,
            direct_io: true,
            flush_bytes_per_second: 256 << 20,
            value_log_bytes_min: 64 << 10,
            block_cache_bytes: 8 << 20,
            read_ahead_bytes: 1 << 20,
            read_threads: 2,
            reclaim_delay: Duration::from_secs(10),
            scarce_bytes: 0,
            open_tables_max: 512,
            background_jobs: 2,
            size_divisor: 1,
        }
    }
}

impl RocksOptions {
    pub(super) fn scaled(&self, bytes: u64) -> u64 {
        bytes.div_ceil(self.size_divisor.max(1))
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.scaled(FILE_BYTES)
    }

    /// A compaction keeps its inputs until it ends, so its output must fit into the space that is left when the node
    /// rejects writes.
    pub(super) fn compaction_bytes(&self) -> u64 {
        let fitting = if self.scarce_bytes == 0 { u64::MAX } else { self.scarce_bytes / 8 };
        fitting.clamp(self.scaled(COMPACTION_BYTES_MIN), self.scaled(COMPACTION_BYTES_MAX))
    }

    /// The capacity of all log memtables together.
    pub(super) fn unflushed_bytes_max(&self) -> u64 {
        self.memtable_bytes as u64 * u64::from(self.memtables.unsigned_abs())
    }

    /// Options of the database as a whole.
    pub(super) fn database(&self, direct_io: bool) -> Options {
        let mut options = Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_use_direct_io_for_flush_and_compaction(direct_io);
        // Recycling needs point-in-time recovery, which uses sequence numbers to tell the end of a recycled log from
        // stale records, and drops a log that follows a gap. So every sequence number must be in the write-ahead log:
        // clippy.toml forbids writes that bypass it, and ingested files. Check facebook/rocksdb#12918 at each upgrade.
        options.set_recycle_log_file_num(self.recycled_wal_files);
        options.set_max_total_wal_size(self.scaled(self.wal_bytes_max));
        // All column families flush together, which starts one new write-ahead log. Separate flushes in quick
        // succession leave a short log between them, and truncating a recycled file to that length delays every commit
        // by 20 ms.
        options.set_atomic_flush(true);
        if self.flush_bytes_per_second > 0 {
            // Refill every 20 ms: short enough that a commit never waits behind a long burst.
            options.set_ratelimiter(self.flush_bytes_per_second, 20_000, 10);
        }
        // The size of one write of a flush. A commit waits behind it: 8 ms for the default of 1 MiB at 120 MB/s. At 128
        // KiB flushes are too slow beside many commits.
        options.set_writable_file_max_buffer_size(256 << 10);
        options.set_max_background_jobs(self.background_jobs);
        options.set_max_manifest_file_size(MANIFEST_BYTES);
        options.set_max_open_files(self.open_tables_max);
        // Reads of blobs are mostly sequential: let the kernel read ahead.
        options.set_advise_random_on_open(false);
        // RocksDB's own log: little, and never statistics.
        options.set_log_level(LogLevel::Warn);
        options.set_max_log_file_size(1 << 20);
        options.set_keep_log_file_num(2);
        options.set_stats_dump_period_sec(0);
        options.set_stats_persist_period_sec(0);
        options
    }

    /// Log entries: written once, in key order per group, deleted in ranges. Values go to blob files, so a compaction
    /// moves only keys.
    pub(super) fn log_family(&self, memtables: Size, cache: &Cache) -> Options {
        let mut options = self.table(cache);
        options.set_write_buffer_size(memtables.bytes);
        options.set_max_write_buffer_number(memtables.count);
        options.set_arena_block_size(self.scaled(512 << 10) as usize);
        options.set_enable_blob_files(true);
        options.set_min_blob_size(BLOB_BYTES_MIN);
        options.set_blob_file_size(self.file_bytes());
        options.set_blob_compression_type(DBCompressionType::None);
        // With these settings the age cutoff alone starts and stops the collection (`reclaim::blobs`).
        options.set_enable_blob_gc(true);
        options.set_blob_gc_force_threshold(0.0);
        options.set_blob_gc_age_cutoff(0.0);
        // Tables hold only keys: few of them, merged seldom.
        options.set_level_zero_file_num_compaction_trigger(8);
        options
    }

    /// Rows: small, often overwritten, so ordinary compaction.
    pub(super) fn meta_family(&self, memtables: Size, cache: &Cache) -> Options {
        let mut options = self.table(cache);
        let mut blocks = Self::blocks(cache);
        // At a start, thousands of partitions look up rows that most of them lack. The filter spares these lookups a
        // block read.
        blocks.set_bloom_filter(BLOOM_BITS_PER_ROW, false);
        blocks.set_partition_filters(true);
        options.set_block_based_table_factory(&blocks);
        options.set_write_buffer_size(self.scaled((self.memtable_bytes as u64 / 4).max(1 << 20)) as usize);
        // These memtables flush together with the log's, so they need the log's highest count, which is its count at
        // opening. With fewer, writes would stall while most log memtables are free.
        options.set_max_write_buffer_number(memtables.count);
        options.set_arena_block_size(self.scaled(128 << 10) as usize);
        options
    }

    /// The extents of the value log: few rows, often overwritten.
    pub(super) fn extents_family(&self, memtables: Size, cache: &Cache) -> Options {
        let mut options = self.table(cache);
        options.set_write_buffer_size(self.scaled(4 << 20) as usize);
        options.set_max_write_buffer_number(memtables.count);
        options.set_arena_block_size(self.scaled(128 << 10) as usize);
        options
    }

    fn blocks(cache: &Cache) -> BlockBasedOptions {
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(cache);
        // Indexes are loaded into the cache in small partitions, so that their memory does not grow with the store.
        blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        blocks.set_cache_index_and_filter_blocks(true);
        // The tables of older releases have one large index, which would be too expensive to load for each read.
        blocks.set_unpartitioned_pinning_tier(BlockBasedTablePinningTier::All);
        blocks
    }

    fn table(&self, cache: &Cache) -> Options {
        // The crate has no setter for this option. If RocksDB rejects the name there is no limit, which a test below
        // detects.
        let limit = format!("memtable_max_range_deletions={DELETED_RANGES_MAX}");
        let mut options = Options::default().get_options_from_string(limit).unwrap_or_default();
        options.set_block_based_table_factory(&Self::blocks(cache));
        options.set_target_file_size_base(self.compaction_bytes() / 8);
        options.set_max_bytes_for_level_base(self.compaction_bytes() / 2);
        options.set_max_compaction_bytes(self.compaction_bytes());
        // Entries are compressed before they reach the engine.
        options.set_compression_type(DBCompressionType::None);
        // Each flush adds a table to every family, and the single running compaction may be long. That must not slow
        // writes down.
        options.set_level_zero_slowdown_writes_trigger(200);
        options.set_level_zero_stop_writes_trigger(400);
        options
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use model::GroupId;
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

    use crate::engine::rocks::{RocksEngine, RocksOptions, wait_closed};
    use crate::{Engine, Op, RowKind, Table, keys};

    /// The ranges are disjoint, and too small to fill a memtable.
    #[test]
    #[allow(clippy::disallowed_methods, reason = "waits for a thread in real time")]
    fn many_deleted_ranges_are_flushed() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), RocksOptions::default()).unwrap();
        let key = |group| keys::log_from(GroupId(group), 0);
        let delete = |group: u32| Op::DeleteRange { table: Table::Log, from: key(2 * group), to: key(2 * group + 1) };
        let files =
            || engine.db.property_int_value_cf(engine.family(Table::Log).unwrap(), "rocksdb.total-sst-files-size");
        engine.write(&(0..100).map(delete).collect::<Vec<_>>(), true).unwrap();
        assert_eq!(files().unwrap(), Some(0));
        (0..3_000).for_each(|group| engine.write(&[delete(group)], false).unwrap());
        let began = std::time::Instant::now();
        while files().unwrap() == Some(0) {
            assert!(began.elapsed() < std::time::Duration::from_secs(30), "nothing is flushed");
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        drop(engine);
        assert!(wait_closed(directory.path(), std::time::Duration::from_secs(30)));
    }

    /// The prebuilt RocksDB of a development build compresses by default, with codecs that a release build lacks.
    #[test]
    fn no_table_is_compressed() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), RocksOptions::default()).unwrap();
        drop(engine);
        assert!(wait_closed(directory.path(), std::time::Duration::from_secs(30)));

        let files = std::fs::read_dir(directory.path()).unwrap().map(|file| file.unwrap().path());
        let newest = files.filter(|path| path.to_string_lossy().contains("/OPTIONS-")).max().unwrap();
        let text = std::fs::read_to_string(newest).unwrap();
        let families: Vec<_> = text.split("[CFOptions ").skip(1).collect();
        assert_eq!(families.len(), 3);
        for family in families {
            assert!(family.contains(" compression=kNoCompression"), "{family}");
            assert!(family.contains(" blob_compression_type=kNoCompression"), "{family}");
            assert!(family.contains(" bottommost_compression=kDisableCompressionOption"), "{family}");
        }
    }

    #[test]
    fn a_row_that_is_not_there_does_not_cost_its_neighbour() {
        let directory = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(directory.path(), RocksOptions::default()).unwrap();
        let key = |group| keys::meta(RowKind::Snapshot, GroupId(group), &[]);
        let put =
            |group, bytes| Op::Put { table: Table::Meta, key: key(group), parts: vec![Bytes::from(vec![7; bytes])] };
        engine.write(&[put(0, 1), put(1_000, 1 << 20)], true).unwrap();
        engine.flush().unwrap();
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut perf = PerfContext::default();
        perf.reset();
        for group in 1..101 {
            assert_eq!(engine.get(Table::Meta, &key(group)).unwrap(), None);
        }
        let read = perf.metric(PerfMetric::BlockReadByte);
        assert!(read < 2 << 20, "{read} bytes were read for 100 rows that are not there");
        assert_eq!(engine.get(Table::Meta, &key(1_000)).unwrap().map(|row| row.len()), Some(1 << 20));
        assert!(perf.metric(PerfMetric::BlockReadByte) > read, "bytes that are read are counted");
        set_perf_stats(PerfStatsLevel::Disable);
        drop(engine);
        assert!(wait_closed(directory.path(), std::time::Duration::from_secs(30)));
    }
}
