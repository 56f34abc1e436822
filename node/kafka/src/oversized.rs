//! Handles a request that exceeds the size limit of its API. A client whose connection is closed sends the same request
//! again until it times out, so a Produce request gets `MESSAGE_TOO_LARGE` for each partition instead. That response
//! lists the partitions, and clients read it only after they have sent the whole request. The request is therefore read
//! to its end, and its records are discarded as they arrive.
//!
//! Invariant: at most `KEPT_BYTES_MAX` of a request are in memory, whatever lengths it declares.
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, Take};
use tokio::time::timeout;
use wire::kafka::frame::FRAME_HEAD_BYTES;
use wire::kafka::messages::produce::{PartitionProduceData, PartitionProduceResponse, TopicProduceResponse};
use wire::kafka::messages::{self, ProduceRequest, ProduceResponse};
use wire::kafka::{ApiKey, ErrorCode};

use super::answer::Error;
use super::login::Login;
use super::table::Request;
use super::{Client, Shared};

/// The most bytes of a request besides its records. That is enough for several thousand partitions.
const KEPT_BYTES_MAX: usize = 64 << 10;
/// How long the client may send nothing within the request.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// From this version on, a Produce request has topic ids in place of names (KIP-516).
const TOPIC_IDS_FROM: i16 = 13;
/// The first byte of a TLS handshake, which would otherwise pass for the length of a large Fetch request.
const TLS_HANDSHAKE: u8 = 0x16;
const MALFORMED: Error =
    Error::Refused("a Produce request above the size limit is malformed or has too many partitions");

/// Rejects the request that begins with `head`, whose length has caused `error`. Returns the request with its response.
///
/// # Errors
/// The request has no response that could carry the rejection, so the connection is to be closed.
pub(super) async fn reject(
    reader: impl AsyncBufRead + Unpin,
    head: [u8; FRAME_HEAD_BYTES],
    error: wire::Error,
    login: &mut Login,
    shared: &Shared,
    client: &Client,
) -> Result<Request, Error> {
    let [length @ .., high, low] = head;
    let bytes = usize::try_from(i32::from_be_bytes(length)).ok();
    let api = ApiKey::from_i16(i16::from_be_bytes([high, low]));
    let Some((bytes, api)) = bytes.zip(api) else { return Err(error.into()) };

    let max = api.api().max_request_bytes(shared.limits.request_bytes_max);
    let setting = if max == shared.limits.request_bytes_max { " (limits.request_bytes_max)" } else { "" };
    let limit = format!("a {} request can have at most {max} bytes{setting}", api.name());
    if api == ApiKey::Produce || head[0] != TLS_HANDSHAKE {
        shared.handles.note_limit(&limit, client.peer);
    }
    if api != ApiKey::Produce {
        return Err(error.into());
    }

    let frame = without_records(reader, bytes).await?;
    let Request::Served(_, call, body) = login.take(frame).await? else { return Err(error.into()) };
    let request: ProduceRequest = messages::decode_request(call.version, body)?;
    if request.acks == 0 {
        return Err(error.into());
    }
    let response = too_large(request, &format!("The request has {bytes} bytes, but {limit}."));
    Ok(Request::Answered(api, messages::encode_response(call.correlation_id, call.version, &response)?))
}

fn too_large(request: ProduceRequest, message: &str) -> ProduceResponse {
    let rejected = |data: &PartitionProduceData| PartitionProduceResponse {
        index: data.index,
        error_code: ErrorCode::MessageTooLarge.code(),
        error_message: Some(message.to_owned().into()),
        base_offset: -1,
        log_append_time_ms: -1,
        log_start_offset: -1,
        ..Default::default()
    };
    let responses = request.topic_data.into_iter().map(|topic| TopicProduceResponse {
        partition_responses: topic.partition_data.iter().map(rejected).collect(),
        name: topic.name,
        topic_id: topic.topic_id,
        ..Default::default()
    });
    ProduceResponse { responses: responses.collect(), ..Default::default() }
}

/// Reads a Produce request of `bytes` whose API key is already read. Returns its frame, with null records.
/// Public for its fuzz target, `node/fuzz/oversized.rs`.
///
/// # Errors
/// The request is malformed, has too many partitions, or does not arrive.
pub async fn without_records(reader: impl AsyncBufRead + Unpin, bytes: usize) -> Result<Bytes, Error> {
    let kept = (ApiKey::Produce as i16).to_be_bytes().to_vec();
    let input = reader.take(bytes.saturating_sub(kept.len()) as u64);
    let mut request = Skimmer { input, kept, is_flexible: false };

    let version = i16::from_be_bytes(request.fixed().await?);
    if !ApiKey::Produce.api().serves(version) {
        return Err(MALFORMED);
    }
    let _correlation_id: [u8; 4] = request.fixed().await?;
    // The client id has no compact form.
    request.string().await?;
    request.is_flexible = ApiKey::Produce.api().is_flexible(version);
    request.tagged_fields().await?;

    // The transactional id.
    request.string().await?;
    let _acks_and_timeout: [u8; 6] = request.fixed().await?;
    for _topic in 0..request.length().await? {
        if version >= TOPIC_IDS_FROM {
            let _topic_id: [u8; 16] = request.fixed().await?;
        } else {
            request.string().await?;
        }
        for _partition in 0..request.length().await? {
            let _index: [u8; 4] = request.fixed().await?;
            request.records().await?;
            request.tagged_fields().await?;
        }
        request.tagged_fields().await?;
    }
    request.tagged_fields().await?;

    // Kafka ignores the bytes after a request.
    let trailing = request.input.limit() as usize;
    request.read(trailing, |_, _| {}).await?;
    Ok(request.kept.into())
}

