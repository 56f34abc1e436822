//! Assembles the result of a read by offsets from whole batches, and from excerpts of the batches that are mostly
//! unwanted (`crate::excerpts`).
//!
//! Invariant: a read handles at least one offset. It ends at its byte limit, which may lie within a stored batch.
use bytes::Bytes;
use model::record::BatchKind;
use node_base::message::BATCH_BYTES_MAX;
use node_cluster::log::StoredBatch;
use wire::kafka::batch::BatchHeader;

use super::Located;
use crate::excerpts::cache::{Chunk, Chunker, ExcerptCache, LogVersion};
use crate::excerpts::needs_cut;

/// A read decodes no further batch once it has decompressed this many bytes, unless its byte limit is higher.
const DECODED_BYTES_MAX: usize = 16 << 20;
/// A batch that grows by more than this factor when decompressed is not thinned, which limits the work per ShareFetch.
const GROWTH_MAX: usize = 32;

/// Returns one batch with only the records of `stored` at the ascending offsets `wanted`. `None` means that the caller
/// must send the original, which is smaller or cannot be decoded.
pub(super) fn thinned(
    cache: &ExcerptCache,
    version: LogVersion,
    stored: &StoredBatch,
    wanted: &[i64],
) -> Option<Bytes> {
    let unpacked_max = BATCH_BYTES_MAX.min(GROWTH_MAX * stored.bytes.len());
    let mut cutting = Cutting { unpacked_max, ..Cutting::new(cache, version, usize::MAX) };
    let rest = cutting.add_batch(wanted, stored.clone());
    debug_assert!(rest.is_empty(), "a read without a byte limit has left out {rest:?}");

    let excerpts: Vec<Bytes> = cutting.found.batches.into_iter().map(|(_, excerpt)| excerpt.bytes).collect();
    BatchHeader::join_excerpts(&excerpts).filter(|joined| joined.len() < stored.bytes.len())
}

/// The progress of one read. The methods that take ascending offsets return those that they have not handled.
pub(super) struct Cutting<'a, 'c> {
    cache: &'c ExcerptCache,
    version: LogVersion,
    bytes: usize,
    bytes_max: usize,
    decoded: usize,
    /// A batch that decompresses to more than this is passed on whole.
    unpacked_max: usize,
    found: Located<'a>,
}

