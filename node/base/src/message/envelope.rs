//! The envelope: a record's key and headers as one line of JSON, for a reader whose protocol cannot carry them all.
//! Invariants: an envelope is made for one delivery, and is never stored; a message that arrives whole gets none.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use wire::amqp::{Properties, RawProperties, Table, TableBuilder, Value, frame};
use wire::compression::Compression;
use wire::kafka::batch::{Batch, BatchBuilder, Header, Record};

use super::headers::{AmqpHeaders, Role, repeats_name};
use super::{BATCH_BYTES_MAX, BLIND_KEY, Content, ENVELOPE, PROPERTIES, REDIS_VALUE, is_marked};

/// The value of the header `ENVELOPE` if the envelope is the first line of the body.
const IN_BODY: &str = "body";
/// What AMQP's header frame holds besides the properties: class, weight and the size of the body.
const HEADER_FRAME_BYTES: usize = frame::OVERHEAD_BYTES + 12;
/// Enough for a table's length, the entry `IN_BODY` and a delivery's own entry.
const SPARE_BYTES: usize = 128;

/// The size of the frame that an AMQP consumer accepts for the properties of a message.
#[derive(Clone, Copy, Debug)]
pub struct FrameLimit {
    pub bytes_max: usize,
    /// The properties of an AMQP publisher's message may exceed the limit, as they do in RabbitMQ.
    pub exempts_published: bool,
}

impl FrameLimit {
    pub const NONE: Self = Self { bytes_max: usize::MAX, exempts_published: false };
}

