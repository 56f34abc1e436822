//! What a record batch must be before it may enter a log. The checks that need no state; sequences are the machine's.
//! As Kafka's LogValidator: every record is looked at, and the largest time of the batch is that of its records.
//! Invariant: a batch whose header is right is passed on without a copy. Never: keeps what it decompresses.
use std::cell::Cell;

use bytes::Bytes;
use wire::compression::Compression;
use wire::kafka::batch::{self, Batch, RecordFacts};
use wire::kafka::{BatchError, ErrorCode};

use super::rules::Rules;
use crate::kafka::errors::Refusal;

const HEADER_BYTES: i64 = batch::HEADER_BYTES as i64;
/// From this Produce version on a client may use zstd (KIP-110).
const ZSTD_FROM: i16 = 7;
/// Kafka's "no timestamp".
const NO_TIMESTAMP: i64 = -1;

/// Decompressed bytes of one batch. Clients limit a batch by its bytes before compression, to what they may send in one
/// request.
const UNPACKED_BYTES_MAX: usize = 128 << 20;
const _: () = assert!(UNPACKED_BYTES_MAX > wire::kafka::frame::MAX_FRAME_BYTES);
/// A request may decompress to this multiple of its size, if that exceeds `UNPACKED_BYTES_MAX`.
const EXPANSION_MAX: usize = 64;

/// Validates the batches of one request, and limits how many bytes they may decompress to.
pub(super) struct Admission {
    version: i16,
    now_ms: i64,
    unpacked_left: Cell<usize>,
}

impl Admission {
    /// For the batches of a request of `bytes`, at the time `now_ms`.
    pub(super) fn new(version: i16, now_ms: i64, bytes: usize) -> Self {
        let unpacked_left = Cell::new(UNPACKED_BYTES_MAX.max(bytes.saturating_mul(EXPANSION_MAX)));
        Self { version, now_ms, unpacked_left }
    }

    /// The one batch of a partition's records, checked: structure, CRC, size, attributes, records and their times.
    pub(super) fn admit(&self, records: Option<Bytes>, rules: Rules) -> Result<Bytes, Refusal> {
        let batches = batch::split_batches(records.unwrap_or_default()).map_err(|error| refusal(&error))?;
        let [batch] = batches.as_slice() else {
            let words =
                format!("a produce request must have exactly one record batch per partition, not {}", batches.len());
            return Err(Refusal::new(ErrorCode::InvalidRecord, words));
        };
        batch.check_size(rules.bytes_max).map_err(|error| refusal(&error))?;
        check_attributes(batch, self.version, rules)?;
        let newest_ms = self.check_records(batch, rules)?;
        let header = batch.header();
        let is_stamped_later = rules.clock_ms.is_none();
        Ok(match is_stamped_later || header.max_timestamp == newest_ms && !header.is_log_append_time() {
            true => batch.bytes().clone(),
            false => batch.with_create_time(newest_ms).bytes().clone(),
        })
    }

    /// Returns the largest timestamp, or refuses the whole batch and names its invalid records.
    fn check_records(&self, batch: &Batch, rules: Rules) -> Result<i64, Refusal> {
        let mut newest_ms = NO_TIMESTAMP;
        let mut keyless = InvalidRecords::default();
        let mut untimely = InvalidRecords::default();
        let look = |record: RecordFacts| {
            newest_ms = newest_ms.max(record.timestamp_ms);
            if rules.keyed && !record.has_key {
                keyless.add(record.index);
            }
            if record.timestamp_ms != NO_TIMESTAMP && !rules.allows_time(record.timestamp_ms, self.now_ms) {
                untimely.add(record.index);
            }
        };
        let left = self.unpacked_left.get();
        let mut room = left.min(UNPACKED_BYTES_MAX);
        let others = left - room;
        let checked = batch.check_records(&mut room, look);
        self.unpacked_left.set(others + room);
        checked.map_err(|error| refusal(&error))?;
        if !untimely.0.is_empty() {
            let words = format!("a timestamp is too far from the broker's clock, which is at {}", self.now_ms);
            return Err(Refusal { records: untimely.0, ..Refusal::new(ErrorCode::InvalidTimestamp, words) });
        }
        if !keyless.0.is_empty() {
            let words = "Compacted topic cannot accept message without key.";
            return Err(Refusal { records: keyless.0, ..Refusal::new(ErrorCode::InvalidRecord, words) });
        }
        Ok(newest_ms)
    }
}

