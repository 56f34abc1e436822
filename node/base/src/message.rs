//! The message format that all protocols share. Every message is stored as a Kafka record. This file converts between
//! records and AMQP messages, for publishing, delivery and dead-lettering: the body is the record's value, and the
//! exchange, routing key and properties are record headers. If a consumer's protocol cannot carry all of a record, the
//! rest goes into an *envelope*, which is built for that delivery (`envelope.rs`).
//!
//! Invariants: AMQP properties keep their exact bytes unless a rule of the queue changes them. A record that a Kafka
//! client has produced is a message like any other.

mod deaths;
pub mod envelope;
pub mod fields;
mod headers;
pub mod nats;
pub mod properties;
pub mod unpacker;
pub mod view;

use std::borrow::Cow;

use bytes::Bytes;
use wire::amqp::{Properties, RawProperties, ShortStr, Table, Value, frame};
use wire::compression::Compression;
use wire::kafka::batch::{Batch, BatchBuilder, BatchError, BatchHeader, Header, Headers, NO_PRODUCER, Record};

pub use deaths::Death;
pub use headers::tabulate;
use headers::{AmqpHeaders, Role, as_headers, repeats_name};

/// The record header that holds the exchange to which a message was published.
pub const EXCHANGE: &[u8] = b"amqp.exchange";
/// The record header that holds a message's routing key.
pub const ROUTING_KEY: &[u8] = b"amqp.routing-key";
/// The record header that holds a message's AMQP properties in their original encoding.
pub const PROPERTIES: &[u8] = b"amqp.properties";
/// The record header that names which field of a Redis stream entry is stored as the record's value.
pub const REDIS_VALUE: &[u8] = b"redis.value";
/// The header by which NATS clients mark the deletion of a key in a key-value bucket.
pub const KEY_OPERATION: &[u8] = b"KV-Operation";
/// The header that identifies a JetStream delete marker, a record that replaces the expired messages of its subject.
pub const MARKER_REASON: &[u8] = b"Nats-Marker-Reason";
/// The header in which a NATS client gives its message a TTL. It has no effect when sent through another protocol.
pub const MESSAGE_TTL: &[u8] = b"Nats-TTL";
/// The record header that stores `Content::new_deaths`.
const NEW_DEATHS: &[u8] = b"amqp.new-deaths";
/// The record header that holds one routing key of the AMQP header `BCC`. It is repeated for each key.
const BLIND_KEY: &[u8] = b"amqp.bcc";
/// The record header that stores `Content::is_converted`.
const CONVERTED: &[u8] = b"amqp.converted";
/// The record header that stores `Content::ignores_cc`.
const IGNORES_CC: &[u8] = b"amqp.ignores-cc";
/// The value of a record header that stores a flag.
const TRUE: &[u8] = b"true";
/// The prefix of Flotilla's record headers. An application header with this prefix is kept only in the properties.
pub const RESERVED: &[u8] = b"amqp.";
/// The prefix of the headers that describe the origin and the cause of a named cursor's dead letter (KIP-1191).
pub const DEAD_LETTER_PREFIX: &str = "__dlq.errors.";
/// The AMQP header in which consumers see the key of a record that a Kafka client has produced.
const KAFKA_KEY: &[u8] = b"kafka.key";
/// The message header, or the field of a Redis stream entry, that marks a delivery as an envelope (see `envelope.rs`).
pub const ENVELOPE: &[u8] = b"flotilla.envelope";
/// The maximum decompressed size of one batch, for producers and readers alike. It exceeds the largest Kafka request,
/// because clients limit a batch's uncompressed size to what they may send in one request.
pub const BATCH_BYTES_MAX: usize = 128 << 20;
const _: () = assert!(BATCH_BYTES_MAX > wire::kafka::frame::MAX_FRAME_BYTES);

