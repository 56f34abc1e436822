//! The batches that a load sends: prepared in advance, or built for each request with its intended send time in every
//! record. The values are random and rarely repeat, so that a broker gains nothing by compressing them.
//! Invariant: all batches of a payload have the same length.

use bytes::Bytes;
use node_base::platform::{Clock, SystemClock};
use node_client::Error;
use tokio::time::Instant;
use wire::compression::Compression;
use wire::kafka::BatchError;
use wire::kafka::batch::BatchBuilder;

/// A stamp at the front of a value: microseconds since a zero that sender and receiver share.
pub const STAMP_BYTES: usize = 8;
/// The size of the prepared batches. A broker compresses consecutive batches together, so this size must far exceed the
/// window in which a codec finds repetitions: 64 KiB for LZ4, and 512 KiB for Zstandard at level 1.
const PREPARED_BYTES: usize = 8 << 20;

/// What is sent.
pub enum Payload {
    /// Each request has one of these batches. The choice is random, because a cycle could give each partition the same
    /// batch every time.
    Prepared(Vec<Bytes>),
    /// Values that begin with a stamp.
    Stamped {
        /// The origin of the stamps.
        zero: Instant,
        /// Wall clock of the records, in ms.
        wall_ms: i64,
        /// Records of a batch, and bytes of each value.
        form: (usize, usize),
    },
}

impl Payload {
    /// Random bytes in `records` values of `bytes` each.
    pub fn prepared(records: usize, bytes: usize) -> Result<Self, BatchError> {
        let now = SystemClock::new().wall_ms();
        let mut batches = Vec::new();
        let mut total = 0;
        while total < PREPARED_BYTES {
            let batch = random_batch(now, records, bytes, &[])?;
            total += batch.len();
            batches.push(batch);
        }
        Ok(Self::Prepared(batches))
    }

    /// Stamped values of the same form, or a little longer if they are too short for a stamp.
    pub fn stamped(zero: Instant, records: usize, bytes: usize) -> Self {
        Self::Stamped { zero, wall_ms: SystemClock::new().wall_ms(), form: (records, bytes.max(STAMP_BYTES)) }
    }

    /// The batch of a request that should be sent at `intended`.
    pub fn batch(&self, intended: Instant) -> Result<Bytes, Error> {
        let (zero, wall_ms, (records, bytes)) = match self {
            Self::Prepared(batches) => return Ok(batches[rand::random_range(0..batches.len())].clone()),
            Self::Stamped { zero, wall_ms, form } => (zero, *wall_ms, *form),
        };
        let us = intended.saturating_duration_since(*zero).as_micros();
        let stamp = u64::try_from(us).unwrap_or(u64::MAX).to_le_bytes();
        Ok(random_batch(wall_ms, records, bytes, &stamp)?)
    }
}

/// A batch whose values have `bytes` each, and consist of `prefix` and random bytes.
fn random_batch(wall_ms: i64, records: usize, bytes: usize, prefix: &[u8]) -> Result<Bytes, BatchError> {
    let mut value = prefix.to_vec();
    value.resize(bytes, 0);
    let mut batch = BatchBuilder::new(Compression::None);
    for _ in 0..records {
        rand::fill(&mut value[prefix.len()..]);
        batch.push(wall_ms, None, Some(&value));
    }
    batch.build()
}

/// The stamp of a value, if it has one.
pub fn stamp(value: Option<&[u8]>) -> Option<u64> {
    Some(u64::from_le_bytes(*value?.first_chunk::<STAMP_BYTES>()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_batches_do_not_compress() {
        let now = Instant::now();
        for payload in [Payload::prepared(4, 1_024).expect("batches"), Payload::stamped(now, 4, 1_024)] {
            let batches: Vec<Bytes> = (0..256).map(|_| payload.batch(now).expect("a batch")).collect();
            assert!(batches.iter().all(|batch| batch.len() == batches[0].len()));

            let sent: Vec<u8> = batches.concat();
            let compressed = Compression::Lz4.compress(&sent).expect("compressed");
            assert!(compressed.len() > sent.len() / 8 * 7, "{} of {} bytes", compressed.len(), sent.len());
        }
    }
}
