//! Reads the messages of a stream as records, without a consumer, which would change what an interest stream keeps.
//! Invariant: an offset counts as a gap only if the server was asked for the next message from there, and skipped it.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures::future::join_all;
use node_base::message::nats::record_headers;
use node_base::message::{ENVELOPE, marked};
use serde::Deserialize;
use serde_json::json;
use wire::compression::Compression;
use wire::kafka::batch::{Batch, BatchBuilder};

use super::api::{NO_MESSAGE, optional};
use super::client::Client;
use crate::source::{Chunk, Fault, Side};

const CHUNK_BYTES: usize = 1 << 20;
/// The most requests in flight.
const WINDOW_MAX: usize = 64;
/// Bounds the duration of one read, even if gaps keep the window small.
const ROUNDS_MAX: usize = 128;

#[derive(Deserialize)]
struct Found {
    message: Stored,
}

#[derive(Deserialize)]
struct Stored {
    subject: String,
    seq: i64,
    time: String,
    #[serde(default)]
    hdrs: String,
    #[serde(default)]
    data: String,
}

/// How Flotilla shows a message with a subject or a header that it sends to no client. All text is base64.
#[derive(Deserialize)]
struct Envelope {
    key: String,
    headers: Vec<(String, Option<String>)>,
}

impl Envelope {
    /// Returns `None` for the envelope of another message, which a publisher has forwarded.
    fn of(text: &[u8], subject: &str) -> Option<Self> {
        let envelope: Self = serde_json::from_slice(text).ok()?;
        // A message whose key is not a valid subject has the subject `STREAM.kafka`.
        (envelope.key == BASE64.encode(subject) || subject.ends_with(".kafka")).then_some(envelope)
    }
}

impl Stored {
    /// Builds the batch that a publish of this message to Flotilla would store.
    fn to_batch(&self, side: Side) -> Result<Batch> {
        let mut subject = self.subject.clone().into_bytes();
        let block = BASE64.decode(&self.hdrs)?;
        let mut decoded: Vec<(Vec<u8>, Option<Vec<u8>>)> = Vec::new();
        let mut headers = record_headers(&block);
        if side == Side::Flotilla
            && let Some(&(name, Some(text))) = headers.last()
            && name == ENVELOPE
            && let Some(envelope) = Envelope::of(text, &self.subject)
        {
            subject = BASE64.decode(envelope.key)?;
            for (name, value) in envelope.headers {
                decoded.push((BASE64.decode(name)?, value.map(|value| BASE64.decode(value)).transpose()?));
            }
            headers = decoded.iter().map(|(name, value)| (&name[..], value.as_deref())).collect();
        }

        // Flotilla rounds the times of messages up, as it does with the start times of consumers.
        let time: jiff::Timestamp = self.time.parse()?;
        let time_ms = time.as_millisecond() + i64::from(time.subsec_nanosecond() % 1_000_000 > 0);
        let mut builder = marked(BatchBuilder::new(Compression::None));
        builder.push_with_headers(time_ms, Some(&subject), Some(&BASE64.decode(&self.data)?), &headers);
        let batch = Batch::take(&mut builder.build()?)?;
        Ok(Batch::take(&mut batch.placed(self.seq - 1, 0))?)
    }
}

impl Client {
    /// Reads from the start of `range`, and stops at its end or after about `bytes_max`.
    pub async fn read(&self, stream: &str, range: Range<i64>, bytes_max: usize) -> Result<Chunk, Fault> {
        // Beyond the end, "no message" would not mean that the message is deleted.
        let state = self.stream(stream).await?.state;
        let end = range.end.min(state.end);
        let mut chunk = Chunk { batches: Vec::new(), next: range.start };
        let mut bytes_left = bytes_max.max(1);
        let mut window = 1;
        for _ in 0..ROUNDS_MAX {
            if chunk.next >= end || bytes_left == 0 {
                break;
            }
            let earlier = chunk.batches.len();
            match self.extend(stream, &mut chunk, window, end).await {
                Ok(()) => {}
                Err(fault) if chunk.next == range.start => return Err(fault),
                Err(_) => break,
            }

            // All requests within a gap return the same message, so the window follows the number of new ones.
            let sizes = chunk.batches[earlier..].iter().map(|batch| batch.bytes().len());
            bytes_left = bytes_left.saturating_sub(sizes.clone().sum());
            window = (2 * sizes.len()).min(bytes_left / sizes.max().unwrap_or(1)).clamp(1, WINDOW_MAX);
        }
        if self.side == Side::Source && state.num_deleted == 0 {
            self.check_complete(stream, &chunk, range.start.max(state.start())).await?;
        }
        Ok(chunk)
    }