/// A message in its AMQP form, with the additional data that is needed to store it as a record again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content {
    /// The exchange that the message was published to; empty for the default exchange.
    pub exchange: ShortStr,
    pub routing_key: ShortStr,
    pub properties: RawProperties,
    /// The record's key, which is preserved when the message is copied. `None` for a message from an AMQP publisher.
    pub key: Option<Bytes>,
    pub body: Bytes,
    /// How many leading entries of the `x-death` header this cluster has added. Set only if the publisher supplied an
    /// `x-death` header of its own.
    pub new_deaths: Option<usize>,
    /// The routing keys of the `BCC` header. Consumers do not see them, but they apply when the message is
    /// dead-lettered.
    pub blind_keys: Vec<ShortStr>,
    /// The record headers that an AMQP header table cannot hold, which are preserved when the message is copied. Empty
    /// for a message from an AMQP publisher.
    pub other_headers: Headers,
    /// The message is not as an AMQP client has published it, so its properties must fit into every consumer's frames.
    pub is_converted: bool,
    /// A dead-letter routing key has replaced the keys of the `CC` header, which stays in the message.
    pub ignores_cc: bool,
}

impl Content {
    /// Encodes the message as a Kafka batch with one record.
    ///
    /// # Errors
    /// Returns `BatchError::TooLarge` if the message does not fit into a batch.
    pub fn to_batch(&self, timestamp_ms: i64) -> Result<Bytes, BatchError> {
        let application: Vec<_> = self.other_headers.clone().chain(as_headers(&self.properties)).collect();
        let mut headers: Vec<(&[u8], Option<&[u8]>)> = vec![
            (EXCHANGE, Some(&self.exchange)),
            (ROUTING_KEY, Some(&self.routing_key)),
            (PROPERTIES, Some(self.properties.as_bytes())),
        ];
        let new_deaths = self.new_deaths.map(|new| new.to_string());
        headers.extend(new_deaths.as_ref().map(|new| (NEW_DEATHS, Some(new.as_bytes()))));
        headers.extend(self.blind_keys.iter().map(|key| (BLIND_KEY, Some(&**key))));
        if self.ignores_cc {
            headers.push((IGNORES_CC, Some(TRUE)));
        }
        if self.is_converted && self.key.is_none() && self.may_need_envelope() {
            headers.push((CONVERTED, Some(TRUE)));
        }
        headers.extend(application.iter().map(|header| (&header.key[..], header.value.as_deref())));
        let mut batch = marked(BatchBuilder::new(Compression::None));
        batch.push_with_headers(timestamp_ms, self.key.as_deref(), Some(&self.body), &headers);
        batch.build()
    }

    /// Whether a consumer may depend on `is_converted`. Half of the smallest frame is left for later deaths.
    fn may_need_envelope(&self) -> bool {
        self.properties.as_bytes().len() > frame::FRAME_MIN_BYTES / 2 || repeats_name(&self.properties)
    }

    /// Decodes the message at `offset` of `batch`. Returns `None` if the record is compacted away or unreadable. A
    /// record without a routing key, such as a Kafka client's, gets `queue` as its routing key.
    pub fn from_batch(batch: &Bytes, offset: i64, queue: &str) -> Option<Self> {
        Some(Self::from_stored(batch, record(batch, offset)?, queue))
    }

    /// Converts a record of `batch`. Only the batch shows whether a Kafka client has written the headers `amqp.*`.
    pub fn from_stored(batch: &[u8], record: Record, queue: &str) -> Self {
        let content = Self::from_record(record, queue);
        Self { is_converted: content.is_converted || !is_marked(batch), ..content }
    }

    pub fn from_record(record: Record, queue: &str) -> Self {
        Self::with_origin(record, queue).0
    }

