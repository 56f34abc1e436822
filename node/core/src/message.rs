//! Converts between AMQP messages and Kafka records, for publishing, delivery and dead-lettering. Invariant: properties
//! keep their exact bytes unless a rule of the queue changes them; a Kafka client's record is a message like any other.

mod deaths;
pub mod envelope;
pub mod fields;
mod headers;
pub mod properties;
pub mod unpacker;
pub mod view;

use std::borrow::Cow;

use bytes::Bytes;
use wire::amqp::{Properties, RawProperties, ShortStr, Table, Value};
use wire::compression::Compression;
use wire::kafka::batch::{Batch, BatchBuilder, BatchError, BatchHeader, Header, Headers, NO_PRODUCER, Record};

pub use deaths::Death;
pub use headers::tabulate;
use headers::{AmqpHeaders, Role, as_headers};

/// Record header: the exchange that a message was published to.
pub const EXCHANGE: &[u8] = b"amqp.exchange";
/// Record header: its routing key.
pub const ROUTING_KEY: &[u8] = b"amqp.routing-key";
/// Record header: its properties, byte by byte.
pub const PROPERTIES: &[u8] = b"amqp.properties";
/// Record header: the name of the field of a Redis entry that is the record's value.
pub const REDIS_VALUE: &[u8] = b"redis.value";
/// The header by which NATS' clients mark the deletion of a key.
pub const KEY_OPERATION: &[u8] = b"KV-Operation";
/// The header of a delete marker, which stands for the expired messages of its subject.
pub const MARKER_REASON: &[u8] = b"Nats-Marker-Reason";
/// The header in which a NATS client gives its message a TTL. From another door it has no effect.
pub const MESSAGE_TTL: &[u8] = b"Nats-TTL";
/// How many leading entries of `x-death` the cluster added. Set only if the message was published with that header.
const NEW_DEATHS: &[u8] = b"amqp.new-deaths";
/// Record header, once for each key in the header BCC.
const BLIND_KEY: &[u8] = b"amqp.bcc";
/// The prefix of Flotilla's record headers. An application header with this prefix is kept only in the properties.
pub const RESERVED: &[u8] = b"amqp.";
/// Message header: the key of a record that a Kafka client made.
const KAFKA_KEY: &[u8] = b"kafka.key";
/// The header of a delivery, or the field of an entry, that names its [`envelope`].
pub const ENVELOPE: &[u8] = b"flotilla.envelope";
/// Decompressed bytes of one batch, for producers and for every reader alike. Clients limit a batch by its bytes before
/// compression, to what they may send in one request.
pub const BATCH_BYTES_MAX: usize = 128 << 20;
const _: () = assert!(BATCH_BYTES_MAX > wire::kafka::frame::MAX_FRAME_BYTES);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content {
    /// The exchange that the message was published to; empty for the default exchange.
    pub exchange: ShortStr,
    pub routing_key: ShortStr,
    pub properties: RawProperties,
    /// The key of its record, which every copy keeps. An AMQP publisher gives none.
    pub key: Option<Bytes>,
    pub body: Bytes,
    /// How many leading entries of `x-death` the cluster added. Set only if the message was published with that header.
    pub new_deaths: Option<usize>,
    /// The keys of the header BCC. Consumers do not see them, but they route the message's dead letter.
    pub blind_keys: Vec<ShortStr>,
    /// The headers of its record that its table cannot hold, which every copy keeps. An AMQP publisher gives none.
    pub other_headers: Headers,
}

