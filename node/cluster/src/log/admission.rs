//! What a record batch must be before it may enter a log. The checks that need no state; sequences are the machine's.
//! As Kafka's LogValidator: every record is looked at, and the largest time of the batch is that of its records.
//! Invariant: a batch whose header is right, and that claims no other user, is passed on without a copy.
//! Never: keeps what it decompresses.
use std::cell::Cell;

use bytes::Bytes;
use model::controller::topology::KindRejection;
use node_base::message::{BATCH_BYTES_MAX, PROPERTIES, without_foreign_user_ids};
use wire::compression::Compression;
use wire::kafka::batch::{self, Batch, BatchError, RecordFacts};
use wire::kafka::frame::MAX_FRAME_BYTES;

use super::rules::Rules;

/// Kafka's "no timestamp".
const NO_TIMESTAMP: i64 = -1;

/// A request may decompress to this multiple of its size, if that exceeds `BATCH_BYTES_MAX`.
const EXPANSION_MAX: usize = 64;

/// An error names at most this many invalid records.
const NAMED_RECORDS_MAX: usize = 1_000;

/// Why a batch may not enter a log. `records` holds the indexes of the records at fault.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidBatch {
    /// The batch is damaged or too large.
    #[error(transparent)]
    Format(#[from] BatchError),
    #[error("a produce request must have exactly one record batch per partition, not {0}")]
    BatchCount(usize),
    #[error("clients may not write control records")]
    Control,
    #[error("a transactional batch must have a producer id, and its request must have a transactional id")]
    Transactional,
    #[error("zstd needs produce version 7 or later")]
    Zstd,
    #[error("producers may not set the timestamp type LogAppendTime")]
    LogAppendTime,
    #[error("a timestamp is too far from the broker's clock, which is at {now_ms}")]
    Untimely { now_ms: i64, records: Vec<i32> },
    #[error("the topic is compacted, so a record needs a key")]
    Keyless { records: Vec<i32> },
    /// The batch is transactional, and its topic is a stream's own.
    #[error(transparent)]
    Kind(KindRejection),
}

/// Validates the batches of one request, and limits how many bytes they may decompress to.
pub struct BatchValidator {
    allows_zstd: bool,
    allows_transactions: bool,
    pub(super) checks_disk_quota: bool,
    now_ms: i64,
    unpacked_left: Cell<usize>,
}

/// What the check of a batch's records has found.
struct Findings {
    newest_ms: i64,
    has_properties: bool,
}

impl BatchValidator {
    /// For the batches of a request of `bytes`, at the time `now_ms`.
    pub fn new(now_ms: i64, bytes: usize) -> Self {
        let unpacked_left = Cell::new(BATCH_BYTES_MAX.max(bytes.saturating_mul(EXPANSION_MAX)));
        Self { allows_zstd: true, allows_transactions: false, checks_disk_quota: true, now_ms, unpacked_left }
    }

    /// For a producer that is too old to know zstd (KIP-110).
    #[must_use]
    pub fn without_zstd(self) -> Self {
        Self { allows_zstd: false, ..self }
    }

    /// For a Kafka producer that names a transactional id.
    #[must_use]
    pub fn with_transactions(self) -> Self {
        Self { allows_transactions: true, ..self }
    }

    /// For a producer that would not notice a rejection. The caller must block that producer at a disk quota instead.
    #[must_use]
    pub fn without_disk_quota(self) -> Self {
        Self { checks_disk_quota: false, ..self }
    }

    /// The one batch of a partition's records, checked: structure, CRC, size, attributes, records and their times.
    /// With `only_user_id`, the records lose any other `user_id`.
    pub(super) fn check(
        &self,
        records: Bytes,
        rules: Rules,
        only_user_id: Option<&str>,
    ) -> Result<Bytes, InvalidBatch> {
        let mut batches = batch::split_batches(records)?;
        let count = batches.len();
        let [batch] = batches.as_mut_slice() else { return Err(InvalidBatch::BatchCount(count)) };
        batch.check_size(rules.bytes_max)?;
        self.check_attributes(batch, rules)?;
        let Findings { newest_ms, has_properties } = self.check_records(batch, rules)?;

        if has_properties && let Some(user) = only_user_id {
            *batch = without_foreign_user_ids(batch, user)?;
            // The producer may compress better than this node, which costs it no batch unless that doubles in size.
            batch.check_size(rules.bytes_max.saturating_mul(2).min(MAX_FRAME_BYTES))?;
        }

        let header = batch.header();
        let is_stamped_later = rules.clock_ms.is_none();
        let is_header_right = header.max_timestamp == newest_ms && !header.is_log_append_time();
        if is_stamped_later || is_header_right {
            return Ok(batch.bytes().clone());
        }
        Ok(batch.with_create_time(newest_ms).bytes().clone())
    }

