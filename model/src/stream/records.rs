//! What apply reads of the records in a batch that is not compressed.
//! Must never trust a length, and what it reads of given bytes never changes, since the result of apply depends on it.

use bytes::Buf;

use crate::record::{BATCH_HEADER_BYTES, BatchFacts};

/// The records of a batch, each with its length in front. `None` if the batch is compressed or malformed.
pub(super) fn split(batch: &[u8]) -> Option<Vec<&[u8]>> {
    let facts = BatchFacts::read(batch).ok().filter(|facts| facts.compression() == 0)?;
    let mut rest = &batch[BATCH_HEADER_BYTES..];
    let mut records = Vec::new();
    for _ in 0..facts.record_count {
        let mut body = rest;
        let length = usize::try_from(varint(&mut body)?).ok().filter(|length| *length <= body.len())?;
        let (record, later) = rest.split_at(rest.len() - body.len() + length);
        records.push(record);
        rest = later;
    }
    rest.is_empty().then_some(records)
}

/// The key of a batch's only record.
pub(super) fn only_key(batch: &[u8]) -> Option<&[u8]> {
    let [record] = <[&[u8]; 1]>::try_from(split(batch)?).ok()?;
    key(record)
}

pub(super) fn key(mut record: &[u8]) -> Option<&[u8]> {
    let _length = varint(&mut record)?;
    let _attributes = record.try_get_u8().ok()?;
    let _timestamp_delta = varint(&mut record)?;
    let _offset_delta = varint(&mut record)?;
    let key_bytes = usize::try_from(varint(&mut record)?).ok()?;
    record.get(..key_bytes)
}

/// A number in Kafka's zigzag encoding.
fn varint(bytes: &mut &[u8]) -> Option<i64> {
    let mut zigzag = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = bytes.try_get_u8().ok()?;
        zigzag |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
        }
    }
    None
}