    /// nats-server skips a message that it cannot read. Among deletions, only the cutover's count shows that.
    async fn check_complete(&self, stream: &str, chunk: &Chunk, from: i64) -> Result<(), Fault> {
        let Some(offset) = gaps_in(chunk, from).first().map(|gap| gap.start) else { return Ok(()) };
        let state = self.stream(stream).await?.state;
        if state.num_deleted > 0 || offset < state.start() {
            return Ok(());
        }
        Err(Fault::Record { offset, reason: format!("NATS counts sequence {}, but does not return it", offset + 1) })
    }

    /// Asks for the next message from each of `window` offsets, and adds those below `end` to the chunk.
    async fn extend(&self, stream: &str, chunk: &mut Chunk, window: usize, end: i64) -> Result<(), Fault> {
        let offsets = (chunk.next..end).take(window);
        let operation = format!("STREAM.MSG.GET.{}", self.name_of(stream));
        let get = async |offset: i64| self.call(&operation, &json!({"seq": offset + 1, "next_by_subj": ">"})).await;

        for (offset, response) in offsets.clone().zip(join_all(offsets.map(get)).await) {
            if offset < chunk.next {
                continue;
            }
            let Some(Found { message }) = optional(response, NO_MESSAGE)? else {
                self.check_empty(stream, offset..end).await?;
                chunk.next = end;
                break;
            };
            if message.seq <= offset {
                return Err(Fault::Record { offset, reason: format!("the server returned sequence {}", message.seq) });
            }
            if message.seq <= end {
                let damaged = |error| Fault::Record { offset: message.seq - 1, reason: format!("{error:#}") };
                chunk.batches.push(message.to_batch(self.side).map_err(damaged)?);
            }
            chunk.next = message.seq.min(end);
        }
        Ok(())
    }

    /// nats-server also answers "no message" if it cannot read one, so the last message must not be in `range`.
    async fn check_empty(&self, stream: &str, range: Range<i64>) -> Result<()> {
        let operation = format!("STREAM.MSG.GET.{}", self.name_of(stream));
        let last = self.call(&operation, &json!({"last_by_subj": ">"})).await;
        let last = optional::<Found>(last, NO_MESSAGE).context("cannot read the last message")?;
        ensure!(
            last.is_none_or(|last| last.message.seq <= range.start || last.message.seq > range.end),
            "the server returned no message from sequence {} on, although the stream has one",
            range.start + 1
        );
        Ok(())
    }

    /// Reads the next chunk of a range that must exist, and removes it from `range`.
    pub async fn take(&self, stream: &str, range: &mut Range<i64>) -> Result<Chunk> {
        let chunk = self.read(stream, range.clone(), CHUNK_BYTES).await?;
        ensure!(chunk.next > range.start, "the stream {stream} ends before sequence {}", range.end);
        range.start = chunk.next;
        Ok(chunk)
    }

    /// Finds the gaps in `range` by reading all of its messages.
    pub async fn gaps(&self, stream: &str, mut range: Range<i64>) -> Result<Vec<Range<i64>>> {
        let mut gaps = Vec::new();
        while !range.is_empty() {
            let from = range.start;
            gaps.extend(gaps_in(&self.take(stream, &mut range).await?, from));
        }
        Ok(gaps)
    }
}

fn gaps_in(chunk: &Chunk, from: i64) -> Vec<Range<i64>> {
    let mut gaps = Vec::new();
    let mut next = from;
    for offset in chunk.batches.iter().map(|batch| batch.header().base_offset).chain([chunk.next]) {
        if next < offset {
            gaps.push(next..offset);
        }
        next = offset + 1;
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_read_odd_headers_and_a_forwarded_envelope_alike() {
        for last in ["body", r#"{"key":"b3RoZXI=","headers":[]}"#] {
            let block = format!("NATS/1.0\r\ntwo words:  c \r\nno colon\r\nflotilla.envelope: {last}\r\n\r\n");
            let time = "2026-01-01T00:00:00Z".to_owned();
            let stored =
                Stored { subject: "a".to_owned(), seq: 1, time, hdrs: BASE64.encode(block), data: String::new() };
            let [original, copy] = [Side::Source, Side::Flotilla].map(|side| stored.to_batch(side).unwrap());
            assert_eq!(original.body(), copy.body());

            let record = copy.records(1 << 20).unwrap().next().unwrap().unwrap();
            let values: Vec<_> = record.headers.map(|header| header.value).collect();
            assert_eq!(values, [Some(" c ".into()), None, Some(last.into())]);
        }
    }
}
