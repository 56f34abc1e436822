//! Builds one batch from records: for our own clients, for publishes that come by another protocol, for tests.
//! Invariant: what it builds passes `split_batches`.

use bytes::{BufMut, Bytes, BytesMut};

use super::header::{CONTROL, TRANSACTIONAL};
use super::{BatchError, BatchHeader, HEADER_BYTES, LENGTH_PREFIX_BYTES, NO_PRODUCER, Result, joined};
use crate::compression::Compression;

/// Collects records; [`BatchBuilder::build`] makes the batch.
#[derive(Debug, Clone)]
pub struct BatchBuilder {
    compression: Compression,
    /// Those besides the compression.
    attributes: i16,
    producer: (i64, i16, i32),
    /// Space for the header, followed by the records. Empty until the first record.
    bytes: BytesMut,
    count: i32,
    base_timestamp: i64,
    max_timestamp: i64,
}

impl BatchBuilder {
    /// An empty batch.
    #[must_use]
    pub fn new(compression: Compression) -> Self {
        Self {
            compression,
            attributes: 0,
            producer: (NO_PRODUCER, -1, -1),
            bytes: BytesMut::new(),
            count: 0,
            base_timestamp: 0,
            max_timestamp: i64::MIN,
        }
    }

    /// Makes it the batch of an idempotent producer; `base_sequence` is that of the first record.
    #[must_use]
    pub const fn producer(mut self, id: i64, epoch: i16, base_sequence: i32) -> Self {
        self.producer = (id, epoch, base_sequence);
        self
    }

    /// Makes it a batch of its producer's transaction.
    #[must_use]
    pub const fn transactional(mut self) -> Self {
        self.attributes = TRANSACTIONAL;
        self
    }

    pub(super) const fn control(mut self) -> Self {
        self.attributes = TRANSACTIONAL | CONTROL;
        self
    }

    /// Appends a record. Timestamps are milliseconds since 1970.
    pub fn push(&mut self, timestamp_ms: i64, key: Option<&[u8]>, value: Option<&[u8]>) {
        self.push_with_headers(timestamp_ms, key, value, &[]);
    }

    /// Appends a record with headers.
    pub fn push_with_headers(
        &mut self,
        timestamp_ms: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&[u8], Option<&[u8]>)],
    ) {
        if self.count == 0 {
            self.base_timestamp = timestamp_ms;
        }
        self.max_timestamp = self.max_timestamp.max(timestamp_ms);
        let timestamp_delta = timestamp_ms.wrapping_sub(self.base_timestamp);

        let mut length = 1 + varlong_bytes(timestamp_delta) + varlong_bytes(self.count.into());
        length += nullable_bytes(key) + nullable_bytes(value) + varlong_bytes(headers.len() as i64);
        for (name, value) in headers {
            length += nullable_bytes(Some(name)) + nullable_bytes(*value);
        }

        let header_space = if self.count == 0 { HEADER_BYTES } else { 0 };
        let body = &mut self.bytes;
        body.reserve(header_space + varlong_bytes(length as i64) + length);
        body.put_bytes(0, header_space);
        put_varlong(body, length as i64);
        body.put_u8(0);
        put_varlong(body, timestamp_delta);
        put_varlong(body, self.count.into());
        put_nullable(body, key);
        put_nullable(body, value);
        put_varlong(body, headers.len() as i64);
        for (name, value) in headers {
            put_nullable(body, Some(name));
            put_nullable(body, *value);
        }
        self.count += 1;
    }

    /// Number of records so far.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.count as usize
    }

    /// Whether there is no record yet.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Bytes of the records so far, before compression.
    #[must_use]
    pub fn uncompressed_bytes(&self) -> usize {
        self.bytes.len().saturating_sub(HEADER_BYTES)
    }

    /// The batch, with base offset 0 and no leader epoch, as producers send it.
    ///
    /// # Errors
    /// [`BatchError::Count`] without records; [`BatchError::TooLarge`] above 2 GiB; [`BatchError::Compression`].
    pub fn build(mut self) -> Result<Bytes> {
        if self.count == 0 {
            return Err(BatchError::Count { records: 0, last_offset_delta: -1 });
        }
        let records = &self.bytes[HEADER_BYTES..];
        let compressed: Option<Bytes> = match self.compression {
            Compression::None => None,
            codec => Some(codec.compress(records)?.into()),
        };
        let body = compressed.as_deref().unwrap_or(records);
        let bytes = HEADER_BYTES + body.len();
        let too_large = |_| BatchError::TooLarge { bytes, max: i32::MAX as usize };
        let mut header = BatchHeader {
            base_offset: 0,
            length: i32::try_from(bytes - LENGTH_PREFIX_BYTES).map_err(too_large)?,
            leader_epoch: -1,
            crc: 0,
            attributes: self.attributes | self.compression as i16,
            last_offset_delta: self.count - 1,
            base_timestamp: self.base_timestamp,
            max_timestamp: self.max_timestamp,
            producer_id: self.producer.0,
            producer_epoch: self.producer.1,
            base_sequence: self.producer.2,
            record_count: self.count,
        };
        header.crc = header.crc_with(body);

        // A buffer that has grown has spare capacity, which a cached batch would keep.
        if compressed.is_some() || self.count > 1 {
            return Ok(joined(&header, body));
        }
        self.bytes[..HEADER_BYTES].copy_from_slice(&header.to_bytes());
        Ok(self.bytes.freeze())
    }
}

pub(super) fn put_nullable(buf: &mut BytesMut, value: Option<&[u8]>) {
    match value {
        None => put_varlong(buf, -1),
        Some(value) => {
            put_varlong(buf, value.len() as i64);
            buf.put_slice(value);
        }
    }
}

pub(super) fn nullable_bytes(value: Option<&[u8]>) -> usize {
    value.map_or(varlong_bytes(-1), |value| varlong_bytes(value.len() as i64) + value.len())
}

const fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

pub(super) const fn varlong_bytes(value: i64) -> usize {
    (zigzag(value) | 1).ilog2() as usize / 7 + 1
}

pub(super) fn put_varlong(buf: &mut BytesMut, value: i64) {
    let mut rest = zigzag(value);
    while rest >= 0x80 {
        buf.put_u8(rest as u8 | 0x80);
        rest >>= 7;
    }
    buf.put_u8(rest as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_computed_length_of_a_varlong_is_its_written_length() {
        for power in (0..64).map(|shift| 1_i64 << shift) {
            for value in [power, power.wrapping_sub(1), power.wrapping_neg(), !power] {
                let mut written = BytesMut::new();
                put_varlong(&mut written, value);
                assert_eq!(varlong_bytes(value), written.len(), "{value}");
            }
        }
    }
}
