//! Relates a record's headers to an AMQP message's table. Invariant: each header of a record is a fact of its AMQP
//! message, an entry of the table, or is returned as one that no table can hold.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::mem::replace;

use bytes::Bytes;
use wire::amqp::{Entries, RawProperties, ShortStr, Table, TableBuilder, Value};
use wire::kafka::batch::{Header, Headers};

use super::{BLIND_KEY, CONVERTED, ENVELOPE, EXCHANGE, IGNORES_CC, NEW_DEATHS, PROPERTIES, RESERVED, ROUTING_KEY};

/// The most names that are compared. No frame holds so many, and a record can have millions.
const ENTRIES_MAX: usize = 1 << 16;
/// Every dead letter has this header.
const FIRST_DEATH: &[u8] = b"x-first-death-queue";

/// What a header of a record is to its AMQP message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// One of the headers `amqp.*`. Of each single fact, the first valid header counts.
    Fact,
    /// An entry of the properties' table, in the form that other protocols read.
    Entry,
    Extra,
}

/// What the headers of a record say of its AMQP message, as far as they are read.
#[derive(Default)]
pub(super) struct AmqpHeaders {
    pub(super) exchange: Option<ShortStr>,
    pub(super) routing_key: Option<ShortStr>,
    pub(super) properties: Option<RawProperties>,
    pub(super) new_deaths: Option<usize>,
    pub(super) blind_keys: Vec<ShortStr>,
    pub(super) is_converted: bool,
    pub(super) ignores_cc: bool,
    pub(super) has_died: bool,
    /// The entries of the table whose headers have yet to come.
    awaited: Option<Peekable<Entries>>,
    has_skipped_entry: bool,
}

impl AmqpHeaders {
    /// Reads the record's next header.
    pub(super) fn read(&mut self, header: &Header) -> Role {
        if self.take_fact(header) {
            return Role::Fact;
        }
        self.has_died |= header.key == FIRST_DEATH;
        let Some(properties) = &self.properties else { return Role::Extra };
        let awaited = self.awaited.get_or_insert_with(|| entries_of(properties).peekable());
        while awaited.next_if(|(name, value)| !has_header(name, value)).is_some() {
            self.has_skipped_entry = true;
        }
        let entry = awaited.next_if(|(name, value)| is_header_of(header, name, value));
        if entry.is_some() { Role::Entry } else { Role::Extra }
    }

    /// Whether each entry of the table has come as a header too. `None` for a record without properties.
    pub(super) fn has_shown_table(self) -> Option<bool> {
        let properties = self.properties?;
        let mut awaited = self.awaited.unwrap_or_else(|| entries_of(&properties).peekable());
        Some(!self.has_skipped_entry && awaited.next().is_none())
    }

    fn take_fact(&mut self, header: &Header) -> bool {
        let Some(value) = &header.value else { return false };
        let short = || ShortStr::new(value.clone()).ok();
        match &header.key[..] {
            EXCHANGE => fill(&mut self.exchange, short()),
            ROUTING_KEY => fill(&mut self.routing_key, short()),
            PROPERTIES => fill(&mut self.properties, RawProperties::from_bytes(value.clone()).ok()),
            NEW_DEATHS => fill(&mut self.new_deaths, parsed(value)),
            BLIND_KEY => short().map(|key| self.blind_keys.push(key)).is_some(),
            CONVERTED => !replace(&mut self.is_converted, true),
            IGNORES_CC => !replace(&mut self.ignores_cc, true),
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

fn parsed<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}

fn entries_of(properties: &RawProperties) -> Entries {
    properties.read().headers.unwrap_or_default().into_iter()
}

/// The entries of the properties' table that are also headers of its record.
pub(super) fn as_headers(properties: &RawProperties) -> impl Iterator<Item = Header> + use<> {
    let shown = entries_of(properties).filter(|(name, value)| has_header(name, value));
    shown.map(|(name, value)| Header { key: name.as_bytes().clone(), value: as_text(&value) })
}

/// Kafka's clients like text, or null. Tables, arrays and decimals have no such form.
fn has_header(name: &ShortStr, value: &Value) -> bool {
    !name.starts_with(RESERVED) && !matches!(value, Value::Array(_) | Value::Table(_) | Value::Decimal(_))
}

fn as_text(value: &Value) -> Option<Bytes> {
    Some(match value {
        Value::Str(bytes) | Value::Bytes(bytes) => bytes.clone(),
        Value::Bool(true) => Bytes::from_static(b"true"),
        Value::Bool(false) => Bytes::from_static(b"false"),
        Value::F32(value) => value.to_string().into(),
        Value::F64(value) => value.to_string().into(),
        Value::U64(value) | Value::Timestamp(value) => value.to_string().into(),
        other => other.as_integer()?.to_string().into(),
    })
}

/// Each delivery asks this for each header, so a whole number is parsed and not printed.
fn is_header_of(header: &Header, name: &ShortStr, value: &Value) -> bool {
    let is_same = match value.as_integer() {
        Some(number) => header.value.as_deref().and_then(parsed::<i64>) == Some(number),
        None => header.value == as_text(value),
    };
    is_same && header.key == *name.as_bytes()
}

/// Adds headers to a table, with `typed` values. Returns the table unless it is empty, and the headers that it cannot
/// hold. Some clients close their connection at a name that is not UTF-8.
pub fn tabulate(
    table: &Table,
    headers: impl Iterator<Item = Header>,
    typed: fn(Bytes) -> Value,
) -> (Option<Table>, Headers) {
    let taken: BTreeSet<_> = table.iter().take(ENTRIES_MAX).map(|(name, _)| name.as_bytes().clone()).collect();
    let mut wider = TableBuilder::default().put_all(table);
    let left_out = headers.filter(|Header { key, value }| {
        let is_name = key.len() <= u8::MAX.into() && str::from_utf8(key).is_ok();
        let is_held = is_name && *key != ENVELOPE && !taken.contains(key);
        if is_held {
            wider = std::mem::take(&mut wider).put(key, &value.clone().map_or(Value::Void, typed));
        }
        !is_held
    });
    let left_out: Headers = left_out.collect();
    (wider.build().ok().filter(|table| !table.is_empty()), left_out)
}

/// Clients read a table into a map, which keeps one value of a name.
pub(super) fn repeats_name(properties: &RawProperties) -> bool {
    let mut names = BTreeSet::new();
    !entries_of(properties).take(ENTRIES_MAX).all(|(name, _)| names.insert(name.as_bytes().clone()))
}
