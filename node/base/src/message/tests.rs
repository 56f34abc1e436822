//! Messages through records and back, in both directions.

use wire::amqp::{Array, TableBuilder};

use super::*;

pub(super) const NOW_MS: i64 = 1_700_000_000_123;

fn short(text: &str) -> ShortStr {
    ShortStr::shortened(text)
}

pub(super) fn with_headers(headers: TableBuilder) -> Content {
    let headers = Some(headers.build().expect("a small table"));
    let properties =
        Properties { headers, delivery_mode: Some(2), expiration: Some(short("500")), ..Default::default() };
    let body = Bytes::from_static(b"hello");
    let (exchange, routing_key) = (short("orders"), short("eu.new"));
    Content {
        exchange,
        routing_key,
        properties: properties.to_raw(),
        key: None,
        body,
        new_deaths: None,
        blind_keys: Vec::new(),
        other_headers: Headers::default(),
        is_converted: false,
        ignores_cc: false,
    }
}

/// A Kafka client's record with the key `key` and the value `body`.
pub(super) fn record_with(headers: &[(&str, Option<&str>)]) -> Record {
    let headers: Vec<_> = headers.iter().map(|(name, value)| (name.as_bytes(), value.map(str::as_bytes))).collect();
    let mut batch = BatchBuilder::new(Compression::None);
    batch.push_with_headers(NOW_MS, Some(b"key"), Some(b"body"), &headers);
    record_of(&batch.build().expect("small"))
}

pub(super) fn record_of(batch: &Bytes) -> Record {
    let batch = Batch::take(&mut batch.clone()).expect("a batch");
    batch.records(1 << 20).expect("uncompressed").next().expect("one record").expect("well formed")
}

#[test]
fn a_message_comes_back_as_it_was() {
    let headers = TableBuilder::default()
        .put("n", &Value::I32(-7))
        .put("n", &Value::text("twice"))
        .put("amqp.exchange", &Value::text("a liar"))
        .put("list", &Value::Array(Array::new(&[Value::Bool(true)]).expect("flat")))
        .put("nothing", &Value::Void);
    let message = with_headers(headers);
    let batch = message.to_batch(NOW_MS).expect("small");
    assert_eq!(Content::from_batch(&batch, 0, "q"), Some(message));
    assert_eq!(Content::from_batch(&batch, 1, "q"), None);
}

#[test]
fn a_kafka_client_reads_the_headers() {
    let headers = TableBuilder::default().put("n", &Value::I32(-7)).put("amqp.exchange", &Value::text("a liar"));
    let record = record_of(&with_headers(headers).to_batch(NOW_MS).expect("small"));
    let named: Vec<_> = record.headers.filter(|header| header.key != PROPERTIES).collect();
    let read: Vec<_> = named.iter().map(|header| (&*header.key, header.value.as_deref().unwrap_or_default())).collect();
    assert_eq!(read, [(EXCHANGE, &b"orders"[..]), (ROUTING_KEY, b"eu.new"), (b"n", b"-7")]);
    assert_eq!((record.key, record.value.as_deref(), record.timestamp_ms), (None, Some(&b"hello"[..]), NOW_MS));
}

#[test]
fn a_record_of_a_kafka_client_is_a_message() {
    let mut batch = BatchBuilder::new(Compression::Zstd);
    batch.push(NOW_MS, None, Some(b"first"));
    batch.push_with_headers(
        NOW_MS,
        Some(b"key"),
        None,
        &[(b"text", Some(b"t")), (b"raw", Some(b"\xff")), (b"no", None)],
    );
    let message = Content::from_batch(&batch.build().expect("small"), 1, "the-queue").expect("the second record");
    assert_eq!((&*message.exchange, &*message.routing_key, &*message.body), (&b""[..], &b"the-queue"[..], &b""[..]));
    let properties = message.properties.read();
    assert_eq!(properties.timestamp, Some(1_700_000_000));
    let headers: Vec<_> = properties.headers.expect("headers").iter().collect();
    let expected = [
        (short("text"), Value::text("t")),
        (short("raw"), Value::Bytes(Bytes::from_static(b"\xff"))),
        (short("no"), Value::Void),
        (short("kafka.key"), Value::text("key")),
    ];
    assert_eq!(headers, expected);
}

#[test]
fn copies_keep_every_header_of_a_record_and_do_not_grow() {
    let long = "n".repeat(256);
    let headers = [("amqp.properties", Some("\0\0")), ("a", Some("1")), (&long[..], None), ("a", Some("2"))];
    let copy = |record| record_of(&Content::from_record(record, "q").to_batch(NOW_MS).expect("small"));
    for given in [&headers[..], &headers[1..]] {
        let first = copy(record_with(given));
        let kept: Headers = first.headers.clone().filter(|header| !header.key.starts_with(RESERVED)).collect();
        assert_eq!(kept, record_with(&[headers[2], headers[1], headers[3], ("kafka.key", Some("key"))]).headers);
        assert_eq!(copy(first.clone()), first);
    }
}

#[test]
fn carbon_copies_are_routing_keys() {
    let more = |keys: &[&str]| {
        Value::Array(Array::new(&keys.iter().map(|key| Value::text(key)).collect::<Vec<_>>()).expect("flat"))
    };
    let visible = with_headers(TableBuilder::default().put("CC", &more(&["a"])));
    let message = Content { blind_keys: vec![short("b"), short("c")], ..visible };
    assert_eq!(message.routing_keys(), ["eu.new", "a", "b", "c"].map(short));
}

#[test]
fn a_header_of_the_table_never_becomes_the_properties() {
    let claim = Properties { user_id: Some(short("ann")), ..Default::default() }.to_raw();
    let claim = Value::Str(claim.as_bytes().clone());
    let message = with_headers(TableBuilder::default().put(PROPERTIES, &claim).put(PROPERTIES, &claim));
    let record = record_of(&message.to_batch(NOW_MS).expect("small"));
    assert_eq!(record.headers.names().filter(|name| *name == PROPERTIES).count(), 1);
    assert_eq!(Content::from_record(record, "q").properties.read().user_id, None);
}

#[test]
fn text_headers_set_properties_unless_the_record_has_its_own() {
    let read = |headers: &[(&str, Option<&str>)]| Content::from_record(record_with(headers), "q").properties.read();
    let names = ["content-type", "amqp.content-encoding", "amqp.message-id", "amqp.correlation-id", "amqp.type"];
    let got = read(&names.map(|name| (name, Some(name))));
    let table = got.headers.expect("headers");
    let properties = [got.content_type, got.content_encoding, got.message_id, got.correlation_id, got.kind];
    assert_eq!(properties, names.map(|name| Some(short(name))));
    assert!(names.into_iter().all(|name| table.get(name).is_some()));

    let long = "x".repeat(256);
    assert_eq!(read(&[("content-type", Some(long.as_str()))]).content_type, None);
    assert_eq!(read(&[("Content-Type", Some("a/b"))]).content_type, None);
    assert_eq!(read(&[("content-type", Some("a/b")), ("amqp.properties", Some("\0\0"))]).content_type, None);
}
