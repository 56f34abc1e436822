//! Converts between AMQP messages and Kafka records, for publishing, delivery and dead-lettering. Invariant: properties
//! keep their exact bytes unless a rule of the queue changes them; a Kafka client's record is a message like any other.

mod deaths;
pub mod fields;
pub mod properties;
pub mod unpacker;
pub mod view;

use std::borrow::Cow;

use bytes::Bytes;
use wire::amqp::{Properties, RawProperties, ShortStr, Table, TableBuilder, Value};
use wire::compression::Compression;
use wire::kafka::batch::{Batch, BatchBuilder, BatchError, Record};

pub use deaths::Death;

/// Record header: the exchange that a message was published to.
pub const EXCHANGE: &[u8] = b"amqp.exchange";
/// Record header: its routing key.
pub const ROUTING_KEY: &[u8] = b"amqp.routing-key";
/// Record header: its properties, byte by byte.
pub const PROPERTIES: &[u8] = b"amqp.properties";
/// Record header: the name of the field of a Redis entry that is the record's value.
pub const REDIS_VALUE: &[u8] = b"redis.value";
/// How many leading entries of `x-death` the cluster added. Set only if the message was published with that header.
const NEW_DEATHS: &[u8] = b"amqp.new-deaths";
/// Record header, once for each key in the header BCC.
const BLIND_KEY: &[u8] = b"amqp.bcc";
/// The prefix of Flotilla's record headers. An application header with this prefix is kept only in the properties.
pub const RESERVED: &[u8] = b"amqp.";
/// Message header: the key of a record that a Kafka client made.
const KAFKA_KEY: &str = "kafka.key";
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
}

impl Content {
    /// A batch of one record.
    ///
    /// # Errors
    /// [`BatchError::TooLarge`].
    pub fn to_batch(&self, timestamp_ms: i64) -> Result<Bytes, BatchError> {
        let properties = self.properties.read();
        let application: Vec<_> = properties
            .headers
            .iter()
            .flat_map(Table::iter)
            .filter(|(name, _)| !name.starts_with(RESERVED))
            .filter_map(|(name, value)| Some((name, as_text(&value)?)))
            .collect();
        let mut headers: Vec<(&[u8], Option<&[u8]>)> = vec![
            (EXCHANGE, Some(&self.exchange)),
            (ROUTING_KEY, Some(&self.routing_key)),
            (PROPERTIES, Some(self.properties.as_bytes())),
        ];
        let new_deaths = self.new_deaths.map(|new| new.to_string());
        headers.extend(new_deaths.as_ref().map(|new| (NEW_DEATHS, Some(new.as_bytes()))));
        headers.extend(self.blind_keys.iter().map(|key| (BLIND_KEY, Some(&**key))));
        headers.extend(application.iter().map(|(name, text)| (&**name, text.as_deref())));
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
        let header = |name| record.headers.clone().find(|header| header.key == name).and_then(|header| header.value);
        let properties = header(PROPERTIES).and_then(|bytes| RawProperties::from_bytes(bytes).ok());
        let short = |name| header(name).and_then(|bytes| ShortStr::new(bytes).ok());
        let blind_keys = record.headers.clone().filter(|header| header.key == BLIND_KEY);
        Self {
            blind_keys: blind_keys.filter_map(|header| ShortStr::new(header.value?).ok()).collect(),
            exchange: short(EXCHANGE).unwrap_or_default(),
            routing_key: short(ROUTING_KEY).unwrap_or_else(|| ShortStr::shortened(queue)),
            new_deaths: header(NEW_DEATHS).and_then(|new| std::str::from_utf8(&new).ok()?.parse().ok()),
            properties: properties.unwrap_or_else(|| foreign_properties(&record)),
            key: record.key,
            body: record.value.unwrap_or_default(),
        }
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

/// Calls `field` with each name and value that Redis shows. A record of another protocol begins with the fields
/// `value` and `key`.
pub fn each_field(record: &Record, mut field: impl FnMut(&[u8], &[u8])) {
    let Record { key, value, headers, .. } = record;
    let place = value.as_ref().and_then(|_| headers.clone().position(|header| header.key == REDIS_VALUE));
    let body = value.as_deref().unwrap_or_default();

    // Every entry has a field.
    if (value.is_some() && place.is_none()) || (key.is_none() && headers.is_empty()) {
        field(b"value", body);
    }
    if let Some(key) = key {
        field(b"key", key);
    }
    for (index, header) in headers.clone().enumerate() {
        let text = header.value.as_deref().unwrap_or_default();
        if place == Some(index) {
            field(text, body);
        } else if value.is_none() || !header.key.starts_with(RESERVED) {
            field(&header.key, text);
        }
    }
}

/// Builds properties from the headers and timestamp of a record that carries no AMQP properties.
fn foreign_properties(record: &Record) -> RawProperties {
    let value = |bytes: Option<Bytes>| match bytes {
        None => Value::Void,
        Some(text) if std::str::from_utf8(&text).is_ok() => Value::Str(text),
        Some(bytes) => Value::Bytes(bytes),
    };
    let mut headers = TableBuilder::default();
    for header in record.headers.clone().filter(|header| header.key.len() <= u8::MAX.into()) {
        headers = headers.put(&header.key, &value(header.value));
    }
    if record.key.is_some() {
        headers = headers.put(KAFKA_KEY, &value(record.key.clone()));
    }
    let headers = headers.build().ok().filter(|headers| !headers.is_empty());
    let timestamp = u64::try_from(record.timestamp_ms / 1_000).ok();
    Properties { headers, timestamp, ..Properties::default() }.to_raw()
}

fn as_key(value: Value) -> Option<ShortStr> {
    match value {
        Value::Str(text) => ShortStr::new(text).ok(),
        _ => None,
    }
}

/// A value as Kafka clients like it: text, or null. Tables and arrays have no such form.
#[allow(clippy::option_option, reason = "the inner one is Kafka's null")]
fn as_text(value: &Value) -> Option<Option<Bytes>> {
    let text = match value {
        Value::Void => return Some(None),
        Value::Str(bytes) | Value::Bytes(bytes) => return Some(Some(bytes.clone())),
        Value::Bool(value) => value.to_string(),
        Value::F32(value) => value.to_string(),
        Value::F64(value) => value.to_string(),
        Value::U64(value) | Value::Timestamp(value) => value.to_string(),
        Value::Array(_) | Value::Table(_) | Value::Decimal(_) => return None,
        number => number.as_integer()?.to_string(),
    };
    Some(Some(text.into()))
}

#[cfg(test)]
mod tests;