    /// Converts a record to a message. The flag is true if the message has been dead-lettered.
    fn with_origin(record: Record, queue: &str) -> (Self, bool) {
        let mut amqp = AmqpHeaders::default();
        let extra = record.headers.clone().filter(|header| amqp.read(header) == Role::Extra).count();
        let is_amqp = amqp.properties.is_some() && extra == 0 && record.key.is_none() && record.value.is_some();

        // The key needs no header of its own if the consumer sees it elsewhere. A NATS subject is both the key and the
        // routing key, and appears in `x-death` once dead-lettering has replaced the routing key.
        let is_key_shown = record.key.as_ref().is_none_or(|key| {
            let is_routing_key = amqp.routing_key.as_ref().is_some_and(|shown| shown.as_bytes() == key);
            is_routing_key || (amqp.has_died && key.len() <= u8::MAX.into())
        });
        let key = if is_key_shown { None } else { key_header(&record) };
        let (properties, other_headers) = match amqp.properties {
            Some(stored) if extra == 0 && key.is_none() => (stored, Headers::default()),
            Some(stored) => widened(&stored, &record, key),
            None => foreign_properties(&record),
        };
        let content = Self {
            blind_keys: amqp.blind_keys,
            exchange: amqp.exchange.unwrap_or_default(),
            routing_key: amqp.routing_key.unwrap_or_else(|| ShortStr::shortened(queue)),
            new_deaths: amqp.new_deaths,
            is_converted: amqp.is_converted || !is_amqp,
            ignores_cc: amqp.ignores_cc,
            properties,
            other_headers,
            key: record.key,
            body: record.value.unwrap_or_default(),
        };
        (content, amqp.has_died)
    }

    /// Returns all keys by which the message is routed: its routing key, and the keys in its `CC` and `BCC` headers.
    pub fn routing_keys(&self) -> Vec<ShortStr> {
        let mut keys = self.visible_keys();
        keys.extend(self.blind_keys.iter().cloned());
        keys
    }

    fn visible_keys(&self) -> Vec<ShortStr> {
        let mut keys = vec![self.routing_key.clone()];
        if !self.ignores_cc {
            keys.extend(keys_in(&self.properties.read(), "CC"));
        }
        keys
    }
}

/// Gives a batch a random mark, by which the log's next leader recognizes the batch if it is resent. The mark is stored
/// in the producer epoch and sequence, which Kafka clients ignore in a batch without a producer id.
pub fn marked(batch: BatchBuilder) -> BatchBuilder {
    let high = rand::random::<u16>() >> 1;
    let low = rand::random::<u32>() >> 1;
    batch.producer(-1, high.cast_signed(), low.cast_signed())
}

/// Returns whether a batch carries the mark of `marked`, which means that a node built it and not a Kafka client. Zeros
/// do not count as a mark, because some clients leave the epoch and the sequence at zero.
pub fn is_marked(batch: &[u8]) -> bool {
    BatchHeader::parse(batch).is_ok_and(|header| {
        header.producer_id == NO_PRODUCER && (header.producer_epoch > 0 || header.base_sequence > 0)
    })
}

/// Removes the mark from a Kafka client's batch. NATS and AMQP consumers get the headers of a marked batch without
/// conversion, so a forged mark could break their connections.
pub fn unmarked(mut batch: Bytes) -> Result<Bytes, BatchError> {
    if !is_marked(&batch) {
        return Ok(batch);
    }
    Ok(Batch::take(&mut batch)?.without_sequence().bytes().clone())
}

/// Removes every `user_id` other than `user` from the AMQP properties in a batch's records, so that a producer cannot
/// pose as another user. If a record repeats the properties header, all copies are checked, since a reader might use
/// any of them.
pub fn without_foreign_user_ids(batch: &Batch, user: &str) -> Result<Batch, BatchError> {
    batch.with_header_values(BATCH_BYTES_MAX, |header| {
        if header.key != PROPERTIES {
            return None;
        }
        let mut properties = RawProperties::from_bytes(header.value.clone()?).ok()?.read();
        let claimed = properties.user_id.take()?;
        (*claimed != *user.as_bytes()).then(|| properties.to_raw().as_bytes().clone())
    })
}

