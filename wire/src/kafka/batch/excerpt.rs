//! Builds an *excerpt*: an uncompressed batch with one record of a larger batch. An excerpt is what compaction would
//! leave of that batch, except that it keeps the max timestamp, from which a stream derives the ids of its records.

use bytes::{BufMut, Bytes, BytesMut};

use super::builder::{nullable_bytes, put_nullable, put_varlong, varlong_bytes};
use super::header::COMPRESSION;
use super::{BatchHeader, HEADER_BYTES, LENGTH_PREFIX_BYTES, Record};

impl BatchHeader {
    /// The excerpt for `record`, which must have been read from the batch with this header.
    #[must_use]
    pub fn excerpt(&self, record: &Record) -> Bytes {
        let timestamp_delta = record.timestamp_ms.wrapping_sub(self.base_timestamp);
        let offset_delta = record.offset.wrapping_sub(self.base_offset);
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        let header_count = record.headers.len() as i64;

        let mut length = 1 + varlong_bytes(timestamp_delta) + varlong_bytes(offset_delta);
        length += nullable_bytes(key) + nullable_bytes(value) + varlong_bytes(header_count) + record.headers.bytes();
        let mut bytes = BytesMut::with_capacity(HEADER_BYTES + varlong_bytes(length as i64) + length);
        bytes.put_bytes(0, HEADER_BYTES);
        put_varlong(&mut bytes, length as i64);
        bytes.put_u8(0);
        put_varlong(&mut bytes, timestamp_delta);
        put_varlong(&mut bytes, offset_delta);
        put_nullable(&mut bytes, key);
        put_nullable(&mut bytes, value);
        put_varlong(&mut bytes, header_count);
        bytes.put_slice(record.headers.encoded());

        self.seal(bytes, 1)
    }

    /// Joins ascending excerpts of one batch into one batch. Returns `None` if there are none, or one is no excerpt.
    #[must_use]
    pub fn join_excerpts(excerpts: &[Bytes]) -> Option<Bytes> {
        let first = Self::parse(excerpts.first()?).ok()?;
        let mut bytes = BytesMut::zeroed(HEADER_BYTES);
        for excerpt in excerpts {
            let header = Self::parse(excerpt).ok()?;
            if header.record_count != 1 || header.attributes & COMPRESSION != 0 {
                return None;
            }
            bytes.put_slice(&excerpt[HEADER_BYTES..]);
        }
        Some(first.seal(bytes, excerpts.len() as i32))
    }

    /// Writes this header into the room at the start of `bytes`, adjusted to the uncompressed records behind it.
    fn seal(&self, mut bytes: BytesMut, record_count: i32) -> Bytes {
        let length = (bytes.len() - LENGTH_PREFIX_BYTES) as i32;
        let mut header = Self { length, attributes: self.attributes & !COMPRESSION, record_count, ..*self };
        header.crc = header.crc_with(&bytes[HEADER_BYTES..]);
        bytes[..HEADER_BYTES].copy_from_slice(&header.to_bytes());
        bytes.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compression::Compression;
    use crate::kafka::batch::{Batch, BatchBuilder};

    fn records(batch: &Batch) -> Vec<Record> {
        batch.records(1 << 20).unwrap().map(Result::unwrap).collect()
    }

    #[test]
    fn an_excerpt_has_its_record_and_the_header_of_the_whole_batch() {
        for codec in Compression::ALL {
            let mut builder = BatchBuilder::new(codec).producer(7, 1, 40);
            builder.push(1_000, Some(b"key"), Some(&[7; 300]));
            builder.push_with_headers(-1, None, None, &[(b"name", Some(b"value")), (b"", None)]);
            builder.push(2_000, Some(b""), Some(b""));
            let sent = Batch::take(&mut builder.build().unwrap()).unwrap();
            let placed = Batch::take(&mut sent.placed(500, 3)).unwrap();

            let all = records(&placed);
            let excerpts = [&all[0], &all[2]].map(|record| placed.header().excerpt(record));
            let joined = Batch::take(&mut BatchHeader::join_excerpts(&excerpts).unwrap()).unwrap();
            joined.check_crc().unwrap();
            assert_eq!(records(&joined), [all[0].clone(), all[2].clone()]);
            assert_eq!(BatchHeader::join_excerpts(&[sent.placed(500, 3)]), None);

            for whole in [placed.with_log_append_time(9_000), placed] {
                for record in records(&whole) {
                    let excerpt = Batch::take(&mut whole.header().excerpt(&record)).unwrap();
                    excerpt.check_crc().unwrap();
                    assert_eq!(records(&excerpt), [record]);
                    assert_eq!(excerpt.header().compression(), Ok(Compression::None));

                    let BatchHeader { length, crc, attributes, record_count, .. } = *whole.header();
                    let restored = BatchHeader { length, crc, attributes, record_count, ..*excerpt.header() };
                    assert_eq!(restored, *whole.header());
                }
            }
        }
    }
}