/// The invalid records of a refused batch, which the response lists.
#[derive(Default)]
struct InvalidRecords(Vec<i32>);

impl InvalidRecords {
    const COUNT_MAX: usize = 1_000;

    fn add(&mut self, index: i32) {
        if self.0.len() < Self::COUNT_MAX {
            self.0.push(index);
        }
    }
}

fn check_attributes(batch: &Batch, version: i16, rules: Rules) -> Result<(), Refusal> {
    let header = batch.header();
    if header.is_control() {
        return Err(Refusal::new(ErrorCode::InvalidRecord, "clients may not write control records"));
    }
    if header.is_transactional() {
        return Err(Refusal::new(ErrorCode::InvalidTxnState, "transactions are not supported yet"));
    }
    if version < ZSTD_FROM && header.compression() == Ok(Compression::Zstd) {
        let words = "zstd needs produce version 7 or later";
        return Err(Refusal::new(ErrorCode::UnsupportedCompressionType, words));
    }
    if header.is_log_append_time() && rules.clock_ms.is_none() {
        let words = "producers may not set the timestamp type LogAppendTime";
        return Err(Refusal::new(ErrorCode::InvalidTimestamp, words));
    }
    Ok(())
}

fn refusal(error: &BatchError) -> Refusal {
    let code = match error {
        // As in Kafka, a truncated batch is an invalid record; only an impossible length counts as corrupt.
        BatchError::Length { declared, available } if cut_off(*declared, *available) => ErrorCode::InvalidRecord,
        other => other.error_code(),
    };
    Refusal::new(code, error.to_string())
}