/// Returns the routing keys that are listed in `header`, which is `CC` or `BCC`.
pub fn keys_in(properties: &Properties, header: &str) -> Vec<ShortStr> {
    match properties.headers.as_ref().and_then(|headers| headers.get(header)) {
        Some(Value::Array(keys)) => keys.iter().filter_map(as_key).collect(),
        _ => Vec::new(),
    }
}

/// Converts a routing or binding key to the text that exchanges compare. Each byte that is not valid UTF-8 becomes a
/// Unicode private-use character.
pub fn key_text(key: &ShortStr) -> Cow<'_, str> {
    if let Some(text) = key.to_str() {
        return text.into();
    }

    let mut text = String::new();
    for chunk in key.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().filter_map(|byte| char::from_u32(0xF700 + u32::from(*byte))));
    }
    text.into()
}

/// Returns the offset and the body size in bytes of each record in a batch. The result is empty if the batch is
/// unreadable.
pub fn body_sizes(batch: &Bytes) -> Vec<(i64, u64)> {
    let Ok(records) = view::records(batch.clone()) else {
        return Vec::new();
    };
    records
        .map_while(Result::ok)
        .map(|record| (record.offset, record.value.map_or(0, |body| body.len() as u64)))
        .collect()
}

/// Returns the record at `offset` of a batch, or `None` if the record is compacted away or the batch is unreadable.
pub fn record(batch: &Bytes, offset: i64) -> Option<Record> {
    let batch = Batch::take(&mut batch.clone()).ok()?;
    let mut records = batch.records(BATCH_BYTES_MAX).ok()?;
    records.find_map(|record| record.ok().filter(|record| record.offset == offset))
}

/// Builds AMQP properties from the headers, key and timestamp of a record that carries none. Also returns the record
/// headers that an AMQP header table cannot hold.
fn foreign_properties(record: &Record) -> (RawProperties, Headers) {
    let all = record.headers.clone().chain(key_header(record));
    let (headers, others) = tabulate(&Table::default(), all, text_or_bytes);
    let timestamp = u64::try_from(record.timestamp_ms / 1_000).ok();
    let mut properties = Properties { headers, timestamp, ..Properties::default() };

    // Some producers, such as Debezium's outbox router, can set only text headers.
    for header in record.headers.clone() {
        let property = match &header.key[..] {
            b"content-type" => &mut properties.content_type,
            b"amqp.content-encoding" => &mut properties.content_encoding,
            b"amqp.message-id" => &mut properties.message_id,
            b"amqp.correlation-id" => &mut properties.correlation_id,
            b"amqp.type" => &mut properties.kind,
            _ => continue,
        };
        let text = header.value.filter(|value| str::from_utf8(value).is_ok());
        *property = text.and_then(|text| ShortStr::new(text).ok());
    }
    (properties.to_raw(), others)
}

/// Extends a record's `stored` AMQP properties with `key` and with the extra record headers that its producer has
/// added. Also returns the record headers that an AMQP header table cannot hold.
fn widened(stored: &RawProperties, record: &Record, key: Option<Header>) -> (RawProperties, Headers) {
    let mut amqp = AmqpHeaders::default();
    let extra = record.headers.clone().filter(|header| amqp.read(header) == Role::Extra);
    let mut properties = stored.read();
    let (headers, others) = tabulate(&properties.headers.unwrap_or_default(), extra.chain(key), text_or_bytes);
    properties.headers = headers;
    (properties.to_raw(), others)
}

/// Returns the record's key as a `kafka.key` header. Returns `None` if the record has no key, or already has that
/// header, as a copied message does.
fn key_header(record: &Record) -> Option<Header> {
    let key = Header { key: Bytes::from_static(KAFKA_KEY), value: Some(record.key.clone()?) };
    (!record.headers.clone().any(|header| header == key)).then_some(key)
}

fn text_or_bytes(bytes: Bytes) -> Value {
    if str::from_utf8(&bytes).is_ok() { Value::Str(bytes) } else { Value::Bytes(bytes) }
}

fn as_key(value: Value) -> Option<ShortStr> {
    match value {
        Value::Str(text) => ShortStr::new(text).ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
