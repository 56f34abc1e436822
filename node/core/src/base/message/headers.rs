//! Relates a record's headers to an AMQP message's table. Invariant: each header of a record is a fact of its AMQP
//! message, an entry of the table, or is returned as one that no table can hold.

use std::collections::BTreeMap;

use bytes::Bytes;
use wire::amqp::{RawProperties, ShortStr, Table, TableBuilder, Value};
use wire::kafka::batch::{Header, Headers, Record};

use super::{BLIND_KEY, ENVELOPE, EXCHANGE, NEW_DEATHS, PROPERTIES, RESERVED, ROUTING_KEY};

/// The most headers that enter a table. No frame holds so many, and a record can have millions.
const ENTRIES_MAX: usize = 1 << 16;

/// What the headers `amqp.*` of a record say.
#[derive(Default)]
pub(super) struct AmqpHeaders {
    pub(super) exchange: Option<ShortStr>,
    pub(super) routing_key: Option<ShortStr>,
    pub(super) properties: Option<RawProperties>,
    pub(super) new_deaths: Option<usize>,
    pub(super) blind_keys: Vec<ShortStr>,
}

impl AmqpHeaders {
    /// Also returns the record's other headers, without those that repeat an entry of the properties' table.
    pub(super) fn of(record: &Record) -> (Self, Headers) {
        let mut amqp = Self::default();
        let mut repeated = None;
        let extra = record.headers.clone().filter(|header| {
            if header.key.starts_with(RESERVED) {
                return !amqp.take(header);
            }
            let Some(properties) = &amqp.properties else { return true };
            let repeated = repeated.get_or_insert_with(|| as_headers(properties).flatten().peekable());
            repeated.next_if_eq(header).is_none()
        });
        let extra: Headers = extra.collect();
        (amqp, extra)
    }

    /// Returns whether the header is a fact of the message. Of each single fact, the first valid header counts.
    pub(super) fn take(&mut self, header: &Header) -> bool {
        let Some(value) = &header.value else { return false };
        let short = || ShortStr::new(value.clone()).ok();
        match &header.key[..] {
            EXCHANGE => fill(&mut self.exchange, short()),
            ROUTING_KEY => fill(&mut self.routing_key, short()),
            PROPERTIES => fill(&mut self.properties, RawProperties::from_bytes(value.clone()).ok()),
            NEW_DEATHS => fill(&mut self.new_deaths, str::from_utf8(value).ok().and_then(|text| text.parse().ok())),
            BLIND_KEY => short().map(|key| self.blind_keys.push(key)).is_some(),
            _ => false,
        }
    }
}

fn fill<T>(fact: &mut Option<T>, value: Option<T>) -> bool {
    let is_filled = fact.is_none() && value.is_some();
    if is_filled {
        *fact = value;
    }
    is_filled
}

/// Each entry of the properties' table as a header of a record; `None` for an entry that has no such form.
pub(super) fn as_headers(properties: &RawProperties) -> impl Iterator<Item = Option<Header>> + use<> {
    let table = properties.read().headers.unwrap_or_default();
    table.iter().map(|(name, value)| as_header(&name, value))
}

/// Kafka's clients like text, or null. Tables, arrays and decimals have no such form.
fn as_header(name: &ShortStr, value: Value) -> Option<Header> {
    if name.starts_with(RESERVED) {
        return None;
    }
    let value: Option<Bytes> = match value {
        Value::Void => None,
        Value::Str(bytes) | Value::Bytes(bytes) => Some(bytes),
        Value::Bool(value) => Some(value.to_string().into()),
        Value::F32(value) => Some(value.to_string().into()),
        Value::F64(value) => Some(value.to_string().into()),
        Value::U64(value) | Value::Timestamp(value) => Some(value.to_string().into()),
        Value::Array(_) | Value::Table(_) | Value::Decimal(_) => return None,
        number => Some(number.as_integer()?.to_string().into()),
    };
    Some(Header { key: name.as_bytes().clone(), value })
}

/// Adds headers to a table, with `typed` values. Returns the table unless it is empty, and the headers that it cannot
/// hold. Clients read a table into a map, so of a repeated name it gets only the last.
pub fn tabulate(
    table: &Table,
    headers: impl Iterator<Item = Header> + Clone,
    typed: fn(Bytes) -> Value,
) -> (Option<Table>, Headers) {
    let mut places = BTreeMap::new();
    for (place, header) in headers.clone().take(ENTRIES_MAX).enumerate() {
        if header.key.len() <= u8::MAX.into() && header.key != ENVELOPE {
            places.insert(header.key, place);
        }
    }
    for (name, _) in table.iter() {
        places.remove(name.as_bytes());
    }

    let mut wider = TableBuilder::default().put_all(table);
    let left_out = headers.enumerate().filter_map(|(place, header)| {
        if places.get(&header.key) != Some(&place) {
            return Some(header);
        }
        wider = std::mem::take(&mut wider).put(&header.key, &header.value.map_or(Value::Void, typed));
        None
    });
    let left_out: Headers = left_out.collect();
    (wider.build().ok().filter(|table| !table.is_empty()), left_out)
}