fn cut_off(declared: i64, available: usize) -> bool {
    const LENGTH_PREFIX_BYTES: i64 = 12;
    let available = i64::try_from(available).unwrap_or(i64::MAX);
    available < HEADER_BYTES || declared.saturating_add(LENGTH_PREFIX_BYTES) > available
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::BytesMut;
    use wire::kafka::batch::BatchBuilder;

    const RULES: Rules = Rules { bytes_max: 1 << 20, clock_ms: Some((i64::MAX, 1000)), keyed: false };
    /// Where the attributes begin, which is also where the CRC does.
    const ATTRIBUTES: usize = 21;

    fn batch(compression: Compression) -> Bytes {
        let mut builder = BatchBuilder::new(compression);
        builder.push(1, Some(b"k"), Some(b"v"));
        builder.build().unwrap()
    }

    /// Sets attribute bits and mends the CRC, as a wrong client would.
    fn with_attributes(bits: u8) -> Bytes {
        let mut bytes = BytesMut::from(&batch(Compression::None)[..]);
        bytes[ATTRIBUTES + 1] |= bits;
        let crc = crc32c::crc32c(&bytes[ATTRIBUTES..]);
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
        bytes.freeze()
    }

    fn admit(records: Option<Bytes>, rules: Rules) -> Result<Bytes, Refusal> {
        Admission::new(9, 0, 0).admit(records, rules)
    }

    fn code(records: Option<Bytes>, version: i16) -> ErrorCode {
        let admitted = Admission::new(version, 0, 0).admit(records, RULES);
        admitted.map_or_else(|refusal| refusal.code, |_| ErrorCode::None)
    }

    #[test]
    fn a_good_batch_passes_untouched() {
        let batch = batch(Compression::None);
        let admitted = admit(Some(batch.clone()), RULES).unwrap();
        assert_eq!(admitted, batch);
        assert_eq!(admitted.as_ptr(), batch.as_ptr(), "no copy");
    }

    #[test]
    fn exactly_one_batch_is_wanted() {
        let one = batch(Compression::None);
        let two = Bytes::from([&one[..], &one[..]].concat());
        assert_eq!(code(None, 9), ErrorCode::InvalidRecord);
        assert_eq!(code(Some(Bytes::new()), 9), ErrorCode::InvalidRecord);
        assert_eq!(code(Some(two), 9), ErrorCode::InvalidRecord);
    }

    #[test]
    fn zstd_needs_a_client_that_knows_it() {
        assert_eq!(code(Some(batch(Compression::Zstd)), 6), ErrorCode::UnsupportedCompressionType);
        assert_eq!(code(Some(batch(Compression::Zstd)), 7), ErrorCode::None);
        assert_eq!(code(Some(batch(Compression::Gzip)), 3), ErrorCode::None);
    }

    #[test]
    fn control_and_transactional_batches_are_refused() {
        assert_eq!(code(Some(with_attributes(1 << 4)), 9), ErrorCode::InvalidTxnState);
        assert_eq!(code(Some(with_attributes(1 << 5)), 9), ErrorCode::InvalidRecord);
    }

    #[test]
    fn damage_and_size_have_kafkas_codes() {
        let good = batch(Compression::None);
        let damaged = |at: usize| {
            let mut bytes = BytesMut::from(&good[..]);
            bytes[at] ^= 0x40;
            Some(bytes.freeze())
        };
        assert_eq!(code(damaged(good.len() - 1), 9), ErrorCode::CorruptMessage);
        assert_eq!(code(damaged(16), 9), ErrorCode::CorruptMessage, "unknown magic");
        assert_eq!(code(damaged(11), 9), ErrorCode::InvalidRecord, "longer than what is there");
        for cut in [1, 16, 30, good.len() - 1] {
            assert_eq!(code(Some(good.slice(..cut)), 9), ErrorCode::InvalidRecord, "cut at {cut}");
        }
        let mut short = BytesMut::from(&good[..]);
        short[8..12].copy_from_slice(&20i32.to_be_bytes());
        assert_eq!(code(Some(short.freeze()), 9), ErrorCode::CorruptMessage, "shorter than a header");
        let limited = |bytes_max| admit(Some(good.clone()), Rules { bytes_max, ..RULES });
        assert_eq!(limited(good.len() - 1).unwrap_err().code, ErrorCode::MessageTooLarge);
        assert!(limited(good.len()).is_ok());
    }

    #[test]
    fn a_compacted_topic_wants_a_key_of_every_record() {
        for compression in Compression::ALL {
            let mut builder = BatchBuilder::new(compression);
            for key in [Some(&b"k"[..]), None, Some(b""), None] {
                builder.push(1, key, None);
            }
            let batch = Some(builder.build().unwrap());
            assert!(admit(batch.clone(), RULES).is_ok());
            let refusal = admit(batch, Rules { keyed: true, ..RULES }).unwrap_err();
            assert_eq!((refusal.code, refusal.records), (ErrorCode::InvalidRecord, vec![1, 3]));
        }
        assert!(admit(Some(batch(Compression::Lz4)), Rules { keyed: true, ..RULES }).is_ok());
    }

    #[test]
    fn times_far_from_the_clock_are_refused_and_named() {
        for compression in Compression::ALL {
            let mut builder = BatchBuilder::new(compression);
            for time in [1, NO_TIMESTAMP, 5_000, 2, 6_000] {
                builder.push(time, None, None);
            }
            let batch = builder.build().unwrap();
            let at = |now_ms| Admission::new(9, now_ms, 0).admit(Some(batch.clone()), RULES);
            assert!(at(5_000).is_ok());
            let refusal = at(4_999).unwrap_err();
            assert_eq!((refusal.code, refusal.records), (ErrorCode::InvalidTimestamp, vec![4]));
            assert_eq!(at(0).unwrap_err().records, [2, 4]);
        }
    }

    /// Overwrites the maximum timestamp in the header, which some producers get wrong.
    fn with_newest(batch: &Bytes, newest_ms: i64) -> Bytes {
        Batch::take(&mut batch.clone()).unwrap().with_create_time(newest_ms).bytes().clone()
    }

    #[test]
    fn the_largest_time_is_that_of_the_records() {
        for compression in Compression::ALL {
            let mut builder = BatchBuilder::new(compression);
            for time in [7, 900, 30] {
                builder.push(time, Some(b"k"), None);
            }
            let right = builder.build().unwrap();
            for wrong in [i64::MIN, NO_TIMESTAMP, 7, 30, 901, i64::MAX] {
                let admitted = admit(Some(with_newest(&right, wrong)), RULES).unwrap();
                assert_eq!(admitted, right, "{wrong} with {}", compression.name());
            }
        }
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(NO_TIMESTAMP, None, None);
        let timeless = builder.build().unwrap();
        assert_eq!(admit(Some(with_newest(&timeless, 5)), RULES).unwrap(), timeless);
    }

    #[test]
    fn only_the_broker_stamps() {
        let stamped = with_attributes(1 << 3);
        assert_eq!(
            admit(Some(stamped.clone()), RULES).unwrap(),
            batch(Compression::None),
            "the records have their own times"
        );
        let refusal = admit(Some(stamped), Rules { clock_ms: None, ..RULES }).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::InvalidTimestamp);
    }

    #[test]
    fn malformed_records_are_refused_compressed_or_not() {
        let good = batch(Compression::None);
        for compression in Compression::ALL {
            let with_body = |body: &[u8]| {
                let mut bytes = BytesMut::from(&good[..batch::HEADER_BYTES]);
                bytes[ATTRIBUTES + 1] = compression as u8;
                bytes.extend_from_slice(body);
                let length = bytes.len() as i32 - 12;
                bytes[8..12].copy_from_slice(&length.to_be_bytes());
                let crc = crc32c::crc32c(&bytes[ATTRIBUTES..]);
                bytes[17..21].copy_from_slice(&crc.to_be_bytes());
                Some(bytes.freeze())
            };
            let packed = |records: &[u8]| with_body(&compression.compress(records).unwrap());
            let records = &good[batch::HEADER_BYTES..];
            assert_eq!(code(packed(records), 9), ErrorCode::None);
            for wrong in [&[0xff; 40][..], &records.repeat(2), &records[..records.len() - 1], b""] {
                let refusal = admit(packed(wrong), RULES).unwrap_err();
                assert_eq!(refusal.code, ErrorCode::InvalidRecord, "{refusal:?} with {}", compression.name());
            }
            let garbage =
                if compression == Compression::None { ErrorCode::InvalidRecord } else { ErrorCode::CorruptMessage };
            assert_eq!(code(with_body(b"no such thing"), 9), garbage, "{}", compression.name());
        }
    }

    #[test]
    fn a_request_may_not_have_more_decompressed_than_its_share() {
        let mut builder = BatchBuilder::new(Compression::Zstd);
        builder.push(1, None, Some(&vec![0; UNPACKED_BYTES_MAX / 2]));
        let half = builder.build().unwrap();
        let request = Admission::new(9, 0, half.len());
        assert!(request.admit(Some(half.clone()), RULES).is_ok());
        assert_eq!(request.admit(Some(half), RULES).unwrap_err().code, ErrorCode::MessageTooLarge);
        assert_eq!(request.admit(Some(batch(Compression::Gzip)), RULES).unwrap_err().code, ErrorCode::MessageTooLarge);
        assert!(request.admit(Some(batch(Compression::None)), RULES).is_ok(), "nothing is decompressed");
    }
}
