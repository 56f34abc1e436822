//! Makes the cost of a delivery independent of the size of the Kafka batch that holds the message (ADR 073).
//!
//! An *excerpt* is an uncompressed batch with one record of a stored batch. Whatever reads a compacted batch can read
//! an excerpt. If at most half of a batch's records are wanted, the leader sends an excerpt for each of them, and keeps
//! the excerpts of the neighboring records in the node's `cache`. Otherwise the leader sends the whole batch. AMQP
//! decodes the batch of each delivery, so a gateway splits a whole batch into excerpts before it delivers them.
pub(crate) mod cache;

use bytes::Bytes;
use node_base::message::unpacker::Unpacker;
use node_peer::rpc::queues::Item;
use wire::kafka::batch::{BatchHeader, Record};

/// A record above this size stays in its batch if that batch is compressed to less than the record.
const RECORD_BYTES_MAX: usize = 1 << 20;
/// A gateway splits off this many bytes of one push or page. Further messages share their batch, because decompressed
/// copies could exhaust memory.
const SPLIT_BYTES_MAX: usize = 8 << 20;

/// Whether `count` records are so few of `batch` that their excerpts are sent in its place.
pub(crate) fn needs_cut(batch: &[u8], count: usize) -> bool {
    BatchHeader::parse(batch).is_ok_and(|header| 2 * count <= header.record_count as usize)
}

/// Returns the excerpt for a record of `batch`, or the batch itself if an excerpt would save nothing.
pub(crate) fn excerpt(batch: &Bytes, record: &Record) -> Bytes {
    let is_outsize = record.content_bytes() > RECORD_BYTES_MAX.max(batch.len());
    match BatchHeader::parse(batch) {
        Ok(header) if header.record_count > 1 && !is_outsize => header.excerpt(record),
        _ => batch.clone(),
    }
}

/// Gives each message of one push or page a batch of its own, up to `SPLIT_BYTES_MAX`.
#[derive(Default)]
pub(crate) struct Splitter {
    bytes: usize,
}

impl Splitter {
    pub(crate) fn own_batch(&mut self, batch: &Bytes, record: &Record) -> Bytes {
        if self.is_spent() {
            return batch.clone();
        }
        self.bytes += record.content_bytes();
        excerpt(batch, record)
    }

    fn is_spent(&self) -> bool {
        self.bytes >= SPLIT_BYTES_MAX
    }
}

/// Points each of a push's `items` whose batch has several records at an excerpt, which is appended to `batches`.
pub(crate) fn split_push(items: &mut [Item], batches: &mut Vec<Bytes>) {
    let is_shared = |item: &&mut Item| batches.get(item.part as usize).is_some_and(|batch| needs_cut(batch, 1));
    let mut shared: Vec<&mut Item> = items.iter_mut().filter(is_shared).collect();
    shared.sort_unstable_by_key(|item| item.offset);

    let mut unpacker = Unpacker::default();
    let mut splitter = Splitter::default();
    for item in shared {
        if splitter.is_spent() {
            return;
        }
        let batch = &batches[item.part as usize];
        let Some(record) = unpacker.record(batch, item.offset) else { continue };
        let own = splitter.own_batch(batch, &record);
        item.part = batches.len() as u32;
        batches.push(own);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use model::record::{BatchKind, NO_HORIZON};
    use node_base::message::record;
    use node_cluster::log::{StoredBatch, placed};
    use wire::compression::Compression;
    use wire::kafka::batch::BatchBuilder;

    use super::*;

    /// A batch of `count` records from offset 1,000 on. Each value is its offset, padded to `value_bytes`.
    pub(crate) fn jobs(codec: Compression, count: i64, value_bytes: usize) -> StoredBatch {
        let offsets = 1_000..1_000 + count;
        let mut builder = BatchBuilder::new(codec);
        for offset in offsets.clone() {
            let mut value = offset.to_string().into_bytes();
            value.resize(value_bytes, b' ');
            builder.push(5, None, Some(value.as_slice()));
        }
        StoredBatch {
            base_offset: offsets.start,
            next_offset: offsets.end,
            leader_epoch: 1,
            bytes: builder.build().unwrap(),
            horizon_ms: NO_HORIZON,
            kind: BatchKind::Data,
        }
    }

    pub(crate) fn assert_has_job(batch: &Bytes, offset: i64) {
        let value = record(batch, offset).unwrap().value.unwrap();
        assert_eq!(value.trim_ascii(), offset.to_string().as_bytes());
    }

    /// Splits a push of `offsets`, and returns the batch of each item.
    fn split(stored: &StoredBatch, offsets: &[i64]) -> Vec<Bytes> {
        let item = |offset: &i64| Item { consumer: 1, offset: *offset, failures: 0, redelivered: false, part: 0 };
        let mut items: Vec<Item> = offsets.iter().map(item).collect();
        let mut batches = vec![placed(stored)];
        split_push(&mut items, &mut batches);
        items.iter().map(|item| batches[item.part as usize].clone()).collect()
    }

    #[test]
    fn each_message_of_a_push_gets_a_batch_of_its_own() {
        let offsets = [1_007, 1_002, 1_099];
        for codec in Compression::ALL {
            for (batch, offset) in split(&jobs(codec, 100, 100), &offsets).iter().zip(offsets) {
                assert_has_job(batch, offset);
                assert!(batch.len() < 200, "{} bytes", batch.len());
            }
        }
    }

    #[test]
    fn a_small_compressed_batch_is_not_split_into_unlimited_copies() {
        let offsets = Vec::from_iter(1_000..1_012);
        for (value_bytes, copies) in [(RECORD_BYTES_MAX, 8), (RECORD_BYTES_MAX + 1, 0)] {
            let batches = split(&jobs(Compression::Zstd, 12, value_bytes), &offsets);
            assert_eq!(batches.iter().filter(|batch| batch.len() > value_bytes).count(), copies);
            assert_has_job(&batches[11], 1_011);
        }
    }
}
