//! Decodes valid, damaged and excessive messages and schemas.

use serde_json::{Value, json};

use super::limits::{PROTOBUF_DEPTH_MAX, SCHEMA_BYTES_MAX, TOPIC_BYTES_MAX};
use super::{DecodeError, Decoder, MESSAGE_BYTES_MAX, SchemaIndex};

fn registration(id: u32, schema: &Value) -> Value {
    json!({ "subject": format!("s{id}"), "version": 1, "id": id, "schema": schema.to_string() })
}

fn decoder_of(registrations: &[Value]) -> Decoder {
    let mut decoder = Decoder::default();
    for registration in registrations {
        decoder.add_schema(registration.to_string().as_bytes()).unwrap();
    }
    decoder
}

/// Decodes `body` with schema 1.
fn framed(registrations: &[Value], body: &[u8]) -> Result<String, DecodeError> {
    let bytes = [b"\0\0\0\0\x01".as_slice(), body].concat();
    decoder_of(registrations).decode(&bytes).unwrap().map(|decoded| decoded.json)
}

fn avro(schema: &Value, body: &[u8]) -> Result<String, DecodeError> {
    framed(&[registration(1, schema)], body)
}

fn record(name: &str, field_type: &Value) -> Value {
    json!({ "type": "record", "name": name, "fields": [{ "name": "a", "type": field_type }] })
}

#[test]
fn avro_is_plain_json_in_the_order_of_the_schema() {
    let schema = json!({ "type": "record", "name": "Order", "namespace": "shop", "fields": [
        { "name": "z", "type": { "type": "long", "logicalType": "timestamp-millis" }, "default": "invalid" },
        { "name": "note", "type": ["null", "string"] },
        { "name": "is", "type": { "type": "enum", "name": "State", "symbols": ["NEW", "PAID"] } },
        { "name": "was", "type": { "type": "array", "items": "State" } },
        { "name": "map", "type": { "type": "map", "values": "bytes" } },
        { "name": "sum", "type": { "type": "bytes", "logicalType": "decimal", "precision": 5, "scale": 2 } },
        { "name": "rate", "type": "float" },
    ] });
    let body = b"\x54\x02\x04\"[\x02\x04\x00\x02\x00\x04\x02y\x02\xff\x02x\x00\x00\x02\xfb\x00\x00\xc0\x7f";
    assert_eq!(
        avro(&schema, body).unwrap(),
        r#"{"z":42,"note":"\"[","is":"PAID","was":["NEW","PAID"],"map":{"x":"","y":"/w=="},"sum":"-0.05","rate":"NaN"}"#
    );

    for length in 0..body.len() {
        assert_eq!(avro(&schema, &body[..length]), Err(DecodeError::Mismatch(1)), "{length} bytes");
    }
    assert_eq!(avro(&json!("int"), b"\x02\x02"), Err(DecodeError::Mismatch(1)));
}

