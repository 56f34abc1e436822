//! The headers with which a stored record reaches a NATS client.
//! Invariant: what the subject and the block cannot carry unchanged arrives in the envelope.
use std::cell::LazyCell;
use std::mem::take;

use node_core::delivery::StreamEntry;
use node_core::message::{ENVELOPE, PROPERTIES, REDIS_VALUE, ROUTING_KEY, envelope, is_marked};
use node_core::subjects::is_requester;
use wire::kafka::batch::Record;
use wire::nats::Headers;

/// Clients take a message with this header for the server's status, and fail at it.
const STATUS: &[u8] = b"Status";

/// `subject` is the one that the client gets. `own` names the headers that the server adds, and that clients trust.
pub fn headers_of(entry: &StreamEntry, subject: &str, own: &[&str]) -> Headers {
    let record = &entry.record;
    // What a NATS client has published arrives as it would from nats-server.
    let is_native = LazyCell::new(|| {
        let is_amqp = record.headers.names().any(|name| name == PROPERTIES);
        record.key.is_some() && is_marked(&entry.batch) && !is_amqp
    });
    let mut may_name_value = record.key.is_none() && record.value.is_some();

    let mut block = Headers::default();
    let is_whole = envelope::show_headers(record, |header| {
        let name = &header.key[..];
        let value = header.value.as_deref().unwrap_or_default();
        if name == REDIS_VALUE && header.value.is_some() && take(&mut may_name_value) {
            return true;
        }

        let is_own = is_requester(name) || own.iter().any(|own| name.eq_ignore_ascii_case(own.as_bytes()));
        let misleads = (name == STATUS || name == ENVELOPE) && !*is_native;
        if is_own || misleads || !Headers::can_carry(name, value) {
            return false;
        }
        block = take(&mut block).with(name, value);
        // Many clients decode a value as text, and drop the blanks around it.
        let is_blank = |end: Option<&u8>| matches!(end, Some(b' ' | b'\t'..=b'\r'));
        let is_padded = is_blank(value.first()) || is_blank(value.last());
        header.value.is_some() && !is_padded && (str::from_utf8(value).is_ok() || *is_native)
    });
    if is_whole && is_key_shown(record, subject) { block } else { block.with(ENVELOPE, envelope::text(record)) }
}

/// Whether the subject is the record's key, or else its routing key, if it has either.
fn is_key_shown(record: &Record, subject: &str) -> bool {
    if let Some(key) = &record.key {
        return &key[..] == subject.as_bytes();
    }
    let routing_key = record.headers.clone().find(|header| header.key == ROUTING_KEY).and_then(|header| header.value);
    routing_key.is_none_or(|key| key.is_empty() || &key[..] == subject.as_bytes())
}