/// `{"key":KEY,"headers":[[NAME,VALUE],...]}`, each in base64 or null.
pub fn text(record: &Record) -> String {
    let mut text = String::from(r#"{"key":"#);
    put(&mut text, record.key.as_deref());
    text.push_str(r#","headers":["#);

    let is_amqp = record.value.is_some() && record.headers.names().any(|name| name == PROPERTIES);
    for (place, header) in record.headers.clone().filter(|header| !is_amqp || header.key != BLIND_KEY).enumerate() {
        text.push_str(if place == 0 { "[" } else { ",[" });
        put(&mut text, Some(&header.key[..]));
        text.push(',');
        put(&mut text, header.value.as_deref());
        text.push(']');
    }
    text + "]}"
}

fn put(text: &mut String, bytes: Option<&[u8]>) {
    let Some(bytes) = bytes else { return text.push_str("null") };
    text.push('"');
    BASE64.encode_string(bytes, text);
    text.push('"');
}

/// Calls `show` with each of the application's headers, for a reader that is not AMQP's. `show` returns whether the
/// header arrives whole. Returns whether all do; otherwise the reader needs the envelope.
pub fn show_headers(record: &Record, mut show: impl FnMut(&Header) -> bool) -> bool {
    let mut amqp = AmqpHeaders::default();
    let mut has_facts = false;
    let mut is_whole = true;
    for header in record.headers.clone() {
        // Without a value, a record is an entry of Redis or a tombstone.
        if record.value.is_some() && amqp.read(&header) == Role::Fact {
            has_facts = true;
        } else {
            is_whole &= show(&header);
        }
    }
    is_whole && amqp.has_shown_table().unwrap_or(!has_facts)
}

/// Calls `field` with each name and value of a record's entry. A record of another protocol begins with the fields
/// `value` and `key`, and ends with its envelope if a header does not arrive whole.
pub fn for_redis(record: &Record, mut field: impl FnMut(&[u8], &[u8])) {
    let Record { key, value, headers, .. } = record;
    let mut is_value_ahead =
        value.is_some() && headers.clone().any(|header| header.key == REDIS_VALUE && header.value.is_some());
    let is_value_first = value.is_some() && !is_value_ahead;
    let body = value.as_deref().unwrap_or_default();

    // Every entry has a field.
    if is_value_first || (key.is_none() && headers.is_empty()) {
        field(b"value", body);
    }
    if let Some(key) = key {
        field(b"key", key);
    }
    let is_whole = show_headers(record, |header| {
        let Some(text) = header.value.as_deref() else {
            field(&header.key, b"");
            return false;
        };
        match &header.key[..] {
            ENVELOPE if is_value_first || key.is_some() => return false,
            REDIS_VALUE if is_value_ahead => {
                is_value_ahead = false;
                field(text, body);
            }
            name => field(name, text),
        }
        true
    });
    if !is_whole {
        field(ENVELOPE, text(record).as_bytes());
    }
}

/// The batch that a Kafka client gets in place of a stored one, if another protocol has written a header whose name is
/// not UTF-8. Clients decode names as text, and some crash at such a name.
pub fn for_kafka(stored: &Bytes) -> Option<Bytes> {
    if !is_marked(stored) {
        return None;
    }
    let batch = Batch::take(&mut stored.clone()).ok()?;
    if batch.header().last_offset_delta != 0 || batch.header().compression() != Ok(Compression::None) {
        return None;
    }
    let record = batch.records(BATCH_BYTES_MAX).ok()?.next()?.ok()?;
    let is_text = |name: &[u8]| str::from_utf8(name).is_ok();
    if record.headers.names().all(is_text) {
        return None;
    }

    let envelope = text(&record);
    let kept: Vec<_> = record.headers.clone().filter(|header| is_text(&header.key) && header.key != ENVELOPE).collect();
    let mut headers: Vec<_> = kept.iter().map(|header| (&header.key[..], header.value.as_deref())).collect();
    headers.push((ENVELOPE, Some(envelope.as_bytes())));
    let mut served = BatchBuilder::new(Compression::None);
    served.push_with_headers(record.timestamp_ms, record.key.as_deref(), record.value.as_deref(), &headers);
    served.build().ok()
}

/// A record as an AMQP client gets it. `own` is a header of this delivery, in place of the publisher's of that name.
pub fn for_amqp(record: &Record, queue: &str, own: Option<(&str, i64)>, limit: FrameLimit) -> Content {
    let room = limit.bytes_max.saturating_sub(HEADER_FRAME_BYTES);
    let fits = |properties: &RawProperties| properties.as_bytes().len() <= room;
    let with_own = |properties: RawProperties| match own {
        Some((name, number)) => with_header(&properties, name.as_bytes(), &Value::I64(number)),
        None => properties,
    };

    let (mut content, has_died) = Content::with_origin(record.clone(), queue);
    content.properties = with_own(content.properties);
    let may_be_converted = content.is_converted || (has_died && looks_converted(&content.properties));
    let is_whole = content.other_headers.is_empty() && !(may_be_converted && repeats_name(&content.properties));
    let is_exempt = limit.exempts_published && !content.is_converted;
    if is_whole && (is_exempt || fits(&content.properties)) {
        return content;
    }

    let envelope = Bytes::from(text(record));
    if envelope.len() < room {
        let properties = with_header(&content.properties, ENVELOPE, &Value::Str(envelope.clone()));
        if fits(&properties) {
            return Content { properties, ..content };
        }
    }

    let properties = with_own(with_header(&thinned(&content.properties, room), ENVELOPE, &Value::text(IN_BODY)));
    let body = [&envelope[..], &b"\n"[..], &content.body[..]].concat().into();
    Content { properties, body, ..content }
}

/// Whether a dead letter has the properties of a converted record. Releases up to 0.4.0 store no header `CONVERTED`.
fn looks_converted(properties: &RawProperties) -> bool {
    let properties = properties.read();
    properties.timestamp.is_some() && properties.delivery_mode.is_none()
}

/// Sets a header, in place of those of that name.
fn with_header(properties: &RawProperties, header: &[u8], value: &Value) -> RawProperties {
    let properties = properties.read();
    let kept = properties.headers.iter().flat_map(Table::iter).filter(|(name, _)| **name != *header);
    let kept = kept.fold(TableBuilder::default(), |table, (name, value)| table.put(&*name, &value));
    Properties { headers: kept.put(header, value).build().ok(), ..properties }.to_raw()
}

/// Leaves out headers until the properties fit into `room`. A header gets at most half of what is left, so that a large
/// one does not crowd out small ones, such as `x-death`.
fn thinned(properties: &RawProperties, room: usize) -> RawProperties {
    let mut properties = properties.read();
    let table = properties.headers.take().unwrap_or_default();
    let mut left = room.saturating_sub(properties.to_raw().as_bytes().len() + SPARE_BYTES);

    let mut kept = TableBuilder::default();
    for (name, value) in table.iter() {
        let entry = TableBuilder::default().put(&*name, &value).build().unwrap_or_default();
        if entry.as_bytes().len() <= left / 2 {
            left -= entry.as_bytes().len();
            kept = kept.put_all(&entry);
        }
    }
    Properties { headers: kept.build().ok(), ..properties }.to_raw()
}

#[cfg(test)]
mod tests {
    use model::cursor::ackset::Reason;
    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use wire::amqp::Array;

    use super::super::tests::{NOW_MS, record_of, record_with, with_headers};
    use super::super::{CONVERTED, Death};
    use super::*;

    const STRICT: FrameLimit = FrameLimit { bytes_max: frame::FRAME_MIN_BYTES, exempts_published: false };
    const LENIENT: FrameLimit = FrameLimit { exempts_published: true, ..STRICT };
    const DEATH: Death<'static> = Death { queue: "q", reason: Reason::Rejected, at_ms: NOW_MS };

    /// The dead letter of a batch's first record.
    fn dead(batch: &Bytes) -> Bytes {
        let content = Content::from_batch(batch, 0, "q").expect("a message");
        content.dead(&DEATH, "dlx", Some("dead")).to_batch(NOW_MS).expect("small")
    }

    fn has_envelope(content: &Content) -> bool {
        content.properties.read().headers.is_some_and(|headers| headers.get("flotilla.envelope").is_some())
    }

    #[test]
    fn random_published_messages_and_their_dead_letters_keep_headers_and_body() {
        let names = b"|a|A|a b|\xff|CC|kafka.key|amqp.properties|amqp.converted|x-last-death-note|flotilla.envelope";
        let names: Vec<&[u8]> = names.split(|byte| *byte == b'|').collect();
        let values = [
            Value::Void,
            Value::Bool(true),
            Value::I8(-1),
            Value::U64(u64::MAX),
            Value::F32(0.1),
            Value::Timestamp(7),
            Value::text(""),
            Value::text(&"x".repeat(frame::FRAME_MIN_BYTES - 100)),
            Value::Bytes(Bytes::from_static(b"\xff\0")),
            Value::Array(Array::new(&[Value::text("copy")]).expect("flat")),
        ];
        let mut random = StdRng::seed_from_u64(1);
        for round in 0..500 {
            let mut table = TableBuilder::default();
            for _ in 0..round % 6 {
                table =
                    table.put(names.choose(&mut random).expect("a name"), values.choose(&mut random).expect("a value"));
            }
            let message = with_headers(table);
            let sent = message.properties.read().headers.expect("headers");
            let mut batch = message.to_batch(NOW_MS).expect("small");
            assert_eq!(for_amqp(&record_of(&batch), "q", None, LENIENT), message);

            for _ in 0..2 {
                batch = dead(&batch);
                let got = for_amqp(&record_of(&batch), "q", Some(("x-delivery-count", 1)), LENIENT);
                let table = got.properties.read().headers.expect("headers");
                assert!(table.as_bytes().starts_with(sent.as_bytes()), "{sent:?} gives {table:?}");
                // `x-death`, its six companions and the delivery count.
                assert_eq!((table.iter().count(), &got.body), (sent.iter().count() + 8, &message.body));
            }
        }
    }

    #[test]
    fn the_dead_letters_of_a_kafka_client_fit_into_every_frame() {
        let large = "x".repeat(frame::FRAME_MIN_BYTES);
        let amqp = with_headers(TableBuilder::default().put("large", &Value::text(&large)));
        let forged: Vec<Header> = record_of(&amqp.to_batch(NOW_MS).expect("small")).headers.collect();
        for given in [&forged[..], &forged[3..]] {
            let headers: Vec<_> = given.iter().map(|header| (&header.key[..], header.value.as_deref())).collect();
            let mut batch = BatchBuilder::new(Compression::None);
            batch.push_with_headers(NOW_MS, None, Some(b"body"), &headers);
            let letter = dead(&dead(&batch.build().expect("small")));
            let got = for_amqp(&record_of(&letter), "q", None, LENIENT);
            assert!(has_envelope(&got) && got.properties.as_bytes().len() < frame::FRAME_MIN_BYTES);
        }
    }

    #[test]
    fn a_converted_dead_letter_of_an_older_release_keeps_the_envelope_for_its_repeated_names() {
        let record = Record { key: None, ..record_with(&[("a", Some("1")), ("a", Some("2"))]) };
        let letter = Content::from_record(record, "q").dead(&DEATH, "dlx", None);
        let mut stored = record_of(&letter.to_batch(NOW_MS).expect("small"));
        stored.headers = stored.headers.filter(|header| header.key != CONVERTED).collect();
        assert!(has_envelope(&for_amqp(&stored, "q", None, LENIENT)));
    }

    #[test]
    fn an_envelope_tells_null_from_empty_and_keeps_repeated_names() {
        let record = record_with(&[("a", Some("\r\n")), ("a", None), ("", Some(""))]);
        assert_eq!(text(&record), r#"{"key":"a2V5","headers":[["YQ==","DQo="],["YQ==",null],["",""]]}"#);

        let content = for_amqp(&record, "q", None, STRICT);
        let table = content.properties.read().headers.expect("headers");
        assert_eq!(table.get("flotilla.envelope"), Some(Value::text(&text(&record))));
        let values: Vec<_> = table.iter().filter(|(name, _)| **name == *b"a").map(|(_, value)| value).collect();
        assert_eq!((values, &content.body[..]), (vec![Value::text("\r\n"), Value::Void], &b"body"[..]));
    }

    #[test]
    fn an_entry_keeps_every_header_as_a_field() {
        let names = |record: Record| {
            let mut names = Vec::new();
            for_redis(&record, |name, _| names.push(name.escape_ascii().to_string()));
            names.join(" ")
        };
        assert_eq!(names(record_with(&[("value", Some("1")), ("key", Some("2"))])), "value key value key");
        assert_eq!(names(record_with(&[("eta", None)])), "value key eta flotilla.envelope");
    }

    #[test]
    fn only_properties_that_exceed_a_frame_move_into_the_body() {
        for size in 3_900..4_200 {
            let headers = TableBuilder::default().put("large", &Value::text(&"x".repeat(size)));
            let message = with_headers(headers.put("small", &Value::I32(1)));
            let record = record_of(&message.to_batch(NOW_MS).expect("small"));
            let whole = for_amqp(&record, "q", Some(("x-stream-offset", 7)), FrameLimit::NONE);
            let fitted = for_amqp(&record, "q", Some(("x-stream-offset", 7)), STRICT);
            if whole.properties.as_bytes().len() + 20 <= 4_096 {
                assert_eq!(fitted, whole);
                continue;
            }

            let table = fitted.properties.read().headers.expect("headers");
            let values = ["large", "small", "x-stream-offset", "flotilla.envelope"].map(|name| table.get(name));
            assert_eq!(values, [None, Some(Value::I32(1)), Some(Value::I64(7)), Some(Value::text("body"))]);
            assert_eq!(fitted.body, text(&record) + "\nhello");
        }
    }
}