impl Content {
    /// A batch of one record.
    ///
    /// # Errors
    /// [`BatchError::TooLarge`].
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
        headers.extend(application.iter().map(|header| (&header.key[..], header.value.as_deref())));
        let mut batch = marked(BatchBuilder::new(Compression::None));
        batch.push_with_headers(timestamp_ms, self.key.as_deref(), Some(&self.body), &headers);
        batch.build()
    }

    /// The message at `offset`; `None` if it is compacted away or unreadable. A Kafka client's record gets `queue` as
    /// its routing key.
    pub fn from_batch(batch: &Bytes, offset: i64, queue: &str) -> Option<Self> {
        Some(Self::from_record(record(batch, offset)?, queue))
    }

    pub fn from_record(record: Record, queue: &str) -> Self {
        Self::with_origin(record, queue).0
    }

    /// Also returns whether the message is as an AMQP client has published it.
    fn with_origin(record: Record, queue: &str) -> (Self, bool) {
        let mut amqp = AmqpHeaders::default();
        let extra = record.headers.clone().filter(|header| amqp.read(header) == Role::Extra).count();
        let is_published = amqp.properties.is_some() && extra == 0 && record.key.is_none() && !amqp.has_died;

        // A subject is the routing key too, and `x-death` has it once that is replaced.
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
            properties,
            other_headers,
            key: record.key,
            body: record.value.unwrap_or_default(),
        };
        (content, is_published)
    }

    /// The keys that it is routed by: its own, and those of the headers CC and BCC.
    pub fn routing_keys(&self) -> Vec<ShortStr> {
        let mut keys = self.visible_keys();
        keys.extend(self.blind_keys.iter().cloned());
        keys
    }

    fn visible_keys(&self) -> Vec<ShortStr> {
        let mut keys = vec![self.routing_key.clone()];
        keys.extend(keys_in(&self.properties.read(), "CC"));
        keys
    }
}

/// Marks a batch, so that its log's next leader recognises it when it is resent. Kafka clients ignore epoch and
/// sequence without a producer id.
pub fn marked(batch: BatchBuilder) -> BatchBuilder {
    let high = rand::random::<u16>() >> 1;
    let low = rand::random::<u32>() >> 1;
    batch.producer(-1, high.cast_signed(), low.cast_signed())
}

/// Whether a batch is [`marked`]: a node has built it, not a Kafka client. Some clients leave both numbers at zero.
pub fn is_marked(batch: &[u8]) -> bool {
    BatchHeader::parse(batch).is_ok_and(|header| {
        header.producer_id == NO_PRODUCER && (header.producer_epoch > 0 || header.base_sequence > 0)
    })
}

/// Removes each `user_id` other than `user` from the properties that a batch's records carry. Every header of that name
/// is judged, whichever of them a reader takes.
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

/// The routing keys that the header CC or BCC lists.
pub fn keys_in(properties: &Properties, header: &str) -> Vec<ShortStr> {
    match properties.headers.as_ref().and_then(|headers| headers.get(header)) {
        Some(Value::Array(keys)) => keys.iter().filter_map(as_key).collect(),
        _ => Vec::new(),
    }
}

/// A routing or binding key as exchanges compare it. A byte that is not UTF-8 becomes a character for private use.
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

/// The offset of each record of a batch, with the bytes of its body. Empty if the batch cannot be read.
pub fn body_sizes(batch: &Bytes) -> Vec<(i64, u64)> {
    let Ok(records) = view::records(batch.clone()) else {
        return Vec::new();
    };
    records
        .map_while(Result::ok)
        .map(|record| (record.offset, record.value.map_or(0, |body| body.len() as u64)))
        .collect()
}

/// The record at `offset` of a batch. `None` if there is none: compacted away, or a batch that cannot be read.
pub fn record(batch: &Bytes, offset: i64) -> Option<Record> {
    let batch = Batch::take(&mut batch.clone()).ok()?;
    let mut records = batch.records(BATCH_BYTES_MAX).ok()?;
    records.find_map(|record| record.ok().filter(|record| record.offset == offset))
}

/// Builds properties from the headers, key and timestamp of a record that carries no AMQP properties. Also returns the
/// headers that they cannot hold.
fn foreign_properties(record: &Record) -> (RawProperties, Headers) {
    let all = record.headers.clone().chain(key_header(record));
    let (headers, others) = tabulate(&Table::default(), all, text_or_bytes);
    let timestamp = u64::try_from(record.timestamp_ms / 1_000).ok();
    (Properties { headers, timestamp, ..Properties::default() }.to_raw(), others)
}

/// Adds to a record's properties what a writer has put beside them: headers, and a `key`. Also returns the headers that
/// they cannot hold.
fn widened(stored: &RawProperties, record: &Record, key: Option<Header>) -> (RawProperties, Headers) {
    let mut amqp = AmqpHeaders::default();
    let extra = record.headers.clone().filter(|header| amqp.read(header) == Role::Extra);
    let mut properties = stored.read();
    let (headers, others) = tabulate(&properties.headers.unwrap_or_default(), extra.chain(key), text_or_bytes);
    properties.headers = headers;
    (properties.to_raw(), others)
}

/// A record's key as a header, unless the record has that header already, as a copy does.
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