impl<'a, 'c> Cutting<'a, 'c> {
    pub(super) fn new(cache: &'c ExcerptCache, version: LogVersion, bytes_max: usize) -> Self {
        Self {
            cache,
            version,
            bytes: 0,
            bytes_max,
            decoded: 0,
            unpacked_max: BATCH_BYTES_MAX,
            found: Located::default(),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes > 0 && self.bytes >= self.bytes_max
    }

    pub(super) fn room(&self) -> usize {
        self.bytes_max.saturating_sub(self.bytes)
    }

    /// Adds excerpts from the cache, up to the first offset that the cache lacks.
    pub(super) fn add_cached(&mut self, mut wanted: &'a [i64]) -> &'a [i64] {
        while !self.is_full()
            && let Some(chunk) = wanted.first().and_then(|offset| self.cache.get(&self.version, *offset))
        {
            wanted = self.add_chunk(&chunk, wanted);
        }
        wanted
    }

    /// Ends the read with `rest`, the stored batches for the offsets that were not cached.
    pub(super) fn finish(mut self, rest: Located<'a>) -> Located<'a> {
        let mut upto = rest.upto;
        self.found.batches.reserve(rest.batches.len());
        for (wanted, stored) in rest.batches {
            if let [next, ..] = self.add_batch(wanted, stored) {
                upto = *next;
                break;
            }
        }
        self.found.missing.extend(rest.missing.into_iter().filter(|offset| *offset < upto));
        self.found.missing.sort_unstable();
        Located { upto, ..self.found }
    }

    fn add_batch(&mut self, mut wanted: &'a [i64], stored: StoredBatch) -> &'a [i64] {
        if self.is_full() {
            return wanted;
        }
        if !needs_cut(&stored.bytes, wanted.len()) {
            self.add(wanted, stored);
            return &[];
        }
        wanted = self.add_cached(wanted);
        if wanted.is_empty() || self.is_full() || self.decoded >= DECODED_BYTES_MAX.max(self.bytes_max) {
            return wanted;
        }

        let mut chunker = Chunker::new(&stored, self.unpacked_max, self.cache);
        self.decoded += chunker.as_ref().map_or(self.unpacked_max, Chunker::bytes);
        while !self.is_full()
            && let Some(&offset) = wanted.first()
        {
            let Some(chunk) = chunker.as_mut().and_then(|chunker| chunker.chunk_at(offset)) else {
                // The records of an unreadable batch are not missing. Whoever decodes the batch reports the fault.
                self.add(wanted, stored);
                return &[];
            };
            wanted = self.add_chunk(&chunk, wanted);
            if stored.kind == BatchKind::Data {
                self.cache.insert(&self.version, chunk);
            }
        }
        wanted
    }

    fn add_chunk(&mut self, chunk: &Chunk, mut wanted: &'a [i64]) -> &'a [i64] {
        while !self.is_full() && wanted.first().is_some_and(|offset| *offset < chunk.offsets.end) {
            let (one, rest) = wanted.split_at(1);
            match chunk.excerpt(one[0]) {
                Some(excerpt) => self.add(one, excerpt),
                None => self.found.missing.push(one[0]),
            }
            wanted = rest;
        }
        wanted
    }

    fn add(&mut self, offsets: &'a [i64], batch: StoredBatch) {
        self.bytes += batch.bytes.len();
        self.found.batches.push((offsets, batch));
    }
}

#[cfg(test)]
mod tests {
    use model::GroupId;
    use node_cluster::log::placed;
    use wire::compression::Compression;

    use super::*;
    use crate::acquired::tests::batch;
    use crate::excerpts::cache::tests::version;
    use crate::excerpts::tests::{assert_has_job, jobs};

    /// Reads from a log that consists of `stored`. Also returns whether the read has needed the stored batch.
    fn read<'a>(cache: &ExcerptCache, stored: &StoredBatch, wanted: &'a [i64], max: usize) -> (Located<'a>, bool) {
        let mut cutting = Cutting::new(cache, version(GroupId(1), 0), max);
        let rest = cutting.add_cached(wanted);
        let batches = if rest.is_empty() { Vec::new() } else { vec![(rest, stored.clone())] };
        (cutting.finish(Located { batches, missing: Vec::new(), upto: i64::MAX }), !rest.is_empty())
    }

    #[test]
    fn a_batch_that_is_drained_job_by_job_is_read_a_few_times_in_either_direction() {
        let forward = Vec::from_iter(1_000..9_000);
        let backward = Vec::from_iter((1_000..9_000).rev());
        for (codec, offsets) in [(Compression::None, forward), (Compression::Lz4, backward)] {
            // The cache is smaller than the excerpts of the batch.
            let cache = ExcerptCache::new(1 << 20);
            let stored = jobs(codec, 8_000, 100);
            let mut log_reads = 0;
            for wanted in offsets.chunks(1) {
                let (found, has_read_log) = read(&cache, &stored, wanted, 0);
                log_reads += usize::from(has_read_log);
                let [(_, excerpt)] = found.batches.as_slice() else { panic!("one batch for {wanted:?}") };
                assert!(excerpt.bytes.len() < 200);
                assert_has_job(&placed(excerpt), wanted[0]);
            }
            assert_eq!(log_reads, 8);
        }
    }

    #[test]
    fn a_batch_is_passed_on_whole_if_most_of_it_is_wanted_or_if_it_is_unreadable() {
        let cache = ExcerptCache::new(1 << 20);
        let stored = jobs(Compression::Gzip, 10, 100);
        let mut damaged = stored.bytes.to_vec();
        damaged[61..].fill(0);
        let damaged = StoredBatch { bytes: damaged.into(), ..stored.clone() };

        for (stored, wanted) in [(stored, Vec::from_iter(1_000..1_006)), (damaged, vec![1_003])] {
            let (found, _) = read(&cache, &stored, &wanted, usize::MAX);
            let [(offsets, whole)] = found.batches.as_slice() else { panic!("one batch for {wanted:?}") };
            assert_eq!((*offsets, whole.bytes.as_ptr()), (wanted.as_slice(), stored.bytes.as_ptr()));
        }
    }

    #[test]
    fn a_read_ends_within_a_batch_at_its_limit_of_decompressed_bytes() {
        let stored = jobs(Compression::Zstd, 100, 1_000);
        let wanted = Vec::from_iter(1_000..1_050);
        let (found, _) = read(&ExcerptCache::new(1 << 20), &stored, &wanted, 3_000);
        assert_eq!((found.batches.len(), found.upto), (3, 1_003));
    }

    #[test]
    fn the_holes_of_a_compacted_batch_are_missing() {
        let cache = ExcerptCache::new(1 << 20);
        let stored = batch(10, Compression::None, |offset| (11..19).contains(&offset));
        for is_first_read in [true, false] {
            let (found, has_read_log) = read(&cache, &stored, &[10, 11, 19], usize::MAX);
            assert_eq!((found.batches.len(), found.missing, has_read_log), (1, vec![10, 19], is_first_read));
        }
    }

    #[test]
    fn a_thinned_batch_comes_from_the_cache_and_is_smaller_than_the_original() {
        let cache = ExcerptCache::new(1 << 20);
        let thin =
            |group: u32, stored: &StoredBatch| thinned(&cache, version(GroupId(group), 0), stored, &[1_003, 1_007]);
        let stored = jobs(Compression::None, 100, 100);
        let first = thin(1, &stored).unwrap();
        assert!(first.len() < 300);
        assert_has_job(&first, 1_003);
        assert_has_job(&first, 1_007);

        let mut unreadable = stored.bytes.to_vec();
        unreadable[61..].fill(0);
        let unreadable = StoredBatch { bytes: unreadable.into(), ..stored };
        assert_eq!([1, 2].map(|group| thin(group, &unreadable)), [Some(first), None]);
        assert_eq!(thin(3, &jobs(Compression::Zstd, 10, 10_000)), None);
    }

    #[test]
    fn the_records_of_an_open_transaction_are_not_cached() {
        let cache = ExcerptCache::new(1 << 20);
        let stored = StoredBatch { kind: BatchKind::Open, ..jobs(Compression::None, 10, 100) };
        assert_eq!([1_000, 1_001].map(|offset| read(&cache, &stored, &[offset], 0).1), [true, true]);
    }
}