    fn check_attributes(&self, batch: &Batch, rules: Rules) -> Result<(), InvalidBatch> {
        let header = batch.header();
        if header.is_control() {
            return Err(InvalidBatch::Control);
        }
        if header.is_transactional() && !(self.allows_transactions && header.is_idempotent()) {
            return Err(InvalidBatch::Transactional);
        }
        if !self.allows_zstd && header.compression() == Ok(Compression::Zstd) {
            return Err(InvalidBatch::Zstd);
        }
        if header.is_log_append_time() && rules.clock_ms.is_none() {
            return Err(InvalidBatch::LogAppendTime);
        }
        Ok(())
    }

    /// An error rejects the whole batch, and names its invalid records.
    fn check_records(&self, batch: &Batch, rules: Rules) -> Result<Findings, InvalidBatch> {
        let left = self.unpacked_left.get();
        let mut room = left.min(BATCH_BYTES_MAX);
        let for_later_batches = left - room;

        let mut newest_ms = NO_TIMESTAMP;
        let mut has_properties = false;
        let mut keyless = Vec::new();
        let mut untimely = Vec::new();
        let checked = batch.check_records(&mut room, PROPERTIES, |record: RecordFacts| {
            has_properties |= record.has_header;
            newest_ms = newest_ms.max(record.timestamp_ms);
            if rules.keyed && !record.has_key {
                name_record(&mut keyless, record.index);
            }
            if record.timestamp_ms != NO_TIMESTAMP && !rules.allows_time(record.timestamp_ms, self.now_ms) {
                name_record(&mut untimely, record.index);
            }
        });
        self.unpacked_left.set(for_later_batches + room);
        checked?;

        if !untimely.is_empty() {
            return Err(InvalidBatch::Untimely { now_ms: self.now_ms, records: untimely });
        }
        if !keyless.is_empty() {
            return Err(InvalidBatch::Keyless { records: keyless });
        }
        Ok(Findings { newest_ms, has_properties })
    }
}

