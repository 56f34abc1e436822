//! Changes the values of headers in a batch. Offsets, timestamps, keys, values, producer fields and the compression
//! type stay, so an idempotent producer's batch is still known when it is sent again.

use bytes::{Bytes, BytesMut};

use super::builder::put_nullable;
use super::records::take_varint;
use super::{Batch, BatchError, BatchHeader, HEADER_BYTES, Header, LENGTH_PREFIX_BYTES, Result, joined};
use crate::compression::Compression;

impl Batch {
    /// A copy in which each header has the value that `replace` returns for it, if any. Without such a header, the
    /// batch keeps its bytes. The body is decompressed into at most `max_bytes`.
    ///
    /// # Errors
    /// As [`Batch::records`]. The records must have passed [`Batch::check_records`].
    pub fn with_header_values(&self, max_bytes: usize, replace: impl Fn(&Header) -> Option<Bytes>) -> Result<Self> {
        let mut records = self.records(max_bytes)?;
        let mut all_headers = records.clone().flatten().flat_map(|record| record.headers);
        if all_headers.all(|header| replace(&header).is_none()) {
            return Ok(self.clone());
        }

        let mut rest = records.rest().clone();
        let mut body = BytesMut::with_capacity(rest.len());
        while let Some(record) = records.next() {
            let headers = record?.headers;
            let mut encoded = rest.split_to(rest.len() - records.bytes());
            let _old_length = take_varint(&mut encoded);

            // The headers end the record, and their number stays.
            let mut fields = BytesMut::from(&encoded[..encoded.len() - headers.bytes()]);
            for header in headers {
                put_nullable(&mut fields, Some(&header.key[..]));
                put_nullable(&mut fields, replace(&header).or(header.value).as_deref());
            }
            put_nullable(&mut body, Some(&fields[..]));
        }

        let codec = self.header.compression()?;
        let body = if codec == Compression::None { body.freeze() } else { codec.compress(&body)?.into() };
        let bytes = HEADER_BYTES + body.len();
        let too_large = |_| BatchError::TooLarge { bytes, max: i32::MAX as usize };
        let length = i32::try_from(bytes - LENGTH_PREFIX_BYTES).map_err(too_large)?;
        let mut header = BatchHeader { length, ..self.header };
        header.crc = header.crc_with(&body);
        Ok(Self { header, bytes: joined(&header, &body) })
    }
}