#[test]
fn references_are_followed_once_and_other_contexts_are_ignored() {
    let mut outer = registration(1, &record("shop.Outer", &json!("Inner")));
    outer["references"] = json!([{ "subject": "s2", "version": 1 }, { "subject": "s1", "version": 1 }]);
    let mut foreign = registration(1, &json!("int"));
    foreign["subject"] = json!(":.staging:s1");
    let all = [
        outer,
        foreign,
        json!({ "compatibilityLevel": "FULL" }),
        registration(2, &record("shop.Inner", &json!("int"))),
    ];

    assert_eq!(framed(&all, b"\x02").unwrap(), r#"{"a":{"a":1}}"#);
    assert_eq!(framed(&all[..3], b"\x02"), Err(DecodeError::BadSchema(1)));
    assert_eq!(framed(&all[1..], b"\x02"), Err(DecodeError::UnknownSchema(1)));
}

#[test]
fn the_index_finds_the_last_record_of_a_schema_and_of_its_references() {
    let inner = registration(2, &json!("int"));
    let mut outer = registration(1, &json!("int"));
    outer["references"] = json!([{ "subject": "s2", "version": 1 }, { "subject": "s2", "version": 2 }]);

    let mut index = SchemaIndex::default();
    for (offset, value) in [(3, &inner), (4, &outer), (7, &inner), (8, &Value::Null)] {
        index.add(offset, value.to_string().as_bytes());
    }
    assert_eq!([1, 2, 3].map(|id| index.offset_of(id)), [Some(4), Some(7), None]);
    assert_eq!(index.references(outer.to_string().as_bytes()), [7_i64]);
}

#[test]
fn excessive_messages_are_not_decoded() {
    let mismatch = Err(DecodeError::Mismatch(1));
    let a_million = b"\x80\x89\x7a\x00";
    assert_eq!(avro(&record("Endless", &json!("Endless")), b""), mismatch);
    assert_eq!(avro(&json!({ "type": "array", "items": "null" }), a_million), mismatch);
    assert_eq!(avro(&json!({ "type": "fixed", "name": "Huge", "size": u64::MAX }), b""), mismatch);

    let decimal = json!({ "type": "bytes", "logicalType": "decimal", "precision": u32::MAX, "scale": u32::MAX });
    assert_eq!(avro(&decimal, b"\x02\x01"), mismatch);

    // Each zero byte takes six bytes in JSON.
    let mut zeros = a_million.to_vec();
    zeros.resize(1_000_003, 0);
    assert!(avro(&json!("bytes"), &zeros).is_ok());
    assert_eq!(avro(&json!("string"), &zeros), mismatch);

    zeros.resize(MESSAGE_BYTES_MAX, 0);
    assert_eq!(avro(&json!("bytes"), &zeros), Err(DecodeError::TooLarge));
}

#[test]
fn excessive_schemas_are_not_parsed() {
    let nested = |depth: usize| (0..depth).fold(json!("int"), |items, _| json!({ "type": "array", "items": items }));
    assert_eq!(avro(&nested(63), b"\0").unwrap(), "[]");

    let large = json!({ "type": "int", "doc": "x".repeat(SCHEMA_BYTES_MAX) });
    for schema in [nested(64), large, record(&"x".repeat(257), &json!("int")), json!("Missing")] {
        assert_eq!(avro(&schema, b"\0"), Err(DecodeError::BadSchema(1)));
    }
    assert_eq!(Decoder::default().add_schema(&vec![0; TOPIC_BYTES_MAX]), Err(DecodeError::TooManySchemas));
}

#[test]
fn a_schema_may_be_wide_or_deep_but_not_both() {
    let fields: Vec<_> = (0..2_000).map(|index| json!({ "name": format!("f{index}"), "type": "null" })).collect();
    let wide = json!({ "type": "record", "name": "Wide", "fields": fields });
    assert!(avro(&wide, b"").is_ok());

    let both = (0..15).fold(wide, |inner, level| record(&format!("R{level}"), &inner));
    assert_eq!(avro(&both, b""), Err(DecodeError::BadSchema(1)));
}

#[test]
fn an_empty_message_cannot_expand_exponentially() {
    let schema = (1..16).fold(record("R0", &json!("null")), |inner, level| {
        let mut fields = vec![json!({ "name": "first", "type": inner })];
        fields.extend((0..9).map(|index| json!({ "name": format!("f{index}"), "type": inner["name"] })));
        json!({ "type": "record", "name": format!("R{level}"), "fields": fields })
    });
    assert_eq!(avro(&schema, b""), Err(DecodeError::Mismatch(1)));
}

#[test]
fn protobuf_is_shown_by_field_number() {
    let message = b"\x08\x96\x01\x12\x02hi\x1a\x02\x08\x01\x08\x02\x25\x01\0\0\0\x52\x01\xff";
    let mut schema = registration(1, &json!(""));
    schema["schemaType"] = json!("PROTOBUF");
    let mut decoder = decoder_of(&[schema]);

    for (header, label) in [
        ("\0\0\0\0\x01\0", "Protobuf, schema 1"),
        ("\0\0\0\0\x01\x04\x02\0", "Protobuf, schema 1"),
        ("\0\0\0\0\x02\0", "Protobuf (guessed), schema 2"),
        ("", "Protobuf (guessed)"),
    ] {
        let decoded = decoder.decode(&[header.as_bytes(), message.as_slice()].concat()).unwrap().unwrap();
        assert_eq!(decoded.label(), label);
        assert_eq!(decoded.json, r#"{"1":[150,2],"2":"hi","3":{"1":1},"4":"0x00000001","10":"/w=="}"#);
    }
    assert_eq!(decoder.decode(b"hi"), None);
    assert_eq!(decoder.decode(b"\x0a\xff\xff\xff\xff\x0f"), Some(Err(DecodeError::UnknownFormat)));
    assert_eq!(decoder.decode(&2_049_u64.to_be_bytes()), Some(Err(DecodeError::UnknownFormat)));

    let deep = (0..50).fold(vec![8_u8, 1], |inner, _| [vec![10, inner.len() as u8], inner].concat());
    assert_eq!(decoder.decode(&deep).unwrap().unwrap().json.matches('{').count(), PROTOBUF_DEPTH_MAX);
}

#[test]
fn json_with_a_schema_id_is_shown_on_one_line() {
    let mut schemas = [registration(1, &json!({}))];
    schemas[0]["schemaType"] = json!("JSON");
    assert_eq!(framed(&schemas, b"{\r\n\"a\":1}").unwrap(), r#"{"a":1}"#);
    assert_eq!(framed(&schemas, b"{"), Err(DecodeError::Mismatch(1)));
}

#[test]
fn fuzz_seeds_with_any_byte_changed_give_valid_json_or_an_error() {
    for seed in [include_bytes!("../fuzz/seeds/avro").as_slice(), include_bytes!("../fuzz/seeds/protobuf").as_slice()] {
        let end = seed.iter().position(|byte| *byte == b'\n').unwrap();
        let message = &seed[end + 1..];
        let mut decoder = Decoder::default();
        decoder.add_schema(&seed[..end]).unwrap();
        assert!(!decoder.decode(message).unwrap().unwrap().is_guess);

        for change in 0..message.len() * 256 {
            let mut changed = message.to_vec();
            changed[change / 256] = change as u8;
            if let Some(Ok(decoded)) = decoder.decode(&changed) {
                serde_json::from_str::<Value>(&decoded.json).unwrap();
            }
        }
    }
}
