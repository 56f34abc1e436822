//! Turns a record into text of bounded length, as Kafka and as AMQP clients see it.

use bytes::Bytes;
use serde_json::Value as Json;
use wire::kafka::batch::{Batch, BatchError, Record, Records};

use super::Content;
use super::fields::properties_view;
use crate::peer::tools::{LastDeath, RecordField, RecordView};

/// The bytes shown of a key or value in a list.
const BRIEF_BYTES: usize = 160;
/// The bytes shown of a key or value in detail.
const VALUE_BYTES: usize = 64 << 10;
const HEADER_BYTES: usize = 2 << 10;
const HEADERS_MAX: usize = 100;
/// The limit of a decompressed batch.
const BATCH_BYTES_MAX: usize = 64 << 20;

pub fn records(mut batch: Bytes) -> Result<Records, BatchError> {
    Batch::take(&mut batch)?.records(BATCH_BYTES_MAX)
}

pub fn brief(record: &Record) -> RecordView {
    let death = Content::from_record(record.clone(), "").last_death();
    RecordView {
        offset: record.offset,
        timestamp_ms: record.timestamp_ms,
        key: record.key.as_ref().map(|key| excerpt(key, BRIEF_BYTES)),
        value: record.value.as_ref().map(|value| excerpt(value, BRIEF_BYTES)),
        value_bytes: record.value.as_ref().map_or(0, |value| value.len() as u64),
        death: death.map(|[queue, reason]| LastDeath { queue, reason }),
        ..RecordView::default()
    }
}

/// `queue` is the routing key that a Kafka client's record gets.
pub fn detailed(record: &Record, queue: &str) -> RecordView {
    let field = |name: &[u8], value: &[u8]| RecordField {
        name: excerpt(name, HEADER_BYTES),
        value: excerpt(value, HEADER_BYTES),
    };
    let json = |name: String, value: Json| match value {
        Json::String(text) => field(name.as_bytes(), text.as_bytes()),
        other => field(name.as_bytes(), other.to_string().as_bytes()),
    };

    let content = Content::from_record(record.clone(), queue);
    let mut amqp = vec![field(b"exchange", &content.exchange), field(b"routing key", &content.routing_key)];
    for (name, value) in properties_view(content.properties.read()) {
        match value {
            Json::Object(headers) if name == "headers" => {
                let headers = headers.into_iter().take(HEADERS_MAX);
                amqp.extend(headers.map(|(name, value)| json(format!("header {name}"), value)));
            }
            value => amqp.push(json(name, value)),
        }
    }

    let headers = record.headers.clone().take(HEADERS_MAX);
    RecordView {
        key: record.key.as_ref().map(|key| excerpt(key, VALUE_BYTES)),
        value: record.value.as_ref().map(|value| excerpt(value, VALUE_BYTES)),
        headers: headers.map(|header| field(&header.key, header.value.as_deref().unwrap_or(b"null"))).collect(),
        amqp,
        ..brief(record)
    }
}

/// The first `most` bytes as text, with escapes for control characters and for bytes that are not UTF-8.
fn excerpt(bytes: &[u8], most: usize) -> String {
    let is_inside_character = |at: &usize| bytes.get(*at).is_some_and(|byte| byte & 0xc0 == 0x80);
    let end = (most..most + 4).find(|at| !is_inside_character(at)).unwrap_or(most).min(bytes.len());

    let mut text = String::new();
    for chunk in bytes[..end].utf8_chunks() {
        for character in chunk.valid().chars() {
            if character.is_ascii_control() && !character.is_ascii_whitespace() {
                text.extend((character as u8).escape_ascii().map(char::from));
            } else {
                text.push(character);
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    if end < bytes.len() {
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::excerpt;

    #[test]
    fn an_excerpt_keeps_characters_whole_and_escapes_other_bytes() {
        assert_eq!(excerpt("a€b".as_bytes(), 2), "a€…");
        assert_eq!(excerpt(b"a\0\xff\n", 4), "a\\x00\\xff\n");
        assert_eq!(excerpt(&[0x80; 9], 1), "\\x80…");
    }
}