fn name_record(invalid: &mut Vec<i32>, index: i32) {
    if invalid.len() < NAMED_RECORDS_MAX {
        invalid.push(index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::BytesMut;
    use wire::amqp::{Properties, ShortStr};
    use wire::kafka::ErrorCode;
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
        with_crc(bytes)
    }

    fn with_crc(mut bytes: BytesMut) -> Bytes {
        let crc = crc32c::crc32c(&bytes[ATTRIBUTES..]);
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
        bytes.freeze()
    }

    fn admit(records: Bytes, rules: Rules) -> Result<Bytes, InvalidBatch> {
        BatchValidator::new(0, 0).check(records, rules, None)
    }

    /// The code that the wire format gives to a damaged or oversized batch.
    fn format_code(checked: Result<Bytes, InvalidBatch>) -> ErrorCode {
        let Err(InvalidBatch::Format(error)) = checked else { panic!("{checked:?} is no error of the format") };
        error.error_code()
    }

    #[test]
    fn a_good_batch_passes_untouched() {
        let batch = batch(Compression::None);
        let admitted = admit(batch.clone(), RULES).unwrap();
        assert_eq!(admitted, batch);
        assert_eq!(admitted.as_ptr(), batch.as_ptr(), "no copy");
    }

    /// An idempotent producer's batch, whose middle record has a header of properties for each of `users`.
    fn claiming(compression: Compression, users: [Option<&str>; 3]) -> Bytes {
        let app_id = Some(ShortStr::shortened("till"));
        let properties = users.map(|user| {
            Properties { user_id: user.map(ShortStr::shortened), app_id: app_id.clone(), ..Properties::default() }
                .to_raw()
        });
        let mut headers: Vec<(&[u8], Option<&[u8]>)> = vec![(PROPERTIES, Some(b"malformed")), (PROPERTIES, None)];
        headers.extend(properties.iter().map(|raw| (PROPERTIES, Some(&raw.as_bytes()[..]))));

        let mut builder = BatchBuilder::new(compression).producer(7, 1, 40);
        builder.push(5, None, Some(b"first"));
        builder.push_with_headers(9, Some(b"k"), None, &headers);
        builder.push(2, None, Some(b"last"));
        builder.build().unwrap()
    }

    #[test]
    fn a_batch_loses_only_the_user_ids_of_others() {
        for compression in Compression::ALL {
            let check = |batch: &Bytes, user: Option<&str>| {
                BatchValidator::new(0, 0).check(batch.clone(), RULES, user).unwrap()
            };
            let forged = claiming(compression, [Some("ann"), Some("bob"), Some("")]);
            let honest = claiming(compression, [None, Some("bob"), None]);
            assert_eq!(check(&forged, Some("bob")), honest, "{}", compression.name());
            assert_eq!(check(&honest, Some("bob")).as_ptr(), honest.as_ptr(), "no copy");
            assert_eq!(check(&forged, None).as_ptr(), forged.as_ptr(), "no copy");
        }
    }

    #[test]
    fn a_full_batch_may_grow_when_it_loses_a_user_id() {
        // This node frames snappy in 20 bytes, which a producer may leave out.
        let framed = claiming(Compression::Snappy, [Some("ann"), None, None]);
        let mut raw = BytesMut::from(&framed[..batch::HEADER_BYTES]);
        raw.extend_from_slice(&framed[batch::HEADER_BYTES + 20..]);
        let bytes_max = raw.len();
        raw[8..12].copy_from_slice(&u32::try_from(bytes_max - 12).unwrap().to_be_bytes());

        let admitted = BatchValidator::new(0, 0).check(with_crc(raw), Rules { bytes_max, ..RULES }, Some("bob"));
        assert!(admitted.unwrap().len() > bytes_max);
    }

    #[test]
    fn exactly_one_batch_is_wanted() {
        let two = batch(Compression::None).repeat(2);
        assert_eq!(admit(Bytes::new(), RULES), Err(InvalidBatch::BatchCount(0)));
        assert_eq!(admit(two.into(), RULES), Err(InvalidBatch::BatchCount(2)));
    }

    #[test]
    fn zstd_needs_a_client_that_knows_it() {
        let old_client = BatchValidator::new(0, 0).without_zstd();
        assert_eq!(old_client.check(batch(Compression::Zstd), RULES, None), Err(InvalidBatch::Zstd));
        assert!(old_client.check(batch(Compression::Gzip), RULES, None).is_ok());
        assert!(admit(batch(Compression::Zstd), RULES).is_ok());
    }

    #[test]
    fn control_and_transactional_batches_are_rejected() {
        assert_eq!(admit(with_attributes(1 << 4), RULES), Err(InvalidBatch::Transactional));
        assert_eq!(admit(with_attributes(1 << 5), RULES), Err(InvalidBatch::Control));
    }

    #[test]
    fn only_a_producer_with_a_transactional_id_writes_transactional_batches_and_nobody_markers() {
        let check = |batch| BatchValidator::new(0, 0).with_transactions().check(batch, RULES, None);
        let mut builder = BatchBuilder::new(Compression::None).producer(7, 0, 0).transactional();
        builder.push(1, Some(b"k"), Some(b"v"));
        let batch = builder.build().unwrap();
        assert_eq!(admit(batch.clone(), RULES), Err(InvalidBatch::Transactional));
        assert_eq!(check(batch.clone()), Ok(batch));
        assert_eq!(check(with_attributes(1 << 4)), Err(InvalidBatch::Transactional), "it has no producer id");

        let marker = batch::Marker { producer_id: 7, producer_epoch: 0, is_commit: true, coordinator_epoch: 1 };
        assert_eq!(check(marker.build(0)), Err(InvalidBatch::Control));
    }

    #[test]
    fn a_batch_may_have_exactly_the_bytes_that_its_topic_allows() {
        let good = batch(Compression::None);
        let limited = |bytes_max| admit(good.clone(), Rules { bytes_max, ..RULES });
        assert_eq!(format_code(limited(good.len() - 1)), ErrorCode::MessageTooLarge);
        assert!(limited(good.len()).is_ok());
    }

    #[test]
    fn a_compacted_topic_wants_a_key_of_every_record() {
        for compression in Compression::ALL {
            let mut builder = BatchBuilder::new(compression);
            for key in [Some(&b"k"[..]), None, Some(b""), None] {
                builder.push(1, key, None);
            }
            let batch = builder.build().unwrap();
            assert!(admit(batch.clone(), RULES).is_ok());
            let rejection = admit(batch, Rules { keyed: true, ..RULES }).unwrap_err();
            assert_eq!(rejection, InvalidBatch::Keyless { records: vec![1, 3] });
        }
        assert!(admit(batch(Compression::Lz4), Rules { keyed: true, ..RULES }).is_ok());
    }

    #[test]
    fn times_far_from_the_clock_are_rejected_and_named() {
        for compression in Compression::ALL {
            let mut builder = BatchBuilder::new(compression);
            for time in [1, NO_TIMESTAMP, 5_000, 2, 6_000] {
                builder.push(time, None, None);
            }
            let batch = builder.build().unwrap();
            let at = |now_ms| BatchValidator::new(now_ms, 0).check(batch.clone(), RULES, None);
            assert!(at(5_000).is_ok());
            assert_eq!(at(4_999), Err(InvalidBatch::Untimely { now_ms: 4_999, records: vec![4] }));
            assert_eq!(at(0), Err(InvalidBatch::Untimely { now_ms: 0, records: vec![2, 4] }));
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
                let admitted = admit(with_newest(&right, wrong), RULES).unwrap();
                assert_eq!(admitted, right, "{wrong} with {}", compression.name());
            }
        }
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(NO_TIMESTAMP, None, None);
        let timeless = builder.build().unwrap();
        assert_eq!(admit(with_newest(&timeless, 5), RULES).unwrap(), timeless);
    }

    #[test]
    fn only_the_broker_stamps() {
        let stamped = with_attributes(1 << 3);
        assert_eq!(
            admit(stamped.clone(), RULES).unwrap(),
            batch(Compression::None),
            "the records have their own times"
        );
        let rejection = admit(stamped, Rules { clock_ms: None, ..RULES }).unwrap_err();
        assert_eq!(rejection, InvalidBatch::LogAppendTime);
    }

    #[test]
    fn malformed_records_are_rejected_compressed_or_not() {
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
                bytes.freeze()
            };
            let packed = |records: &[u8]| with_body(&compression.compress(records).unwrap());
            let records = &good[batch::HEADER_BYTES..];
            assert!(admit(packed(records), RULES).is_ok());
            for wrong in [&[0xff; 40][..], &records.repeat(2), &records[..records.len() - 1], b""] {
                let code = format_code(admit(packed(wrong), RULES));
                assert_eq!(code, ErrorCode::InvalidRecord, "{wrong:?} with {}", compression.name());
            }
            let garbage =
                if compression == Compression::None { ErrorCode::InvalidRecord } else { ErrorCode::CorruptMessage };
            assert_eq!(format_code(admit(with_body(b"no such thing"), RULES)), garbage, "{}", compression.name());
        }
    }

    #[test]
    fn a_request_may_not_have_more_decompressed_than_its_share() {
        let mut builder = BatchBuilder::new(Compression::Zstd);
        builder.push(1, None, Some(&vec![0; BATCH_BYTES_MAX / 2]));
        let half = builder.build().unwrap();
        let request = BatchValidator::new(0, half.len());
        assert!(request.check(half.clone(), RULES, None).is_ok());
        assert_eq!(format_code(request.check(half, RULES, None)), ErrorCode::MessageTooLarge);
        assert_eq!(format_code(request.check(batch(Compression::Gzip), RULES, None)), ErrorCode::MessageTooLarge);
        assert!(request.check(batch(Compression::None), RULES, None).is_ok(), "nothing is decompressed");
    }
}