/// Copies the fields of a request to `kept` as it reads them.
struct Skimmer<R> {
    input: Take<R>,
    kept: Vec<u8>,
    is_flexible: bool,
}

impl<R: AsyncBufRead + Unpin> Skimmer<R> {
    /// Passes the next `bytes` to `use_piece`, in pieces.
    async fn read(&mut self, mut bytes: usize, use_piece: fn(&mut Vec<u8>, &[u8])) -> Result<(), Error> {
        if bytes as u64 > self.input.limit() {
            return Err(MALFORMED);
        }
        while bytes > 0 {
            let arrived =
                timeout(SILENCE_TIMEOUT, self.input.fill_buf()).await.map_err(|_| Error::Slow { bytes })??;
            if arrived.is_empty() {
                return Err(Error::Io(std::io::ErrorKind::UnexpectedEof.into()));
            }
            let count = arrived.len().min(bytes);
            use_piece(&mut self.kept, &arrived[..count]);
            self.input.consume(count);
            bytes -= count;
        }
        Ok(())
    }

    async fn keep(&mut self, bytes: usize) -> Result<(), Error> {
        if self.kept.len() + bytes > KEPT_BYTES_MAX {
            return Err(MALFORMED);
        }
        self.read(bytes, |kept, piece| kept.extend_from_slice(piece)).await
    }

    async fn fixed<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        self.keep(N).await?;
        self.kept.last_chunk().copied().ok_or(MALFORMED)
    }

    async fn varint(&mut self) -> Result<usize, Error> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.fixed::<1>().await?;
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(MALFORMED)
    }

    /// The length of an array or of a records field, which is 0 for null.
    async fn length(&mut self) -> Result<usize, Error> {
        if self.is_flexible {
            return Ok(self.varint().await?.saturating_sub(1));
        }
        Ok(usize::try_from(i32::from_be_bytes(self.fixed().await?)).unwrap_or(0))
    }

    async fn string(&mut self) -> Result<(), Error> {
        let bytes = if self.is_flexible {
            self.length().await?
        } else {
            usize::try_from(i16::from_be_bytes(self.fixed().await?)).unwrap_or(0)
        };
        self.keep(bytes).await
    }

    async fn tagged_fields(&mut self) -> Result<(), Error> {
        let count = if self.is_flexible { self.varint().await? } else { 0 };
        for _field in 0..count {
            let _tag = self.varint().await?;
            let bytes = self.varint().await?;
            self.keep(bytes).await?;
        }
        Ok(())
    }

    /// Discards a records field, and keeps null in its place.
    async fn records(&mut self) -> Result<(), Error> {
        let start = self.kept.len();
        let bytes = self.length().await?;
        self.kept.truncate(start);
        if self.is_flexible {
            self.kept.push(0);
        } else {
            self.kept.extend((-1_i32).to_be_bytes());
        }
        self.read(bytes, |_, _| {}).await
    }
}

#[cfg(test)]
mod tests {
    use wire::kafka::Uuid;
    use wire::kafka::messages::produce::TopicProduceData;

    use super::*;

    /// A frame for two topics with two partitions each, without its length.
    fn frame(version: i16, records: Option<&Bytes>) -> Bytes {
        let partition = |index| PartitionProduceData { index, records: records.cloned(), ..Default::default() };
        let topic = |name: &str| TopicProduceData {
            name: name.to_owned().into(),
            topic_id: Uuid::ZERO,
            partition_data: vec![partition(0), partition(7)],
            ..Default::default()
        };
        let names = if version < TOPIC_IDS_FROM { ["a", "bb"] } else { ["", ""] };
        let request = ProduceRequest {
            transactional_id: Some("id".to_owned().into()),
            acks: -1,
            topic_data: names.map(topic).into(),
            ..Default::default()
        };
        messages::encode_request(version, 9, Some("client"), &request).unwrap().slice(4..)
    }

    #[tokio::test]
    async fn only_the_records_are_left_out_and_the_next_request_stays_unread() {
        let records = Bytes::from(vec![0xff; 2 * KEPT_BYTES_MAX]);
        for version in 3..=ApiKey::Produce.api().max {
            let sent = frame(version, Some(&records));
            let stream = [&sent[2..], &b"next"[..]].concat();
            let mut input = stream.as_slice();
            assert_eq!(without_records(&mut input, sent.len()).await.unwrap(), frame(version, None), "v{version}");
            assert_eq!(input, b"next");
        }
    }

    #[tokio::test]
    async fn the_fuzz_seeds_are_valid_requests() {
        let seeds: [&[u8]; 2] =
            [include_bytes!("../../fuzz/seeds/produce-v3"), include_bytes!("../../fuzz/seeds/produce-v13")];
        for seed in seeds {
            let kept = without_records(seed, seed.len() + 2).await.unwrap();
            assert_eq!(kept.len(), seed.len() + 2 - b"records".len());
            let request = wire::kafka::frame::parse_request(kept).unwrap();
            messages::decode_request::<ProduceRequest>(request.version, request.body).unwrap();
        }
    }

    #[tokio::test]
    async fn a_truncated_request_fails_and_a_changed_one_keeps_little() {
        for version in [3, 9, 13] {
            let sent = frame(version, Some(&Bytes::from_static(b"records")));
            for at in 2..sent.len() {
                assert!(without_records(&sent[2..at], sent.len()).await.is_err());
                assert!(without_records(&sent[2..], at).await.is_err());

                for byte in [0, 0x7f, 0x80, 0xff] {
                    let mut changed = sent.to_vec();
                    changed[at] = byte;
                    changed.resize(2 * KEPT_BYTES_MAX, 0x80);
                    let kept = without_records(&changed[2..], changed.len()).await.unwrap_or_default();
                    assert!(kept.len() <= KEPT_BYTES_MAX);
                }
            }
        }
    }
}
